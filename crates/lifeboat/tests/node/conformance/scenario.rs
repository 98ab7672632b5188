//! Takes an etcd and its backup server through every kind of incident, in a seeded order.
//!
//! The server dates a change by when it arrives. The scenario therefore waits for the server's
//! recovery point metrics before it marks a time, and never assumes that anything is fast.

use super::audit::Audit;
use super::etcd::USER_FLAG;
use super::request::shuffle;
use super::site::{Site, succeed};
use super::truth::{History, Mark, Period, SECOND, SECRETS, Snapshot, Truth};
use super::workload::{BALLAST_PARTS, Workload};
use crate::recovery::workload::Random;
use crate::support::node::restore::take_into_log;
use crate::support::node::{BackupServerProcess, wait_until};
use jiff::Timestamp;
use repository::change_log::{ChangeLog, SnapshotClusterAndTime};
use repository::directory::Repository;
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Clone, Copy)]
enum Reset {
    Wipe,
    Restore { bump: bool },
    Etcdutl { bump: bool },
}

/// Seeds that run the same combinations are three rows apart, so one of them reuses revisions.
const RESETS: [&[Reset]; 6] = [
    &[Reset::Restore { bump: false }],
    &[Reset::Wipe],
    &[Reset::Etcdutl { bump: false }],
    &[Reset::Restore { bump: true }],
    &[Reset::Etcdutl { bump: true }],
    &[Reset::Wipe, Reset::Restore { bump: true }],
];

pub(super) struct Scenario<'a> {
    site: &'a Site,
    seed: u64,
    server: Option<BackupServerProcess>,
    work: Workload<'a>,
    is_kubernetes: bool,
    has_frequent_backups: bool,
}

impl<'a> Scenario<'a> {
    pub(super) fn new(site: &'a Site, truth: &'a mut Truth, seed: u64) -> Self {
        let mut random = Random(seed);
        Scenario {
            site,
            seed,
            server: None,
            is_kubernetes: random.below(2) == 0,
            has_frequent_backups: random.below(2) == 0,
            work: Workload {
                etcd: site.start_etcd(&site.ports, "data"),
                truth,
                random,
                span: 0,
                watch: None,
                compacted: 0,
            },
        }
    }

    pub(super) fn run(mut self, audit: &mut Audit) {
        let mut incidents: Vec<fn(&mut Self)> = vec![
            Self::change_authentication,
            Self::downtime,
            Self::gap,
            Self::outage,
        ];
        self.begin_history("etcd starts", History::default(), Timestamp::now());
        self.save_snapshot("files/empty.db");
        self.populate();
        if self.seed.is_multiple_of(4) {
            (0..BALLAST_PARTS).for_each(|part| self.work.write_ballast(part));
            incidents.push(Self::rewrite_ballast);
        }
        self.mark(Period::BeforeFirstBackup);
        self.work.write();
        self.work.compact();
        if self.seed % 4 == 1 {
            self.exclude_secrets();
        }
        self.resume();
        self.ordinary_work();
        shuffle(&mut incidents, &mut self.work.random);
        for incident in incidents {
            incident(&mut self);
        }
        self.ordinary_work();
        self.download();
        for _ in 0..2 {
            self.work.write();
            audit.check_flush(self.work.truth);
        }
        self.idle_and_stop();
        audit.check_half(self.work.truth);

        if self.has_frequent_backups {
            self.resume();
        }
        for reset in RESETS[self.seed as usize % RESETS.len()] {
            self.reset(*reset);
            self.ordinary_work();
        }
        if !self.work.truth.histories.last().unwrap().is_foreign {
            self.download();
        }
        self.finish();
        audit.check_rest(self.work.truth);
    }

    fn flip_coin(&mut self) -> bool {
        self.work.random.below(2) == 0
    }

    fn populate(&mut self) {
        if self.is_kubernetes {
            self.work.install_kubernetes();
        }
        self.work.burst();
    }

    /// Only a `Backup` resource can set exclusions, but a server continues those of an existing log.
    fn exclude_secrets(&mut self) {
        // The log needs an uncompacted change for its first segment.
        self.work.write();
        let snapshot = self.save_snapshot("files/first.db");
        let status = self.work.etcd.call("maintenance/status", json!({}));
        let cluster_id = status["header"]["cluster_id"].as_str().unwrap();
        let reading = SnapshotClusterAndTime {
            cluster_id: cluster_id.parse().unwrap(),
            at: Timestamp::now(),
        };
        let log = ChangeLog::for_repository(&Repository::open(&self.site.path("backups")).unwrap());
        let log = log.with_excluded_prefixes(Some(vec![SECRETS.into()]));
        take_into_log(&log, &snapshot.path, &reading);
        assert!(log.coverage().unwrap().is_some());
        self.work.truth.excludes_secrets = true;
    }

