//! Reads a node's control plane: what starts each component, and how its etcd member is configured.
//!
//! A component is a static pod or a systemd service. All manifests except dotfiles are read, as the
//! kubelet does (kubernetes/kubernetes: `pkg/kubelet/config/file.go`). Services are found by unit
//! name.

use crate::etcd_settings::FlagSettings;
use crate::etcd_version::EtcdVersion;
use crate::located_etcd::{Platform, PlatformError, read_node_file};
use crate::microshift;
use crate::node_files::NodeFiles;
use crate::platform_table::RestoreMethod;
use crate::static_pod::StaticPod;
use crate::systemd_etcd::EtcdService;
use serde::{Deserialize, Serialize};

/// kubeadm's static pod manifest directory.
pub const MANIFESTS_DIR: &str = "/etc/kubernetes/manifests";

/// A control-plane component that is stopped during a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ControlPlaneComponent {
    Etcd,
    KubeApiserver,
    KubeControllerManager,
    KubeScheduler,
}

impl ControlPlaneComponent {
    /// All components, in startup order.
    pub const ALL: [ControlPlaneComponent; 4] = [
        ControlPlaneComponent::Etcd,
        ControlPlaneComponent::KubeApiserver,
        ControlPlaneComponent::KubeControllerManager,
        ControlPlaneComponent::KubeScheduler,
    ];

    /// Returns the name of the component's container and systemd unit.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ControlPlaneComponent::Etcd => "etcd",
            ControlPlaneComponent::KubeApiserver => "kube-apiserver",
            ControlPlaneComponent::KubeControllerManager => "kube-controller-manager",
            ControlPlaneComponent::KubeScheduler => "kube-scheduler",
        }
    }
}

/// The mechanism that starts a component.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComponentLauncher {
    /// The kubelet, from the manifest with this file name.
    #[serde(rename = "file")]
    Manifest(String),
    /// systemd, from the unit with this name, without `.service`.
    #[serde(rename = "unit")]
    Unit(String),
}

/// A component as it is configured on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledComponent {
    pub component: ControlPlaneComponent,
    pub started_by: ComponentLauncher,
    pub command: Vec<String>,
    pub image: Option<String>,
    pub image_tag: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlPlane {
    /// The components that are present, in startup order.
    pub components: Vec<InstalledComponent>,
    pub member: LocalMemberConfig,
    pub api_server: Option<LocalApiServerConfig>,
}

/// The node's etcd member, as configured in its manifest or service. Paths are host paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMemberConfig {
    pub name: String,
    /// Comma-separated.
    pub peer_urls: String,
    pub data_dir: String,
    /// Set only if the WAL is not at its default location in the data directory.
    pub wal_dir: Option<String>,
    /// Taken from the image tag.
    pub version: Option<EtcdVersion>,
    /// The raw flag value.
    pub initial_cluster: Option<String>,
    /// The raw flag value.
    pub quota_backend_bytes: Option<String>,
    /// The certificate presented to clients.
    pub certificate: Option<ServerCertPaths>,
    pub peer_certificate: Option<ServerCertPaths>,
}

/// The node's API server. Paths are host paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalApiServerConfig {
    pub url: String,
    /// The serving certificate, with the cluster CA.
    pub certificate: Option<ServerCertPaths>,
    /// The cluster CA.
    pub ca_file: Option<String>,
    /// The kubelet client certificate and key, whose user may check the API server's readiness.
    pub client: Option<(String, String)>,
    pub service_account_key_file: Option<String>,
    pub etcd_prefix: String,
}

/// The host paths of a server certificate and its CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerCertPaths {
    pub file: String,
    pub ca_file: String,
}

impl ControlPlane {
    /// Reads the control plane. Returns `None` if the node has no etcd, or if the platform's own
    /// tools restore it.
    pub fn for_platform(
        platform: Platform,
        files: &dyn NodeFiles,
    ) -> Result<Option<Self>, PlatformError> {
        match platform.restore_method() {
            Some(RestoreMethod::Components) => ControlPlane::read(files),
            Some(RestoreMethod::OneService) => ControlPlane::from_microshift(files),
            Some(RestoreMethod::PlatformTools) | None => Ok(None),
        }
    }

