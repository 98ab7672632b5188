//! Decrypts and decodes every Kubernetes object, using only the keys in the backup's own archive.

use crate::report::{ObjectCounts, StepError, StepOutput};
use disk::progress::ProgressMonitor;
use host::archived_node::ArchivedNode;
use kubernetes_objects::object_selection::{DEFAULT_KEY_ROOTS, infer_root, root_from_etcd_prefix};
use kubernetes_objects::{
    CBOR_PREFIX, DecryptionKeys, ENCRYPTION_CONFIGURATION, parse_object_key, stored,
};
use platform::Platform;
use platform::control_plane::api_server_flag;
use policy::metadata::BackupMetadata;
use serde::Deserialize;
use serde::de::IgnoredAny;
use state_view::StateView;
use std::collections::BTreeSet;
use std::path::Path;
use text::escape::counted;

/// OpenShift's own API servers keep their keys in Secrets, not on the node.
const OPENSHIFT_ROOT: &[u8] = b"/openshift.io/";
const MAX_OPAQUE_RESOURCES: usize = 10_000;

#[derive(Default)]
pub(crate) struct ObjectCheck {
    /// `None` if the backup is not expected to contain keys.
    keys: Option<DecryptionKeys>,
    roots: Vec<String>,
    pub(crate) counts: ObjectCounts,
    /// The resources that an API server cannot decrypt with the archived keys.
    pub(crate) opaque_resources: BTreeSet<String>,
    first_problem: Option<String>,
    reasons_not_checked: BTreeSet<&'static str>,
}

/// Returns the encryption configurations that a restored API server would use. If its manifest
/// is known, a stray copy of an old configuration does not count.
pub(crate) fn encryption_configs(archive: &ArchivedNode) -> Vec<String> {
    if api_server_flag(archive, "etcd-servers").is_some() {
        let file = platform::api_server_encryption_file(archive);
        return file
            .and_then(|path| archive.text(&path))
            .into_iter()
            .collect();
    }
    let texts = archive.0.keys().filter_map(|path| archive.text(path));
    texts
        .filter(|text| text.contains(ENCRYPTION_CONFIGURATION))
        .collect()
}

impl ObjectCheck {
    pub(crate) fn new(archive: &ArchivedNode, record: Option<&BackupMetadata>) -> Self {
        let (configs, mut keys) = (encryption_configs(archive), DecryptionKeys::default());
        for text in &configs {
            keys.add(text);
        }
        // A dedicated etcd node never has the keys, and Talos does not expose them.
        let with_keys = [Platform::K3s, Platform::Rke2, Platform::OpenShift].map(Platform::name);
        let expects_keys = !configs.is_empty()
            || api_server_flag(archive, "etcd-servers").is_some()
            || record.is_some_and(|record| {
                !record.encryption.is_empty() || with_keys.contains(&record.platform.as_str())
            });
        let keys = expects_keys.then_some(keys);
        let roots = match api_server_flag(archive, "etcd-prefix") {
            Some(prefix) => vec![root_from_etcd_prefix(&prefix)],
            None => DEFAULT_KEY_ROOTS.map(String::from).into(),
        };
        ObjectCheck {
            keys,
            roots,
            ..ObjectCheck::default()
        }
    }

