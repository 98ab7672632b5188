//! Tests recovery with random corruption: a member crashes under load, its files are corrupted, and
//! the proposed command is run.
//!
//! etcd must then serve exactly the state that the plan announced, unless the plan called it
//! unverified. That state must be at least as new as anything that was left intact.

use crate::recovery::advice::unknown_flag;
use crate::recovery::damage;
use crate::recovery::damage::{Damage, Kind, STALE_DB, files_in, used_bytes};
use crate::recovery::machine::{BACK_UP, BACKUPS, DB, LAZY_DATABASE, Machine, OTHER_PROGRAM, WAL};
use crate::recovery::workload::{Random, Workload, marker};
use change_log::{LogPosition, SegmentName, covered_until};
use rstest::rstest;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Mutex;
use test_support::etcd_binaries::{VERSIONS, require};

/// Seeds that share a crashed member, which takes longer to prepare than to damage and restore.
const SEEDS_PER_CRASH: u64 = 10;
const FILES: &str = "/var/lib/etcd /var/lib/etcd-auto-backup";

/// A member after a crash, before any damage.
struct CrashedMember {
    machine: Machine,
    workload: Workload,
    database_revision: i64,
    stale_revision: i64,
    backups: Vec<(PathBuf, i64)>,
    segments: Vec<(PathBuf, SegmentName)>,
    /// The revisions of puts, by where their values are in the WAL.
    in_wal: BTreeMap<u64, i64>,
}

impl CrashedMember {
    fn prepare(number: u64) -> Option<CrashedMember> {
        let binaries = require(VERSIONS[number as usize % VERSIONS.len()])?;
        let random = &mut Random(!number);
        let snapshot_count = *random.pick(&[25, 10_000]).unwrap();
        let batching = *random.pick(&[LAZY_DATABASE, LAZY_DATABASE, ""]).unwrap();
        let flags = format!("--snapshot-count={snapshot_count} {batching}");
        let machine = Machine::start(&binaries, &flags)?;
        let mut workload = Workload::new(machine.client());
        workload.write(20 + random.below(40), random);
        machine.start_server();
        machine.ok(&format!(
            "cp {BACKUPS}/*/snapshot*.db {STALE_DB} && truncate -s -32 {STALE_DB}"
        ));
        for _ in 0..2 + random.below(4) {
            let logged = workload.revision();
            workload.write(1 + random.below(40), random);
            match random.below(4) {
                0 => drop(machine.ok(BACK_UP)),
                1 => workload.compact(logged),
                _ => {}
            }
            machine.wait_until_logged(workload.revision());
        }
        machine.kill("server");
        workload.write(random.below(30), random);
        machine.kill("etcd");
        machine.ok(&format!(
            "mkdir /root/crashed && cp -a --sparse=always {FILES} /root/crashed"
        ));

        let revision_of = |file: &str| {
            let verify = format!("etcd-lifeboat verify {file} --level content --output json");
            machine.json(&verify)["current_revision"].as_i64().unwrap()
        };
        let listed = machine.json("etcd-lifeboat list --output json");
        let backups = listed.as_array().unwrap().iter().filter_map(|one| {
            let path = machine.path(BACKUPS).join(one["name"].as_str()?);
            Some((path, one["revision"].as_i64()?))
        });
        let segments = files_in(&machine.path(BACKUPS).join(".changes"), ".changes");
        let segments = segments.into_iter().map(|file| {
            let name = file.file_name().unwrap().to_str().unwrap().parse().unwrap();
            (file, name)
        });
        let wal = String::from_utf8(
            used_bytes(&machine.path(WAL))
                .iter()
                .map(|byte| byte & 0x7f)
                .collect(),
        )
        .unwrap();
        let revisions = workload.states.keys();
        let in_wal = revisions.filter_map(|one| Some((wal.find(&marker(*one))? as u64, *one)));
        Some(CrashedMember {
            database_revision: revision_of(DB),
            stale_revision: revision_of(STALE_DB),
            backups: backups.collect(),
            segments: segments.collect(),
            in_wal: in_wal.collect(),
            workload,
            machine,
        })
    }