    /// Reads the node's manifests and services. Returns `None` if it has no etcd.
    pub fn read(files: &dyn NodeFiles) -> Result<Option<Self>, PlatformError> {
        let (mut components, mut member, mut api_server) = (Vec::new(), None, None);
        for file in files.list_dir(MANIFESTS_DIR) {
            if file.starts_with('.') {
                continue;
            }
            let path = format!("{MANIFESTS_DIR}/{file}");
            let Some(text) = read_node_file(files, &path)? else {
                continue;
            };
            for component in ControlPlaneComponent::ALL {
                // Skip files that do not define this component's pod.
                let Ok(pod) = StaticPod::parse(&text, component.name()) else {
                    continue;
                };
                ensure_not_duplicate(&components, component, &path)?;
                let settings = pod.settings();
                let host_path = |path: &str| pod.host_path(path);
                match component {
                    ControlPlaneComponent::Etcd => {
                        let required = ["data-dir", "name", "initial-advertise-peer-urls"];
                        if let Some(name) =
                            required.iter().find(|name| settings.get(name).is_none())
                        {
                            let problem = format!("etcd's --{name} flag is not set");
                            return Err(PlatformError::incomplete(&path, problem));
                        }
                        member = LocalMemberConfig::from_settings(&settings, &host_path);
                    }
                    ControlPlaneComponent::KubeApiserver => {
                        api_server =
                            Some(LocalApiServerConfig::from_settings(&settings, &host_path));
                    }
                    _ => {}
                }
                components.push(InstalledComponent {
                    component,
                    started_by: ComponentLauncher::Manifest(file.clone()),
                    command: pod.command_line(),
                    image: pod.image().map(ToString::to_string),
                    image_tag: pod.image_tag().map(ToString::to_string),
                });
            }
        }
        for component in ControlPlaneComponent::ALL {
            let has_manifest = components.iter().any(|part| part.component == component);
            // A package can install a unit that is never used.
            if has_manifest && !is_enabled(files, component.name()) {
                continue;
            }
            let Some(service) = EtcdService::from_unit(files, component.name())? else {
                continue;
            };
            let path = service.found_in.first().map_or("", String::as_str);
            ensure_not_duplicate(&components, component, path)?;
            let host_path = |path: &str| path.to_string();
            match component {
                ControlPlaneComponent::Etcd => {
                    let parsed = LocalMemberConfig::from_settings(&service.settings, &host_path);
                    let incomplete = |problem: &str| PlatformError::incomplete(path, problem);
                    let parsed =
                        parsed.ok_or_else(|| incomplete("etcd's --data-dir flag is not set"))?;
                    let dirs = [Some(&parsed.data_dir), parsed.wal_dir.as_ref()];
                    // systemd's expansion of such a path cannot be reproduced here.
                    let is_unresolved =
                        |dir: &&&String| !dir.starts_with('/') || dir.contains(['%', '$']);
                    if let Some(dir) = dirs.iter().flatten().find(is_unresolved) {
                        return Err(incomplete(&format!(
                            "the etcd directory {dir:?} must be an absolute path without \
                             variables or systemd specifiers"
                        )));
                    }
                    member = Some(parsed);
                }
                ControlPlaneComponent::KubeApiserver => {
                    api_server = Some(LocalApiServerConfig::from_settings(
                        &service.settings,
                        &host_path,
                    ));
                }
                _ => {}
            }
            components.push(InstalledComponent {
                component,
                started_by: ComponentLauncher::Unit(component.name().into()),
                command: service.command,
                image: None,
                image_tag: None,
            });
        }
        components.sort_by_key(|part| part.component);
        let Some(mut member) = member else {
            return Ok(None);
        };
        let etcd = components
            .iter()
            .find(|part| part.component == ControlPlaneComponent::Etcd);
        member.version = etcd.and_then(|etcd| parse_version_tag(etcd.image_tag.as_deref()?));
        Ok(Some(ControlPlane {
            components,
            member,
            api_server,
        }))
    }

    /// Reads `MicroShift`'s control plane, which is a single service. Returns `None` without etcd.
    fn from_microshift(files: &dyn NodeFiles) -> Result<Option<Self>, PlatformError> {
        let Some((name, data_dir)) = microshift::member_name_and_data_dir(files)? else {
            return Ok(None);
        };
        let member = LocalMemberConfig {
            name,
            peer_urls: microshift::PEER_URL.into(),
            data_dir,
            wal_dir: None,
            version: None,
            initial_cluster: None,
            // Not configurable (openshift/microshift: `pkg/config/config.go`).
            quota_backend_bytes: Some("8589934592".into()),
            certificate: None,
            peer_certificate: None,
        };
        let part = InstalledComponent {
            component: ControlPlaneComponent::Etcd,
            started_by: ComponentLauncher::Unit(microshift::UNIT.into()),
            // The service's process is not etcd itself.
            command: Vec::new(),
            image: None,
            image_tag: None,
        };
        Ok(Some(ControlPlane {
            components: vec![part],
            member,
            api_server: None,
        }))
    }

