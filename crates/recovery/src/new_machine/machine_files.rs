//! Derives a new machine's files from a backup's control-plane archive, without writing anything.

use crate::control_plane::STATE_DIR;
use crate::error::{Result, bail, problem};
use crate::instructions::new_machine::KUBEADM_CONFIG;
use crate::journal::new_machine::NewMachineRecord;
use crate::new_machine::certificates::Issuers;
use crate::new_machine::kubelet::kubeadm_config;
use crate::new_machine::stored_cluster::StoredCluster;
use etcd_client::parse_url_host;
use host::archived_node::ArchivedNode;
use host::host_root::HostRoot;
use host::pki::Certificate;
use platform::control_plane::{
    ComponentLauncher, ControlPlane, ControlPlaneComponent, MANIFESTS_DIR,
};
use platform::relocation::{Relocation, replace_hosts, url_host};
use platform::{LocatedEtcd, NodeFiles};
use restore::RestoreSource;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

pub(crate) const ADMIN_KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
pub(crate) const KUBELET_KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";
const OTHER_KUBECONFIGS: [&str; 3] = [
    "/etc/kubernetes/controller-manager.conf",
    "/etc/kubernetes/scheduler.conf",
    "/etc/kubernetes/super-admin.conf",
];
const KUBELET_CREDENTIALS: &str = "/var/lib/kubelet/pki/kubelet-client-restored.pem";
/// The kubelet rotates its certificate only if this is a symlink (kubernetes/client-go:
/// `util/certificate/certificate_store.go`).
const KUBELET_CREDENTIALS_LINK: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";
const KUBESPRAY_UNIT_PATH: &str = "/etc/systemd/system/etcd.service";
/// Replaces Kubespray's unit, which a backup server in a pod cannot see.
const KUBESPRAY_UNIT: &str = "\
[Unit]
After=network.target
[Service]
Type=notify
EnvironmentFile=/etc/etcd.env
ExecStart=/usr/local/bin/etcd
Restart=always
[Install]
WantedBy=multi-user.target
";
const KUBESPRAY_KUBELET_FILES: [&str; 2] = [
    "/etc/kubernetes/kubelet.env",
    "/etc/kubernetes/kubelet-config.yaml",
];
/// Hosts that mean the same on every machine.
const NEUTRAL_HOSTS: [&str; 5] = ["127.0.0.1", "::1", "localhost", "0.0.0.0", "::"];

/// The machine as it will be once its files are installed.
pub(crate) struct MachineFiles {
    pub(crate) files: ArchivedNode,
    pub(crate) located: LocatedEtcd,
    pub(crate) control_plane: ControlPlane,
    pub(crate) record: NewMachineRecord,
    pub(crate) warnings: Vec<String>,
}

impl MachineFiles {
    pub(crate) fn derive(backup: &Path, name: &str, address: IpAddr) -> Result<Self> {
        let source = RestoreSource::open(backup)?;
        let mut archive = with_stopped_manifests(source.archived_node(u64::MAX)?);
        if archive.exists("/etc/etcd.env")
            && !archive.exists(KUBESPRAY_UNIT_PATH)
            && ControlPlane::read(&archive)?.is_none()
        {
            archive.set_text(KUBESPRAY_UNIT_PATH, KUBESPRAY_UNIT.into());
        }
        let (old_etcd, old) = read_control_plane(&archive)?;
        let api_url = old.api_server.as_ref().map(|server| server.url.as_str());
        let own_urls = old
            .member
            .peer_urls
            .split(',')
            .chain([old_etcd.endpoint.as_str()])
            .chain(api_url);
        let old_hosts = hosts_of(own_urls);
        if let Some(host) = old_hosts.iter().find(|host| is_other_family(host, address)) {
            bail!(
                "the cluster used {host}, but this machine's address {address} is in a different IP \
                   family. Choose another one with --advertise-address"
            );
        }
        let relocation = Relocation {
            old: &old,
            old_hosts: &old_hosts,
            name,
            address,
        };
        let mut files = archive.clone();
        files.0.retain(|path, _| {
            !path.starts_with("/var/lib/kubelet/") && !path.ends_with("/bootstrap-kubelet.conf")
        });
        let mut configuration = String::new();
        for path in configuration_files(&old_etcd, &old) {
            if let Some(text) = archive.text(&path) {
                files.set_text(&path, relocation.edit(&text, &old_etcd.endpoint));
                configuration += &text;
            }
        }
        let (located, control_plane) = read_control_plane(&files)?;
        let members = source.members()?.into_iter();
        let record = NewMachineRecord {
            name: name.into(),
            address,
            created: Vec::new(),
            is_installed: false,
            old_urls: members
                .flat_map(|member| [member.peer_urls, member.client_urls].concat())
                .collect(),
            ca_files: ca_files(&located, &control_plane),
            kubernetes: None,
        };
        let mut machine = MachineFiles {
            files,
            located,
            control_plane,
            record,
            warnings: Vec::new(),
        };
        machine.check_api_server()?;
        let old_names = [old_hosts.clone(), vec![old.member.name.clone()]].concat();
        let issuers = machine.reissue_certificates(&old_names, &configuration)?;
        if let Some(server) = machine.control_plane.api_server.clone() {
            let cluster = StoredCluster::read(backup, &archive, &server.etcd_prefix)?;
            let node = source.record.as_ref().map_or("", |record| &record.node);
            machine.replace_nodes(&cluster, node, &old_hosts, &server.url)?;
            machine.write_kubeconfigs(&issuers, &server.url)?;
            for path in KUBESPRAY_KUBELET_FILES {
                if let Some(text) = archive.text(path) {
                    let [old, new] = [node, name].map(|name| format!("hostname-override={name}"));
                    machine.files.set_text(
                        path,
                        replace_hosts(&text.replace(&old, &new), &old_hosts, address),
                    );
                }
            }
            let port = server
                .url
                .rsplit(':')
                .next()
                .and_then(|port| port.parse().ok());
            let config = kubeadm_config(&archive, &cluster, name, address, port)?;
            machine
                .files
                .set_text(KUBEADM_CONFIG, replace_hosts(&config, &old_hosts, address));
        }
        Ok(machine)
    }

