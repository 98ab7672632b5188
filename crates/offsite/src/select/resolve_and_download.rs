//! Selects the off-site backup that the user asked for and downloads it, falling back to older
//! backups if the newest one is lost.

use crate::catalog::backups::{OffsiteBackup, OffsiteListing, list_backups_and_missing};
use crate::catalog::cluster_backups::{
    GROUP_WINDOW, group_by_cluster_backup, is_other_cluster, is_single_succession,
};
use crate::catalog::filter::OffsiteFilter;
use crate::catalog::restorability::check_restorability;
use crate::download::backup::fetch;
use crate::download::error::FetchError;
use crate::encryption::AgeIdentities;
use crate::format::UploadLineage;
use crate::select::latest::resolve_latest;
use crate::select::newer_data_check;
use crate::select::notice::{SelectionNotice, SelectionNoticeSink, list_command};
use crate::select::stale_members::sort_by_highest_revision;
use crate::store::{Store, StoreError};
use disk::progress::ProgressMonitor;
use jiff::{SignedDuration, Timestamp};
use repository::directory::{format_backup_name, parse_backup_time};
use repository::verify::report::VerifyReport;
use restore::{INCARNATION_PROMPT, describe_backup};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// The maximum number of older backups to try if the newest ones are lost.
const MAX_FALLBACKS: usize = 100;
/// The maximum number of nodes that a message lists per cluster.
const MAX_NAMED_NODES: usize = 5;

/// Criteria for selecting an off-site backup. The newest match wins.
#[derive(Debug, Default)]
pub struct BackupSelectionCriteria<'w> {
    pub node: Option<&'w str>,
    pub cluster: Option<u64>,
    /// The backup's name, optionally with the `-rREVISION` suffix of its object key.
    pub name: Option<&'w str>,
    pub not_after: Option<Timestamp>,
    /// The highest acceptable revision. Above it, an earlier backup of the same lineage is used.
    pub not_above: Option<i64>,
}

pub struct DownloadOptions<'b> {
    pub identities: Option<&'b AgeIdentities>,
    /// The required signer.
    pub signer: Option<&'b str>,
    /// The parent of the downloaded backup's directory.
    pub to: &'b Path,
}

/// Asks the user to choose among options, each a name and a description. Returns the chosen name.
pub type BackupChoicePrompt =
    dyn Fn(&str, &[(&str, String)]) -> Result<String, Box<dyn Error + Send + Sync>>;

/// The reason why no off-site backup was selected.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Prompt(Box<dyn Error + Send + Sync>),
    #[error(
        "{store} contains several different backups with this name; specify one of the following: {}",
        .names.join(", ")
    )]
    AmbiguousName { store: String, names: Vec<String> },
    #[error(
        "{store} contains backups from several clusters; select one with `{}`. Clusters: {clusters}",
        ShellCommand::new("etcd-lifeboat offsite fetch").arg(.store).arg(.wanted).flag("--cluster ID")
    )]
    SeveralClusters {
        store: String,
        wanted: String,
        clusters: String,
    },
    #[error(
        "no matching backup found in {store}; run `{}` to see the available backups",
        list_command(.store)
    )]
    NotFound { store: String },
    #[error(
        "cannot use {backup}: it is newer than the requested revision ({revision}), and the same \
         etcd member has no backup at or before that revision. Run `{}` to find another backup, \
         then specify it as URL#NAME",
        list_command(.store)
    )]
    TooNew {
        store: String,
        backup: String,
        revision: i64,
    },
}

/// The backup that a [`BackupSelectionCriteria`] resolved to.
pub struct SelectedBackup {
    copy: OffsiteBackup,
    /// The listed backups, among which fallbacks are found.
    all: Vec<OffsiteBackup>,
    seen_revision: Option<i64>,
}

type DownloadResult = Result<(PathBuf, VerifyReport), FetchError>;

