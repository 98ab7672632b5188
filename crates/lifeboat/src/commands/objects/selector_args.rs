//! Defines the flags that select objects (as in `kubectl get`) and their source.

use super::object_output::warning_printer;
use crate::cli::backup_source::SourceArgs;
use crate::cli::flags::point_in_time::parse_time_flag;
use crate::cli::history_source::HistoryRequest;
use jiff::Timestamp;
use kubernetes_objects::LabelSelector;
use kubernetes_objects::object_selection::parse_resource_args;
use queries::ObjectSelector;
use queries::local::LocalHistoryOptions;
use repository::directory::DEFAULT_ROOT;
use restore::BackupSource;
use std::path::PathBuf;

pub(super) const DEFAULT_NAMESPACE: &str = "default";

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ObjectSelectorArgs {
    /// Objects to select, as in `kubectl get`: "deployments,services", "configmap web" or
    /// "configmap/web". Use `all` for every resource type
    #[arg(value_name = "KIND[/NAME]", required = true)]
    pub(crate) what: Vec<String>,
    /// Namespace of the objects
    #[arg(short, long, value_name = "NAME", conflicts_with = "all_namespaces")]
    pub(crate) namespace: Option<String>,
    /// Select objects in all namespaces
    #[arg(short = 'A', long)]
    pub(crate) all_namespaces: bool,
    /// Label selector, such as app=web
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub(crate) selector: Option<LabelSelector>,
}

impl ObjectSelectorArgs {
    pub(crate) fn to_selector(&self, default_namespace: &str) -> ObjectSelector {
        let namespace = self.namespace.as_deref().unwrap_or(default_namespace);
        ObjectSelector {
            resources: self.what.clone(),
            namespace: (!self.all_namespaces).then(|| namespace.into()),
            selector: self.selector.clone(),
        }
    }

    /// Returns whether exactly one object is selected by name.
    pub(crate) fn is_single_object(&self) -> bool {
        let named = parse_resource_args(&self.what).unwrap_or_default();
        named.len() == 1 && named.iter().all(|arg| arg.name.is_some())
    }
}

pub(super) fn parse_optional_time(text: Option<&str>) -> anyhow::Result<Option<Timestamp>> {
    text.map(parse_time_flag).transpose()
}

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct EtcdPrefixArgs {
    /// Key prefix to read when several Kubernetes clusters share one etcd cluster. Must match the
    /// API server's --etcd-prefix [default: auto-detected, or /registry]
    #[arg(long, value_name = "PREFIX")]
    etcd_prefix: Option<String>,
}

impl EtcdPrefixArgs {
    pub(crate) fn options(&self) -> LocalHistoryOptions {
        LocalHistoryOptions {
            etcd_prefix: self.etcd_prefix.clone(),
            encryption_config: None,
        }
    }
}

/// The backups or snapshot that a command on a node reads from.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HistorySourceArgs {
    /// Read from a single backup or snapshot. Accepts a backup name or path, `latest`, any etcd
    /// snapshot file, or an off-site URL. Without a point in time, reads the backup as it is
    #[arg(long, value_name = "SOURCE")]
    pub(crate) from: Option<BackupSource>,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    backup_path: Option<PathBuf>,
    /// Path to the API server's encryption configuration file. Needed only if the encryption keys
    /// are not included in the backups
    #[arg(long, value_name = "FILE")]
    pub(crate) encryption_config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) prefix: EtcdPrefixArgs,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

impl HistorySourceArgs {
    /// Returns whether a source is given. The plugin has no default backup directory.
    #[cfg(feature = "kubernetes")]
    pub(super) fn is_local(&self) -> bool {
        self.from.is_some() || self.backup_path.is_some()
    }

    pub(super) fn request(&self) -> HistoryRequest<'_> {
        HistoryRequest {
            from: self.from.as_ref(),
            root: self.backup_path.as_deref().unwrap_or(DEFAULT_ROOT.as_ref()),
            download: &self.source,
            options: LocalHistoryOptions {
                encryption_config: self.encryption_config.clone(),
                ..self.prefix.options()
            },
            warn: warning_printer(),
        }
    }
}