    fn ordinary_work(&mut self) {
        self.work.burst();
        let name = format!("files/{}.db", self.work.truth.current().index);
        let file = self.save_snapshot(&name);
        self.work.truth.files.push(file);
        self.work.create_and_delete();
        self.work.burst();
        self.mark(Period::Watched);
        if self.flip_coin() {
            self.work.compact();
        }
        self.work.burst();
        self.confirm_uploaded();
    }

    fn change_authentication(&mut self) {
        self.work.write();
        self.mark(Period::Watched);
        // This backup has the revision of the mark, but a user from after it.
        self.work.add_user_and_role();
        let backup = format!("backup {}", self.site.backup_flags());
        succeed(&mut self.site.lifeboat(&backup));
        self.work.truth.note("on-demand backup");
        self.work.write();
        if self.flip_coin() {
            self.work.toggle_authentication();
        } else {
            self.work.add_user_and_role();
        }
        self.work.write();
        self.mark(Period::Watched);
    }

    fn downtime(&mut self) {
        self.confirm_uploaded();
        self.stop_server();
        self.work.burst();
        self.mark(Period::Unwatched);
        self.work.burst();
        self.resume();
    }

    fn gap(&mut self) {
        self.confirm_uploaded();
        self.stop_server();
        self.write_unrecorded();
        self.resume();
    }

    fn write_unrecorded(&mut self) {
        self.work.span += 1;
        self.work.burst();
        self.mark(Period::Gap);
        self.work.burst();
        self.work.compact();
    }

    fn outage(&mut self) {
        self.begin_outage();
        self.site.connect_destination();
        self.work.truth.note("the destination is back");
        self.confirm_uploaded();
    }

    fn begin_outage(&mut self) {
        self.confirm_uploaded();
        self.site.disconnect_destination();
        self.work.truth.note("the destination fails");
        self.work.burst();
        self.mark(Period::Outage);
        self.work.burst();
    }

    /// Replaces every large value while regular maintenance keeps etcd below its quota.
    fn rewrite_ballast(&mut self) {
        for part in 0..BALLAST_PARTS {
            self.work.etcd.call("maintenance/defragment", json!({}));
            self.work.write_ballast(part);
            self.confirm_logged();
            self.work.compact();
        }
        self.work.etcd.call("maintenance/defragment", json!({}));
        self.work.write();
        self.mark(Period::Watched);
    }

    fn idle_and_stop(&mut self) {
        self.confirm_uploaded();
        std::thread::sleep(Duration::from_secs(3));
        self.mark(Period::Idle);
        self.confirm_uploaded();
        self.stop_server();
    }

    fn finish(&mut self) {
        if self.flip_coin() {
            self.work.toggle_authentication();
            self.work.write();
        }
        if self.flip_coin() {
            self.idle_and_stop();
        } else {
            self.begin_outage();
            self.confirm_logged();
            self.stop_server();
        }
        if self.flip_coin() {
            self.write_unrecorded();
        }
        self.work.etcd.stop();
    }

    fn reset(&mut self, reset: Reset) {
        if !self.has_frequent_backups {
            self.stop_server();
        }
        self.work.etcd.stop();
        let (site, began) = (self.site, Timestamp::now());
        let _ = std::fs::remove_dir_all(site.path("replaced"));
        std::fs::rename(site.path("data"), site.path("replaced")).unwrap();
        let mut flags = format!("--data-dir=data {}", site.ports.member_flags());
        let parent = match reset {
            Reset::Wipe => None,
            Reset::Restore { bump } => {
                if bump {
                    flags += " --bump-revision=auto";
                }
                if self.flip_coin() {
                    flags += " --replaces=replaced";
                }
                let truth = &self.work.truth;
                let mut marks = truth.marks.clone();
                marks.retain(|mark| {
                    mark.period == Period::Watched && truth.states[mark.state].history == 0
                });
                let Mark { time, state, .. } = *self.work.random.pick(&marks).unwrap();
                let restore = format!("restore latest --at={time} --backup-dir=backups {flags}");
                succeed(&mut site.lifeboat(&restore));
                self.work.truth.note(&restore);
                Some(state)
            }
            Reset::Etcdutl { bump } => {
                // The etcdctl of 3.4 may not have these flags.
                if bump && site.binaries.etcdutl.is_some() {
                    flags += " --bump-revision=1000 --mark-compacted";
                }
                let file = self.work.random.pick(&self.work.truth.files).unwrap();
                site.restore_with_etcdutl(&file.path, &flags);
                Some(*file.states.end())
            }
        };
        self.work.etcd = site.start_etcd(&site.ports, "data");
        let is_foreign = !matches!(reset, Reset::Restore { .. });
        let event = format!("{reset:?} to state {parent:?}");
        self.begin_history(&event, History { parent, is_foreign }, began);
        if parent.is_none() {
            self.populate();
        }
        self.resume();
    }

