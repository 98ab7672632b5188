//! States what must hold after every step, in terms of the true ancestry.

use super::destination::{Destination, Upload};
use super::events::Event::{
    self, Another, ClockJump, CloneMachines, DeleteBackup, LoseDisk, LoseManifest, LosePack,
    LoseState, Prune, Race, Rebuild, Rename, ReplaceMember, Reset, Restore, RollBack, Skew,
    SwitchVersion, UndoRestore, UploadExisting,
};
use super::world::{DAY, World};
use jiff::Timestamp;
use offsite::catalog::Catalog;
use offsite::catalog::filter::OffsiteFilter;
use offsite::catalog::resolve::{BackupRequest, CatalogEntry, Resolution};
use std::collections::BTreeMap;

/// The name of the violated property.
pub(super) type Verdict = Result<(), &'static str>;

#[derive(Default)]
pub(super) struct Checker {
    pub(super) counts: BTreeMap<&'static str, u64>,
    events: Vec<Event>,
    has_old_version: bool,
}

/// Returns whether an event that matches the pattern has happened.
macro_rules! happened {
    ($checker:ident, $pattern:pat) => {
        $checker
            .events
            .iter()
            .any(|event| matches!(event, $pattern))
    };
}

fn ensure(holds: bool, property: &'static str) -> Verdict {
    holds.then_some(()).ok_or(property)
}

/// Returns what a download of `chosen` delivers.
pub(super) fn download<'d>(
    destination: &'d Destination,
    catalog: &Catalog,
    request: &BackupRequest<'_>,
    chosen: CatalogEntry<'_>,
) -> Option<&'d Upload> {
    let order = catalog.download_order(request, chosen).into_iter();
    order
        .map(|entry| destination.get(&entry.backup.key))
        .find(|upload| upload.is_intact)
}

/// Returns the first upload of the same branch that shares a lineage with `last`.
fn first_upload<'d>(destination: &'d Destination, last: &'d Upload) -> &'d Upload {
    let is_own = |own: &&Upload| {
        own.state.branch == last.state.branch
            && own.backup.key.lineage == last.backup.key.lineage
            && own.state.ancestry.len() == last.state.ancestry.len()
    };
    destination.uploads.iter().find(is_own).unwrap_or(last)
}

