//! Detects the embedded etcd of k3s and the static pod of RKE2, which share a configuration format
//! (k3s-io/k3s: `pkg/etcd/etcd.go`, `pkg/daemons/executor/executor.go`,
//! `pkg/daemons/control/deps/deps.go`, `pkg/configfilearg`, `install.sh`; rancher/rke2:
//! `pkg/executor/staticpod/staticpod.go`, `bundle/lib/systemd/system`).
//!
//! etcd's configuration names only the server certificate; the client certificate is in the same
//! directory. The archive includes the cluster token, because a snapshot is unusable without it.

use crate::api_server_files::ApiServerConfig;
use crate::etcd_settings::{FlagSettings, parse_flags};
use crate::located_etcd::{
    LocatedEtcd, MemberCandidate, Platform, PlatformError, key_pair, not_visible_message,
    read_etcd_config, read_node_file,
};
use crate::node_files::{NodeFiles, parent, parse_yaml};
use crate::systemd_unit::{SystemdUnit, expand_command_line, last_value};
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use text::display::hex;
use text::shell::ShellCommand;

struct Distribution {
    platform: Platform,
    name: &'static str,
    /// The server's service name, without `.service`.
    unit: &'static str,
    /// The prefix of the distribution's environment variables.
    variables: &'static str,
    /// Extra paths to archive, relative to the data directory.
    resources: &'static [&'static str],
}

const RKE2: Distribution = Distribution {
    platform: Platform::Rke2,
    name: "rke2",
    unit: "rke2-server",
    variables: "RKE2",
    resources: &["agent/pod-manifests"],
};

const K3S: Distribution = Distribution {
    platform: Platform::K3s,
    name: "k3s",
    unit: "k3s",
    variables: "K3S",
    resources: &[],
};

/// Paths to archive for both distributions, relative to `server` in the data directory.
const SERVER_RESOURCES: [&str; 8] = [
    "token",
    "node-token",
    "agent-token",
    "tls",
    "cred",
    "manifests",
    "db/etcd/config",
    "db/etcd/name",
];

pub(super) fn find_rke2(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    find(files, &RKE2)
}

pub(super) fn find_k3s(files: &dyn NodeFiles) -> Result<Option<LocatedEtcd>, PlatformError> {
    find(files, &K3S)
}

/// How a k3s or RKE2 server is started, as needed to build its `--cluster-reset` command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RancherServerConfig {
    /// The name of the binary.
    pub name: &'static str,
    /// The service name, without `.service`.
    pub unit: &'static str,
    /// The unit's `ExecStart` command.
    pub command: String,
    /// The unit's environment files that exist.
    pub environment_files: Vec<String>,
    /// True if the unit sets variables with `Environment=`.
    pub has_unit_variables: bool,
    pub is_installed: bool,
    pub data_dir: String,
    /// The host that etcd advertises to clients, if known.
    pub address: Option<String>,
    /// The configuration files that name a server to join.
    pub join_files: Vec<String>,
    /// True if an environment variable names a server to join.
    pub has_join_variable: bool,
}

impl RancherServerConfig {
    /// Returns the settings of a default installation, or `None` for other platforms.
    #[must_use]
    pub fn with_defaults(platform: Platform, address: Option<String>) -> Option<Self> {
        let Distribution { name, unit, .. } = distribution(platform)?;
        Some(RancherServerConfig {
            name,
            unit,
            command: format!("{name} server"),
            environment_files: Vec::new(),
            has_unit_variables: false,
            is_installed: true,
            data_dir: default_data_dir(name),
            address,
            join_files: Vec::new(),
            has_join_variable: false,
        })
    }

    pub fn has_default_data_dir(&self) -> bool {
        self.data_dir == default_data_dir(self.name)
    }

    /// Builds the shell command that resets the cluster to this server alone. It reuses the unit's
    /// command and environment, minus any setting that joins another server.
    pub fn reset_command(&self) -> String {
        let files = self.environment_files.iter();
        let mut text: String = files
            .map(|path| {
                ShellCommand::new("set -a; .")
                    .arg(path)
                    .suffix("; set +a; ")
                    .to_string()
            })
            .collect();
        if self.has_join_variable {
            text += &format!("unset {}_URL; ", self.name.to_uppercase());
        }
        // The command comes from root's unit with its own quoting and variables, so do not quote it
        // again.
        let mut words = self.command.split_whitespace();
        while let Some(word) = words.next() {
            match word {
                "--server" | "-s" => {
                    words.next();
                }
                _ if word.starts_with("--server=") || word.starts_with("-s=") => {}
                _ => text += &format!("{word} "),
            }
        }
        text + "--cluster-reset"
    }
}

