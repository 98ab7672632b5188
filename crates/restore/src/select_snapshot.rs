//! Which snapshot a person means.

use super::objects::cluster_uid;
use policy::metadata::Record;
use policy::retention::rules::Candidate;
use policy::selection;
use policy::selection::explained;
use repository::directory::{Entry, Kind, Repository, RepositoryError};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use text::escape::counted;

/// The best proven backup.
pub const LATEST: &str = "latest";

/// A snapshot, and where it is known which revisions were seen.
#[derive(Debug, Clone)]
pub struct Chosen {
    /// A backup directory, or a file.
    pub path: PathBuf,
    /// The repository of the node, and the one that the snapshot is in.
    pub repositories: Vec<PathBuf>,
    /// How it was chosen, if nobody named it.
    pub latest: Option<Latest>,
}

#[derive(Debug, Clone)]
pub struct Latest {
    pub entry: Entry,
    /// Which one it is, and why.
    pub reason: String,
    /// The newest backups of other lives of the cluster that a person can mean as well.
    pub others: Vec<Entry>,
}

impl Latest {
    /// The backups that a person can mean, with what tells them apart. The first one is what a script gets.
    #[must_use]
    pub fn options(&self) -> Vec<(&str, String)> {
        let described = |entry: &Entry| entry.record().map(described).unwrap_or_default();
        let all = std::iter::once(&self.entry).chain(&self.others);
        all.map(|entry| (entry.name.as_str(), described(entry)))
            .collect()
    }
}

/// Which data people are asked for.
pub const QUESTION: &str = "etcd was reset or restored between these backups, so they may contain very different data. \
     Which one do you want to use?";

/// A backup as people tell it from those of another life of the cluster.
#[must_use]
pub fn described(record: &Record) -> String {
    let cluster = record.cluster.as_ref().and_then(|one| one.created_at);
    let cluster = cluster.map(|at| format!("cluster created {}, ", at.strftime("%-d %B %Y")));
    format!(
        "{}{}, revision {}, backed up {}",
        cluster.unwrap_or_default(),
        counted(record.snapshot.total_keys, "key"),
        record.snapshot.revision,
        record.started_at.strftime("%Y-%m-%d %H:%M UTC")
    )
}

/// Why no snapshot is meant.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChoiceError {
    #[error(transparent)]
    Repository(#[from] RepositoryError),
    #[error("{name:?} is neither an existing path nor the name of a backup in {}; run \
        `etcd-lifeboat list` to see the available backups", .root.display())]
    Unknown { name: OsString, root: PathBuf },
    #[error("no verified backup in {}; run `etcd-lifeboat list` for details", .root.display())]
    None { root: PathBuf },
}

/// The backup in the repository `root` that people mean with `latest`. `is_of_cluster` says whether the backup in a directory can be of
/// it, and `cluster_uid` reads the uid of the cluster from its data.
pub fn latest(
    root: &Path,
    is_of_cluster: impl Fn(&Path) -> bool,
    cluster_uid: impl Fn(&Path) -> Option<String>,
) -> Result<Option<Latest>, RepositoryError> {
    let repository = Repository::open(root)?;
    let entries = repository.entries()?;
    let all = repository.candidates(&entries, &|| ());
    let mut candidates = all.clone();
    let mut most: Option<Candidate> = None;
    loop {
        // Older records do not have it.
        let uid = |one: &Candidate| {
            let recorded = one.cluster_uid.clone();
            recorded.or_else(|| cluster_uid(&root.join(&one.name)))
        };
        let Some(selection::Latest { best, others }) = selection::latest(&candidates, uid) else {
            return Ok(None);
        };
        let named = |name: &str| entries.iter().find(|entry| entry.name == name).cloned();
        let others = others.into_iter().map(|other| other.name.as_str());
        let others = others.filter(|name| is_of_cluster(&root.join(name)));
        if is_of_cluster(&root.join(&best.name)) {
            return Ok(named(&best.name).map(|entry| Latest {
                entry,
                reason: explained(best, &all)
                    + &of_foreign(most.as_ref(), best)
                    + &of_unreadable(&entries, best),
                others: others.filter_map(named).collect(),
            }));
        }
        let foreign = best.name.clone();
        if most.as_ref().is_none_or(|most| most.keys < best.keys) {
            most = Some(best.clone());
        }
        candidates.retain(|one| one.name != foreign);
    }
}