    #[must_use]
    pub fn component(&self, component: ControlPlaneComponent) -> Option<&InstalledComponent> {
        let mut all = self.components.iter();
        all.find(|part| part.component == component)
    }
}

impl InstalledComponent {
    /// Returns the value of a command-line flag. `name` has no dashes.
    pub fn flag(&self, name: &str) -> Option<String> {
        FlagSettings::from_words(&self.command).get(name).cloned()
    }
}

impl ComponentLauncher {
    /// Returns the manifest path or unit name, for messages.
    pub fn name(&self) -> String {
        match self {
            ComponentLauncher::Manifest(file) => format!("{MANIFESTS_DIR}/{file}"),
            ComponentLauncher::Unit(unit) => format!("{unit}.service"),
        }
    }
}

/// Returns whether systemd starts the service at boot.
fn is_enabled(files: &dyn NodeFiles, unit: &str) -> bool {
    files.exists(&format!(
        "/etc/systemd/system/multi-user.target.wants/{unit}.service"
    ))
}

/// Fails if `components` already has the component that `path` defines.
fn ensure_not_duplicate(
    components: &[InstalledComponent],
    component: ControlPlaneComponent,
    path: &str,
) -> Result<(), PlatformError> {
    let Some(duplicate) = components.iter().find(|part| part.component == component) else {
        return Ok(());
    };
    let name = component.name();
    let other = duplicate.started_by.name();
    let problem = match (&duplicate.started_by, path.starts_with(MANIFESTS_DIR)) {
        (ComponentLauncher::Manifest(_), true) => format!(
            "{name} is also defined in {other}, and the kubelet reads both manifests. Keep \
             the correct one and move the other out of the manifests directory"
        ),
        _ => format!(
            "{name} is also defined in {other}, so it would be started twice; remove the \
             definition that this node does not use"
        ),
    };
    Err(PlatformError::incomplete(path, problem))
}

impl LocalMemberConfig {
    /// Applies etcd's defaults. Returns `None` without `data-dir`, whose default depends on the
    /// working directory.
    fn from_settings(settings: &FlagSettings, host_path: &dyn Fn(&str) -> String) -> Option<Self> {
        let path = |name: &str| settings.get(name).map(|path| host_path(path));
        let certificate = |prefix: &str| {
            Some(ServerCertPaths {
                file: path(&format!("{prefix}cert-file"))?,
                ca_file: path(&format!("{prefix}trusted-ca-file"))?,
            })
        };
        let data_dir = path("data-dir")?;
        let peer_urls = settings.get_or("initial-advertise-peer-urls", "http://localhost:2380");
        let default_wal_dir = format!("{}/member/wal", data_dir.trim_end_matches('/'));
        Some(LocalMemberConfig {
            name: settings.get_or("name", "default").into(),
            peer_urls: peer_urls.into(),
            wal_dir: path("wal-dir").filter(|dir| *dir != default_wal_dir),
            data_dir,
            version: None,
            initial_cluster: settings.get("initial-cluster").cloned(),
            quota_backend_bytes: settings.get("quota-backend-bytes").cloned(),
            certificate: certificate(""),
            peer_certificate: certificate("peer-"),
        })
    }
}

impl LocalApiServerConfig {
    /// Reads the static pod that kubeadm writes. `None` if the node has no readable one.
    #[must_use]
    pub fn from_manifest(files: &dyn NodeFiles) -> Option<Self> {
        let text = files.read(super::kubeadm::API_SERVER_MANIFEST).ok()??;
        let pod = StaticPod::parse(&text, ControlPlaneComponent::KubeApiserver.name()).ok()?;
        let host_path = |path: &str| pod.host_path(path);
        Some(Self::from_settings(&pod.settings(), &host_path))
    }

    fn from_settings(settings: &FlagSettings, host_path: &dyn Fn(&str) -> String) -> Self {
        let path = |name: &str| settings.get(name).map(|path| host_path(path));
        // The certificate is issued for the advertised address.
        let bound = settings.get("bind-address");
        let bound = bound.filter(|address| !["0.0.0.0", "::"].contains(&address.as_str()));
        let advertised = settings.get("advertise-address");
        let host = advertised.or(bound).cloned();
        let mut host = host.unwrap_or_else(|| "127.0.0.1".into());
        if host.contains(':') {
            host = format!("[{host}]");
        }
        let ca_file = path("client-ca-file");
        LocalApiServerConfig {
            url: format!("https://{host}:{}", settings.get_or("secure-port", "6443")),
            // The certificate need not be valid for an address that is not advertised.
            certificate: path("tls-cert-file")
                .zip(ca_file.clone())
                .filter(|_| advertised.is_some())
                .map(|(file, ca_file)| ServerCertPaths { file, ca_file }),
            ca_file,
            client: path("kubelet-client-certificate").zip(path("kubelet-client-key")),
            service_account_key_file: path("service-account-key-file"),
            etcd_prefix: settings.get_or("etcd-prefix", "/registry").into(),
        }
    }
}

