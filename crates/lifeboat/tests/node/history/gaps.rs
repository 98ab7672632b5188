//! Tests how past state is reported when the change log is incomplete.

use crate::support::node;
use crate::support::node::restore::{read_log_of, restored, revision};
use crate::support::node::{backup_once, names, text, told};
use repository::change_log::ChangeLog;
use repository::directory::Repository;
use repository::timeline::PointInTime;
use state_view::{ChangeHistory, KeyScope, StateUncertainty, StateView};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

const ALL: &str = "/registry/secrets/shop/";
const LOST: &str = "/registry/secrets/shop/lost";

/// A cluster in which a key is deleted some time after the revision under test.
struct GapScenario {
    server: TestEtcd,
    dir: TempDir,
    log: ChangeLog,
    minutes: i64,
    /// The revision under test.
    moment: i64,
}

impl GapScenario {
    fn repository(&self) -> PathBuf {
        self.dir.path().join("backups")
    }

    fn put(&self, name: &str, value: &str) {
        let key = format!("{ALL}{name}");
        self.server.etcdctl_ok(&["put", &key, value]);
    }

    fn back_up(&self) {
        let output = backup_once(&self.server, &self.repository(), &[]);
        assert!(output.status.success(), "{}", told(&output));
    }

    fn read_log(&mut self) {
        let entries = Repository::open(&self.repository()).unwrap().entries();
        let entries = entries.unwrap();
        let record = entries.iter().find_map(|entry| entry.metadata()).unwrap();
        let cluster_id = u64::from_str_radix(&record.member.cluster_id, 16).unwrap();
        let snapshot = self.server.snapshot(&format!("{}.db", self.minutes), &[]);
        read_log_of(&self.log, cluster_id, &snapshot, self.minutes);
        self.minutes += 5;
    }

    /// Starts a cluster whose backup and change log hold `lost` and `changed` with their first
    /// values.
    fn begin(left_out: Option<Vec<String>>) -> Option<GapScenario> {
        let server = TestEtcd::start(&require_default()?);
        let dir = TempDir::new().unwrap();
        let repository = dir.path().join("backups");
        std::fs::create_dir(&repository).unwrap();
        let log = ChangeLog::for_repository(&Repository::open(&repository).unwrap());
        let mut story = GapScenario {
            server,
            dir,
            log: log.with_excluded_prefixes(left_out),
            minutes: 0,
            moment: 0,
        };
        for name in ["kept", "lost", "changed"] {
            story.put(name, "then");
        }
        story.back_up();
        story.read_log();
        story.put("other", "then");
        story.read_log();
        story.moment = revision(&story.server);
        Some(story)
    }

    fn delete(&self) {
        self.server.etcdctl_ok(&["del", LOST]);
        self.put("changed", "later");
    }

    fn remove_first_backup(&self) {
        let first = names(&self.repository(), "backup").into_iter().min();
        std::fs::remove_dir_all(self.repository().join(first.unwrap())).unwrap();
    }
}

/// The names of the keys at a revision, with their values.
fn at(repository: &Path, revision: i64, key: Option<&str>) -> (Vec<String>, StateUncertainty) {
    let repository = Repository::open(repository).unwrap();
    let mut found = Vec::new();
    let mut take = |one: state_view::PastKeyValue<'_>| {
        let name = text(Path::new(std::str::from_utf8(one.key).unwrap())).replace(ALL, "");
        found.push(format!("{name}={}", String::from_utf8_lossy(one.value)));
        ControlFlow::Continue(())
    };
    let when = PointInTime::Revision(revision);
    let prefixes = [ALL.as_bytes().to_vec()];
    let unsure = match key {
        Some(key) => {
            let past = StateView::open(&repository, when, KeyScope::Key(key.as_bytes())).unwrap();
            past.visit_key(key.as_bytes(), &mut take).unwrap()
        }
        None => {
            let past = StateView::open(&repository, when, KeyScope::Prefixes(&prefixes)).unwrap();
            past.for_each_key(&prefixes, &|_| true, &mut take).unwrap()
        }
    };
    (found, unsure)
}

const THEN: [&str; 4] = ["changed=then", "kept=then", "lost=then", "other=then"];

