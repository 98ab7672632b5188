//! Tests how each command handles a corrupt backup, for each location and kind of corruption.

use crate::support::node;
use crate::support::node::{backup_once, lifeboat, list, names, text, told};
use serde_json::Value;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

/// The expected results when the second of three backups is corrupt:
///
/// - `list`: the kind of entry that is shown.
/// - `verify`: the first check that fails, if any.
/// - `prune`: the backup that pruning to the newest two removes.
/// - `next run`: the result of the next backup run, and which of the two intact backups remain.
const OUTCOMES: &str = "\
place           damage     list     verify                       prune    next run
snapshot header flip       backup   trailer                      oldest   backup, newest whole
snapshot header truncate   unreadable trailer                      -        backup, both whole
snapshot header zero       backup   trailer                      oldest   backup, newest whole
snapshot header delete     unreadable trailer                      -        backup, both whole
snapshot header duplicate  unreadable trailer                      -        backup, both whole
meta 0          flip       backup   trailer                      oldest   backup, newest whole
meta 0          truncate   unreadable trailer                      -        backup, both whole
meta 0          zero       backup   trailer                      oldest   backup, newest whole
meta 0          delete     unreadable trailer                      -        backup, both whole
meta 0          duplicate  unreadable trailer                      -        backup, both whole
meta 1          flip       backup   trailer                      oldest   backup, newest whole
meta 1          truncate   unreadable trailer                      -        backup, both whole
meta 1          zero       backup   trailer                      oldest   backup, newest whole
meta 1          delete     unreadable trailer                      -        backup, both whole
meta 1          duplicate  unreadable trailer                      -        backup, both whole
branch          flip       backup   trailer                      oldest   backup, newest whole
branch          truncate   unreadable trailer                      -        backup, both whole
branch          zero       backup   trailer                      oldest   backup, newest whole
branch          delete     unreadable trailer                      -        backup, both whole
branch          duplicate  unreadable trailer                      -        backup, both whole
leaf            flip       backup   trailer                      oldest   backup, newest whole
leaf            truncate   unreadable trailer                      -        backup, both whole
leaf            zero       backup   trailer                      oldest   backup, newest whole
leaf            delete     unreadable trailer                      -        backup, both whole
leaf            duplicate  unreadable trailer                      -        backup, both whole
trailer         flip       backup   trailer                      oldest   backup, newest whole
trailer         truncate   unreadable trailer                      -        backup, both whole
trailer         zero       backup   trailer                      oldest   backup, newest whole
trailer         delete     unreadable trailer                      -        backup, both whole
trailer         duplicate  unreadable trailer                      -        backup, both whole
record          flip       unreadable files                        -        backup, both whole
record          truncate   unreadable files                        -        backup, both whole
record          zero       unreadable files                        -        backup, both whole
record          delete     unreadable files                        -        backup, both whole
record          duplicate  unreadable files                        -        backup, both whole
blocks.b3       flip       backup   files                        oldest   backup, newest whole
blocks.b3       truncate   backup   files                        oldest   backup, newest whole
blocks.b3       zero       backup   files                        oldest   backup, newest whole
blocks.b3       delete     unreadable files                        -        backup, both whole
blocks.b3       duplicate  backup   files                        oldest   backup, newest whole
archive         flip       backup   files                        oldest   backup, newest whole
archive         truncate   backup   files                        oldest   backup, newest whole
archive         zero       backup   files                        oldest   backup, newest whole
archive         delete     unreadable files                        -        backup, both whole
archive         duplicate  backup   files                        oldest   backup, newest whole
directory name  flip       unreadable whole                        -        backup, both whole
directory name  truncate   unreadable whole                        -        backup, both whole
directory name  zero       foreign  whole                        -        backup, both whole
directory name  delete     -        can't be read                -        backup, both whole
directory name  duplicate  unreadable whole                        oldest   backup, newest whole
";

const PAGE: usize = 4096;
const PLACES: [&str; 10] = [
    "snapshot header",
    "meta 0",
    "meta 1",
    "branch",
    "leaf",
    "trailer",
    "record",
    "blocks.b3",
    "archive",
    "directory name",
];
const DAMAGES: [&str; 5] = ["flip", "truncate", "zero", "delete", "duplicate"];

/// Three backups of one member. Tests modify only copies of them.
struct CorruptionFixture {
    server: TestEtcd,
    dir: TempDir,
}