/// Returns a flag of the API server in kubeadm's manifest. `name` has no dashes.
pub fn api_server_flag(files: &dyn NodeFiles, name: &str) -> Option<String> {
    let text = files.read(super::kubeadm::API_SERVER_MANIFEST).ok()??;
    let pod = StaticPod::parse(&text, ControlPlaneComponent::KubeApiserver.name()).ok()?;
    pod.settings().get(name).cloned()
}

/// Parses a tag such as `3.6.6-0`.
fn parse_version_tag(tag: &str) -> Option<EtcdVersion> {
    let version = tag.split_once('-').map_or(tag, |(version, _)| version);
    version.parse().ok()
}

#[must_use]
pub fn image_tag(manifest: &str, component: ControlPlaneComponent) -> Option<String> {
    let pod = StaticPod::parse(manifest, component.name()).ok()?;
    pod.image_tag().map(ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::io;

    const ETCD: &str = "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - command:\n    - etcd\n    - --data-dir=/var/lib/etcd\n    - --initial-advertise-peer-urls=https://10.0.0.1:2380\n    - --initial-cluster=node1=https://10.0.0.1:2380\n    - --name=node1\n    image: registry.example:5000/etcd:3.6.6-0\n    name: etcd\n    volumeMounts:\n    - mountPath: /var/lib/etcd\n      name: data\n  volumes:\n  - hostPath: {path: /disk/etcd}\n    name: data\n";
    const API_SERVER: &str = "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - command: [kube-apiserver, --secure-port=7443, '--advertise-address=fd00::1']\n    image: registry.example/kube-apiserver@sha256:00\n    name: kube-apiserver\n";

    struct Folder(BTreeMap<&'static str, &'static str>);

    impl NodeFiles for Folder {
        fn read(&self, path: &str) -> io::Result<Option<String>> {
            let name = path
                .strip_prefix(MANIFESTS_DIR)
                .and_then(|name| name.strip_prefix('/'));
            Ok(name
                .and_then(|name| self.0.get(name))
                .map(ToString::to_string))
        }

        fn exists(&self, _: &str) -> bool {
            false
        }

        fn resolve_file(&self, _: &str) -> Option<String> {
            None
        }

        fn list_dir(&self, path: &str) -> Vec<String> {
            let names = self.0.keys().map(ToString::to_string);
            names.filter(|_| path == MANIFESTS_DIR).collect()
        }
    }

    fn read_all(
        files: &[(&'static str, &'static str)],
    ) -> Result<Option<ControlPlane>, PlatformError> {
        ControlPlane::read(&Folder(files.iter().copied().collect()))
    }

    #[test]
    fn reads_control_plane_from_manifests() {
        let parsed = read_all(&[
            ("kube-apiserver.yaml", API_SERVER),
            ("etcd.yaml", ETCD),
            (".etcd.yaml.swp", ETCD),
            ("notes", "no: pod"),
        ]);
        let parsed = parsed.unwrap().unwrap();
        let components: Vec<_> = parsed.components.iter().map(|all| all.component).collect();
        assert_eq!(
            components,
            [
                ControlPlaneComponent::Etcd,
                ControlPlaneComponent::KubeApiserver
            ]
        );
        let member = &parsed.member;
        assert_eq!(
            (member.name.as_str(), member.data_dir.as_str()),
            ("node1", "/disk/etcd")
        );
        assert_eq!(member.version.unwrap().to_string(), "3.6");
        assert_eq!(
            (
                member.wal_dir.as_deref(),
                parsed.api_server.as_ref().map(|all| all.url.as_str())
            ),
            (None, Some("https://[fd00::1]:7443"))
        );
        let api_server = parsed
            .component(ControlPlaneComponent::KubeApiserver)
            .unwrap();
        assert_eq!(api_server.image_tag, None);
        assert_eq!(
            read_all(&[("kube-apiserver.yaml", API_SERVER)]).unwrap(),
            None
        );
    }

    #[test]
    fn duplicate_etcd_manifest_is_rejected() {
        let error = read_all(&[("etcd.yaml", ETCD), ("etcd.yaml.bak", ETCD)]).unwrap_err();
        assert!(
            error.to_string().contains("the kubelet reads both"),
            "{error}"
        );
    }
}
