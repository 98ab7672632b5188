//! Writes OCI image layouts (image specification 1.1): blobs named by digest, and an index.

use crate::archive::Archive;
use crate::dist::sha256;
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

pub(crate) const INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// The blobs of an image, by digest.
#[derive(Default)]
pub(crate) struct ImageLayout(BTreeMap<String, Vec<u8>>);

impl ImageLayout {
    /// Adds a blob and returns its descriptor.
    pub(crate) fn blob(&mut self, media_type: &str, bytes: Vec<u8>) -> Value {
        let digest = digest(&bytes);
        let size = bytes.len();
        self.0.insert(digest.clone(), bytes);
        json!({"mediaType": media_type, "digest": digest, "size": size})
    }

    /// Writes an archive whose index lists the descriptor `image` under `name`.
    pub(crate) fn write(&self, path: &Path, mut image: Value, name: &str) -> Result<()> {
        if let Some(fields) = image.as_object_mut() {
            let name = json!({"org.opencontainers.image.ref.name": name});
            fields.insert("annotations".into(), name);
        }
        let top = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [image]});
        let file = std::fs::File::create(path).with_context(|| path.display().to_string())?;
        let mut archive = Archive::new(file);
        let layout = br#"{"imageLayoutVersion":"1.0.0"}"#;
        archive.file("oci-layout", 0o644, layout)?;
        archive.file("index.json", 0o644, top.to_string().as_bytes())?;
        archive.dir("blobs/", 0o755)?;
        archive.dir("blobs/sha256/", 0o755)?;
        for (digest, bytes) in &self.0 {
            let name = format!("blobs/{}", digest.replace(':', "/"));
            archive.file(&name, 0o644, bytes)?;
        }
        archive.finish()?;
        Ok(())
    }
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", sha256(bytes))
}