    /// Returns the newest revision that the intact files must yield. It is derived from the
    /// injected corruption, independently of etcd-lifeboat's checks.
    fn recoverable(&self, damage: &[Damage]) -> Option<i64> {
        let of = |path: PathBuf| damage.iter().filter(move |one| one.file.starts_with(&path));
        let database = match of(self.machine.path(DB)).next_back() {
            None => Some(self.database_revision),
            Some(last) => (last.kind == Kind::Stale).then_some(self.stale_revision),
        };
        let in_wal = match of(self.machine.path(WAL)).map(|one| one.offset).min() {
            None => self.workload.revision(),
            // An entry is intact if the damage is after the start of a later one.
            Some(offset) => self
                .in_wal
                .range(..offset)
                .next_back()
                .map_or(0, |(_, next)| next - 1),
        };
        let is_intact = |path: &PathBuf| of(path.clone()).next().is_none();
        let segments = self.segments.iter().filter(|(file, _)| is_intact(file));
        let mut segments: Vec<_> = segments.map(|(_, name)| *name).collect();
        segments.sort_by_key(SegmentName::sort_key);
        let backups = self.backups.iter().filter(|(dir, _)| is_intact(dir));
        let rolled_forward = backups.map(|(_, revision)| {
            let end = LogPosition::end_of(*revision);
            // Rolling forward requires a segment that overlaps the end of the backup.
            if segments.iter().any(|one| one.after < end && one.to >= end) {
                covered_until(&segments, *revision)
            } else {
                *revision
            }
        });
        rolled_forward
            .chain(database.map(|own| own.max(in_wal)))
            .max()
    }

    /// Returns where the data came from, or what went wrong.
    fn recover(&self, seed: u64) -> Result<String, String> {
        let machine = &self.machine;
        machine.kill("etcd");
        machine.ok(&format!(
            "rm -rf {FILES} /etc/etcd-lifeboat && cp -a --sparse=always /root/crashed/* /var/lib && \
             if [ -e /etc/systemd/system/etcd.service.d ]; then \
             rm -r /etc/systemd/system/etcd.service.d && systemctl daemon-reload; fi"
        ));
        let damage = damage::apply(machine, &mut Random(seed));
        let recoverable = self.recoverable(&damage);
        let diagnosis = machine.diagnosis();
        let failure = |what: String| format!("{what}\n{damage:?}\n{}", diagnosis["options"]);
        if diagnosis["situation"] == "nothing-here" {
            return match recoverable {
                Some(revision) => Err(failure(format!("revision {revision} is not offered"))),
                None => Ok("nothing is left".into()),
            };
        }
        let command = diagnosis["next"][0].as_str().unwrap();
        let (code, said) = machine.run(&format!(
            "LIFEBOAT_TEST_STARTS_WITHIN_S=120 timeout 300 {command} --yes"
        ));
        let failure = |what: &str| failure(format!("{what}\n$ {command}\n{said}"));
        if code != Some(0) {
            let (_, status) = machine.run("systemctl status etcd --no-pager");
            let failure = failure(&format!("the proposed command failed, exit code {code:?}"));
            return Err(format!("{failure}\n$ systemctl status etcd\n{status}"));
        }
        // Ask the binary under test, because earlier versions spell some flags differently.
        let help = machine.ok("etcd-lifeboat cluster-restore --help");
        if let Some(flag) = unknown_flag(&help, &format!("{said} {diagnosis}")) {
            return Err(failure(&format!(
                "a message advises {flag}, which does not exist"
            )));
        }
        let row = |name: &str| {
            said.lines()
                .find_map(|line| Some(line.strip_prefix(name)?.trim()))
        };
        let number_after = |text: &str, word: &str| -> Option<i64> {
            let (_, rest) = text.split_once(word)?;
            rest.split(|c: char| !c.is_ascii_digit())
                .next()?
                .parse()
                .ok()
        };
        let announced = row("data loss").and_then(|loss| number_after(loss, "after revision "));
        let is_unverified = row("keys").is_some_and(|keys| keys.starts_with("unverified"));
        let state = machine.state();
        let mut states = self.workload.states.iter();
        let restored = states
            .rfind(|(_, past)| **past == state)
            .map(|(revision, _)| *revision);
        machine.ok("etcdctl put after-the-restore value");
        if restored.is_none() && !is_unverified {
            return Err(failure("etcd serves a state that the cluster never had"));
        }
        if restored.or(announced) < recoverable {
            return Err(failure(&format!(
                "restored {restored:?}, but {recoverable:?} was intact"
            )));
        }
        // Earlier versions announce no revision.
        let is_announced = restored == announced || std::env::var_os(OTHER_PROGRAM).is_some();
        if restored.is_some() && !is_announced {
            return Err(failure(&format!(
                "restored {restored:?}, announced {announced:?}"
            )));
        }
        let reached = row("data loss").and_then(|loss| number_after(loss, "at least revision "));
        if reached > Some(self.workload.revision()) {
            return Err(failure(
                "the announced loss includes revisions that never existed",
            ));
        }
        let source = row("restored from").unwrap_or(command).split(' ');
        let source: Vec<_> = source.filter(|word| !word.contains('_')).collect();
        let status = match (is_unverified, restored) {
            (false, _) => "",
            (true, Some(_)) => ", unverified",
            (true, None) => ", unverified and corrupt",
        };
        Ok(source.join(" ") + status)
    }
}

