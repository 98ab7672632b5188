//! Chooses a copy off the node, and brings it back.

use crate::cli::progress_bar::Bar;
use crate::cli::work::Work;
use crate::cli::{ask, newer_copies, output};
use backup::stop::UntilStopped;
use jiff::{SignedDuration, Timestamp};
use offsite::catalog::cluster_backups::{TOGETHER, is_other_cluster, of_clusters};
use offsite::catalog::filter::Whose;
use offsite::catalog::restorability::conditions;
use offsite::download::backup::{Copy, Listed, fetch, listed};
use offsite::download::error::FetchError;
use offsite::encryption::Identities;
use offsite::format::Holder;
use offsite::select::latest::latest;
use offsite::select::stale_members::most_data_first;
use offsite::select::succession::is_one_line;
use offsite::store::Store;
use repository::directory::{name_of, time_of_name};
use repository::verify::report::Report;
use restore::{QUESTION, described};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// How many copies are tried at most if the newest ones are lost.
const MOST_TRIES: usize = 100;
/// How many nodes of a cluster a message names.
const MOST_NAMED: usize = 5;

/// Which copy is wanted: of several, the newest.
#[derive(Debug, Default)]
pub(crate) struct WantedCopy<'w> {
    pub(crate) node: Option<&'w str>,
    pub(crate) cluster: Option<u64>,
    /// The name of the backup, also with its revision, as that of the object has it.
    pub(crate) name: Option<&'w str>,
    pub(crate) not_after: Option<Timestamp>,
    /// If the newest one has a higher revision, an earlier one of the same cluster is wanted.
    pub(crate) not_above: Option<i64>,
}

/// How a copy is brought back.
pub(crate) struct Bringing<'b> {
    pub(crate) identities: Option<&'b Identities>,
    /// Who must have signed it.
    pub(crate) signer: Option<&'b str>,
    /// The directory in which it gets a directory of its own.
    pub(crate) to: &'b Path,
}

type Fetched = Result<(PathBuf, Report), FetchError>;

/// Who wants the newest copy wants the newest one that comes back.
fn newest_whole<'c>(
    mut fetched: Fetched,
    newest: &Copy,
    older: impl Iterator<Item = &'c Copy>,
    bring: &dyn Fn(&Copy) -> Fetched,
) -> Fetched {
    let age =
        |copy: &Copy| Some(time_of_name(&newest.made)?.duration_since(time_of_name(&copy.made)?));
    for copy in older {
        let can_be_whole = |error: &FetchError| error.is_lost() || error.needs_other_key();
        let Err(error) = &fetched else {
            break;
        };
        // With an old key, only old copies come back. That is no answer to `latest`.
        let is_old = age(copy).is_none_or(|age| age > DAY);
        if !can_be_whole(error) || error.needs_other_key() && is_old {
            break;
        }
        let brought = bring(copy);
        if brought.is_ok() {
            output::note(&format!(
                "warning: the newest off-site backup, {}, is not restorable; using {} from \
                 {} instead. Cause: {error}",
                newest.backup, copy.backup, copy.key.holder.node
            ));
        }
        // The first error says why it is not the newest one.
        if brought.is_ok() || brought.as_ref().is_err_and(|error| !can_be_whole(error)) {
            fetched = brought;
        }
    }
    fetched
}