    /// Checks that the API server will have its files, and can reach no etcd but the local one.
    fn check_api_server(&self) -> Result<()> {
        let Some(server) = self
            .control_plane
            .component(ControlPlaneComponent::KubeApiserver)
        else {
            return Ok(());
        };
        if server.flag("etcd-servers-overrides").is_some()
            || server.flag("etcd-servers").as_ref() != Some(&self.located.endpoint)
        {
            bail!(
                "the API server's --etcd-servers and --etcd-servers-overrides flags cannot be \
                   pointed at this machine's etcd automatically. See \
                   docs/runbooks/all-nodes-lost.md#restore-under-the-old-name-and-address"
            );
        }
        let mut missing = platform::api_server_input_files(&self.files);
        missing.retain(|path| !self.files.exists(path) && !Path::new(path).exists());
        if !missing.is_empty() {
            bail!(
                "the API server needs files that the backup does not contain. Create them on \
                   this machine first: {}",
                missing.join(", ")
            );
        }
        Ok(())
    }

    /// `configuration` is the text of the configuration files, which names the required files.
    fn reissue_certificates(
        &mut self,
        old_hosts: &[String],
        configuration: &str,
    ) -> Result<Issuers> {
        let now = Duration::from_secs(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        let root = HostRoot(Path::new("/"));
        let mut provided = Vec::new();
        for path in &self.record.ca_files {
            let cas = Certificate::parse_all(&self.files.text(path).unwrap_or_default());
            if cas
                .iter()
                .map(Certificate::expires_at)
                .max()
                .is_some_and(|end| end < now)
            {
                bail!("the CA certificate {path} in the backup has expired");
            }
            if let Ok(Some(own)) = root.read(path)
                && !cas.is_empty()
                && !Certificate::parse_all(&own)
                    .iter()
                    .any(|ca| cas.contains(ca))
            {
                bail!(
                    "{path} on this machine belongs to another cluster. Move its directory aside"
                );
            }
            // The key of an external CA is in no backup, so the administrator provides it here.
            let dir = path.rsplit_once('/').unwrap_or_default().0;
            let names = root.list_dir(dir).into_iter();
            provided.extend(names.filter_map(|name| root.read(&format!("{dir}/{name}")).ok()?));
        }
        let archived = self.files.texts().map(|(_, text)| text);
        let issuers = Issuers::find(archived.chain(provided.iter().map(String::as_str)), now);
        let new_hosts = [self.record.address.to_string(), self.record.name.clone()];
        let mut unusable = issuers.reissue_files(&mut self.files, old_hosts, &new_hosts)?;
        unusable.retain(|path| configuration.contains(path) && !root.exists(path));
        if !unusable.is_empty() {
            bail!(
                "cannot reissue {} because the backup does not contain the CA's private key. \
                   Either copy that key to the directory of the CA certificate ({}) on this machine, \
                   or install your own certificates and keys for {} at the original paths",
                unusable.join(", "),
                self.record.ca_files.join(", "),
                self.record.address
            );
        }
        Ok(issuers)
    }

    fn replace_nodes(
        &mut self,
        cluster: &StoredCluster,
        source: &str,
        own_hosts: &[String],
        server: &str,
    ) -> Result<()> {
        let record = &mut self.record;
        let hosts = [
            hosts_of(record.old_urls.iter().map(String::as_str)),
            own_hosts.to_vec(),
        ];
        let mut replaced = cluster.replace_with(&record.name, source, hosts.concat())?;
        let port = server.rsplit_once(':').unwrap_or_default().1;
        for host in replaced.hosts.iter().chain(&replaced.endpoint) {
            let has_port = host.parse::<IpAddr>().is_err() && host.contains(':');
            record.old_urls.push(if has_port {
                format!("https://{host}")
            } else {
                format!("https://{}:{port}", url_host(host))
            });
        }
        replaced
            .hosts
            .retain(|host| !is_other_family(host, record.address));
        record.kubernetes = Some(replaced);
        self.warnings.extend(cluster.warnings(&record.name));
        let mut providers = self
            .located
            .encryption
            .iter()
            .flat_map(|group| &group.providers);
        if providers.any(|entry| entry.provider == "kms") {
            self.warnings.push(
                "the API server will wait for its KMS plugin, which you have to start. If the \
                 plugin is a static pod, move its manifest to /etc/kubernetes/manifests at that \
                 point"
                    .into(),
            );
        }
        Ok(())
    }

    fn write_kubeconfigs(&mut self, issuers: &Issuers, server: &str) -> Result<()> {
        let mut admin = Value::Null;
        for path in OTHER_KUBECONFIGS.into_iter().chain([ADMIN_KUBECONFIG]) {
            let Some(text) = self.files.text(path) else {
                continue;
            };
            // The parser's message would quote a private key.
            let mut config = serde_saphyr::from_str(&text)
                .map_err(|_| problem!("{path} in the backup is not valid YAML"))?;
            issuers.reissue_kubeconfig(&mut config, server)?;
            self.files.set_text(path, to_yaml(&config)?);
            if path == ADMIN_KUBECONFIG {
                admin = config;
            }
        }
        self.files.set_text(
            KUBELET_CREDENTIALS,
            issuers.kubelet_credentials(&admin, &self.record.name)?,
        );
        self.files
            .set_symlink(KUBELET_CREDENTIALS_LINK, KUBELET_CREDENTIALS);
        let user = json!({"client-certificate": KUBELET_CREDENTIALS_LINK, "client-key": KUBELET_CREDENTIALS_LINK});
        let kubelet = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "default", "cluster": admin.pointer("/clusters/0/cluster")}],
            "users": [{"name": "default", "user": user}],
            "contexts": [{"name": "default", "context": {"cluster": "default", "user": "default"}}],
            "current-context": "default",
        });
        self.files.set_text(KUBELET_KUBECONFIG, to_yaml(&kubelet)?);
        Ok(())
    }
}