fn default_data_dir(name: &str) -> String {
    format!("/var/lib/rancher/{name}")
}

fn distribution(platform: Platform) -> Option<Distribution> {
    match platform {
        Platform::K3s => Some(K3S),
        Platform::Rke2 => Some(RKE2),
        _ => None,
    }
}

/// Reads the server's startup settings. Returns `None` for platforms other than k3s and RKE2.
pub fn read_server(
    files: &dyn NodeFiles,
    platform: Platform,
) -> Result<Option<RancherServerConfig>, PlatformError> {
    let Some(distribution) = distribution(platform) else {
        return Ok(None);
    };
    let Distribution { name, unit, .. } = distribution;
    let service = SystemdUnit::read(files, unit)?;
    // Strip the prefixes that only systemd understands (`systemd.service(5)`).
    let command = service
        .command
        .trim_start_matches(['-', '@', ':', '+', '!']);
    // The installer's unit ends with a line continuation.
    let command = command.trim_end_matches(['\\', ' ', '\t']);
    let configured = read_effective_config(files, &distribution)?;
    let data_dir = configured.data_dir_or_default(name);
    let member = read_node_file(files, &format!("{data_dir}/server/db/etcd/config"))?;
    let member = member.and_then(|text| FlagSettings::from_config_file(&text).ok());
    let urls = member.and_then(|member| member.get("advertise-client-urls").cloned());
    Ok(Some(RancherServerConfig {
        name,
        unit,
        has_unit_variables: service.has_variables(),
        is_installed: !service.paths.is_empty(),
        command: if command.is_empty() {
            format!("{name} server")
        } else {
            command.into()
        },
        environment_files: service
            .environment_files
            .into_iter()
            .filter(|path| files.exists(path))
            .collect(),
        address: urls.as_deref().and_then(first_url_host).map(String::from),
        join_files: configured.join_files,
        has_join_variable: configured.has_join_variable,
        data_dir,
    }))
}

/// Returns the host of the first URL, keeping the brackets of an IPv6 address.
fn first_url_host(urls: &str) -> Option<&str> {
    let url = urls.split(',').next()?;
    let (host, _port) = url.split_once("://")?.1.rsplit_once(':')?;
    Some(host).filter(|host| !host.is_empty())
}

/// Returns the etcd key of the bootstrap data, which a server needs to start and which only `token`
/// decrypts (k3s-io/k3s: `pkg/cluster/encrypt.go`, `pkg/clientaccess/token.go`).
#[must_use]
pub fn bootstrap_key(token: &str) -> String {
    let token = token.trim();
    let secret = match token.split_once("::") {
        Some((start, secret)) if start.starts_with("K10") => secret,
        _ => token,
    };
    let password = secret
        .split_once(':')
        .map_or(secret, |(_, password)| password);
    let digits = hex(digest(&SHA256, password.as_bytes()).as_ref());
    format!("/bootstrap/{}", digits.get(..12).unwrap_or_default())
}

/// Returns true if the arguments recorded on a Node object set `--profile`. With a profile, etcd
/// runs as a dedicated user that owns its files (rancher/rke2:
/// `pkg/executor/staticpod/staticpod.go`; k3s-io/k3s: `pkg/nodeconfig/nodeconfig.go`).
pub fn has_profile(node_args: &str) -> bool {
    let words: Vec<String> = serde_json::from_str(node_args).unwrap_or_default();
    let mut words = words.iter().skip_while(|word| *word != "--profile");
    words.nth(1).is_some_and(|profile| !profile.is_empty())
}