    fn begin_history(&mut self, event: &str, history: History, began: Timestamp) {
        let work = &mut self.work;
        let data = work.etcd.read();
        work.truth.histories.push(history);
        (work.span, work.watch, work.compacted) = (work.span + 1, None, data.revision);
        work.record(event, began, data);
    }

    /// Starts the server unless it is running, and waits until it protects the current state.
    fn resume(&mut self) {
        if self.server.is_none() {
            let schedule = if self.has_frequent_backups {
                "@every 15s"
            } else {
                "@yearly"
            };
            self.server = Some(self.site.start_server(schedule));
            self.work.truth.note(&format!("server starts, {schedule}"));
        }
        self.work.write();
        self.confirm_uploaded();
        // A backup alone also advances the metrics, so confirm a change that follows it.
        self.work.write();
        self.confirm_uploaded();
        self.work.watch = Some(self.work.truth.states.len());
    }

    fn stop_server(&mut self) {
        let Some(mut server) = self.server.take() else {
            return;
        };
        self.work.watch = None;
        if self.flip_coin() {
            server.terminate();
            self.work.truth.note("server is terminated");
        } else {
            server.kill();
            self.work.truth.note("server is killed");
        }
    }

    fn wait_for_recovery_point(&self, location: &str, time: Timestamp) {
        let (server, start) = (self.server.as_ref().unwrap(), Timestamp::now());
        let name =
            format!("etcd_lifeboat_recovery_point_timestamp_seconds{{location=\"{location}\"}} ");
        loop {
            let (_, metrics) = server.get("/metrics");
            let value = metrics.lines().find_map(|line| line.strip_prefix(&name));
            let seconds: f64 = value.map_or(0.0, |value| value.parse().unwrap());
            if seconds > time.as_duration().as_secs_f64() {
                return;
            }
            let is_stuck = Timestamp::now() > start + SECOND * 180;
            assert!(!is_stuck, "{name}is stuck:\n{}", server.log());
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    fn confirm_logged(&mut self) {
        self.wait_for_recovery_point("local", self.work.truth.current().ended);
        for state in &mut self.work.truth.states {
            state.logged_at.get_or_insert_with(Timestamp::now);
        }
    }

    fn confirm_uploaded(&mut self) {
        self.confirm_logged();
        let truth = &self.work.truth;
        let marked = truth.marks.last().unwrap().time;
        self.wait_for_recovery_point("offsite", truth.current().ended.max(marked));
        for state in &mut self.work.truth.states {
            state.is_uploaded = true;
        }
    }

    fn mark(&mut self, period: Period) {
        if self.server.is_some() {
            self.confirm_logged();
        }
        let time = Timestamp::from_second(Timestamp::now().as_second() + 1).unwrap();
        wait_until("the end of the marked second", || {
            (Timestamp::now() > time + SECOND).then_some(())
        });
        if self.server.is_some() {
            self.wait_for_recovery_point("local", time);
        }
        let (state, watch) = (self.work.truth.current().index, self.work.watch);
        self.work.truth.marks.push(Mark {
            time,
            state,
            period,
            watch,
        });
        self.work.truth.note(&format!("mark {time} as {period:?}"));
    }

    fn save_snapshot(&self, name: &str) -> Snapshot {
        let (site, state) = (self.site, self.work.truth.current());
        let save = format!("snapshot save {name} --dial-timeout=1m --endpoints");
        let mut save = site.command(&site.binaries.etcdctl, &save);
        save.arg(site.ports.endpoint());
        succeed(save.args(state.data.auth.is_enabled.then_some(USER_FLAG)));
        Snapshot {
            path: site.path(name),
            finished_at: Timestamp::now(),
            states: state.index..=state.index,
            changes_until: None,
        }
    }

    fn download(&mut self) {
        let (site, truth) = (self.site, &mut *self.work.truth);
        let (url, state) = (site.url(), truth.current().index);
        let dir = format!("files/download-{state}");
        succeed(&mut site.lifeboat(&format!(
            "offsite fetch {url} latest --newest --offsite-key=files/key --to={dir}"
        )));
        let mut download = site.backups_in(&dir, truth).remove(0);
        download.changes_until = Some(state);
        truth.downloads.push(download);
        truth.note("download");
    }
}