/// Falls back to the newest restorable backup in `older` if `fetched` failed.
fn fall_back_to_older<'c>(
    mut fetched: DownloadResult,
    newest: &OffsiteBackup,
    older: impl Iterator<Item = &'c OffsiteBackup>,
    bring: &dyn Fn(&OffsiteBackup) -> DownloadResult,
    notify: SelectionNoticeSink<'_>,
) -> DownloadResult {
    let age = |copy: &OffsiteBackup| {
        Some(parse_backup_time(&newest.created)?.duration_since(parse_backup_time(&copy.created)?))
    };
    for copy in older {
        let can_be_whole = |error: &FetchError| error.is_lost() || error.needs_other_key();
        let Err(error) = &fetched else {
            break;
        };
        // An old key decrypts only old backups, which are no substitute for `latest`.
        let is_old = age(copy).is_none_or(|age| age > DAY);
        if !can_be_whole(error) || error.needs_other_key() && is_old {
            break;
        }
        let brought = bring(copy);
        if brought.is_ok() {
            notify(SelectionNotice::Fallback {
                newest,
                used: copy,
                error,
            });
        }
        // Keep the first error, which explains why the newest backup is unusable.
        if brought.is_ok() || brought.as_ref().is_err_and(|error| !can_be_whole(error)) {
            fetched = brought;
        }
    }
    fetched
}