    pub(crate) fn run(
        &mut self,
        db: &Path,
        scratch: &Path,
        monitor: &dyn ProgressMonitor,
    ) -> StepOutput {
        let view = StateView::from_snapshot(db)?.with_scratch_dir(scratch);
        let roots = self.roots.clone();
        let is_own = |key: &[u8]| roots.iter().any(|root| key.starts_with(root.as_bytes()));
        let is_object = |key: &[u8]| is_own(key) || infer_root(key).is_some();
        let unknown = view
            .for_each_key(&[Vec::new()], &is_object, &mut |entry| {
                self.add(entry.key, entry.value);
                monitor.advance(entry.value.len() as u64)
            })?
            .unknown_count;
        if unknown > 0 {
            self.counts.total += unknown;
            self.counts.not_checked += unknown;
            self.reasons_not_checked.insert("too large");
        }
        let ObjectCounts {
            total,
            decrypted,
            unreadable,
            not_checked,
        } = self.counts;
        if let Some(problem) = &self.first_problem {
            return Err(StepError::Failed(format!(
                "{unreadable} of {total} unreadable, starting with {problem}"
            )));
        }
        if total == 0 {
            return Err(StepError::NotChecked(
                "the backup contains no Kubernetes objects".into(),
            ));
        }
        let mut detail = format!(
            "{} decoded, {decrypted} of them decrypted",
            counted(total - not_checked, "object")
        );
        if not_checked > 0 {
            let reasons = Vec::from_iter(self.reasons_not_checked.clone()).join(", ");
            detail += &format!("; {not_checked} not checked ({reasons})");
        }
        if not_checked == total {
            Err(StepError::NotChecked(detail))
        } else {
            Ok(((), detail))
        }
    }

    fn add(&mut self, key: &[u8], value: &[u8]) {
        let is_own = self
            .roots
            .iter()
            .any(|root| key.starts_with(root.as_bytes()));
        let plain = self.keys.as_ref().and_then(|keys| keys.decrypt(key, value));
        let value = plain.as_deref().unwrap_or(value);
        match decode(value) {
            Ok(()) => self.counts.decrypted += u64::from(plain.is_some()),
            Err(stored::ObjectDecodeError::Encrypted(prefix)) if prefix.provider == "kms" => {
                self.skip_opaque(key, "encrypted by a KMS");
            }
            Err(stored::ObjectDecodeError::Encrypted(prefix)) => {
                if self.keys.is_none() {
                    self.skip_opaque(
                        key,
                        "encrypted with keys that you have to back up separately",
                    );
                } else if self
                    .keys
                    .iter()
                    .any(|keys| keys.is_unsupported(&prefix.provider, &prefix.key))
                {
                    self.skip("encrypted with a 24-byte aesgcm key");
                } else if !is_own || key.starts_with(OPENSHIFT_ROOT) {
                    self.skip("encrypted by another API server");
                } else {
                    self.fail(
                        key,
                        &format!(
                            "the backup's control-plane archive has no {prefix} that decrypts it"
                        ),
                    );
                }
            }
            // The keys of other programs can look like those of objects.
            Err(_) if !is_own => return,
            Err(stored::ObjectDecodeError::NotAnObject) if infer_root(key).is_none() => return,
            Err(_) if value.starts_with(CBOR_PREFIX) => self.skip("stored as CBOR"),
            Err(error) => self.fail(key, &error.to_string()),
        }
        self.counts.total += 1;
    }

    fn skip_opaque(&mut self, key: &[u8], reason: &'static str) {
        if self.opaque_resources.len() < MAX_OPAQUE_RESOURCES {
            self.opaque_resources
                .extend(parse_object_key(key, "").map(|object| object.resource));
        }
        self.skip(reason);
    }

    fn skip(&mut self, reason: &'static str) {
        self.counts.not_checked += 1;
        self.reasons_not_checked.insert(reason);
    }

    fn fail(&mut self, key: &[u8], problem: &str) {
        self.counts.unreadable += 1;
        self.first_problem
            .get_or_insert_with(|| format!("{}: {problem}", String::from_utf8_lossy(key)));
    }
}

/// Avoids building a tree for JSON, which can take many times the size of a large custom resource.
fn decode(value: &[u8]) -> Result<(), stored::ObjectDecodeError> {
    #[derive(Deserialize)]
    struct TypeMeta {
        #[serde(rename = "kind")]
        _kind: IgnoredAny,
        #[serde(rename = "apiVersion")]
        _api_version: IgnoredAny,
    }
    if value.starts_with(b"{") && serde_json::from_slice::<TypeMeta>(value).is_ok() {
        return Ok(());
    }
    stored::read(value, 0).map(drop)
}