fn find(
    files: &dyn NodeFiles,
    distribution: &Distribution,
) -> Result<Option<LocatedEtcd>, PlatformError> {
    let name = distribution.name;
    let configured = read_effective_config(files, distribution)?;
    let data_dir = configured.data_dir_or_default(name);
    let mut found_in = configured.found_in;
    let db = format!("{data_dir}/server/db");
    if !files.exists(&db) {
        return Ok(None);
    }
    let config = format!("{db}/etcd/config");
    let Some(settings) = read_etcd_config(files, &config)? else {
        let sqlite = format!("{db}/state.db");
        return Err(PlatformError::NoEtcd(if files.exists(&sqlite) {
            format!("{name} stores its data in SQLite ({sqlite})")
        } else {
            format!("{name} uses a different datastore ({config} does not exist)")
        }));
    };
    found_in.push(config.clone());
    let get = |name: &str| settings.get(name).cloned();
    let ca = get("trusted-ca-file");
    let client = ca
        .as_deref()
        .map(|ca| key_pair(&format!("{}/client", parent(ca))));
    let config_dir = format!("/etc/rancher/{name}");
    // RKE2 writes the API server's flags into a static pod manifest; k3s embeds the API server.
    let mut api_server = match distribution.platform {
        Platform::Rke2 => ApiServerConfig::from_manifest(
            files,
            &format!("{data_dir}/agent/pod-manifests/kube-apiserver.yaml"),
        ),
        _ => {
            let flags = &configured.api_server_flags;
            ApiServerConfig::from_flags(&config_dir, flags, &|path| path.into(), files)
        }
    };
    let default_path = || format!("{data_dir}/server/cred/encryption-config.json");
    api_server.encryption.get_or_insert_with(default_path);
    let mut resources = vec![config_dir.clone(), "/etc/rancher/node".into()];
    resources.extend(SERVER_RESOURCES.map(|path| format!("{data_dir}/server/{path}")));
    let extra = distribution.resources.iter();
    resources.extend(extra.map(|path| format!("{data_dir}/{path}")));
    let in_config_dir = |path: &String| path.starts_with(&format!("{config_dir}/"));
    resources.extend(
        configured
            .files
            .into_iter()
            .filter(|path| !in_config_dir(path)),
    );
    let member = MemberCandidate {
        platform: distribution.platform,
        found_in,
        endpoint: settings
            .endpoint()
            .ok_or_else(|| PlatformError::incomplete(&config, "listen-client-urls is not set"))?,
        ca,
        clients: client
            .into_iter()
            .chain(get("cert-file").zip(get("key-file")))
            .collect(),
        data_dir: get("data-dir"),
        resources,
        api_server,
    };
    let mut etcd = member.resolve(files)?;
    etcd.metrics_urls = settings.metrics_urls();
    Ok(Some(etcd))
}

/// Fails if this is a server without a local etcd, or if its data directory is not visible. A
/// server without etcd still has certificates, and proxies etcd's default address to other nodes
/// (k3s-io/k3s: `pkg/etcd/etcdproxy.go`).
pub(super) fn reject_server_without_etcd(files: &dyn NodeFiles) -> Result<(), PlatformError> {
    for distribution in [RKE2, K3S] {
        let name = distribution.name;
        let configured = read_effective_config(files, &distribution)?;
        if let (Some(data_dir), Some(path)) = (&configured.data_dir, configured.found_in.last())
            && !files.exists(data_dir)
        {
            let subject = format!("the data directory {data_dir}");
            let problem = not_visible_message(&subject, data_dir);
            return Err(PlatformError::incomplete(path, problem));
        }
        let data_dir = configured.data_dir_or_default(name);
        if files.exists(&format!("{data_dir}/server")) {
            return Err(PlatformError::NoEtcd(format!(
                "{name} uses etcd on other nodes ({data_dir}/server/db does not exist)"
            )));
        }
    }
    Ok(())
}

/// The relevant keys of `config.yaml`, which are named after the flags.
#[derive(Deserialize)]
struct RancherConfigFile {
    #[serde(rename = "data-dir")]
    data_dir: Option<String>,
    /// The server to join.
    server: Option<serde::de::IgnoredAny>,
    #[serde(default, rename = "kube-apiserver-arg")]
    api_server_flags: Option<ApiServerArgs>,
    /// A `+` suffix appends to the values from other files.
    #[serde(default, rename = "kube-apiserver-arg+")]
    more_api_server_flags: Option<ApiServerArgs>,
}

/// The value of `kube-apiserver-arg`. Unexpected types are ignored so that detection still
/// succeeds.
#[derive(Deserialize)]
#[serde(untagged)]
enum ApiServerArgs {
    One(String),
    More(Vec<ApiServerArgs>),
    Other(serde::de::IgnoredAny),
}

impl ApiServerArgs {
    fn into_args(self) -> Vec<String> {
        match self {
            ApiServerArgs::One(flag) => vec![format!("--{flag}")],
            ApiServerArgs::More(flags) => flags.into_iter().flat_map(Self::into_args).collect(),
            ApiServerArgs::Other(_) => Vec::new(),
        }
    }
}

/// The settings merged from flags, configuration files and the environment.
#[derive(Default)]
struct EffectiveConfig {
    data_dir: Option<String>,
    /// The file that sets the data directory, if any.
    found_in: Vec<String>,
    api_server_flags: Vec<String>,
    /// The paths under `/etc` that may hold startup settings.
    files: Vec<String>,
    /// The configuration files that name a server to join.
    join_files: Vec<String>,
    /// True if an environment variable names a server to join.
    has_join_variable: bool,
}

