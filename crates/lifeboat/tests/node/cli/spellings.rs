//! Tests the released spellings of commands and flags, the `version` command, and colored output.

use crate::support::node::restore::log_backup;
use crate::support::node::{backup_once, command, names, text, told};
use serde_json::Value;
use std::path::Path;
use std::process::Output;
use std::time::Duration;
use tempfile::TempDir;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

#[test]
fn the_version_command_prints_the_same_as_the_version_flag() {
    let [subcommand, flag] = ["version", "--version"].map(|arg| command(&[arg]).output().unwrap());
    assert!(subcommand.status.success(), "{}", told(&subcommand));
    assert!(subcommand.stdout.starts_with(b"etcd-lifeboat "));
    assert_eq!(subcommand, flag);
}

/// Runs a command line without quoted arguments in `dir`.
fn run_in(dir: &Path, line: &str) -> Output {
    let args: Vec<_> = line.split_whitespace().collect();
    command(&args).current_dir(dir).output().unwrap()
}

/// Like `run_in`, but requires success and returns the standard output.
fn stdout_in(dir: &Path, line: &str) -> String {
    let output = run_in(dir, line);
    assert!(output.status.success(), "{line}: {}", told(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `template` with each spelling in place of `{}`. Both runs must succeed with the same
/// output, which must contain `expected`.
fn assert_same_output(dir: &Path, template: &str, spellings: [&str; 2], expected: &str) {
    let [current, released] = spellings.map(|spelling| {
        let output = stdout_in(dir, &template.replace("{}", spelling));
        // A restore plan reports the free space, which changes between runs.
        let lines = output
            .lines()
            .filter(|line| !line.starts_with("disk space"));
        lines.collect::<Vec<_>>().join("\n")
    });
    assert!(current.contains(expected), "{template}: {current}");
    assert_eq!(current, released, "{template}: {spellings:?}");
}

#[test]
fn cluster_backup_matches_backup_but_requires_a_directory() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let dir = TempDir::new().unwrap();
    let flags = format!("--endpoints {} --min-free 1 -o json", server.endpoint);
    let [current, released] = ["backup", "cluster-backup"].map(|name| {
        let record = stdout_in(dir.path(), &format!("{name} --backup-dir {name} {flags}"));
        assert_eq!(names(&dir.path().join(name), "backup").len(), 1, "{name}");
        serde_json::from_str::<Value>(&record).unwrap()
    });
    for field in [
        "/origin",
        "/trigger",
        "/member",
        "/verified",
        "/snapshot/revision",
        "/snapshot/hash",
    ] {
        assert!(current.pointer(field).is_some(), "{field}: {current}");
        assert_eq!(current.pointer(field), released.pointer(field), "{field}");
    }

    // The invalid origin protects the default directory in case the requirement is ever lost.
    let output = run_in(dir.path(), &format!("cluster-backup --origin=! {flags}"));
    let message = told(&output);
    assert_eq!(output.status.code(), Some(2), "{message}");
    assert!(
        message.contains("required arguments were not provided:\n  --backup-dir <DIR>"),
        "{message}"
    );
}

#[test]
fn released_spellings_give_the_same_output() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    let repository = dir.join("backups");
    let [(revision, time), _] = ["old", "new"].map(|value| {
        // The change log records times in whole seconds.
        std::thread::sleep(Duration::from_secs(1));
        let revision = server.client().put(b"key", value.as_bytes());
        assert!(backup_once(&server, &repository, &[]).status.success());
        (revision, log_backup(&repository))
    });
    let same = |template: &str, spellings: [&str; 2], expected: &str| {
        let template = format!("{template} --backup-dir backups");
        assert_same_output(dir, &template, spellings, expected);
    };
    let (at, at_revision) = (["--at", "--to"], ["--at-revision", "--to-revision"]);
    let dry_run = ["--dry-run", "--plan"];

    let directory = ["--backup-dir", "--backup-path"];
    assert_same_output(dir, "list {} backups", directory, "on-demand");
    let prune = "{} --type RetentionNumber --max-number-of-backups 1 --dry-run";
    same(prune, ["prune", "prune-backups"], "would remove");
    same("{} --raw key -p", ["history", "log"], "new");

    // Without a token, each restore would get a random cluster ID.
    let restore = "restore latest --data-dir data --initial-cluster-token token";
    same(&format!("{restore} {{}}"), dry_run, "not created");
    let point = format!("revision        {revision} (");
    let restore = format!("{restore} --dry-run");
    same(&format!("{restore} {{}} {time}"), at, &point);
    same(&format!("{restore} {{}} {revision}"), at_revision, &point);
    assert!(!dir.join("data").exists());

    let diff = "diff latest latest";
    same(&format!("{diff} {{}} {time}"), at, "modified");
    same(
        &format!("{diff} {{}} {time}"),
        ["--until", "--to"],
        "modified",
    );
    same(&format!("{diff} {{}} {revision}"), at_revision, "modified");

    let keys = format!("restore-keys key --at-revision {revision} --overwrite");
    let keys = format!("{keys} --endpoints {} {{}}", server.endpoint);
    same(&keys, dry_run, "overwrite");
}

#[test]
fn released_key_flag_is_an_alias_of_offsite_key() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let temporary = TempDir::new().unwrap();
    let dir = temporary.path();
    let repository = dir.join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let name = names(&repository, "backup").remove(0);
    std::fs::create_dir(dir.join("bucket")).unwrap();
    let url = format!("file://{}", text(&dir.join("bucket")));
    std::fs::write(dir.join("public"), stdout_in(dir, "offsite keygen private")).unwrap();
    let upload = format!("offsite copy {url} --recipients public --backup-dir backups");
    stdout_in(dir, &upload);

    let key = ["--offsite-key", "--key"];
    for (subcommand, expected) in [("list", name.as_str()), ("verify", "intact")] {
        let template = format!("offsite {subcommand} {url} {{}} private");
        assert_same_output(dir, &template, key, expected);
    }
    let [current, released] = key.map(|flag| {
        let to = format!("downloaded{flag}");
        let download = format!("offsite fetch {url} latest {flag} private --to {to}");
        stdout_in(dir, &download);
        std::fs::read(dir.join(format!("{to}/{name}/snapshot_{name}.db"))).unwrap()
    });
    assert!(current == released, "the downloaded snapshots differ");
}

