//! Selects a cluster and a user from the kubeconfig, and applies kubectl's flags to them
//! (client-go: `tools/clientcmd/client_config.go`).

use crate::error::Error;
use crate::loader::{Cluster, Kubeconfig, User, data_or_file};
use crate::proxy::Proxy;
use crate::tls::parse_certificates;
use http::Uri;
use kube::Config;
use std::collections::HashMap;
use std::path::PathBuf;

/// The values of kubectl's connection flags, by the same names.
#[derive(Default)]
pub struct KubeconfigOverrides {
    pub kubeconfig: Option<PathBuf>,
    pub context: Option<String>,
    pub cluster: Option<String>,
    pub user: Option<String>,
    pub server: Option<String>,
    pub proxy_url: Option<String>,
    pub tls_server_name: Option<String>,
    pub certificate_authority: Option<PathBuf>,
    pub insecure_skip_tls_verify: bool,
    pub client_certificate: Option<PathBuf>,
    pub client_key: Option<PathBuf>,
    pub token: Option<String>,
    pub username: Option<String>,
    pub password: Option<String>,
    pub as_user: Option<String>,
    pub as_uid: Option<String>,
    pub as_groups: Vec<String>,
    pub as_user_extra: Vec<(String, String)>,
}

/// The resolved cluster, user and proxy.
#[derive(Clone)]
pub struct ConnectionSettings {
    /// The server, its CA certificates, the default namespace and the user to impersonate. It
    /// contains no credentials.
    pub config: Config,
    /// The name of the kubeconfig context, if one is used.
    pub context: Option<String>,
    /// Whether these are the settings of the pod's service account.
    pub is_in_cluster: bool,
    pub(crate) cluster: Cluster,
    pub(crate) user: User,
    pub(crate) proxy: Option<Proxy>,
}

impl ConnectionSettings {
    /// Reads the kubeconfig. If it selects no cluster, a pod uses its service account.
    pub fn load(flags: &KubeconfigOverrides) -> Result<Self, Error> {
        let paths = default_paths();
        let loaded = match &flags.kubeconfig {
            Some(path) => Some(Kubeconfig::from_file(path)?),
            None => Kubeconfig::from_files(&paths)?,
        };
        let has_file = loaded.is_some();
        let file = loaded.unwrap_or_default();
        let not_found = |kind, name: &str| Error::NotFound {
            kind,
            name: name.into(),
        };
        let context_name = flags.context.as_ref().or(file.current_context.as_ref());
        let context = context_name
            .map(|name| file.context(name).ok_or_else(|| not_found("context", name)))
            .transpose()?
            .unwrap_or_default();
        let mut user = match &flags.user {
            Some(name) => file.user(name).ok_or_else(|| not_found("user", name))?,
            None => file.user(&context.user).unwrap_or_default(),
        };
        let cluster_name = flags.cluster.as_ref().unwrap_or(&context.cluster);
        let mut namespace = context.namespace.clone();
        let mut is_in_cluster = false;
        let mut cluster = match file.cluster(cluster_name) {
            Some(cluster) => cluster,
            None if flags.cluster.is_none() && flags.server.is_some() => Cluster::default(),
            // Unlike kubectl, do not fall back to the pod's cluster if a named one is missing.
            None if !cluster_name.is_empty() => return Err(not_found("cluster", cluster_name)),
            None => {
                let pod = Config::incluster().map_err(|_| {
                    if has_file {
                        return Error::NoContext;
                    }
                    let paths: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
                    Error::NoKubeconfig(paths.join(" or "))
                })?;
                is_in_cluster = true;
                namespace.get_or_insert(pod.default_namespace);
                user.token_file = pod.auth_info.token_file.map(PathBuf::from);
                Cluster {
                    server: Some(pod.cluster_url.to_string()),
                    certificate_authority: pod.root_cert_file,
                    ..Cluster::default()
                }
            }
        };
        flags.apply_to_cluster(&mut cluster);
        flags.apply_to_user(&mut user);

        let server = cluster.server.as_deref();
        let server = server.ok_or_else(|| Error::NoServer(cluster_name.clone()))?;
        let needs_tls = flags.server.is_none() && expects_tls(&cluster, &user);
        let mut config = Config::new(server_url(server, needs_tls)?);
        if let Some(namespace) = namespace {
            config.default_namespace = namespace;
        }
        set_impersonation(&mut config, &user)?;
        if config.cluster_url.scheme_str() == Some("https") {
            let authority = cluster.certificate_authority_pem()?;
            let roots = authority.map(|pem| parse_certificates("certificate-authority", &pem));
            let roots = roots.transpose()?;
            config.root_cert = roots.map(|all| all.iter().map(|der| der.to_vec()).collect());
            config.accept_invalid_certs = cluster.insecure_skip_tls_verify;
            config.tls_server_name.clone_from(&cluster.tls_server_name);
        } else {
            // Like kubectl, never send credentials without TLS.
            user = User::default();
        }
        let proxy = match &cluster.proxy_url {
            Some(url) => Some(Proxy::from_url("proxy-url", url)?),
            // A proxy in a pod's environment is for off-site storage; it cannot reach a Service.
            None if is_in_cluster => None,
            None => Proxy::from_environment(&config.cluster_url)?,
        };
        Ok(ConnectionSettings {
            config,
            context: context_name.cloned(),
            is_in_cluster,
            cluster,
            user,
            proxy,
        })
    }
}