impl BackupSelectionCriteria<'_> {
    fn matches_holder(&self, lineage: &UploadLineage) -> bool {
        self.node.is_none_or(|node| node == lineage.node)
            && self
                .cluster
                .is_none_or(|cluster| cluster == lineage.cluster)
    }

    fn matches_time(&self, copy: &OffsiteBackup) -> bool {
        let newest = self.not_after.map(format_backup_name);
        newest.is_none_or(|newest| copy.created <= newest)
    }

    fn matches_name(&self, copy: &OffsiteBackup) -> bool {
        self.name.is_none_or(|name| {
            let rest = name.strip_prefix(&copy.backup);
            rest.is_some_and(|rest| rest.is_empty() || rest == format!("-r{}", copy.revision))
        })
    }

    /// If the requested name is that of another node's backup, loads the cluster identity of the
    /// backups taken around that time.
    fn load_cluster_identities(
        &self,
        store: &dyn Store,
        all: &mut [OffsiteBackup],
    ) -> Result<(), SelectError> {
        let is_wanted = |copy: &OffsiteBackup| {
            self.matches_name(copy) && self.matches_holder(&copy.key.lineage)
        };
        if self.name.is_none() || self.node.is_none() || all.iter().any(is_wanted) {
            return Ok(());
        }
        let time = |copy: &OffsiteBackup| parse_backup_time(&copy.created);
        let named: Vec<_> = all.iter().filter(|copy| self.matches_name(copy)).collect();
        let times: Vec<_> = named.into_iter().filter_map(time).collect();
        let is_near = |copy: &&mut OffsiteBackup| {
            let near = |at: &Timestamp| {
                time(copy).is_some_and(|own| own.duration_since(*at).abs() <= GROUP_WINDOW)
            };
            times.iter().any(near)
        };
        let near: Vec<_> = all.iter_mut().filter(is_near).collect();
        let mut found: Vec<_> = near.iter().map(|copy| OffsiteBackup::clone(copy)).collect();
        check_restorability(store, &mut found)?;
        for (copy, found) in near.into_iter().zip(found) {
            *copy = found;
        }
        Ok(())
    }

    /// Fails if the name is ambiguous. Clusters whose members have the same addresses have the same
    /// ID, and can take backups in the same second.
    fn check_unambiguous(
        &self,
        all: &[OffsiteBackup],
        store: &dyn Store,
    ) -> Result<(), SelectError> {
        let Some(name) = self.name else {
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        let named = all.iter().filter(|copy| {
            let UploadLineage { cluster, node, .. } = &copy.key.lineage;
            self.matches_holder(&copy.key.lineage)
                && self.matches_name(copy)
                && seen.insert((*cluster, node, copy.revision))
        });
        let mut named: Vec<_> = named.cloned().collect();
        if named.len() > 1 {
            check_restorability(store, &mut named)?;
        }
        let known = |copy: &OffsiteBackup| copy.cluster.clone();
        let is_one_cluster = named.first().and_then(known).is_some_and(|first| {
            let mut others = named.iter();
            others.all(|copy| copy.cluster.as_ref() == Some(&first))
        });
        let backups = group_by_cluster_backup(named);
        if backups.len() < 2 || is_one_cluster {
            return Ok(());
        }
        let names = backups.iter().filter_map(|backup| {
            let OffsiteBackup { key, revision, .. } = backup.first()?;
            let node = &key.lineage.node;
            Some(format!("{name}-r{revision} from {node}"))
        });
        let names: Vec<_> = names.collect();
        Err(SelectError::AmbiguousName {
            store: store.name(),
            names,
        })
    }

    fn choose<'c>(
        &self,
        all: &'c [OffsiteBackup],
        store: &str,
        notify: SelectionNoticeSink<'_>,
    ) -> Result<&'c OffsiteBackup, SelectError> {
        let ours = || {
            all.iter()
                .filter(|copy| self.matches_holder(&copy.key.lineage))
        };
        // `list` shows one name for all nodes, and two clusters can back up in the same second.
        let named = all.iter().filter(|copy| self.matches_name(copy));
        let named: BTreeSet<_> = named.map(|copy| copy.key.lineage.cluster).collect();
        let clusters = ours().map(|copy| copy.key.lineage.cluster);
        let clusters: BTreeSet<_> = clusters.filter(|id| named.contains(id)).collect();
        let described = |clusters: &BTreeSet<u64>| {
            let described = clusters.iter().map(|id| {
                let copies = || all.iter().filter(|copy| copy.key.lineage.cluster == *id);
                let nodes: BTreeSet<_> = copies().map(|copy| &*copy.key.lineage.node).collect();
                let nodes: Vec<_> = nodes.into_iter().take(MAX_NAMED_NODES).collect();
                let newest = copies().next().map_or("", |copy| &copy.created);
                format!("{id:x} ({}; most recent backup {newest})", nodes.join(", "))
            });
            described.collect::<Vec<_>>().join(", ")
        };
        // With unrelated clusters, the newest backup may belong to any of them.
        let is_one_line = self.name.is_none() && is_single_succession(ours().rev());
        if clusters.len() > 1 && !is_one_line {
            return Err(SelectError::SeveralClusters {
                store: store.into(),
                wanted: self.name.unwrap_or("latest").into(),
                clusters: described(&clusters),
            });
        }
        if clusters.len() > 1 {
            notify(SelectionNotice::SeveralClusterIds {
                store,
                clusters: described(&clusters),
            });
        }
        let mut fitting = ours().filter(|copy| self.matches_name(copy) && self.matches_time(copy));
        let fitting = match self.name {
            // A partitioned member can back up in the same second as another member.
            Some(_) => fitting.min_by_key(|copy| Reverse(copy.revision)),
            None => fitting.next(),
        };
        let of_node = || {
            self.name.zip(self.node)?;
            let mut backups = group_by_cluster_backup(all.to_vec()).into_iter();
            backups.find_map(|backup| {
                let has_name = backup.iter().any(|copy| self.matches_name(copy));
                ours().find(|copy| has_name && backup.contains(copy))
            })
        };
        fitting
            .or_else(of_node)
            .ok_or_else(|| SelectError::NotFound {
                store: store.into(),
            })
    }

    /// Resolves `latest` as on a node, since the newest backup may be of a cluster that was just
    /// reset. Prompts if there are several candidates.
    fn choose_latest(
        &self,
        store: &dyn Store,
        all: &[OffsiteBackup],
        newest: &OffsiteBackup,
        how: &DownloadOptions<'_>,
        prompt: &BackupChoicePrompt,
        notify: SelectionNoticeSink<'_>,
    ) -> Result<Option<OffsiteBackup>, SelectError> {
        let cluster = newest.key.lineage.cluster;
        // If a time is given, resolve `latest` as of that time.
        let of_node = || {
            let ours = all
                .iter()
                .filter(|copy| self.matches_holder(&copy.key.lineage));
            ours.filter(|copy| self.matches_time(copy))
        };
        let is_one_line = is_single_succession(of_node().rev());
        let ours = of_node().filter(|copy| is_one_line || copy.key.lineage.cluster == cluster);
        let ours: Vec<_> = ours.collect();
        let Some(found) = resolve_latest(store, &ours, how.identities, how.signer)? else {
            return Ok(None);
        };
        for problem in found.left_out {
            notify(SelectionNotice::Skipped(&problem));
        }
        if found.possible.is_empty() {
            return Ok(Some(found.best));
        }
        let mut names = BTreeSet::new();
        let mut names_alone = found.possible.iter();
        // Two clusters can back up in the same second.
        let are_different = names_alone.all(|(copy, _)| names.insert(&copy.backup));
        let name = |copy: &OffsiteBackup| {
            if are_different {
                copy.backup.clone()
            } else {
                format!("{}-r{}", copy.backup, copy.revision)
            }
        };
        let possible = found.possible.iter();
        let named: Vec<_> = possible
            .map(|(copy, record)| (name(copy), describe_backup(record), copy))
            .collect();
        let options = named.iter();
        let options: Vec<_> = options
            .map(|(name, text, _)| (name.as_str(), text.clone()))
            .collect();
        let question = if found.are_beside {
            "This destination contains backups from two clusters that were running at \
             the same time. Which backup do you want?"
        } else {
            INCARNATION_PROMPT
        };
        let meant = prompt(question, &options).map_err(SelectError::Prompt)?;
        let meant = named.iter().find(|(name, _, _)| *name == meant);
        Ok(meant.map(|(_, _, copy)| OffsiteBackup::clone(copy)))
    }

    /// Applies `not_above` within the lineage of `newest`. A previous cluster had the same
    /// revisions with different data.
    fn apply_revision_limit<'c>(
        &self,
        all: &'c [OffsiteBackup],
        newest: &'c OffsiteBackup,
        store: &dyn Store,
    ) -> Result<&'c OffsiteBackup, SelectError> {
        let Some(most) = self.not_above.filter(|most| newest.revision > *most) else {
            return Ok(newest);
        };
        let mut earlier = all.iter().filter(|copy| {
            copy.key.lineage == newest.key.lineage && copy.created <= newest.created
        });
        earlier
            .find(|copy| copy.revision <= most)
            .ok_or_else(|| SelectError::TooNew {
                store: store.name(),
                backup: newest.backup.clone(),
                revision: most,
            })
    }

    /// Resolves the request to one backup, and warns if more recent data exists.
    pub fn select(
        &self,
        store: &dyn Store,
        how: &DownloadOptions<'_>,
        prompt: &BackupChoicePrompt,
        notify: SelectionNoticeSink<'_>,
    ) -> Result<SelectedBackup, SelectError> {
        let whose = OffsiteFilter {
            cluster: self.cluster,
            // The name may be that of another node's backup.
            node: self.node.filter(|_| self.name.is_none()),
        };
        let OffsiteListing {
            copies: mut all,
            missing,
        } = list_backups_and_missing(store, &whose)?;
        self.load_cluster_identities(store, &mut all)?;
        let copy = self.choose(&all, &store.name(), notify)?;
        self.check_unambiguous(&all, store)?;
        let meant = match self.name {
            None => self.choose_latest(store, &all, copy, how, prompt, notify)?,
            Some(_) => None,
        };
        let copy = self.apply_revision_limit(&all, meant.as_ref().unwrap_or(copy), store)?;
        if !self.matches_name(copy) {
            notify(SelectionNotice::Corresponding(copy));
        }
        let related = newer_data_check::list_related_backups(store, copy, &all, &whose, notify);
        if self.node.is_some() && self.name.is_none() {
            let counts = |copy: &OffsiteBackup| {
                self.matches_time(copy)
                    && self.cluster.is_none_or(|id| id == copy.key.lineage.cluster)
            };
            newer_data_check::check_other_nodes(copy, &related, &counts, notify);
        }
        if self.name.is_none()
            && self.not_after.is_none()
            && self.not_above.is_none()
            && let Some(notice) = newer_data_check::check_missing_manifest(copy, &missing)
        {
            notify(notice);
        }
        Ok(SelectedBackup {
            seen_revision: newer_data_check::highest_seen_revision(copy, &related),
            copy: copy.clone(),
            all,
        })
    }

    /// Downloads and verifies the selected backup. Calls `end_progress` once a backup is on disk.
    pub fn download(
        &self,
        store: &dyn Store,
        selection: &SelectedBackup,
        how: &DownloadOptions<'_>,
        monitor: &dyn ProgressMonitor,
        end_progress: &dyn Fn(),
        notify: SelectionNoticeSink<'_>,
    ) -> Result<(PathBuf, VerifyReport), FetchError> {
        let (copy, all, seen) = (&selection.copy, &selection.all, selection.seen_revision);
        let bring = |copy: &OffsiteBackup| {
            let fetched = fetch(
                store,
                copy,
                how.identities,
                how.signer,
                how.to,
                seen,
                monitor,
            );
            if let (Some(seen), Err(FetchError::AlreadyDownloaded { path })) = (seen, &fetched) {
                notify(SelectionNotice::StaleRevisionBump { seen, path });
            }
            if matches!(fetched, Ok(_) | Err(FetchError::AlreadyDownloaded { .. })) {
                end_progress();
                newer_data_check::check_quorum(store, copy, how.to, notify);
            }
            fetched
        };
        // A backup can be uploaded more than once, for example for different keys.
        let is_same = |other: &&OffsiteBackup| {
            (&other.backup, other.revision) == (&copy.backup, copy.revision)
                && other.key.lineage.node == copy.key.lineage.node
                && other.key.lineage.cluster == copy.key.lineage.cluster
                && other.key != copy.key
        };
        let mut fetched = bring(copy);
        for other in all.iter().filter(is_same) {
            if !fetched.as_ref().is_err_and(FetchError::is_backup_specific) {
                break;
            }
            fetched = bring(other).or(fetched);
        }
        if self.name.is_none() && fetched.is_err() {
            let older = self.fallback_candidates(all, copy, store);
            fetched = fall_back_to_older(fetched, copy, older.iter(), &bring, notify);
        }
        fetched
    }

    /// Returns the older backups of the same incarnation, best first.
    fn fallback_candidates(
        &self,
        all: &[OffsiteBackup],
        than: &OffsiteBackup,
        store: &dyn Store,
    ) -> Vec<OffsiteBackup> {
        let own = &than.key.lineage;
        let first = all.iter().rfind(|copy| copy.key.lineage == *own);
        // Another server may be uploading concurrently under the same names.
        let is_beside = |copy: &OffsiteBackup| {
            let lineage = &copy.key.lineage;
            lineage.node == own.node
                && lineage != own
                && first.is_some_and(|first| copy.created > first.created)
        };
        let is_older = |copy: &&OffsiteBackup| {
            copy.key.lineage.cluster == own.cluster
                && self.matches_holder(&copy.key.lineage)
                && (&copy.created, &copy.backup) < (&than.created, &than.backup)
                && copy.revision <= than.revision
                && !is_beside(copy)
        };
        let older = all.iter().filter(is_older).take(MAX_FALLBACKS);
        let mut known: Vec<_> = std::iter::once(than).chain(older).cloned().collect();
        // Ignore errors: if the store is unreachable, the downloads fail too.
        let _ = check_restorability(store, &mut known);
        let than = known.remove(0);
        known.retain(|copy| !is_other_cluster(copy, &than));
        sort_by_highest_revision(&mut known);
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{StoreSettings, StoreUrl};

    fn copy(node: &str, cluster: u64, backup: &str) -> OffsiteBackup {
        let name = format!(
            "lifeboat1/h/manifest/{cluster:016x}/{node}-0000000000000001/20270102T150405Z/{backup}-r7.age"
        );
        OffsiteBackup {
            key: name.parse().unwrap(),
            backup: backup.into(),
            revision: 7,
            created: backup.into(),
            bytes: 1,
            is_marked: false,
            arrived_at: None,
            member: None,
            cluster: None,
        }
    }

    #[test]
    fn ambiguous_name_requires_revision() {
        let dir = tempfile::tempdir().unwrap();
        let url: StoreUrl = format!("file://{}", dir.path().display()).parse().unwrap();
        let store = url.open(&StoreSettings::default()).unwrap();
        let name = "2026-12-21_030000";
        let at = |node, revision| OffsiteBackup {
            revision,
            ..copy(node, 1, name)
        };
        let choose = |name: &str, all: &[OffsiteBackup]| {
            let wanted = BackupSelectionCriteria {
                name: Some(name),
                ..BackupSelectionCriteria::default()
            };
            let chosen = wanted
                .choose(all, "STORE", &|_| ())
                .map(|copy| copy.revision);
            let is_one = wanted.check_unambiguous(all, &*store);
            is_one.and(chosen).map_err(|error| error.to_string())
        };
        let all = [at("a", 977), at("a", 411)];
        let error = choose(name, &all).unwrap_err();
        assert!(
            error.contains(&format!("{name}-r977 from a, {name}-r411 from a")),
            "{error}"
        );
        assert_eq!(choose(&format!("{name}-r411"), &all), Ok(411));
        // The same backup uploaded for different keys, or by another node of the cluster.
        assert_eq!(choose(name, &[at("a", 411), at("a", 411)]), Ok(411));
        assert_eq!(choose(name, &[at("a", 412), at("b", 411)]), Ok(412));
        // A partitioned member can back up in the same second as another member.
        assert_eq!(choose(name, &[at("b", 411), at("a", 412)]), Ok(412));
    }

    #[test]
    fn name_shared_by_two_clusters_requires_cluster_id() {
        let (name, other) = ("2026-12-21_030000", "2026-12-21_030001");
        let all = [
            copy("a", 2, name),
            copy("b", 2, other),
            copy("a", 1, other),
            copy("b", 1, name),
            copy("c", 1, other),
        ];
        let choose = |node, cluster, name| {
            let wanted = BackupSelectionCriteria {
                node,
                cluster,
                name: Some(name),
                ..BackupSelectionCriteria::default()
            };
            let copy = wanted.choose(&all, "STORE", &|_| ());
            copy.map(|copy| copy.key.lineage.cluster)
                .map_err(|error| error.to_string())
        };
        // `list` shows one name for all nodes of a cluster, so the node does not disambiguate it.
        for node in [None, Some("a"), Some("b")] {
            let error = choose(node, None, name).unwrap_err();
            let command = format!(
                "fetch STORE {name} --cluster ID`. Clusters: 1 (a, b, c; most recent backup {other}), 2"
            );
            assert!(error.contains(&command), "{error}");
            assert_eq!(choose(node, Some(1), name), Ok(1));
            assert_eq!(choose(node, Some(2), name), Ok(2));
        }
        // Only one of the clusters has this node.
        assert_eq!(choose(Some("c"), None, name), Ok(1));
    }
}