/// `support-bundle` needs a cluster and `cluster-restore` a control-plane node, so this test stops
/// both before they use one.
#[test]
fn support_bundle_and_cluster_restore_accept_released_spellings() {
    let dir = TempDir::new().unwrap();
    for (arguments, code) in [("--help", 0), ("--kubeconfig missing", 1)] {
        let [current, released] = ["support-bundle", "gather"]
            .map(|name| run_in(dir.path(), &format!("{name} {arguments}")));
        assert_eq!(current.status.code(), Some(code), "{}", told(&current));
        assert_eq!(current, released);
    }
    // The parser rejects a repeated flag, whichever way it is spelled.
    for (flag, both) in [
        ("'--dry-run'", "--dry-run --plan"),
        ("'--at <TIME>'", "--at 1h --to 1h"),
        (
            "'--at-revision <REVISION>'",
            "--at-revision 1 --to-revision 1",
        ),
        ("'--backup-dir <DIR>'", "--backup-dir a --backup-path a"),
    ] {
        let output = run_in(dir.path(), &format!("cluster-restore {both} --help"));
        let expected = format!("{flag} cannot be used multiple times");
        assert_eq!(output.status.code(), Some(2), "{both}");
        assert!(told(&output).contains(&expected), "{}", told(&output));
    }
}

#[test]
fn verify_colors_its_verdict_in_a_pipe_only_if_forced_and_never_in_json() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    server.client().put(b"key", b"value");
    let intact = server.snapshot("intact.db", &[]);
    let corrupt = intact.with_file_name("corrupt.db");
    let mut bytes = std::fs::read(&intact).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&corrupt, bytes).unwrap();

    let (green, red) = (32, 31);
    for (file, code, verdict, color) in [(&intact, 0, "ok", green), (&corrupt, 1, "NOT OK", red)] {
        let verify = |variables: &[&str], flags: &[&str]| {
            let mut verify = command(&["verify", text(file)]);
            for name in ["CLICOLOR", "CLICOLOR_FORCE", "NO_COLOR"] {
                verify.env_remove(name);
            }
            for name in variables {
                verify.env(name, "1");
            }
            let output = verify.args(flags).output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{}", told(&output));
            output
        };
        let forced = told(&verify(&["CLICOLOR_FORCE"], &[]));
        let colored = format!(".db: \u{1b}[1m\u{1b}[{color}m{verdict}\u{1b}[0m\n");
        assert!(forced.contains(&colored), "{forced:?}");
        for variables in [&["CLICOLOR_FORCE", "NO_COLOR"][..], &[]] {
            let plain = told(&verify(variables, &[]));
            assert!(plain.contains(&format!(".db: {verdict}\n")), "{plain:?}");
            assert!(!plain.contains('\u{1b}'), "{variables:?}: {plain:?}");
        }
        let json = verify(&["CLICOLOR_FORCE"], &["-o", "json"]);
        let json = String::from_utf8(json.stdout).unwrap();
        // JSON would encode an escape character inside a string.
        assert!(
            !json.contains('\u{1b}') && !json.contains("\\u001b"),
            "{json:?}"
        );
        let report: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(report["ok"], code == 0);
    }
}