impl Checker {
    pub(super) fn step(&mut self, world: &mut World, event: Event) -> Verdict {
        let before = (event == Prune).then(|| world.destination.clone());
        world.apply(event);
        let (destination, now) = (&world.destination, world.now);
        self.events.push(event);
        self.has_old_version |= matches!(event, SwitchVersion(_))
            || destination
                .uploads
                .last()
                .is_some_and(|last| !last.is_labeled);
        if !matches!(
            event,
            Event::Upload(_) | UploadExisting(_) | Race(_) | LosePack(_) | LoseManifest(_) | Prune
        ) {
            return Ok(());
        }
        if let Some(before) = before {
            self.kept(&before, destination)?;
        }
        let catalog = destination.catalog(now, true);
        let resolution = catalog.resolve(&BackupRequest::default());
        self.count(match resolution {
            Resolution::NotFound => return ensure(destination.uploads.is_empty(), "safe: found"),
            Resolution::Answer(_) => "answers",
            Resolution::RecentlyReplaced(_) => "questions with a default",
            Resolution::Ambiguous(_) => "questions",
        });
        self.safe(destination, &catalog, &resolution, now)?;
        self.quiet(destination, &resolution)?;
        reachable(destination, &catalog, &resolution)?;
        self.monotone(destination, &catalog, &resolution, now)
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// An answer contains everything that any intact backup contains, except for histories that had
    /// ended when its own began, at least a day ago or with a recorded restore. The same holds for a
    /// question's choices.
    fn safe(
        &mut self,
        destination: &Destination,
        catalog: &Catalog,
        resolution: &Resolution<'_>,
        now: Timestamp,
    ) -> Verdict {
        let (choices, property) = match resolution {
            Resolution::NotFound => return Ok(()),
            Resolution::Answer(answer) => (std::slice::from_ref(answer), "safe: answer"),
            Resolution::RecentlyReplaced(all) | Resolution::Ambiguous(all) => {
                (&all[..], "safe: choices")
            }
        };
        let offered: Vec<_> = choices
            .iter()
            .map(|own| destination.get(&own.backup.key))
            .collect();
        let since = offered.iter().map(|own| own.state.since).max().unwrap();
        for other in destination.uploads.iter().filter(|own| own.is_intact) {
            let has_ended = |before: Timestamp| other.state.live_at <= before.min(now - DAY);
            let is_replaced = destination.uploads.iter().any(|own| {
                own.state
                    .restored_at
                    .is_some_and(|at| other.state.live_at <= at && at <= since)
            });
            if has_ended(since)
                || is_replaced
                || offered.iter().any(|own| own.state.contains(&other.state))
            {
                continue;
            }
            if offered
                .iter()
                .any(|own| has_ended(first_upload(destination, own).at))
            {
                self.count("undecidable: a clone that stopped before the other began to upload");
            } else if destination.uploads.iter().any(|own| {
                own.state
                    .restored_at
                    .is_some_and(|at| at <= since.min(other.state.live_at))
                    && other.state.live_at <= first_upload(destination, own).at
            }) {
                // An origin record has no time, because the members could not agree on one.
                // The commands name the replaced history and its last revision instead.
                self.count("undecidable: writes between a restore and its first upload");
            } else {
                self.excuse(destination, &offered, other, property)?;
            }
        }
        // A script gets no default while another cluster has been uploading alongside.
        if matches!(resolution, Resolution::RecentlyReplaced(_))
            && !happened!(self, Skew(..) | ClockJump(_))
        {
            let running = offered.iter().max_by_key(|own| own.state.live_at).unwrap();
            let first = first_upload(destination, running);
            for other in offered
                .iter()
                .filter(|own| own.site != running.site && own.label.member == running.label.member)
            {
                if other.state.live_at > first.at
                    && !running.state.contains(&other.state)
                    && other.state.live_at == other.at
                    && !other.state.contains(&first.state)
                {
                    self.excuse(destination, &[running], other, "safe: default")?;
                }
            }
        }
        for (choice, offered) in choices.iter().zip(offered) {
            let got = download(destination, catalog, &BackupRequest::default(), *choice);
            if let Some(got) = got.filter(|got| !offered.state.contains(&got.state)) {
                self.excuse(destination, &[offered], got, "safe: fallback")?;
            }
        }
        Ok(())
    }

    /// Accepts that `other` was taken for part of an offered history only if that is undecidable.
    fn excuse(
        &mut self,
        destination: &Destination,
        offered: &[&Upload],
        other: &Upload,
        property: &'static str,
    ) -> Verdict {
        let reason = offered
            .iter()
            .find_map(|own| undecidable(destination, own, other));
        // Only a lineage's first manifest shows where a final backup or a new disk belongs.
        let has_no_parent = |own: &Upload| own.label.after.is_none();
        let is_gap = happened!(self, LoseManifest(_))
            && offered.iter().any(|own| {
                own.label.began == other.label.began
                    && (has_no_parent(own) && has_no_parent(other)
                        || own.backup.key.is_final_backup()
                        || other.backup.key.is_final_backup())
                    && !other.state.contains(&own.state)
            });
        let gap = is_gap.then_some("undecidable: the manifest with the evidence is lost");
        self.count(reason.or(gap).ok_or(property)?);
        Ok(())
    }

    /// Without a restore or a second cluster, nobody is asked. If a node has lost its evidence, a
    /// terminal may ask, but a script still gets the newest data.
    fn quiet(&mut self, destination: &Destination, resolution: &Resolution<'_>) -> Verdict {
        let choices = match resolution {
            _ if happened!(
                self,
                Restore { .. } | Reset | Rebuild | RollBack | Another { .. } | CloneMachines
            ) =>
            {
                return Ok(());
            }
            Resolution::NotFound | Resolution::Answer(_) => return Ok(()),
            Resolution::RecentlyReplaced(choices) | Resolution::Ambiguous(choices) => choices,
        };
        let offered = || choices.iter().map(|own| destination.get(&own.backup.key));
        let has_new_disk = happened!(self, LoseDisk(_) | LoseState(_)) || self.has_old_version;
        let has_gap = happened!(self, LoseManifest(_) | DeleteBackup(_))
            || happened!(self, Rename(_))
                && (self.has_old_version || happened!(self, ReplaceMember(_)));
        // A skew of seconds matters only until the members' backups overlap in time.
        let is_young = choices.iter().any(|own| {
            own.node
                .backups()
                .all(|backup| backup.is_same_backup(own.backup))
        });
        if happened!(self, Skew(..)) && (is_young || has_new_disk)
            || offered().any(|own| own.label.started_at > own.at + DAY)
        {
            self.count("undecidable: wrong clock");
        } else if has_gap || has_new_disk && offered().any(|own| own.label.quorum_at.is_none()) {
            self.count("undecidable: a node cannot show that its history continues");
        } else {
            ensure(has_new_disk, "quiet: terminal")?;
            ensure(
                matches!(resolution, Resolution::RecentlyReplaced(_)),
                "quiet: script",
            )?;
            // Without Kubernetes, the released guess takes a loss of most keys for a reset.
            let default = &offered().next().unwrap().state;
            ensure(
                default.uid.is_none() || offered().all(|own| default.contains(&own.state)),
                "quiet: default",
            )?;
        }
        Ok(())
    }

    /// Once a single cluster has run undisturbed for two days, scripts get an answer again, unless
    /// something has made its histories appear concurrent.
    pub(super) fn settles(&mut self, world: &World) -> Verdict {
        let catalog = world.destination.catalog(world.now, true);
        let is_settled = !matches!(
            catalog.resolve(&BackupRequest::default()),
            Resolution::Ambiguous(_)
        );
        if is_settled || happened!(self, Another { .. } | CloneMachines) {
            return Ok(());
        }
        self.count("single clusters that still need --lineage");
        let is_unclear = |own: &Upload| {
            own.label.quorum_at.is_none()
                || own.label.after.is_none()
                    && own.at > own.state.live_at + DAY / 1440
                    && !own.backup.key.is_final_backup()
        };
        ensure(
            happened!(
                self,
                RollBack
                    | UndoRestore
                    | Event::Die(_)
                    | Skew(..)
                    | ClockJump(_)
                    | LoseManifest(_)
                    | DeleteBackup(_)
            ) || self.has_old_version && happened!(self, Rename(_))
                || world.destination.uploads.iter().any(is_unclear),
            "settles",
        )
    }

    /// Pruning leaves the last intact backup of each history. No simulation lasts 13 months.
    fn kept(&mut self, before: &Destination, after: &Destination) -> Verdict {
        *self.counts.entry("pruned").or_default() +=
            (before.uploads.len() - after.uploads.len()) as u64;
        for old in before.uploads.iter().filter(|own| own.is_intact) {
            let left = after.uploads.iter().filter(|own| own.is_intact);
            if !left.clone().any(|own| own.state.contains(&old.state)) {
                self.excuse(before, &left.collect::<Vec<_>>(), old, "kept")?;
            }
        }
        Ok(())
    }

    /// An unreadable label can turn an answer into a question, but never into another answer.
    fn monotone(
        &mut self,
        destination: &Destination,
        catalog: &Catalog,
        resolution: &Resolution<'_>,
        now: Timestamp,
    ) -> Verdict {
        let tips: Vec<_> = catalog.nodes().map(|(_, node)| &node.last().key).collect();
        let hidden = tips[destination.uploads.len() % tips.len()];
        let mut damaged = destination.clone();
        for upload in damaged
            .uploads
            .iter_mut()
            .filter(|own| own.backup.key == *hidden)
        {
            (upload.is_readable, upload.is_intact) = (false, false);
        }
        let (reduced, request) = (damaged.catalog(now, true), BackupRequest::default());
        let Resolution::Answer(answer) = reduced.resolve(&request) else {
            return Ok(());
        };
        let Some(got) = download(&damaged, &reduced, &request, answer) else {
            return Ok(());
        };
        let Resolution::Answer(before) = resolution else {
            return self
                .safe(&damaged, &reduced, &Resolution::Answer(answer), now)
                .or(Err("monotone: safe"));
        };
        let before = download(&damaged, catalog, &request, *before);
        ensure(
            before.is_some_and(|own| own.state.ancestry == got.state.ancestry),
            "monotone",
        )
    }
}

/// Each printed command selects exactly the backup that it names.
fn reachable(destination: &Destination, catalog: &Catalog, resolution: &Resolution<'_>) -> Verdict {
    let (Resolution::RecentlyReplaced(choices) | Resolution::Ambiguous(choices)) = resolution
    else {
        return Ok(());
    };
    choices.iter().try_for_each(|choice| {
        if has_double(destination, destination.get(&choice.backup.key)) {
            return Ok(());
        }

        let exact = choice.backup.exact_name();
        let (name, lineage) = exact.split_once('@').unwrap();
        let filter = OffsiteFilter {
            lineage: lineage.parse().ok(),
            ..OffsiteFilter::default()
        };
        let request = BackupRequest {
            name: Some(name),
            filter,
            ..BackupRequest::default()
        };
        let Resolution::Answer(answer) = catalog.resolve(&request) else {
            return Err("reachable");
        };
        let state = |entry: &CatalogEntry<'_>| &destination.get(&entry.backup.key).state;
        let order = catalog.download_order(&request, answer);
        ensure(
            !order.is_empty() && order.iter().all(|own| state(own) == state(choice)),
            "reachable",
        )
    })
}

/// Returns whether a clone has uploaded other data under the same name and revision.
fn has_double(destination: &Destination, upload: &Upload) -> bool {
    destination.uploads.iter().any(|own| {
        own.backup.is_same_backup(&upload.backup)
            && own.state.branch != upload.state.branch
            && (own.state.cluster_id, own.state.uid) == (upload.state.cluster_id, upload.state.uid)
    })
}

/// Returns why no reader can tell that `one` and `other` have diverged, if that is so.
pub(super) fn undecidable(
    destination: &Destination,
    one: &Upload,
    other: &Upload,
) -> Option<&'static str> {
    let (a, b) = (&one.state, &other.state);
    let has_mixed = |own: &Upload| {
        own.backup.key.lineage == other.backup.key.lineage
            && !own.is_labeled
            && !own.state.contains(b)
            && !b.contains(&own.state)
    };
    if destination.uploads.iter().any(has_mixed) {
        return Some("undecidable: an older version put two histories into one lineage");
    }
    if (a.cluster_id, a.uid) != (b.cluster_id, b.uid) || b.contains(a) {
        return None;
    }
    let lineages = [one, other].map(|own| &own.backup.key.lineage);
    let mut related = destination
        .uploads
        .iter()
        .filter(|own| lineages.contains(&&own.backup.key.lineage));
    if related.any(|own| has_double(destination, own)) {
        return Some("undecidable: clones with the same backup name and revision");
    }
    if !other.is_labeled
        && other.backup.key.is_final_backup()
        && one.label.began == other.label.began
    {
        return Some("undecidable: an older version's final backup from a cloned disk");
    }
    if other.backup.key.is_final_backup() && other.backup.arrived_at.is_some() {
        return Some("undecidable: wrong clock");
    }
    let side = |own: &Upload, rival: &Upload| -> Vec<_> {
        let all = destination.uploads.iter();
        all.filter(|upload| {
            !rival.state.contains(&upload.state)
                && (own.state.contains(&upload.state) || upload.state.contains(&own.state))
        })
        .collect()
    };
    let (ours, theirs) = (side(one, other), side(other, one));
    let pairs = ours.iter().flat_map(|a| theirs.iter().map(move |b| (a, b)));
    let witnesses = pairs.filter(|(a, b)| a.label.member == b.label.member);
    let has_quorum = |own: &Upload| own.label.quorum_at.is_some();
    if !witnesses
        .clone()
        .any(|(a, b)| has_quorum(a) && has_quorum(b))
    {
        return Some("undecidable: no member has uploaded both histories");
    }
    // While the other members seem to carry on, it looks as if only that member had been affected.
    let has_peer = ours
        .iter()
        .chain(&theirs)
        .any(|own| own.label.member != other.label.member);
    let is_new_disk = witnesses
        .clone()
        .all(|(a, b)| if a.at > b.at { a } else { b }.label.after.is_none());
    let is_sequential = witnesses.clone().all(|(a, b)| a.at >= b.at)
        || witnesses.clone().all(|(a, b)| a.at <= b.at);
    (has_peer && (is_new_disk || is_sequential && one.site != other.site))
        .then_some("undecidable: another history looks like one member's new or rolled-back disk")
}