impl CorruptionFixture {
    fn set() -> Option<CorruptionFixture> {
        let server = TestEtcd::start(&require_default()?);
        let client = server.client();
        // Enough for branch pages.
        for number in 0..400u32 {
            client.put(format!("/registry/pods/{number}").as_bytes(), &[7; 500]);
        }
        // Removes free pages, which could be mistaken for tree pages.
        client.defragment();
        let dir = TempDir::new().unwrap();
        let config = dir.path().join("config");
        std::fs::create_dir(&config).unwrap();
        std::fs::write(config.join("ca.key"), "secret").unwrap();
        let stage = CorruptionFixture { server, dir };
        let whole = stage.dir.path().join("whole");
        for _ in 0..3 {
            assert!(stage.run(&whole).status.success());
        }
        Some(stage)
    }

    fn run(&self, repository: &Path) -> std::process::Output {
        let root = self.dir.path();
        lifeboat(&[
            "cluster-backup",
            "--min-free",
            "1",
            "--endpoints",
            &self.server.endpoint,
            "--host-root",
            text(root),
            "--config-dir",
            text(&root.join("config")),
            "--backup-dir",
            text(repository),
        ])
    }

    /// Copies the repository. Returns its path and its backups, newest first.
    fn copy(&self, name: &str) -> (PathBuf, Vec<String>) {
        let copy = self.dir.path().join(name);
        let status = Command::new("cp")
            .arg("-a")
            .arg(self.dir.path().join("whole"))
            .arg(&copy)
            .status();
        assert!(status.unwrap().success());
        let backups = names(&copy, "backup");
        (copy, backups)
    }
}

/// Returns the file and byte range of `place`, or `None` for the backup directory itself.
fn find(place: &str, backup: &Path, name: &str) -> Option<(PathBuf, Range<usize>)> {
    let snapshot = backup.join(format!("snapshot_{name}.db"));
    let bytes = std::fs::read(&snapshot).unwrap();
    let page_with = |flags: u16| {
        let pages = 2..bytes.len() / PAGE;
        // Use the last such page, which holds MVCC records.
        let page = pages.rev().find(|page| {
            let at = page * PAGE;
            let own_id = u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
            own_id == *page as u64
                && u16::from_le_bytes(bytes[at + 8..at + 10].try_into().unwrap()) == flags
        });
        let at = page.expect("such a page") * PAGE;
        at..at + PAGE
    };
    let whole = |file: PathBuf| {
        let size = std::fs::metadata(&file).unwrap().len() as usize;
        Some((file, 0..size))
    };
    let range = match place {
        "snapshot header" => 0..16,
        "meta 0" => 16..80,
        "meta 1" => PAGE + 16..PAGE + 80,
        "branch" => page_with(1),
        "leaf" => page_with(2),
        "trailer" => bytes.len() - 32..bytes.len(),
        "record" => return whole(backup.join("backup.json")),
        "blocks.b3" => return whole(backup.join("blocks.b3")),
        "archive" => {
            return whole(backup.join(format!("static_kuberesources_{name}.tar.gz")));
        }
        _ => return None,
    };
    Some((snapshot, range))
}

/// Corrupts the backup and returns its path, which may have changed.
fn damage(repository: &Path, name: &str, place: &str, damage: &str) -> PathBuf {
    let backup = repository.join(name);
    let Some((file, range)) = find(place, &backup, name) else {
        let other = |name: &str| repository.join(name);
        let renamed = match damage {
            // The directory's timestamp differs from that of its files.
            "flip" => other(&name.replacen('2', "3", 1)),
            "truncate" => other(&name[..name.len() - 1]),
            "zero" => other("0000-00-00_000000"),
            "delete" => {
                std::fs::remove_dir_all(&backup).unwrap();
                return backup;
            }
            _ => {
                let copy = other(&name.replacen('2', "3", 1));
                let status = Command::new("cp").arg("-a").args([&backup, &copy]).status();
                assert!(status.unwrap().success());
                return copy;
            }
        };
        std::fs::rename(&backup, &renamed).unwrap();
        return renamed;
    };
    let whole_file = range.start == 0 && place != "snapshot header";
    let mut bytes = std::fs::read(&file).unwrap();
    let part = bytes[range.clone()].to_vec();
    match damage {
        // A flip in the middle would change a name or number, which another test covers.
        "flip" if place == "record" => bytes[0] ^= 4,
        "flip" => bytes[range.start + part.len() / 2] ^= 4,
        "truncate" => bytes.truncate(range.start + part.len() / 2),
        "zero" => bytes[range].fill(0),
        "delete" if whole_file => {
            std::fs::remove_file(&file).unwrap();
            return backup;
        }
        "delete" => drop(bytes.drain(range)),
        _ => drop(bytes.splice(range.end..range.end, part)),
    }
    std::fs::write(&file, bytes).unwrap();
    backup
}