impl EffectiveConfig {
    fn data_dir_or_default(&self, name: &str) -> String {
        let configured = self.data_dir.clone();
        configured.unwrap_or_else(|| default_data_dir(name))
    }
}

/// Reads the effective settings. Flags override the configuration file, which overrides the
/// environment.
fn read_effective_config(
    files: &dyn NodeFiles,
    distribution: &Distribution,
) -> Result<EffectiveConfig, PlatformError> {
    let mut unit = SystemdUnit::read(files, distribution.unit)?;
    let variables = unit.variables(files)?;
    let flags = parse_flags(&expand_command_line(&unit.command, &variables));
    let variable = |name: &str| {
        let name = format!("{}_{name}", distribution.variables);
        last_value(&variables, &[&name]).map(String::from)
    };
    let config_file = last_value(&flags, &["config", "c"]).map(String::from);
    let config_file = config_file
        .or_else(|| variable("CONFIG_FILE"))
        .unwrap_or_else(|| format!("/etc/rancher/{}/config.yaml", distribution.name));
    let mut config = read_config_files(files, &config_file)?;
    let unit_paths = || unit.paths.clone();
    if let Some(data_dir) = last_value(&flags, &["data-dir", "d"]) {
        config.data_dir = Some(data_dir.into());
        config.found_in = unit_paths();
    } else if config.data_dir.is_none() {
        config.data_dir = variable("DATA_DIR");
        if config.data_dir.is_some() {
            config.found_in = unit_paths();
        }
    }
    config.has_join_variable = variable("URL").is_some();
    let api_server_args = flags
        .iter()
        .filter(|(flag, _)| flag == "kube-apiserver-arg");
    config
        .api_server_flags
        .extend(api_server_args.map(|(_, flag)| format!("--{flag}")));
    config.data_dir = config
        .data_dir
        .map(|dir| dir.trim_end_matches('/').to_string());
    let drop_in_dir = format!("{config_file}.d");
    config.files = unit.paths;
    config.files.extend([config_file, drop_in_dir]);
    config.files.retain(|path| path.starts_with("/etc/"));
    Ok(config)
}

/// Reads a configuration file and the drop-ins in its `.d` directory.
fn read_config_files(
    files: &dyn NodeFiles,
    config_file: &str,
) -> Result<EffectiveConfig, PlatformError> {
    let mut paths = vec![config_file.to_string()];
    // Drop-ins are read in name order, and the last one wins.
    let drop_in_dir = format!("{config_file}.d");
    let is_yaml = |name: &&String| name.ends_with(".yaml") || name.ends_with(".yml");
    let names = files.list_dir(&drop_in_dir);
    let drop_ins = names.iter().filter(is_yaml);
    paths.extend(drop_ins.map(|name| format!("{drop_in_dir}/{name}")));
    let mut merged = EffectiveConfig::default();
    for path in paths {
        let text = read_node_file(files, &path)?.unwrap_or_default();
        if text.trim().is_empty() {
            continue;
        }
        let config: Option<RancherConfigFile> =
            parse_yaml(&text).map_err(|error| PlatformError::incomplete(&path, error))?;
        let Some(config) = config else {
            continue;
        };
        if config.server.is_some() {
            merged.join_files.push(path.clone());
        }
        if let Some(data_dir) = config.data_dir {
            merged.data_dir = Some(data_dir);
            merged.found_in = vec![path];
        }
        let flags = config.api_server_flags.into_iter();
        let flags = flags.chain(config.more_api_server_flags);
        merged
            .api_server_flags
            .extend(flags.flat_map(ApiServerArgs::into_args));
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_profile_reads_node_args() {
        for (flags, is_hardened) in [
            (r#"["server","--profile","cis","--token","********"]"#, true),
            (r#"["server","--profile","etcd"]"#, true),
            (r#"["server","--profile",""]"#, false),
            (r#"["server","--cluster-cidr","10.42.0.0/16"]"#, false),
            ("server", false),
        ] {
            assert_eq!(has_profile(flags), is_hardened, "{flags}");
        }
    }

    #[test]
    fn bootstrap_key_derives_from_token() {
        // `printf secret | sha256sum`
        let key = "/bootstrap/2bb80d537b1d";
        for token in ["K10c0ffee::server:secret\n", "server:secret", "secret"] {
            assert_eq!(bootstrap_key(token), key, "{token}");
        }
        assert_ne!(bootstrap_key("K10c0ffee::server:other"), key);
    }
}
