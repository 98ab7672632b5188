//! Packages the Helm chart, which by default installs the image of the same release.

use crate::archive::{Archive, gzip};
use anyhow::{Context, Result, ensure};
use xtask::command::root;

const FILES: [&str; 6] = [
    "Chart.yaml",
    "README.md",
    "values.yaml",
    "values.schema.json",
    "templates/NOTES.txt",
    "templates/all.yaml",
];

/// Packs the chart as `helm package` does.
pub(crate) fn package(image: &str) -> Result<Vec<u8>> {
    let version = env!("CARGO_PKG_VERSION");
    let mut archive = Archive::new(Vec::new());
    for name in FILES {
        let path = root().join("deploy/helm/etcd-lifeboat").join(name);
        let mut text =
            std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        if name == "Chart.yaml" {
            let lines = [
                format!("\nversion: {version}\n"),
                format!("\nappVersion: {version}\n"),
            ];
            let is_of_this_version = lines.iter().all(|line| text.contains(line));
            ensure!(
                is_of_this_version,
                "{} does not have version {version}",
                path.display()
            );
        }
        if name == "values.yaml" {
            let of_the_checkout = format!("\nimage: etcd-lifeboat:{version}\n");
            ensure!(
                text.contains(&of_the_checkout),
                "{}: missing line:{of_the_checkout}",
                path.display()
            );
            text = text.replace(&of_the_checkout, &format!("\nimage: {image}\n"));
        }
        archive.file(&format!("etcd-lifeboat/{name}"), 0o644, text.as_bytes())?;
    }
    gzip(&archive.finish()?)
}
