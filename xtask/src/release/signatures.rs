//! Signs a release with the releaser's private keys.

use crate::image_layout::{CONFIG, ImageLayout, MANIFEST, digest};
use anyhow::{Context, Result};
use serde_json::json;
use std::path::Path;
use std::process::Command;
use xtask::command::run as run_command;

/// Writes a detached signature for `minisign -V`. Prompts for the key's password, if it has one.
pub(crate) fn sign_file(path: &Path, key: &Path) -> Result<()> {
    let comment = format!("etcd-lifeboat {}", env!("CARGO_PKG_VERSION"));
    let mut minisign = Command::new("minisign");
    minisign.arg("-S").arg("-s").arg(key).arg("-m").arg(path);
    // The default comment would contain the time.
    minisign.args(["-t", &comment]);
    run_command(&mut minisign).context("sign with minisign (Debian package minisign)")
}

/// Signs an image for `cosign verify --key`, and writes the signature as an image archive. Returns
/// the tag under which it must be pushed next to the image (github.com/sigstore/cosign:
/// specs/SIGNATURE_SPEC.md).
pub(crate) fn sign_image(image: &str, image_digest: &str, key: &Path, to: &Path) -> Result<String> {
    let payload = json!({
        "critical": {
            "identity": {"docker-reference": image},
            "image": {"docker-manifest-digest": image_digest},
            "type": "cosign container image signature",
        },
        "optional": null,
    });
    let payload = payload.to_string().into_bytes();
    let dir = tempfile::tempdir()?;
    let [signed, signature, text] =
        ["payload", "signature", "text"].map(|name| dir.path().join(name));
    std::fs::write(&signed, &payload)?;
    let openssl = |command: &mut Command| run_command(command).context("sign with openssl");
    openssl(
        Command::new("openssl")
            .args(["dgst", "-sha256", "-sign"])
            .arg(key)
            .arg("-out")
            .arg(&signature)
            .arg(&signed),
    )?;
    openssl(
        Command::new("openssl")
            .args(["base64", "-A", "-in"])
            .arg(&signature)
            .arg("-out")
            .arg(&text),
    )?;
    let mut layout = ImageLayout::default();
    let config = json!({
        "architecture": "",
        "os": "",
        "config": {},
        "rootfs": {"type": "layers", "diff_ids": [digest(&payload)]},
    });
    let config = layout.blob(CONFIG, config.to_string().into_bytes());
    let mut layer = layout.blob("application/vnd.dev.cosign.simplesigning.v1+json", payload);
    if let Some(fields) = layer.as_object_mut() {
        let signature = std::fs::read_to_string(&text)?;
        let annotations = json!({"dev.cosignproject.cosign/signature": signature});
        fields.insert("annotations".into(), annotations);
    }
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": config,
        "layers": [layer],
    });
    let manifest = layout.blob(MANIFEST, manifest.to_string().into_bytes());
    let tag = format!("{}.sig", image_digest.replace(':', "-"));
    layout.write(to, manifest, &tag)?;
    Ok(tag)
}
