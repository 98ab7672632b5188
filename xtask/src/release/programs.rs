//! Packs each binary with its man pages, completions and systemd unit into a `.tar.gz`.

use crate::archive::{Archive, gzip};
use crate::dist::{self, ReleaseBinary};
use crate::manual;
use crate::plugins::{PluginBinary, PluginTarget};
use anyhow::Result;
use std::path::Path;
use xtask::command::root;

pub(crate) fn make(programs: &[ReleaseBinary], licenses: &str, to: &Path) -> Result<()> {
    let mut files = vec![("LICENSES.txt".to_string(), licenses.as_bytes().to_vec())];
    for (name, path) in [
        ("LICENSE", "LICENSE"),
        (
            "etcd-lifeboat.service",
            "deploy/systemd/etcd-lifeboat.service",
        ),
    ] {
        files.push((name.to_string(), std::fs::read(root().join(path))?));
    }
    let within = |dir: &'static str| move |(name, bytes)| (format!("{dir}/{name}"), bytes);
    files.extend(manual::pages(programs)?.into_iter().map(within("man/man1")));
    let completions = manual::completions(programs)?.into_iter();
    files.extend(completions.map(within("completions")));
    for built in programs {
        let name = file_name(built);
        let mut archive = Archive::new(Vec::new());
        let program = std::fs::read(&built.path)?;
        archive.file(&format!("{name}/etcd-lifeboat"), 0o755, &program)?;
        let others = programs.iter().filter(|other| other.target != built.target);
        add_node_binaries(&mut archive, &name, others)?;
        for (path, bytes) in &files {
            archive.file(&format!("{name}/{path}"), 0o644, bytes)?;
        }
        let packed = gzip(&archive.finish()?)?;
        std::fs::write(to.join(format!("{name}.tar.gz")), packed)?;
    }
    Ok(())
}

/// Adds the Linux binaries that `recover` copies to the nodes. It looks for them by these names.
fn add_node_binaries<'p>(
    archive: &mut Archive<Vec<u8>>,
    dir: &str,
    programs: impl IntoIterator<Item = &'p ReleaseBinary>,
) -> Result<()> {
    for built in programs {
        let path = format!("{dir}/{}", dist::file_name(&built.target));
        archive.file(&path, 0o755, &std::fs::read(&built.path)?)?;
    }
    Ok(())
}

/// Packs each plugin with the licenses. krew extracts `.tar.gz` files on Windows too
/// (`internal/download/downloader.go`).
pub(crate) fn make_plugins(
    plugins: &[PluginBinary],
    programs: &[ReleaseBinary],
    licenses: &str,
    to: &Path,
) -> Result<()> {
    let license = std::fs::read(root().join("LICENSE"))?;
    for built in plugins {
        let name = plugin_name(built);
        let mut archive = Archive::new(Vec::new());
        let binary = format!("{name}/kubectl-lifeboat{}", built.target.suffix);
        archive.file(&binary, 0o755, &std::fs::read(&built.path)?)?;
        add_node_binaries(&mut archive, &name, programs)?;
        archive.file(&format!("{name}/LICENSE"), 0o644, &license)?;
        archive.file(&format!("{name}/LICENSES.txt"), 0o644, licenses.as_bytes())?;
        std::fs::write(to.join(format!("{name}.tar.gz")), gzip(&archive.finish()?)?)?;
    }
    Ok(())
}

/// Returns the name of a plugin's archive, without `.tar.gz`.
pub(crate) fn plugin_name(built: &PluginBinary) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let PluginTarget {
        os, architecture, ..
    } = built.target;
    format!("kubectl-lifeboat-{version}-{os}-{architecture}")
}

/// Returns the name of a binary's archive, without `.tar.gz`.
pub(crate) fn file_name(built: &ReleaseBinary) -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "etcd-lifeboat-{version}-linux-{}",
        built.target.architecture
    )
}