#[test]
fn object_deleted_in_a_gap_comes_from_a_backup_or_is_unknown() {
    let Some(mut story) = GapScenario::begin(None) else {
        return;
    };
    story.delete();
    // The log does not see the deletion.
    story.server.client().compact(revision(&story.server));
    story.put("other", "later");
    story.read_log();
    story.back_up();
    assert_eq!(story.log.coverage().unwrap().unwrap().gaps, 1);
    let repository = story.repository();

    let whole = (THEN.map(String::from).to_vec(), StateUncertainty::default());
    assert_eq!(at(&repository, story.moment, None), whole);
    let one = (vec!["lost=then".to_string()], StateUncertainty::default());
    assert_eq!(at(&repository, story.moment, Some(LOST)), one);

    story.remove_first_backup();
    let (found, unsure) = at(&repository, story.moment, None);
    assert_eq!(found, ["kept=then", "other=then"]);
    assert_eq!(unsure.unknown_count, 1);
    assert_eq!(unsure.missing, [""]);
    let (found, unsure) = at(&repository, story.moment, Some(LOST));
    assert!(found.is_empty() && unsure != StateUncertainty::default());
    // A key that has not changed since then is still known.
    let kept = format!("{ALL}kept");
    let known = (vec!["kept=then".to_string()], StateUncertainty::default());
    assert_eq!(at(&repository, story.moment, Some(&kept)), known);
}

#[test]
fn revision_before_the_retained_history_has_no_time() {
    let Some(story) = GapScenario::begin(None) else {
        return;
    };
    let repository = Repository::open(&story.repository()).unwrap();
    let time_of = |revision| {
        let scope = KeyScope::Key(LOST.as_bytes());
        let view = StateView::open(&repository, PointInTime::Revision(revision), scope);
        view.unwrap().at
    };
    assert!(time_of(story.moment).is_some());
    // The oldest backup of this node was taken at a later revision.
    std::fs::remove_dir_all(story.log.dir()).unwrap();
    assert_eq!(time_of(2), None);
}

#[test]
fn excluded_resources_come_from_the_backup_or_are_reported_missing() {
    let secrets = vec!["/registry/secrets/".to_string()];
    let Some(mut story) = GapScenario::begin(Some(secrets.clone())) else {
        return;
    };
    let repository = story.repository();
    // The backup has the newest known state of excluded resources.
    let (found, unsure) = at(&repository, story.moment, None);
    assert_eq!(found, &THEN[..3]);
    assert_eq!(unsure, StateUncertainty::default());

    story.delete();
    story.read_log();
    story.back_up();
    story.remove_first_backup();
    let (found, unsure) = at(&repository, story.moment, None);
    assert_eq!(found, ["kept=then", "other=then"]);
    assert_eq!(unsure.missing, secrets);
    let (found, unsure) = at(&repository, story.moment, Some(LOST));
    assert!(found.is_empty());
    assert_eq!(unsure.missing, secrets);
}

#[test]
fn members_share_a_token_only_if_their_logs_give_the_same_data() {
    let Some(mut story) = GapScenario::begin(None) else {
        return;
    };
    let backup = names(&story.repository(), "backup").remove(0);
    let entries = Repository::open(&story.repository()).unwrap().entries();
    let cluster_id = &entries.unwrap()[0]
        .metadata()
        .unwrap()
        .member
        .cluster_id
        .clone();
    let cluster_id = u64::from_str_radix(cluster_id, 16).unwrap();
    let node = |name: &str| {
        let own = story.dir.path().join(name);
        let copied = std::process::Command::new("cp")
            .arg("-r")
            .args([story.repository(), own.clone()])
            .status();
        assert!(copied.unwrap().success());
        own
    };
    let [one, other, poorer] = ["one", "other", "poorer"].map(node);
    story.put("late", "then");
    let snapshot = story.server.snapshot("late.db", &[]);
    let left_out = Some(vec![format!("{ALL}late")]);
    for (node, left_out) in [(&one, None), (&other, None), (&poorer, left_out)] {
        let log = ChangeLog::for_repository(&Repository::open(node).unwrap())
            .with_excluded_prefixes(left_out);
        read_log_of(&log, cluster_id, &snapshot, story.minutes);
    }
    story.minutes += 5;
    let revision = revision(&story.server).to_string();
    let token = |node: &Path| {
        let id = "0".repeat(32);
        let data_dir = story.dir.path().join("data");
        let snapshot = node.join(&backup);
        let args = [
            text(&snapshot),
            "--backup-path",
            text(node),
            "--to-revision",
            &revision,
            "--plan",
            "--restore-id",
            &id,
            "--name=a",
            "--initial-cluster=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380",
            "--initial-advertise-peer-urls=http://10.0.0.1:2380",
            "--data-dir",
            text(&data_dir),
        ];
        restored(&args)["token"].as_str().unwrap().to_string()
    };
    assert_eq!(token(&one), token(&other));
    assert_ne!(token(&one), token(&poorer));
}

