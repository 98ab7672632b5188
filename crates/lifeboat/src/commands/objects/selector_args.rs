//! Defines the flags that select objects (as in `kubectl get`), a point in time and a source.

use super::object_output::warning_printer;
use crate::cli::backup_source::{Changes, ResolvedSource, SourceArgs};
use jiff::{Timestamp, Zoned};
use kubernetes_objects::LabelSelector;
use kubernetes_objects::object_selection::parse_resource_args;
use policy::time_parser::parse_time;
use queries::local::{LocalHistory, LocalHistoryOptions};
use queries::{BEFORE_DELETION, ObjectSelector, PointInTime};
use repository::directory::{DEFAULT_ROOT, Repository};
use restore::RecoveryTarget;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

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

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct PointInTimeArgs {
    /// Point in time to read from. Accepts values such as 1h (one hour ago), yesterday, "yesterday
    /// 22:00", "2026-12-20 22:00" or 2026-12-20T22:00:00Z. Use before-deletion for the state just
    /// before an object was deleted [default: the most recent known state, or with --from, the state
    /// in that backup]
    #[arg(long, value_name = "WHEN")]
    pub(crate) at: Option<String>,
    /// Point in time, given as an etcd revision
    #[arg(long, value_name = "N", conflicts_with = "at")]
    pub(crate) at_revision: Option<i64>,
}

impl PointInTimeArgs {
    /// Returns the changes that an off-site source has to provide.
    pub(super) fn changes(&self, default: Changes) -> anyhow::Result<Changes> {
        Ok(match self.point_in_time()? {
            PointInTime::BeforeDeletion => Changes::Since(Timestamp::MIN),
            PointInTime::Time(time) => Changes::Until(RecoveryTarget::Time(time)),
            PointInTime::Revision(revision) => Changes::Until(RecoveryTarget::Revision(revision)),
            PointInTime::Newest => default,
        })
    }

    pub(crate) fn point_in_time(&self) -> anyhow::Result<PointInTime> {
        Ok(match (self.at.as_deref(), self.at_revision) {
            (Some(BEFORE_DELETION), _) => PointInTime::BeforeDeletion,
            (Some(text), _) => PointInTime::Time(parse_time(text, &Zoned::now())?),
            (None, Some(revision)) => PointInTime::Revision(revision),
            (None, None) => PointInTime::Newest,
        })
    }
}

pub(super) fn parse_optional_time(text: Option<&str>) -> anyhow::Result<Option<Timestamp>> {
    Ok(text
        .map(|text| parse_time(text, &Zoned::now()))
        .transpose()?)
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
    /// snapshot file, or an off-site URL. Only a URL or a backup that was downloaded with its
    /// changes provides other points in time
    #[arg(long, value_name = "SOURCE")]
    pub(crate) from: Option<OsString>,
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

    pub(super) fn backup_dir(&self) -> &Path {
        self.backup_path.as_deref().unwrap_or(DEFAULT_ROOT.as_ref())
    }

    /// Opens the history. A downloaded backup is removed when the returned `ResolvedSource` is dropped.
    pub(super) fn open(
        &self,
        changes: Changes,
    ) -> anyhow::Result<(LocalHistory, Option<ResolvedSource>)> {
        let options = LocalHistoryOptions {
            encryption_config: self.encryption_config.clone(),
            ..self.prefix.options()
        };
        let root = self.backup_dir();
        let Some(from) = &self.from else {
            let repository = Repository::open_as_owner(root)?;
            let history = LocalHistory::from_directory(repository, options, warning_printer());
            return Ok((history, None));
        };
        let (source, dir) = self.source.resolve_history(from, root, changes)?;
        source.explain_latest();
        let (path, warn) = (source.selected.path.clone(), warning_printer());
        let history = match dir {
            Some(dir) => LocalHistory::from_directory(Repository::open(&dir)?, options, warn),
            None => LocalHistory::from_snapshot(path, options, warn),
        };
        Ok((history, Some(source)))
    }
}
