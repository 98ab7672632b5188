//! `cargo xtask image` builds a reproducible multi-architecture image from scratch, following the
//! OCI image specification 1.1.

use crate::archive::{Archive, gzip};
use crate::dist::{self, ReleaseBinary};
use crate::image_layout::{CONFIG, INDEX, ImageLayout, MANIFEST, digest};
use crate::licenses;
use crate::source::CheckoutInfo;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use xtask::command::{output, root, run as run_command};

const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
/// The default user is nobody. Pods that read a node's files override it with root.
const USER: &str = "65534:65534";

pub(crate) fn run() -> Result<()> {
    let programs = dist::run()?;
    let path = dist::dist_dir().join("etcd-lifeboat.oci.tar");
    let digest = make(&programs, &licenses::of(&programs)?, &path)?;
    let mib = path.metadata()?.len() as f64 / f64::from(1 << 20);
    println!("{}  {mib:.1} MiB\n{digest}", path.display());
    if let Some(missing) = missing_tool() {
        println!("image not verified: {missing}");
        return Ok(());
    }
    check(&path, &programs)?;
    println!("verified the image contents with skopeo and umoci");
    Ok(())
}

/// Builds the release image for this machine's architecture only, and returns its path.
pub(crate) fn for_this_machine() -> Result<PathBuf> {
    let program = dist::build_here()?;
    let architecture = program.target.architecture;
    let path = dist::dist_dir().join(format!("etcd-lifeboat-{architecture}.oci.tar"));
    let programs = [program];
    make(&programs, &licenses::of(&programs)?, &path)?;
    Ok(path)
}

/// Builds an image from the binaries and their license texts, and returns its digest.
pub(crate) fn make(programs: &[ReleaseBinary], licenses: &str, path: &Path) -> Result<String> {
    let source = CheckoutInfo::read()?;
    let mut image = ImageLayout::default();
    let mut manifests = Vec::new();
    for built in programs {
        let program = std::fs::read(&built.path)?;
        manifests.push(add(
            &mut image,
            built.target.architecture,
            &layer(&program, licenses)?,
            &source,
        )?);
    }
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests});
    let index = image.blob(INDEX, index.to_string().into_bytes());
    let digest = index.pointer("/digest").and_then(Value::as_str);
    let digest = digest.context("image index has no digest")?.to_string();
    image.write(path, index, env!("CARGO_PKG_VERSION"))?;
    Ok(digest)
}

/// Returns a message about the first missing tool that [`check`] needs.
fn missing_tool() -> Option<String> {
    let is_missing = |tool: &&str| Command::new(tool).arg("--version").output().is_err();
    let missing = ["skopeo", "umoci"].into_iter().find(is_missing)?;
    Some(format!(
        "{missing} not found; install Debian package {missing}"
    ))
}

/// Checks that skopeo and umoci unpack the same binaries that went into the image.
fn check(image: &Path, programs: &[ReleaseBinary]) -> Result<()> {
    let dir = tempfile::tempdir()?;
    for program in programs {
        let architecture = program.target.architecture;
        // skopeo selects the architecture's image and verifies every digest.
        let layout = dir.path().join(format!("{architecture}-layout"));
        let copy = format!("oci:{}:latest", layout.display());
        run_command(
            Command::new("skopeo")
                .args(["copy", "--quiet", "--override-arch", architecture])
                .arg(format!("oci-archive:{}", image.display()))
                .arg(&copy),
        )?;
        let shown = output(Command::new("skopeo").args(["inspect", "--config", &copy]))?;
        let shown: Value = serde_json::from_str(&shown)?;
        ensure!(
            shown.pointer("/architecture") == Some(&json!(architecture))
                && shown.pointer("/config/Entrypoint/0") == Some(&json!("/etcd-lifeboat")),
            "{shown}"
        );
        let bundle = dir.path().join(format!("{architecture}-bundle"));
        run_command(
            Command::new("umoci")
                .args(["unpack", "--rootless", "--image"])
                .arg(format!("{}:latest", layout.display()))
                .arg(&bundle),
        )?;
        let unpacked = bundle.join("rootfs/etcd-lifeboat");
        ensure!(
            std::fs::read(&unpacked)? == std::fs::read(&program.path)?,
            "{architecture}: the unpacked binary differs from the original"
        );
        let mode =
            std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&unpacked)?.permissions());
        ensure!(
            mode & 0o777 == 0o755,
            "{architecture}: the binary has unexpected mode {mode:o}"
        );
    }
    Ok(())
}

/// Adds the image for one architecture, and returns its descriptor.
fn add(
    image: &mut ImageLayout,
    architecture: &str,
    layer: &[u8],
    source: &CheckoutInfo,
) -> Result<Value> {
    let diff_id = digest(layer);
    let layer = image.blob(LAYER, gzip(layer)?);
    let version = env!("CARGO_PKG_VERSION");
    let labels = json!({
        "org.opencontainers.image.title": "etcd-lifeboat",
        "org.opencontainers.image.description": "Automated, verified backups and disaster recovery for etcd",
        "org.opencontainers.image.version": version,
        "org.opencontainers.image.licenses": "Apache-2.0",
        "org.opencontainers.image.revision": source.commit,
        "org.opencontainers.image.created": source.time,
    });
    let config = json!({
        "created": source.time,
        "architecture": architecture,
        "os": "linux",
        "config": {
            "User": USER,
            "Entrypoint": ["/etcd-lifeboat"],
            "WorkingDir": "/",
            "Labels": labels,
        },
        "rootfs": {"type": "layers", "diff_ids": [diff_id]},
        "history": [{"created": source.time, "created_by": "cargo xtask image"}],
    });
    let config = image.blob(CONFIG, config.to_string().into_bytes());
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": config,
        "layers": [layer],
        "annotations": labels,
    });
    let mut descriptor = image.blob(MANIFEST, manifest.to_string().into_bytes());
    if let Some(fields) = descriptor.as_object_mut() {
        let platform = json!({"architecture": architecture, "os": "linux"});
        fields.insert("platform".into(), platform);
    }
    Ok(descriptor)
}

/// Builds the only layer: the binary, the licenses where OpenShift certification expects them, and
/// a default directory for scratch files.
fn layer(program: &[u8], licenses: &str) -> Result<Vec<u8>> {
    let mut layer = Archive::new(Vec::new());
    layer.file("etcd-lifeboat", 0o755, program)?;
    layer.dir("licenses/", 0o755)?;
    let own = std::fs::read(root().join("LICENSE"))?;
    layer.file("licenses/LICENSE", 0o644, &own)?;
    layer.file("licenses/LICENSES.txt", 0o644, licenses.as_bytes())?;
    layer.dir("var/", 0o755)?;
    layer.dir("var/tmp/", 0o1777)?;
    layer.finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn image_is_reproducible_and_readable_by_other_tools() {
        if let Some(missing) = missing_tool() {
            test_support::requirement::skip(&missing);
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let programs = dist::TARGETS.map(|target| {
            let path = dir.path().join(target.architecture);
            std::fs::write(&path, target.architecture).unwrap();
            ReleaseBinary { target, path }
        });
        let path = dir.path().join("image.oci.tar");
        make(&programs, "licences", &path).unwrap();
        check(&path, &programs).unwrap();
        let first = std::fs::read(&path).unwrap();
        make(&programs, "licences", &path).unwrap();
        assert!(first == std::fs::read(&path).unwrap(), "not reproducible");
    }
}
