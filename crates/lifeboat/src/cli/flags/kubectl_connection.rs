//! Defines kubectl's connection flags and builds a client from them.

use crate::cli::output;
use kube::{Client, Config};
use kubeconfig::{ConnectionSettings, KubeClientFactory, KubeconfigOverrides};
use std::fmt;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use text::shell::ShellCommand;

/// Flags that select the cluster.
#[derive(Default, clap::Args)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct ClusterArgs {
    /// Path to the kubeconfig file [default: KUBECONFIG, then ~/.kube/config, then the in-cluster
    /// configuration]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<String>,
    /// Kubeconfig context to use [default: the current context]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// User or service account to impersonate. kubectl's other connection flags, such as
    /// --as-group, --server, --token and --request-timeout, are also supported
    #[arg(long = "as", value_name = "USER")]
    as_user: Option<String>,

    // Hidden, because they would be longer than the rest of each command's help.
    #[arg(long, hide = true, value_name = "GROUP")]
    as_group: Vec<String>,
    #[arg(long, hide = true, value_name = "UID")]
    as_uid: Option<String>,
    #[arg(long, hide = true, value_name = "KEY=VALUE", value_parser = parse_pair)]
    as_user_extra: Vec<(String, String)>,
    #[arg(long = "cluster", hide = true, value_name = "NAME")]
    cluster_name: Option<String>,
    #[arg(long = "user", hide = true, value_name = "NAME")]
    user_name: Option<String>,
    #[arg(short, long, hide = true, value_name = "URL")]
    server: Option<String>,
    #[arg(long, hide = true, value_name = "URL")]
    proxy_url: Option<String>,
    #[arg(long, hide = true, value_name = "NAME")]
    tls_server_name: Option<String>,
    #[arg(long, hide = true, value_name = "FILE")]
    certificate_authority: Option<String>,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_skip_tls_verify: Option<bool>,
    #[arg(long, hide = true, value_name = "FILE")]
    client_certificate: Option<String>,
    #[arg(long, hide = true, value_name = "FILE")]
    client_key: Option<String>,
    #[arg(long, hide = true)]
    token: Option<String>,
    #[arg(long, hide = true)]
    username: Option<String>,
    #[arg(long, hide = true)]
    password: Option<String>,
    #[arg(long, hide = true, value_name = "DURATION", value_parser = policy::duration_parser::parse_duration_or_seconds)]
    request_timeout: Option<Duration>,
    // These two have no effect: there is no cache, and responses are never compressed.
    #[arg(long = "cache-dir", hide = true, value_name = "DIR")]
    _cache_dir: Option<String>,
    #[arg(long = "disable-compression", hide = true, num_args = 0..=1, require_equals = true)]
    _disable_compression: Option<Option<bool>>,

    /// Cached, because a kubeconfig may be a pipe and a credential plugin should run only once.
    #[arg(skip)]
    connection: OnceLock<KubeClientFactory>,
}

/// Omits the flags, which can contain secrets.
impl fmt::Debug for ClusterArgs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("ClusterArgs")
            .finish_non_exhaustive()
    }
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.into(), value.into()))
}

impl ClusterArgs {
    pub(crate) async fn client(&self) -> anyhow::Result<Client> {
        let client = self.client_factory()?.client().await?;
        let timeout = self.request_timeout.filter(|timeout| !timeout.is_zero());
        Ok(cluster_client::with_request_timeout(client, timeout))
    }

    /// Returns the client and its `Config`, which has the server and namespace but no credentials.
    pub(crate) async fn config_and_client(&self) -> anyhow::Result<(Config, Client)> {
        let config = self.client_factory()?.settings().config.clone();
        Ok((config, self.client().await?))
    }

    /// Describes the target cluster to a user who is about to change it.
    pub(crate) async fn describe_target(&self) -> String {
        let Ok(settings) = self.client_factory().map(KubeClientFactory::settings) else {
            return "Target cluster: unknown".into();
        };
        // `--cluster` and `--server` override the context's cluster.
        let uses_context = self.cluster_name.is_none() && self.server.is_none();
        let context = settings.context.as_ref().filter(|_| uses_context);
        let context = context.map_or_else(String::new, |context| format!(" (context {context})"));
        let address = &settings.config.cluster_url;
        output::one_line(&format!("Target cluster: {address}{context}"))
    }

    /// Returns the cluster's name, and the flags with which another command selects the same cluster
    /// even after the current context has changed. Credentials are omitted.
    pub(crate) fn name_and_flags(&self) -> anyhow::Result<(String, ShellCommand)> {
        let (settings, flags) = (self.client_factory()?.settings(), self.overrides());
        // Context names are not unique, and the command may run in a shell with another KUBECONFIG.
        let listed = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty());
        let mut files = flags.kubeconfig.map_or_else(
            || listed.iter().flat_map(std::env::split_paths).collect(),
            |file| vec![file],
        );
        let file = files
            .pop()
            .filter(|_| files.is_empty())
            .map(std::path::absolute)
            .transpose()?;
        let server =
            (flags.server.is_some() || !files.is_empty()).then_some(&settings.config.cluster_url);
        let command = ShellCommand::fragment()
            .options("--kubeconfig", file.iter().map(|file| file.display()))
            .options("--context", &settings.context)
            .options("--cluster", &flags.cluster)
            .options("--server", server)
            .options("--user", flags.user)
            .options("--as", flags.as_user)
            .options("--as-group", flags.as_groups);
        let name = flags.server.or(flags.cluster).or(settings.context.clone());
        Ok((
            name.unwrap_or(settings.config.cluster_url.to_string()),
            command,
        ))
    }

    fn client_factory(&self) -> Result<&KubeClientFactory, kubeconfig::Error> {
        if let Some(factory) = self.connection.get() {
            return Ok(factory);
        }
        let factory = KubeClientFactory::new(ConnectionSettings::load(&self.overrides())?)?;
        Ok(self.connection.get_or_init(|| factory))
    }

    /// Returns whether the flags may select a different cluster than a plain `kubectl` would.
    pub(crate) fn overrides_cluster(&self) -> bool {
        let flags = self.overrides();
        flags.kubeconfig.is_some() || flags.context.or(flags.cluster).or(flags.server).is_some()
    }

    fn overrides(&self) -> KubeconfigOverrides {
        // kubectl treats an empty value, as in `--context "$UNSET"`, as unset.
        let text = |flag: &Option<String>| flag.clone().filter(|value| !value.is_empty());
        let path = |flag: &Option<String>| text(flag).map(PathBuf::from);
        KubeconfigOverrides {
            kubeconfig: path(&self.kubeconfig),
            context: text(&self.context),
            cluster: text(&self.cluster_name),
            user: text(&self.user_name),
            server: text(&self.server),
            proxy_url: text(&self.proxy_url),
            tls_server_name: text(&self.tls_server_name),
            certificate_authority: path(&self.certificate_authority),
            insecure_skip_tls_verify: self.insecure_skip_tls_verify.unwrap_or_default(),
            client_certificate: path(&self.client_certificate),
            client_key: path(&self.client_key),
            token: text(&self.token),
            username: text(&self.username),
            password: text(&self.password),
            as_user: text(&self.as_user),
            as_uid: text(&self.as_uid),
            as_groups: self.as_group.clone(),
            as_user_extra: self.as_user_extra.clone(),
        }
    }
}