/// Returns the row of `OUTCOMES` for one corruption.
fn outcome(stage: &CorruptionFixture, place: &str, how: &str) -> String {
    let (repository, backups) = stage.copy(&format!("{place} {how}"));
    let [newest, middle, oldest] = &backups[..] else {
        panic!("{backups:?}");
    };
    let backup = damage(&repository, middle, place, how);

    let shown = list(&repository)
        .iter()
        .find(|entry| backup.ends_with(entry["name"].as_str().unwrap()))
        .map_or("-".to_string(), |entry| {
            entry["kind"].as_str().unwrap().into()
        });

    let output = lifeboat(&["verify", text(&backup), "--output", "json"]);
    let verified = match serde_json::from_slice::<Value>(&output.stdout) {
        Ok(report) => {
            let failed: Vec<_> = report["checks"]
                .as_array()
                .unwrap()
                .iter()
                .filter(|check| check["ok"] != true)
                .map(|check| check["name"].as_str().unwrap())
                .collect();
            assert_eq!(report["ok"], failed.is_empty());
            // Whether later checks also fail depends on the page's contents.
            failed.first().map_or("whole", |name| *name).to_string()
        }
        Err(_) => {
            let message = told(&output);
            assert!(message.starts_with("error: "), "{message}");
            "can't be read".to_string()
        }
    };
    let expected_code = i32::from(verified != "whole");
    assert_eq!(
        output.status.code(),
        Some(expected_code),
        "{place} {how}: {}",
        told(&output)
    );

    let output = lifeboat(&[
        "prune-backups",
        "--type",
        "RetentionNumber",
        "--max-number-of-backups",
        "2",
        "--backup-path",
        text(&repository),
        "--output",
        "json",
    ]);
    assert!(output.status.success(), "{}", told(&output));
    let pruned: Value = serde_json::from_slice(&output.stdout).unwrap();
    let removed: Vec<_> = pruned["removed"]
        .as_array()
        .unwrap()
        .iter()
        .map(|name| match name.as_str().unwrap() {
            name if name == oldest => "oldest",
            name if name == newest => "newest",
            name if backup.ends_with(name) => "damaged",
            _ => "its copy's source",
        })
        .collect();
    let pruned = if removed.is_empty() {
        "-".into()
    } else {
        removed.join(",")
    };

    let output = stage.run(&repository);
    let run = if output.status.success() {
        "backup"
    } else {
        "fails"
    };
    let whole = |name: &String| {
        lifeboat(&["verify", text(&repository.join(name))])
            .status
            .success()
    };
    let now = names(&repository, "backup");
    let made: Vec<_> = now
        .iter()
        .filter(|name| !backups.contains(name) && !backup.ends_with(name))
        .collect();
    assert!(made.len() == 1 && whole(made[0]), "{place} {how}: {now:?}");
    let others = match (
        whole(newest),
        repository.join(oldest).exists() && whole(oldest),
    ) {
        (true, true) => "both whole",
        (true, false) if removed.contains(&"oldest") => "newest whole",
        _ => "LOST",
    };
    std::fs::remove_dir_all(&repository).unwrap();
    format!("{place:<15} {how:<10} {shown:<8} {verified:<28} {pruned:<8} {run}, {others}\n")
}

#[test]
fn corrupt_backup_is_reported_and_costs_no_other_backup() {
    let Some(stage) = CorruptionFixture::set() else {
        return;
    };
    let mut table = OUTCOMES.lines().next().unwrap().to_string() + "\n";
    let halves: Vec<String> = std::thread::scope(|scope| {
        let stage = &stage;
        let threads: Vec<_> = PLACES
            .chunks(PLACES.len() / 2)
            .map(|places| {
                scope.spawn(move || {
                    let cells = places
                        .iter()
                        .flat_map(|place| DAMAGES.map(|how| (*place, how)));
                    cells
                        .map(|(place, how)| outcome(stage, place, how))
                        .collect()
                })
            })
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    });
    table.extend(halves);
    assert_eq!(table, OUTCOMES, "\n{table}");
    // The original repository is unchanged.
    for name in names(&stage.dir.path().join("whole"), "backup") {
        let backup = stage.dir.path().join("whole").join(name);
        assert!(lifeboat(&["verify", text(&backup)]).status.success());
    }
    assert!(
        backup_once(&stage.server, &stage.dir.path().join("whole"), &[])
            .status
            .success()
    );
}

#[test]
fn verify_reports_metadata_that_contradicts_the_snapshot() {
    let Some(stage) = CorruptionFixture::set() else {
        return;
    };
    let (repository, backups) = stage.copy("changed record");
    let backup = repository.join(&backups[0]);
    let path = backup.join("backup.json");
    let text_of = std::fs::read_to_string(&path).unwrap();
    let record: Value = serde_json::from_str(&text_of).unwrap();
    let revision = record["snapshot"]["revision"].as_u64().unwrap();
    let changed = text_of.replace(
        &format!("\"revision\": {revision}"),
        &format!("\"revision\": {}", revision + 1),
    );
    assert_ne!(changed, text_of);
    std::fs::write(&path, policy::metadata::with_digest(&changed)).unwrap();
    let output = lifeboat(&["verify", text(&backup)]);
    let message = told(&output);
    assert_eq!(output.status.code(), Some(1), "{message}");
    let is_told = format!(
        "revision mismatch: {} in backup.json, {revision} in the snapshot",
        revision + 1
    );
    assert!(message.contains(&is_told), "{message}");
}