impl WantedCopy<'_> {
    fn is(&self, holder: &Holder) -> bool {
        self.node.is_none_or(|node| node == holder.node)
            && self.cluster.is_none_or(|cluster| cluster == holder.cluster)
    }

    fn is_in_time(&self, copy: &Copy) -> bool {
        let newest = self.not_after.map(name_of);
        newest.is_none_or(|newest| copy.made <= newest)
    }

    fn has_name(&self, copy: &Copy) -> bool {
        self.name.is_none_or(|name| {
            let rest = name.strip_prefix(&copy.backup);
            rest.is_some_and(|rest| rest.is_empty() || rest == format!("-r{}", copy.revision))
        })
    }

    /// If the name is that of the copy of another node, notes of which clusters the copies of that time are.
    fn note_clusters(&self, store: &dyn Store, all: &mut [Copy]) -> anyhow::Result<()> {
        let is_wanted = |copy: &Copy| self.has_name(copy) && self.is(&copy.key.holder);
        if self.name.is_none() || self.node.is_none() || all.iter().any(is_wanted) {
            return Ok(());
        }
        let time = |copy: &Copy| time_of_name(&copy.made);
        let named: Vec<_> = all.iter().filter(|copy| self.has_name(copy)).collect();
        let times: Vec<_> = named.into_iter().filter_map(time).collect();
        let is_near = |copy: &&mut Copy| {
            let near = |at: &Timestamp| {
                time(copy).is_some_and(|own| own.duration_since(*at).abs() <= TOGETHER)
            };
            times.iter().any(near)
        };
        let near: Vec<_> = all.iter_mut().filter(is_near).collect();
        let mut found: Vec<_> = near.iter().map(|copy| Copy::clone(copy)).collect();
        conditions(store, &mut found)?;
        for (copy, found) in near.into_iter().zip(found) {
            *copy = found;
        }
        Ok(())
    }

    /// Two clusters whose etcds have the same addresses have the same ID, and can have backups of the same second.
    fn is_one_backup(&self, all: &[Copy], store: &dyn Store) -> anyhow::Result<()> {
        let Some(name) = self.name else {
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        let named = all.iter().filter(|copy| {
            let Holder { cluster, node, .. } = &copy.key.holder;
            self.is(&copy.key.holder)
                && self.has_name(copy)
                && seen.insert((*cluster, node, copy.revision))
        });
        let mut named: Vec<_> = named.cloned().collect();
        if named.len() > 1 {
            conditions(store, &mut named)?;
        }
        let known = |copy: &Copy| copy.cluster.clone();
        let is_one_cluster = named.first().and_then(known).is_some_and(|first| {
            let mut others = named.iter();
            others.all(|copy| copy.cluster.as_ref() == Some(&first))
        });
        let backups = of_clusters(named);
        if backups.len() < 2 || is_one_cluster {
            return Ok(());
        }
        let names = backups.iter().filter_map(|backup| {
            let Copy { key, revision, .. } = backup.first()?;
            let node = &key.holder.node;
            Some(format!("{name}-r{revision} from {node}"))
        });
        let names: Vec<_> = names.collect();
        anyhow::bail!(
            "{} contains several different backups with this name; specify one of the following: {}",
            store.name(),
            names.join(", ")
        );
    }

    fn choose<'c>(&self, all: &'c [Copy], store: &str) -> anyhow::Result<&'c Copy> {
        let ours = || all.iter().filter(|copy| self.is(&copy.key.holder));
        // `list` shows one name for the copies of all nodes. Two clusters can have made a backup in the same second.
        let named = all.iter().filter(|copy| self.has_name(copy));
        let named: BTreeSet<_> = named.map(|copy| copy.key.holder.cluster).collect();
        let clusters = ours().map(|copy| copy.key.holder.cluster);
        let clusters: BTreeSet<_> = clusters.filter(|id| named.contains(id)).collect();
        let described = |clusters: &BTreeSet<u64>| {
            let described = clusters.iter().map(|id| {
                let copies = || all.iter().filter(|copy| copy.key.holder.cluster == *id);
                let nodes: BTreeSet<_> = copies().map(|copy| &*copy.key.holder.node).collect();
                let nodes: Vec<_> = nodes.into_iter().take(MOST_NAMED).collect();
                let newest = copies().next().map_or("", |copy| &copy.made);
                format!("{id:x} ({}; newest backup {newest})", nodes.join(", "))
            });
            described.collect::<Vec<_>>().join(", ")
        };
        // The newest copy of all clusters is that of another one sooner or later.
        let is_one_line = self.name.is_none() && is_one_line(ours().rev());
        if clusters.len() > 1 && !is_one_line {
            let wanted = self.name.unwrap_or("latest");
            anyhow::bail!(
                "{store} contains backups from several clusters; select one with `{}`. Clusters: {}",
                ShellCommand::new("etcd-lifeboat offsite fetch")
                    .arg(store)
                    .arg(wanted)
                    .flag("--cluster ID"),
                described(&clusters),
            );
        }
        if clusters.len() > 1 {
            output::note(&format!(
                "{store} contains backups with different cluster IDs because the cluster was \
                 restored or rebuilt. To select a cluster, use `offsite fetch --cluster ID`. \
                 Clusters: {}",
                described(&clusters)
            ));
        }
        let mut fitting = ours().filter(|copy| self.has_name(copy) && self.is_in_time(copy));
        let fitting = match self.name {
            // A member that is cut off can back up in the same second as another one.
            Some(_) => fitting.min_by_key(|copy| Reverse(copy.revision)),
            None => fitting.next(),
        };
        let of_node = || {
            self.name.zip(self.node)?;
            let mut backups = of_clusters(all.to_vec()).into_iter();
            backups.find_map(|backup| {
                let has_name = backup.iter().any(|copy| self.has_name(copy));
                ours().find(|copy| has_name && backup.contains(copy))
            })
        };
        fitting.or_else(of_node).ok_or_else(|| {
            anyhow::anyhow!(
                "no matching backup found in {store}; run `{}` to see the available backups",
                ShellCommand::new("etcd-lifeboat offsite list").arg(store)
            )
        })
    }

    /// What `latest` means on a node, too: the newest copy can be of a cluster that has just begun again. Asks, if a person can mean several.
    fn latest(
        &self,
        store: &dyn Store,
        all: &[Copy],
        newest: &Copy,
        how: &Bringing<'_>,
    ) -> anyhow::Result<Option<Copy>> {
        let cluster = newest.key.holder.cluster;
        // With a time, what was the latest one then.
        let of_node = || {
            let ours = all.iter().filter(|copy| self.is(&copy.key.holder));
            ours.filter(|copy| self.is_in_time(copy))
        };
        let is_one_line = is_one_line(of_node().rev());
        let ours = of_node().filter(|copy| is_one_line || copy.key.holder.cluster == cluster);
        let ours: Vec<_> = ours.collect();
        let Some(found) = latest(store, &ours, how.identities, how.signer)? else {
            return Ok(None);
        };
        for problem in found.left_out {
            output::note(&format!(
                "skipped an older off-site backup while resolving `latest`: {problem}"
            ));
        }
        if found.possible.is_empty() {
            return Ok(Some(found.best));
        }
        let mut names = BTreeSet::new();
        let mut names_alone = found.possible.iter();
        // Two clusters can have backups of the same second.
        let are_different = names_alone.all(|(copy, _)| names.insert(&copy.backup));
        let name = |copy: &Copy| match are_different {
            true => copy.backup.clone(),
            false => format!("{}-r{}", copy.backup, copy.revision),
        };
        let possible = found.possible.iter();
        let named: Vec<_> = possible
            .map(|(copy, record)| (name(copy), described(record), copy))
            .collect();
        let options = named.iter();
        let options: Vec<_> = options
            .map(|(name, text, _)| (name.as_str(), text.clone()))
            .collect();
        let question = match found.are_beside {
            true => {
                "This destination contains backups from two clusters that were running at \
                 the same time. Which backup do you want?"
            }
            false => QUESTION,
        };
        let meant = ask::choose(question, &options)?;
        let meant = named.iter().find(|(name, _, _)| name == meant);
        Ok(meant.map(|(_, _, copy)| Copy::clone(copy)))
    }

    /// Only the same lineage counts: a former cluster had the same revisions with other data.
    fn before_revision<'c>(
        &self,
        all: &'c [Copy],
        newest: &'c Copy,
        store: &dyn Store,
    ) -> anyhow::Result<&'c Copy> {
        let Some(most) = self.not_above.filter(|most| newest.revision > *most) else {
            return Ok(newest);
        };
        let mut earlier = all
            .iter()
            .filter(|copy| copy.key.holder == newest.key.holder && copy.made <= newest.made);
        earlier.find(|copy| copy.revision <= most).ok_or_else(|| {
            anyhow::anyhow!(
                "cannot use {}: it is newer than the requested revision ({most}), and the same \
                 member has no backup that is old enough. Run `{}` to find another backup, then \
                 specify it as URL#NAME",
                newest.backup,
                ShellCommand::new("etcd-lifeboat offsite list").arg(store.name())
            )
        })
    }

    /// Brings the copy back, and proves it.
    pub(crate) fn bring(
        &self,
        store: &dyn Store,
        how: &Bringing<'_>,
    ) -> anyhow::Result<(PathBuf, Report)> {
        let whose = Whose {
            cluster: self.cluster,
            // A name can be that of the copy of another node.
            node: self.node.filter(|_| self.name.is_none()),
        };
        let Listed {
            copies: mut all,
            missing,
        } = listed(store, &whose)?;
        self.note_clusters(store, &mut all)?;
        let copy = self.choose(&all, &store.name())?;
        self.is_one_backup(&all, store)?;
        let meant = match self.name {
            None => self.latest(store, &all, copy, how)?,
            Some(_) => None,
        };
        let copy = self.before_revision(&all, meant.as_ref().unwrap_or(copy), store)?;
        if !self.has_name(copy) {
            output::note(&format!(
                "using the corresponding backup from node {}: {} (revision {})",
                copy.key.holder.node, copy.backup, copy.revision
            ));
        }
        let related = newer_copies::related(store, copy, &all, &whose);
        if self.node.is_some() && self.name.is_none() {
            let counts = |copy: &Copy| {
                self.is_in_time(copy) && self.cluster.is_none_or(|id| id == copy.key.holder.cluster)
            };
            let warning = newer_copies::of_other_node(copy, &related, &counts);
            warning.inspect(|warning| output::note(warning));
        }
        if self.name.is_none() && self.not_after.is_none() && self.not_above.is_none() {
            newer_copies::without_manifest(copy, &missing).inspect(|warning| output::note(warning));
        }
        let seen = newer_copies::seen_revision(copy, &related);
        let bar = Bar::new();
        let work = Work::begin()?;
        let monitor = UntilStopped(work.stop.clone(), bar.clone());
        let bring = |copy: &Copy| {
            let fetched = fetch(
                store,
                copy,
                how.identities,
                how.signer,
                how.to,
                seen,
                &monitor,
            );
            if let (Some(seen), Err(FetchError::Brought { place })) = (seen, &fetched) {
                output::note(&format!(
                    "warning: this backup was already downloaded, and its revision bump may be \
                     too small. Other off-site backups show that the cluster reached revision \
                     {seen}. If the restore plan shows a lower starting revision, watch clients \
                     could miss changes. In that case, move {} out of the way and download the \
                     backup again",
                    place.display()
                ));
            }
            if matches!(fetched, Ok(_) | Err(FetchError::Brought { .. })) {
                bar.finish();
                let warning = newer_copies::without_quorum(store, copy, how.to);
                warning.inspect(|warning| output::note(warning));
            }
            fetched
        };
        // The same backup can have several copies, for example for different keys.
        let is_same = |other: &&Copy| {
            (&other.backup, other.revision) == (&copy.backup, copy.revision)
                && other.key.holder.node == copy.key.holder.node
                && other.key.holder.cluster == copy.key.holder.cluster
                && other.key != copy.key
        };
        let mut fetched = bring(copy);
        for other in all.iter().filter(is_same) {
            if !fetched.as_ref().is_err_and(FetchError::is_of_this_copy) {
                break;
            }
            fetched = bring(other).or(fetched);
        }
        if self.name.is_none() && fetched.is_err() {
            let older = self.older(&all, copy, store);
            fetched = newest_whole(fetched, copy, older.iter(), &bring);
        }
        bar.finish();
        // What was not checked to its end looks damaged, and nobody wants the next step of the command.
        anyhow::ensure!(!work.stop.wanted(), "interrupted");
        let needs_other_key = fetched.as_ref().is_err_and(FetchError::needs_other_key);
        fetched.map_err(|error| match needs_other_key && self.name.is_none() {
            // After a cluster was lost, the next one can have another key.
            true => anyhow::anyhow!(
                "{error}. Your key may still decrypt older backups; choose one from `{}` \
                 and download it by name",
                ShellCommand::new("etcd-lifeboat offsite list").arg(store.name())
            ),
            false => error.into(),
        })
    }

    /// The older copies of the same life of the cluster, the best one first.
    fn older(&self, all: &[Copy], than: &Copy, store: &dyn Store) -> Vec<Copy> {
        let own = &than.key.holder;
        let first = all.iter().rfind(|copy| copy.key.holder == *own);
        // Another server can copy side by side under the same names.
        let is_beside = |copy: &Copy| {
            let holder = &copy.key.holder;
            holder.node == own.node
                && holder != own
                && first.is_some_and(|first| copy.made > first.made)
        };
        let is_older = |copy: &&Copy| {
            copy.key.holder.cluster == own.cluster
                && self.is(&copy.key.holder)
                && (&copy.made, &copy.backup) < (&than.made, &than.backup)
                && copy.revision <= than.revision
                && !is_beside(copy)
        };
        let older = all.iter().filter(is_older).take(MOST_TRIES);
        let mut known: Vec<_> = std::iter::once(than).chain(older).cloned().collect();
        // Without an answer, it stays unknown. Then the copies do not come back either.
        let _ = conditions(store, &mut known);
        let than = known.remove(0);
        known.retain(|copy| !is_other_cluster(copy, &than));
        most_data_first(&mut known);
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use offsite::store::{StoreSettings, StoreUrl};

    fn copy(node: &str, cluster: u64, backup: &str) -> Copy {
        let name = format!(
            "lifeboat1/h/manifest/{cluster:016x}/{node}-0000000000000001/20270102T150405Z/{backup}-r7.age"
        );
        Copy {
            key: name.parse().unwrap(),
            backup: backup.into(),
            revision: 7,
            made: backup.into(),
            bytes: 1,
            is_marked: false,
            arrived_at: None,
            member: None,
            cluster: None,
        }
    }

    #[test]
    fn a_name_that_two_backups_of_one_cluster_id_have_needs_its_revision() {
        let dir = tempfile::tempdir().unwrap();
        let place: StoreUrl = format!("file://{}", dir.path().display()).parse().unwrap();
        let store = place.open(&StoreSettings::default()).unwrap();
        let name = "2026-12-21_030000";
        let at = |node, revision| Copy {
            revision,
            ..copy(node, 1, name)
        };
        let choose = |name: &str, all: &[Copy]| {
            let wanted = WantedCopy {
                name: Some(name),
                ..WantedCopy::default()
            };
            let chosen = wanted.choose(all, "STORE").map(|copy| copy.revision);
            let is_one = wanted.is_one_backup(all, &*store);
            is_one.and(chosen).map_err(|error| error.to_string())
        };
        let all = [at("a", 977), at("a", 411)];
        let error = choose(name, &all).unwrap_err();
        assert!(
            error.contains(&format!("{name}-r977 from a, {name}-r411 from a")),
            "{error}"
        );
        assert_eq!(choose(&format!("{name}-r411"), &all), Ok(411));
        // For other keys, or of another node of the same cluster.
        assert_eq!(choose(name, &[at("a", 411), at("a", 411)]), Ok(411));
        assert_eq!(choose(name, &[at("a", 412), at("b", 411)]), Ok(412));
        // A member that is cut off can back up in the same second as another one.
        assert_eq!(choose(name, &[at("b", 411), at("a", 412)]), Ok(412));
    }

    #[test]
    fn a_name_that_backups_of_two_clusters_have_brings_back_neither_unasked() {
        let (name, other) = ("2026-12-21_030000", "2026-12-21_030001");
        let all = [
            copy("a", 2, name),
            copy("b", 2, other),
            copy("a", 1, other),
            copy("b", 1, name),
            copy("c", 1, other),
        ];
        let choose = |node, cluster, name| {
            let wanted = WantedCopy {
                node,
                cluster,
                name: Some(name),
                ..WantedCopy::default()
            };
            let copy = wanted.choose(&all, "STORE");
            copy.map(|copy| copy.key.holder.cluster)
                .map_err(|error| error.to_string())
        };
        // `list` shows one name for all nodes of a cluster, so a node does not decide it.
        for node in [None, Some("a"), Some("b")] {
            let error = choose(node, None, name).unwrap_err();
            let command = format!(
                "fetch STORE {name} --cluster ID`. Clusters: 1 (a, b, c; newest backup {other}), 2"
            );
            assert!(error.contains(&command), "{error}");
            assert_eq!(choose(node, Some(1), name), Ok(1));
            assert_eq!(choose(node, Some(2), name), Ok(2));
        }
        // Only one of the clusters has this node.
        assert_eq!(choose(Some("c"), None, name), Ok(1));
    }
}