/// Names a backup with more data that cannot be of the cluster: somebody who has just built the control plane again can mean that one.
fn of_foreign(foreign: Option<&Candidate>, best: &Candidate) -> String {
    let foreign = foreign.filter(|foreign| foreign.keys > best.keys);
    foreign.map_or_else(String::new, |foreign| {
        format!(
            ". Backup {} has more keys ({} versus {}) but was not selected. It belongs to a \
             different cluster or to an earlier installation with different certificates. To \
             restore it instead, specify it by name",
            foreign.name, foreign.keys, best.keys
        )
    })
}

/// Names a newer backup that was left out because a file of it is damaged or missing. Its snapshot can be whole.
fn of_unreadable(entries: &[Entry], best: &Candidate) -> String {
    let unreadable = entries
        .iter()
        .filter(|entry| matches!(entry.kind, Kind::Unreadable(_)));
    let newest = unreadable.map(|entry| &entry.name).max();
    let newer = newest.filter(|name| **name > best.name);
    newer.map_or_else(String::new, |name| {
        format!(
            ". A newer backup, {name}, is unreadable. Run `etcd-lifeboat list` for details. You \
             can still restore from its snapshot file if that file passes `etcd-lifeboat verify`"
        )
    })
}

/// The proven backup of the same life that was made before this one.
#[must_use]
pub fn one_before(root: &Path, backup: &Path) -> Option<String> {
    let repository = Repository::open(root).ok()?;
    let candidates = repository.candidates(&repository.entries().ok()?, &|| ());
    let named = backup.file_name()?;
    let own = candidates.iter().find(|one| named == one.name.as_str())?;
    let before = candidates.iter().filter(|one| {
        one.verified && one.life.is_some() && one.life == own.life && one.order() < own.order()
    });
    let before = before.max_by_key(|one| one.order())?;
    Some(before.name.clone())
}

/// Finds a snapshot: `latest`, a backup in the repository `root` by its name, or a path, which can have any bytes.
pub fn choose(wanted: &(impl AsRef<OsStr> + ?Sized), root: &Path) -> Result<Chosen, ChoiceError> {
    let text = wanted.as_ref();
    let path = Path::new(text);
    // One that exists, and cannot be read, is reported when it is opened.
    let is_path = match path.symlink_metadata() {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::PermissionDenied,
    };
    if text != LATEST && is_path {
        let whole = path.canonicalize().unwrap_or_else(|_| path.into());
        // A backup directory is in a repository, and its snapshot one level below.
        let above = whole.ancestors().skip(1).take(2).map(Path::to_path_buf);
        let mut repositories: Vec<_> = above.filter(|dir| has_backups(dir)).collect();
        // If it can't be read, that is reported when it is asked for revisions.
        let is_there = root.symlink_metadata().is_ok() && Repository::open(root).is_err();
        if (is_there || has_backups(root)) && !repositories.iter().any(|known| is_same(known, root))
        {
            repositories.push(root.into());
        }
        return Ok(Chosen {
            path: path.into(),
            repositories,
            latest: None,
        });
    }
    let latest = if text == LATEST {
        let latest = latest(root, |_| true, cluster_uid)?;
        Some(latest.ok_or_else(|| ChoiceError::None { root: root.into() })?)
    } else {
        // A damaged backup is found, too: what is wrong with it is said when it is opened.
        let is_named = |entry: &Entry| {
            text == entry.name.as_str()
                && matches!(entry.kind, Kind::Backup(_) | Kind::Unreadable(_))
        };
        let entries = Repository::open(root).and_then(|all| all.entries());
        if !entries.is_ok_and(|entries| entries.iter().any(is_named)) {
            return Err(ChoiceError::Unknown {
                name: text.into(),
                root: root.into(),
            });
        }
        None
    };
    let name = latest
        .as_ref()
        .map_or(text, |latest| latest.entry.name.as_ref());
    Ok(Chosen {
        path: root.join(name),
        repositories: vec![root.into()],
        latest,
    })
}

fn has_backups(dir: &Path) -> bool {
    let entries = Repository::open(dir).and_then(|all| all.entries());
    entries.is_ok_and(|all| all.iter().any(|entry| entry.record().is_some()))
}

fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().ok() == other.canonicalize().ok()
}
