//! Defines the etcd connection flags, which also read etcdctl's environment variables.

use etcd_client::{ConnectionConfig, EtcdCredentials};
use std::path::PathBuf;
use text::shell::ShellCommand;

/// Flags for the connection to a member.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionArgs {
    /// CA certificate for verifying the member's certificate (PEM file)
    #[arg(
        long,
        value_name = "FILE",
        env = "ETCDCTL_CACERT",
        hide_env_values = true
    )]
    cacert: Option<PathBuf>,
    /// Client certificate (PEM file)
    #[arg(
        long,
        value_name = "FILE",
        env = "ETCDCTL_CERT",
        hide_env_values = true
    )]
    cert: Option<PathBuf>,
    /// Private key for the client certificate (PEM file)
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", hide_env_values = true)]
    key: Option<PathBuf>,
    #[command(flatten)]
    user: UserArgs,
}

/// Flags for etcd authentication.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct UserArgs {
    /// User name for etcd authentication; the password can also be set in ETCDCTL_PASSWORD
    #[arg(
        long,
        value_name = "NAME[:PASSWORD]",
        env = "ETCDCTL_USER",
        hide_env_values = true
    )]
    user: Option<String>,
}

impl ConnectionArgs {
    pub(crate) fn to_connection(&self, endpoint: String) -> Result<ConnectionConfig, String> {
        let user = self.user.to_user()?;
        if self.cert.is_some() != self.key.is_some() {
            return Err("--cert and --key must be used together".into());
        }
        Ok(ConnectionConfig {
            endpoint,
            ca_file: self.cacert.clone(),
            cert_file: self.cert.clone(),
            key_file: self.key.clone(),
            user,
        })
    }
}

impl UserArgs {
    pub(crate) fn to_user(&self) -> Result<Option<EtcdCredentials>, String> {
        let Some(user) = &self.user else {
            return Ok(None);
        };
        let (name, password) = match user.split_once(':') {
            Some((name, password)) => (name, password.to_string()),
            None => (
                user.as_str(),
                std::env::var("ETCDCTL_PASSWORD").map_err(|_| {
                    let flag =
                        ShellCommand::fragment().option("--user", format!("{user}:PASSWORD"));
                    format!("--user {user} requires a password: use {flag} or set ETCDCTL_PASSWORD")
                })?,
            ),
        };
        Ok(Some(EtcdCredentials {
            name: name.into(),
            password,
        }))
    }
}