fn to_yaml(value: &Value) -> Result<String> {
    serde_saphyr::to_string(value).map_err(|error| problem!("cannot write a kubeconfig: {error}"))
}

/// Undoes the effects of a restore that was paused when the backup was taken.
fn with_stopped_manifests(archive: ArchivedNode) -> ArchivedNode {
    let state_dir = format!("/{STATE_DIR}");
    let entries =
        archive
            .0
            .into_iter()
            .filter_map(|(path, entry)| match path.strip_prefix(&state_dir) {
                Some(rest) => Some((
                    format!("{MANIFESTS_DIR}/{}", rest.strip_prefix("/manifests/")?),
                    entry,
                )),
                None => Some((path, entry)),
            });
    ArchivedNode(entries.collect())
}

fn read_control_plane(files: &ArchivedNode) -> Result<(LocatedEtcd, ControlPlane)> {
    let Some(control_plane) = ControlPlane::read(files)? else {
        bail!(
            "the backup contains neither a static pod manifest nor a systemd unit for etcd. If \
               etcd came from a package, install and configure it on this machine, then run this \
               command again"
        );
    };
    Ok((platform::locate_etcd(files)?, control_plane))
}

fn configuration_files(etcd: &LocatedEtcd, control_plane: &ControlPlane) -> BTreeSet<String> {
    let launchers = control_plane.components.iter().map(|part| &part.started_by);
    let manifests = launchers.filter(|launcher| matches!(launcher, ComponentLauncher::Manifest(_)));
    manifests
        .map(ComponentLauncher::name)
        .chain(etcd.found_in.clone())
        .collect()
}

fn ca_files(etcd: &LocatedEtcd, control_plane: &ControlPlane) -> Vec<String> {
    let peer = control_plane
        .member
        .peer_certificate
        .as_ref()
        .map(|paths| paths.ca_file.clone());
    let cluster = control_plane
        .api_server
        .as_ref()
        .and_then(|server| server.ca_file.clone());
    let all: BTreeSet<_> = [etcd.cacert.clone(), peer, cluster]
        .into_iter()
        .flatten()
        .collect();
    all.into_iter().collect()
}

fn hosts_of<'u>(urls: impl Iterator<Item = &'u str>) -> Vec<String> {
    let hosts: BTreeSet<_> = urls
        .map(parse_url_host)
        .filter(|host| !NEUTRAL_HOSTS.contains(host))
        .collect();
    hosts.into_iter().map(String::from).collect()
}

fn is_other_family(host: &str, address: IpAddr) -> bool {
    host.parse()
        .is_ok_and(|old: IpAddr| old.is_ipv4() != address.is_ipv4())
}