/// Runs the seeds, and prints how they ended.
fn run(seeds: Range<u64>, threads: usize) {
    let crashes = Mutex::new(seeds.start / SEEDS_PER_CRASH..seeds.end.div_ceil(SEEDS_PER_CRASH));
    let outcomes = Mutex::new(BTreeMap::<String, Vec<u64>>::new());
    let work = || {
        while let Some(number) = { crashes.lock().map(|mut all| all.next()).unwrap() } {
            let Some(crash) = CrashedMember::prepare(number) else {
                return;
            };
            // Install it after the crash, because earlier versions do not write the change log on
            // request.
            crash.machine.install_other_program();
            let own = number * SEEDS_PER_CRASH..(number + 1) * SEEDS_PER_CRASH;
            for seed in own.filter(|seed| seeds.contains(seed)) {
                let outcome = crash.recover(seed).unwrap_or_else(|failure| {
                    println!("seed {seed} failed: {failure}");
                    "failed".into()
                });
                println!("seed {seed}: {outcome}");
                outcomes
                    .lock()
                    .unwrap()
                    .entry(outcome)
                    .or_default()
                    .push(seed);
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let outcomes = outcomes.into_inner().unwrap();
    for (outcome, seeds) in &outcomes {
        println!("{:5} {outcome}", seeds.len());
    }
    assert_eq!(outcomes.get("failed"), None, "these seeds failed");
}

/// One crash for each version of etcd.
#[rstest]
fn the_proposed_command_restores_the_newest_intact_state(#[values(0, 1, 2, 3)] crash: u64) {
    run(crash * SEEDS_PER_CRASH..(crash + 1) * SEEDS_PER_CRASH, 1);
}

#[test]
#[ignore = "slow; `cargo xtask recovery` runs it"]
fn many_seeds() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    let first = number("LIFEBOAT_TEST_FIRST_SEED").unwrap_or(0);
    let count = number("LIFEBOAT_TEST_SEEDS").unwrap_or(100);
    // The threads are idle about half of the time.
    let threads = 2 * std::thread::available_parallelism().unwrap().get();
    run(first..first + count, threads);
}
