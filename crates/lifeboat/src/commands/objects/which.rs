//! Which objects, and of which moment: the flags that all of these commands have. They are those of `kubectl get`.

use super::roots::PrefixArgs;
use crate::cli::source::SourceArgs;
use kubernetes_objects::Selector;
use kubernetes_objects::selection::named;
use repository::directory::DEFAULT_ROOT;
use std::ffi::OsString;
use std::path::PathBuf;

/// The namespace if none is given.
const DEFAULT_NAMESPACE: &str = "default";

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct WhichArgs {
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
    pub(crate) selector: Option<Selector>,
}

impl WhichArgs {
    /// `None` for all.
    pub(crate) fn namespace(&self) -> Option<String> {
        let named = self.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
        (!self.all_namespaces).then(|| named.into())
    }

    /// Whether a person names one object, which is then shown alone.
    pub(crate) fn is_one(&self) -> bool {
        let named = named(&self.what).unwrap_or_default();
        named.len() == 1 && named.iter().all(|one| one.name.is_some())
    }
}

/// The moment before an object or its namespace was deleted.
pub(crate) const BEFORE_DELETION: &str = "before-deletion";

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct WhenArgs {
    /// Point in time to read from. Accepts values such as 1h (one hour ago), yesterday, "yesterday
    /// 22:00", "2026-12-20 22:00" or 2026-12-20T22:00:00Z. Use before-deletion for the state just
    /// before an object was deleted [default: the most recent known state]
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<String>,
    /// Point in time, given as an etcd revision
    #[arg(long, value_name = "N", conflicts_with = "at")]
    pub(crate) at_revision: Option<i64>,
}

/// Where a command on a node reads.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PlaceArgs {
    /// Read from a single backup or snapshot. Accepts a backup name or path, `latest`, any etcd
    /// snapshot file, or an off-site URL
    #[arg(long, value_name = "SOURCE")]
    pub(crate) from: Option<OsString>,
    /// Backup directory
    #[arg(long = "backup-dir", alias = "backup-path", value_name = "DIR", default_value = DEFAULT_ROOT)]
    pub(crate) backup_path: PathBuf,
    /// Path to the API server's encryption configuration file. Needed only if the encryption keys
    /// are not included in the backups
    #[arg(long, value_name = "FILE")]
    pub(crate) encryption_config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) prefix: PrefixArgs,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}
