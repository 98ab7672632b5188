//! Describes what the UI shows.

use queries::local::LocalHistoryOptions;
use repository::directory::Repository;
use std::path::PathBuf;
use text::shell::ShellCommand;

/// The cluster or backups to show.
pub struct UiTarget {
    pub name: String,
    /// The program that can query this target, such as `kubectl lifeboat`.
    pub program: &'static str,
    /// The flags with which a copied command selects the same cluster or backups.
    pub flags: ShellCommand,
    pub backend: UiBackend,
}

/// Where the UI reads its data.
#[derive(Clone)]
pub enum UiBackend {
    /// `node` selects the change log to show. The default is the most complete one.
    Cluster {
        client: kube::Client,
        node: Option<String>,
    },
    Directory(Repository, LocalHistoryOptions),
    Snapshot(PathBuf, LocalHistoryOptions),
}

impl UiBackend {
    pub(crate) fn client(&self) -> Option<&kube::Client> {
        match self {
            UiBackend::Cluster { client, .. } => Some(client),
            _ => None,
        }
    }
}