/// The newest change of a backup is compared with the next one.
const NEWEST_VALUE: &[u8] = b"the value of the newest change";
/// Occurs in both meta pages.
const BOLT_MAGIC: &[u8] = &0xED0C_DAEDu32.to_le_bytes();

/// Takes a backup, corrupts `bytes` in it, and returns its name.
fn with_damaged(stage: &CorruptionFixture, repository: &Path, bytes: &[u8]) -> String {
    stage.server.client().put(b"newest", NEWEST_VALUE);
    assert!(stage.run(repository).status.success());
    let name = names(repository, "backup").remove(0);
    node::damage_value(repository, &name, bytes);
    name
}

#[test]
fn last_backup_of_a_lost_cluster_is_retained_even_if_corrupt() {
    let Some(mut stage) = CorruptionFixture::set() else {
        return;
    };
    let (repository, _) = stage.copy("lost");
    let name = with_damaged(&stage, &repository, NEWEST_VALUE);
    stage.server.stop();
    std::fs::remove_dir_all(stage.server.data_dir()).unwrap();
    stage.server.restart(&require_default().unwrap());
    // Pass the old revision, so that only the data reveals a new incarnation.
    let client = stage.server.client();
    for number in 0..410u32 {
        client.put(&number.to_be_bytes(), b"");
    }
    let said = told(&stage.run(&repository));
    assert!(
        said.contains("etcd appears to have been reset or restored"),
        "{said}"
    );
    assert!(
        said.contains(&format!("backup {name} is corrupt on disk:")),
        "{said}"
    );
    let flags = [
        "--backup-path",
        text(&repository),
        "--type=RetentionNumber",
        "--max-number-of-backups=1",
    ];
    let pruned = lifeboat(&[&["prune-backups"], &flags[..]].concat());
    assert!(pruned.status.success(), "{}", told(&pruned));
    assert!(repository.join(name).exists(), "{}", told(&pruned));
}

#[rstest::rstest]
#[case::value(NEWEST_VALUE)]
#[case::structure(BOLT_MAGIC)]
fn corrupt_last_backup_is_not_mistaken_for_an_etcd_reset(#[case] bytes: &[u8]) {
    let Some(stage) = CorruptionFixture::set() else {
        return;
    };
    let (repository, _) = stage.copy("damaged value");
    let name = with_damaged(&stage, &repository, bytes);
    for is_first in [true, false] {
        stage.server.client().put(b"later", b"");
        let output = stage.run(&repository);
        let said = told(&output);
        assert!(output.status.success(), "{said}");
        assert!(!said.contains("have been reset or restored"), "{said}");
        assert!(!said.contains("retrying"), "{said}");
        assert_eq!(
            said.contains(&format!("backup {name} is corrupt on disk:")),
            is_first,
            "{said}"
        );
    }
    let listed = told(&lifeboat(&["list", "--backup-path", text(&repository)]));
    assert!(!listed.contains("reset or restored"), "{listed}");
    let data_dir = stage.dir.path().join("data");
    let places = [
        "--backup-path",
        text(&repository),
        "--data-dir",
        text(&data_dir),
    ];
    let restored = lifeboat(&[&["restore", "latest"], &places[..]].concat());
    let newest = names(&repository, "backup").remove(0);
    let said = told(&restored);
    assert!(
        restored.status.success() && said.contains(&newest),
        "{said}"
    );
}

#[test]
fn restore_latest_reports_a_newer_backup_with_corrupt_metadata() {
    let Some(stage) = CorruptionFixture::set() else {
        return;
    };
    let (repository, backups) = stage.copy("damaged record");
    let data_dir = stage.dir.path().join("data");
    let places = [
        "--backup-path",
        text(&repository),
        "--data-dir",
        text(&data_dir),
    ];
    let plan = || {
        told(&lifeboat(
            &[&["restore", "latest", "--plan"], &places[..]].concat(),
        ))
    };
    std::fs::write(repository.join(&backups[2]).join("backup.json"), "{").unwrap();
    assert!(!plan().contains("unreadable"), "{}", plan());
    std::fs::write(repository.join(&backups[0]).join("backup.json"), "{").unwrap();
    let wanted = format!("A newer backup, {}, is unreadable", backups[0]);
    assert!(plan().contains(&wanted), "{}", plan());
}
