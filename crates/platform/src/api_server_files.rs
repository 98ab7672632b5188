//! Finds the files that the API server's flags refer to, which a restore on a new machine needs.
//!
//! Any flag whose value is a path counts, with a few exceptions, because a list of file flags would
//! go stale with each Kubernetes release. A file that is not visible here is reported as missing.
//! For operating system files that is only a warning, so a CA bundle raises no alert.

use crate::additional_etcds::{AdditionalEtcd, parse_overrides, parse_servers};
use crate::etcd_settings::{FlagSettings, parse_flags};
use crate::node_files::{NodeFiles, normalize_path, parent, parse_yaml};
use crate::static_pod::StaticPod;
use kubernetes_objects::null_as_default;
use serde::Deserialize;

pub(super) const API_SERVER_MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const CONTAINER: &str = "kube-apiserver";
const ENCRYPTION: &str = "encryption-provider-config";
const ADMISSION: &str = "admission-control-config-file";
/// Flags whose values start with a slash but are not input files.
const NON_FILE_FLAGS: [&str; 7] = [
    "audit-log-path",
    "authorization-always-allow-paths",
    "cert-dir",
    "etcd-prefix",
    "etcd-servers-overrides",
    "log-dir",
    "log-file",
];
/// Directories that operating system packages populate.
const SYSTEM_DIRS: [&str; 5] = [
    "/etc/ssl/certs",
    "/etc/pki",
    "/etc/ca-certificates",
    "/usr/share/ca-certificates",
    "/usr/local/share/ca-certificates",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReferencedFile {
    /// The path on the node.
    pub(super) path: String,
    /// The flag, without dashes.
    pub(super) flag: String,
}

impl ReferencedFile {
    /// Returns whether the operating system provides the file, so that a new machine has it too.
    pub(super) fn is_system_file(&self) -> bool {
        SYSTEM_DIRS.iter().any(|dir| {
            let rest = self.path.strip_prefix(dir);
            rest.is_some_and(|rest| rest.starts_with('/'))
        })
    }
}

/// The configuration of a node's API server.
#[derive(Debug, Default)]
pub(super) struct ApiServerConfig {
    pub(super) files: Vec<ReferencedFile>,
    /// The path of the encryption configuration.
    pub(super) encryption: Option<String>,
    pub(super) etcds: Vec<AdditionalEtcd>,
    /// Taken from the image tag.
    pub(super) version: Option<String>,
    pub(super) problems: Vec<String>,
}

/// Returns the host paths of the files that kubeadm's API server reads.
pub fn api_server_input_files(files: &dyn NodeFiles) -> Vec<String> {
    let server = ApiServerConfig::from_manifest(files, API_SERVER_MANIFEST);
    server.files.into_iter().map(|file| file.path).collect()
}

/// Returns the host path of the encryption configuration of kubeadm's API server.
pub fn api_server_encryption_file(files: &dyn NodeFiles) -> Option<String> {
    ApiServerConfig::from_manifest(files, API_SERVER_MANIFEST).encryption
}

fn is_version(tag: &&str) -> bool {
    let number = tag.strip_prefix('v').unwrap_or(tag);
    number.starts_with(|first: char| first.is_ascii_digit())
}

impl ApiServerConfig {
    /// Reads the static pod manifest, if it exists.
    pub(super) fn from_manifest(files: &dyn NodeFiles, manifest: &str) -> Self {
        let text = match files.read(manifest) {
            Ok(Some(text)) => text,
            Ok(None) => return ApiServerConfig::default(),
            Err(error) => return ApiServerConfig::unknown(manifest, &error.to_string()),
        };
        match StaticPod::parse(&text, CONTAINER) {
            Ok(pod) => ApiServerConfig {
                version: pod.image_tag().filter(is_version).map(String::from),
                ..Self::from_flags(
                    manifest,
                    &pod.command_line(),
                    &|path| pod.host_path(path),
                    files,
                )
            },
            Err(problem) => ApiServerConfig::unknown(manifest, &problem.0),
        }
    }

    fn unknown(manifest: &str, problem: &str) -> Self {
        ApiServerConfig {
            problems: vec![format!(
                "cannot determine which files kube-apiserver uses: {manifest}: {problem}"
            )],
            ..ApiServerConfig::default()
        }
    }

    /// Reads the command line `args`, which came from the file `found_in`.
    pub(super) fn from_flags(
        found_in: &str,
        args: &[String],
        host_path: &dyn Fn(&str) -> String,
        files: &dyn NodeFiles,
    ) -> Self {
        let mut server = ApiServerConfig::default();
        let mut admission = None;
        for (flag, value) in parse_flags(args) {
            if NON_FILE_FLAGS.contains(&flag.as_str()) {
                continue;
            }
            // The value can have the form `CERT,KEY:NAMES`.
            let paths = value.split(':').next().unwrap_or_default().split(',');
            for path in paths.filter(|path| path.starts_with('/')) {
                let pod_path = normalize_path(path);
                let path = host_path(&pod_path);
                if flag == ENCRYPTION {
                    server.encryption = Some(path.clone());
                }
                // The last occurrence wins.
                if flag == ADMISSION {
                    admission = Some(pod_path);
                }
                let flag = flag.clone();
                let file = ReferencedFile { path, flag };
                if !server.files.contains(&file) {
                    server.files.push(file);
                }
            }
        }
        if let Some(path) = admission {
            server.add_plugins(&path, host_path, files);
        }
        server.add_etcds(found_in, &FlagSettings::from_words(args), host_path);
        server
    }

    fn add_etcds(
        &mut self,
        found_in: &str,
        flags: &FlagSettings,
        host_path: &dyn Fn(&str) -> String,
    ) {
        let main = parse_servers(flags.get_or("etcd-servers", ""), ',');
        let (etcds, problems) = parse_overrides(flags.get_or("etcd-servers-overrides", ""), &main);
        let file = |name: &str| flags.get(name).map(|path| host_path(&normalize_path(path)));
        self.etcds = etcds
            .into_iter()
            .map(|(name, endpoints)| AdditionalEtcd {
                name,
                endpoints,
                cacert: file("etcd-cafile"),
                cert: file("etcd-certfile"),
                key: file("etcd-keyfile"),
                found_in: found_in.into(),
            })
            .collect();
        self.problems.extend(problems);
    }

    /// Adds the files that the admission configuration refers to. `config` is a path inside the
    /// pod.
    fn add_plugins(
        &mut self,
        config: &str,
        host_path: &dyn Fn(&str) -> String,
        files: &dyn NodeFiles,
    ) {
        #[derive(Deserialize)]
        struct Admission {
            #[serde(default, deserialize_with = "null_as_default")]
            plugins: Vec<Plugin>,
        }
        #[derive(Deserialize)]
        struct Plugin {
            path: Option<String>,
        }
        let text = match files.read(&host_path(config)) {
            Ok(Some(text)) => text,
            // The missing file is reported through its flag.
            Ok(None) => return,
            Err(error) => return self.problems.push(format!("{config}: {error}")),
        };
        let admission: Admission = match parse_yaml(&text) {
            Ok(admission) => admission,
            Err(error) => return self.problems.push(format!("{config}: {error}")),
        };
        let paths = admission
            .plugins
            .into_iter()
            .filter_map(|plugin| plugin.path);
        for path in paths.filter(|path| !path.is_empty()) {
            let path = if path.starts_with('/') {
                normalize_path(&path)
            } else {
                normalize_path(&format!("{}/{path}", parent(config)))
            };
            let path = host_path(&path);
            let flag = ADMISSION.to_string();
            self.files.push(ReferencedFile { path, flag });
        }
    }
}