impl Cluster {
    pub(crate) fn certificate_authority_pem(&self) -> Result<Option<Vec<u8>>, Error> {
        data_or_file(
            "certificate-authority",
            self.certificate_authority_data.as_deref(),
            self.certificate_authority.as_deref(),
        )
    }
}

impl KubeconfigOverrides {
    fn apply_to_cluster(&self, cluster: &mut Cluster) {
        replace(&mut cluster.server, &self.server);
        replace(&mut cluster.proxy_url, &self.proxy_url);
        if self.server.is_some() || self.tls_server_name.is_some() {
            cluster.tls_server_name.clone_from(&self.tls_server_name);
        }
        if self.insecure_skip_tls_verify || self.certificate_authority.is_some() {
            cluster.insecure_skip_tls_verify = self.insecure_skip_tls_verify;
            cluster.certificate_authority = self.certificate_authority.clone();
            cluster.certificate_authority_data = None;
        }
    }

    fn apply_to_user(&self, user: &mut User) {
        if replace(&mut user.client_certificate, &self.client_certificate) {
            user.client_certificate_data = None;
        }
        if replace(&mut user.client_key, &self.client_key) {
            user.client_key_data = None;
        }
        if replace(&mut user.token, &self.token) {
            user.token_file = None;
        }
        replace(&mut user.username, &self.username);
        replace(&mut user.password, &self.password);
        replace(&mut user.as_user, &self.as_user);
        replace(&mut user.as_uid, &self.as_uid);
        if !self.as_groups.is_empty() {
            user.as_groups.clone_from(&self.as_groups);
        }
        let mut extra: HashMap<_, Vec<_>> = HashMap::new();
        for (key, value) in &self.as_user_extra {
            extra.entry(key.clone()).or_default().push(value.clone());
        }
        user.as_user_extra.extend(extra);
    }
}

/// Replaces a setting if its flag is given, and returns whether it is.
fn replace<T: Clone>(setting: &mut Option<T>, flag: &Option<T>) -> bool {
    if flag.is_some() {
        setting.clone_from(flag);
    }
    flag.is_some()
}

fn default_paths() -> Vec<PathBuf> {
    match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => std::env::split_paths(&list).collect(),
        None => vec![os::path::default_kubeconfig()],
    }
}

fn expects_tls(cluster: &Cluster, user: &User) -> bool {
    cluster.certificate_authority.is_some()
        || cluster.certificate_authority_data.is_some()
        || user.client_certificate.is_some()
        || user.client_certificate_data.is_some()
        || user.token.is_some()
}

/// Parses a server URL. As in kubectl, no scheme means plain HTTP, as for `kubectl proxy`. If other
/// settings imply TLS (`needs_tls`), a missing scheme is an error.
fn server_url(server: &str, needs_tls: bool) -> Result<Uri, Error> {
    let (scheme, rest) = match server.split_once("://") {
        Some((scheme, rest)) => (scheme.to_ascii_lowercase(), rest),
        None if needs_tls => (String::new(), server),
        None => ("http".into(), server),
    };
    let rest = rest.split(['?', '#']).next().unwrap_or_default();
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    // A password in the URL would be printed and stored with the server's address.
    let address = authority.rsplit('@').next().unwrap_or_default();
    let url = url::Url::parse(&format!("http://{address}"));
    url.map_err(|_| Error::Server("HOST:PORT".into()))?;
    let uri = format!("{scheme}://{address}/{path}").parse().ok();
    uri.filter(|_| matches!(scheme.as_str(), "http" | "https"))
        .ok_or_else(|| Error::Server(address.into()))
}

fn set_impersonation(config: &mut Config, user: &User) -> Result<(), Error> {
    let has_details =
        user.as_uid.is_some() || !user.as_groups.is_empty() || !user.as_user_extra.is_empty();
    if has_details && user.as_user.is_none() {
        let problem = "impersonating groups, a UID or extra fields requires a user; add --as";
        return Err(Error::invalid("impersonation settings", problem));
    }
    let info = &mut config.auth_info;
    info.impersonate.clone_from(&user.as_user);
    info.impersonate_uid.clone_from(&user.as_uid);
    info.impersonate_groups = Some(user.as_groups.clone());
    info.impersonate_user_extra = Some(user.as_user_extra.clone());
    Ok(())
}