#[test]
fn what_is_asked_while_a_backup_is_removed_is_answered_by_another_one() {
    let Some(story) = GapScenario::begin(None) else {
        return;
    };
    let root = story.repository();
    while names(&root, "backup").len() < 2 {
        story.back_up();
    }
    let names = names(&root, "backup");
    let copies = story.dir.path().join("copies");
    std::fs::create_dir(&copies).unwrap();
    let copy = |from: &Path, to: &Path| {
        let made = copies.join("made");
        std::fs::create_dir(&made).unwrap();
        for file in from.read_dir().unwrap().flatten() {
            std::fs::hard_link(file.path(), made.join(file.file_name())).unwrap();
        }
        std::fs::rename(made, to).unwrap();
    };
    for name in &names {
        copy(&root.join(name), &copies.join(name));
    }
    let repository = Repository::open(&root).unwrap();
    for round in 0..300 {
        let name = &names[round % 2];
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // Race with a different step of the reader in each round.
                std::thread::sleep(Duration::from_micros(round as u64 * 20));
                std::fs::rename(root.join(name), copies.join("removed")).unwrap();
            });
            let past = StateView::open(&repository, PointInTime::Newest, KeyScope::Prefixes(&[]));
            assert!(past.is_ok(), "{}", past.err().unwrap());
        });
        std::fs::remove_dir_all(copies.join("removed")).unwrap();
        copy(&copies.join(name), &root.join(name));
    }
}

#[test]
fn corrupt_newest_backup_does_not_hide_earlier_revisions() {
    let Some(mut story) = GapScenario::begin(None) else {
        return;
    };
    let value = "the value of the newest change";
    story.put("newest", value);
    story.back_up();
    story.read_log();
    let (root, data_dir) = (story.repository(), story.dir.path().join("data"));
    node::damage_value(&root, &names(&root, "backup")[0], value.as_bytes());
    let moment = format!("--to-revision={}", story.moment);
    let places = ["--backup-path", text(&root), "--data-dir", text(&data_dir)];
    let restored = restored(&[&["latest", &moment], &places[..]].concat());
    assert_eq!(restored["revision"], story.moment);
}

#[test]
fn unreadable_segments_are_reported_as_gaps_wherever_they_are() {
    let Some(mut story) = GapScenario::begin(None) else {
        return;
    };
    story.delete();
    story.read_log();
    let repository = Repository::open(&story.repository()).unwrap();
    let listed = story.log.list_segments().unwrap();
    let segments: Vec<_> = listed
        .iter()
        .map(|segment| {
            let path = story.log.dir().join(segment.name.to_string());
            (segment.name, std::fs::read(&path).unwrap(), path)
        })
        .collect();
    assert_eq!(segments.len(), 3);

    for subset in 0..1 << segments.len() {
        let is_truncated = |index: usize| subset >> index & 1 == 1;
        for (index, (_, bytes, path)) in segments.iter().enumerate() {
            let length = if is_truncated(index) { 10 } else { bytes.len() };
            std::fs::remove_file(path).unwrap();
            std::fs::write(path, &bytes[..length]).unwrap();
        }
        let gaps = ChangeHistory::open(&repository).unwrap().gaps();
        assert_eq!(gaps.is_empty(), subset == 0, "{subset:03b}: {gaps:?}");
        let root = text(repository.root());
        let since = "--since=2020-01-01T00:00:00Z";
        let output = node::lifeboat(&["history", "secrets", "-A", since, "--backup-path", root]);
        let printed = told(&output);
        let reports_gap = printed.contains("gap in the change log");
        assert_eq!(reports_gap, subset != 0, "{subset:03b}: {printed}");
        for (index, (name, ..)) in segments.iter().enumerate() {
            let covering = gaps
                .iter()
                .filter(|gap| gap.from <= name.since && name.until <= gap.to);
            // The first segment is an instant, which an adjacent gap also includes.
            if is_truncated(index) || name.since < name.until {
                let expected = usize::from(is_truncated(index));
                assert_eq!(covering.count(), expected, "{subset:03b}: {name}: {gaps:?}");
            }
        }
    }
}
