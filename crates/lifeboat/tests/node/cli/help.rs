//! Tests that the examples in `--help` run as printed, and that usage errors are helpful.

use crate::support::node::restore::log_backup;
use crate::support::node::{backup_once, examples, names};
use std::path::Path;
use std::process::{Command, Output};
use tempfile::TempDir;
use test_support::bolt_file::{BoltFileOptions, with_trailer, write};
use test_support::etcd_binaries::require_default;
use test_support::etcd_content::MvccModel;
use test_support::etcd_server::TestEtcd;

fn lifeboat(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .args(args)
        .env_remove("ETCDCTL_ENDPOINTS")
        .output()
        .unwrap()
}

fn help_of(subcommand: &str) -> String {
    let output = lifeboat(&[subcommand, "--help"]);
    assert!(output.status.success());
    String::from_utf8(output.stdout).unwrap()
}

/// Runs an example in a shell, with this build of etcd-lifeboat on `PATH`.
fn run_example(line: &str, dir: &Path) {
    let bin = Path::new(env!("CARGO_BIN_EXE_etcd-lifeboat"))
        .parent()
        .unwrap();
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let output = Command::new("sh")
        .args(["-c", line])
        .current_dir(dir)
        .env("PATH", path)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{line}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn the_examples_of_verify_run_as_they_are_printed() {
    let Some(server) = TestEtcd::start_default_with_tls() else {
        return;
    };
    server.etcdctl_ok(&["put", "key", "value"]);
    server.snapshot("snapshot.db", &[]);
    let dir = server.dir();
    // The example's absolute paths and endpoint, moved to where this test has them.
    let backup = dir.join("auto/2026-11-22_031500");
    std::fs::create_dir_all(&backup).unwrap();
    std::fs::copy(
        dir.join("snapshot.db"),
        backup.join("snapshot_2026-11-22_031500.db"),
    )
    .unwrap();
    let copied_db = dir.join("etcd/member/snap");
    std::fs::create_dir_all(&copied_db).unwrap();
    let database = std::fs::read(dir.join("snapshot.db")).unwrap();
    std::fs::write(copied_db.join("db"), &database[..database.len() - 32]).unwrap();
    let backup = "etcd-lifeboat backup --min-free 1 --backup-dir own --cacert ca.crt --cert client.crt --key client.key";
    run_example(&format!("{backup} --endpoints {}", server.endpoint), dir);
    for line in examples(&help_of("verify")) {
        let line = line
            .replace("verify latest", "verify --backup-dir own latest")
            .replace("/var/lib/etcd-auto-backup", "auto")
            .replace("/var/lib/etcd/", "etcd/")
            .replace("https://127.0.0.1:2379", &server.endpoint);
        run_example(&line, dir);
    }
}

#[test]
fn the_examples_of_the_commands_for_backups_run_as_they_are_printed() {
    let Some(server) = TestEtcd::start_default_with_tls() else {
        return;
    };
    let dir = server.dir();
    let root = dir.join("node");
    test_support::node_trees::NodeTreeKind::Kubeadm.lay_out(
        &root,
        &server.endpoint,
        server.pki.as_ref().unwrap(),
    );
    for subcommand in ["backup", "list", "logbook", "prune", "backup-server"] {
        for line in examples(&help_of(subcommand)) {
            // Substitute this test's paths and endpoint, and keep the server from running forever.
            let mut line = line
                .replace("/var/backups/etcd", "backups")
                .replace("https://127.0.0.1:2379", &server.endpoint);
            if ["backup", "backup-server"].contains(&subcommand) {
                line += " --min-free 1";
                if !line.contains("--endpoints") {
                    line += &format!(" --host-root {}", root.display());
                }
            }
            if !line.contains("--backup-dir") {
                line += " --backup-dir backups";
            }
            if subcommand == "backup-server" && !line.contains("--dry-run") {
                line += " --dry-run";
            }
            run_example(&line, dir);
        }
    }
    let backups = std::fs::read_dir(dir.join("backups")).unwrap().flatten();
    let mut names = backups.map(|entry| entry.file_name().into_string().unwrap());
    let name = names.find(|name| !name.starts_with('.')).unwrap();
    for line in examples(&help_of("send-backup")) {
        let line = line
            .replace("send-backup", "send-backup --backup-dir backups")
            .replace("2026-11-22_031500", &name)
            .replace("ssh elsewhere ", "");
        run_example(&line, dir);
    }
    assert!(dir.join("newest.tar").metadata().unwrap().len() > 10_000);
    run_example(&format!("etcd-lifeboat verify {name}"), dir);
}

#[test]
fn the_examples_of_restore_and_diff_run_as_they_are_printed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    server.client().put(b"key", b"value");
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    let name = names(&repository, "backup").remove(0);
    for copy in ["snapshot.db", "now.db"] {
        std::fs::copy(server.snapshot("s.db", &[]), dir.path().join(copy)).unwrap();
    }
    let time = log_backup(&repository);
    let revision = server.client().member_id_and_revision().1.to_string();
    let examples = [examples(&help_of("restore")), examples(&help_of("diff"))].concat();
    for (number, line) in examples.iter().enumerate() {
        let line = line
            .replace("2026-11-22T03:15:00Z", &time)
            .replace("12345", &revision)
            .replace("diff /var/lib/etcd", "diff snapshot.db")
            .replace("/var/lib/etcd", &format!("data-{number}"))
            .replace("2026-11-22_031500", &name);
        run_example(&format!("{line} --backup-dir backups"), dir.path());
    }
}

#[test]
fn the_examples_of_completions_and_man_pages_run_as_they_are_printed() {
    let dir = TempDir::new().unwrap();
    for subcommand in ["completions", "man-pages"] {
        for line in examples(&help_of(subcommand)) {
            let line = line
                .replace("/etc/bash_completion.d/", "")
                .replace("/usr/local/share/zsh/site-functions/", "")
                .replace("/usr/local/share/man/man1", ".");
            run_example(&line, dir.path());
        }
    }
    let bash = std::fs::read_to_string(dir.path().join("etcd-lifeboat")).unwrap();
    assert!(bash.contains("--against") && bash.contains("complete"));
    let page = std::fs::read_to_string(dir.path().join("etcd-lifeboat-verify.1")).unwrap();
    assert!(page.contains("snapshot"));
}

#[test]
fn a_wrong_command_line_ends_with_2_and_says_what_to_write() {
    for (args, told) in [
        (&["verify"][..], "<SNAPSHOT>"),
        (&["verify", "--level", "all", "x"], "possible values"),
        (&["verify", "--level", "member", "x"], "--against ENDPOINT"),
        (
            &[
                "verify",
                "--level",
                "content",
                "--against",
                "http://127.0.0.1:1",
                "x",
            ],
            "omit --level",
        ),
        (
            &["verify", "--against", "h:1", "--cert", "c", "x"],
            "--cert and --key must be used together",
        ),
        (
            &["verify", "--against", "h:1", "--user", "root", "x"],
            "ETCDCTL_PASSWORD",
        ),
        (&["no-such-command"], "unrecognized subcommand"),
    ] {
        let output = lifeboat(args);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{args:?}: {text}");
        assert!(text.contains(told), "{args:?}: {text}");
    }
}

#[test]
fn version_has_stable_prefix_and_names_the_build_target() {
    let version = env!("CARGO_PKG_VERSION");
    let print = |flag| String::from_utf8(lifeboat(&[flag]).stdout).unwrap();
    assert_eq!(print("-V"), format!("etcd-lifeboat {version}\n"));
    let long = print("--version");
    let inside = long
        .strip_prefix(&format!("etcd-lifeboat {version} ("))
        .and_then(|rest| rest.strip_suffix(")\n"));
    let target = inside.and_then(|inside| inside.split(", ").last());
    let target = target.unwrap_or_else(|| panic!("{long:?}"));
    let here = format!("{}-unknown-linux-", std::env::consts::ARCH);
    assert!(target.starts_with(&here), "{long:?}");
}

#[test]
fn invalid_deployment_flags_are_rejected_with_advice() {
    let dir = TempDir::new().unwrap();
    let manifest = dir.path().join("etcd.yaml");
    let path = manifest.to_str().unwrap();
    let image = "--image=registry.example/etcd-lifeboat:0.1.0";
    // Each case has a command, a flag prefix, invalid values and the expected message.
    let cases: [(&[&str], &str, [&str; 5], &str); 5] = [
        (
            &["operator", "--image=x"],
            "--storage=",
            ["", "PVC", "hostpath", "auto pvc", "\u{1b}[2J"],
            "use one of auto, auto-pvc, hostPath, pvc",
        ),
        (
            &["backup-server"],
            "--follow-backup=",
            ["", "Default", "a b", "../x", "a/b"],
            r#"use a name such as "default""#,
        ),
        (
            &["sidecar", "--kubeadm-patch"],
            "--image=",
            ["", " ", "a b", "a\tb", "a\nb"],
            "registry.example/etcd-lifeboat:0.1.0",
        ),
        (
            &["volume-server", "--volume-path=/tmp"],
            "--max-number-of-backups=",
            ["", "0", "-1", "three", "1.5"],
            "--max-number-of-backups",
        ),
        (
            &["export"],
            "",
            ["/", "a/", "a/b/c", "a/../b", "/b"],
            "expected NODE or NODE/NAME",
        ),
    ];
    for (command, flag, values, told) in cases {
        for value in values {
            let output = lifeboat(&[command, &[&format!("{flag}{value}")]].concat());
            let text = String::from_utf8_lossy(&output.stderr).into_owned();
            assert_eq!(
                output.status.code(),
                Some(2),
                "{command:?} {value:?}: {text}"
            );
            assert!(text.contains(told), "{command:?} {value:?}: {text}");
            assert!(!text.contains('\u{1b}'), "{command:?} {value:?}: {text:?}");
        }
    }
    // Flags that exclude each other.
    for args in [
        &[
            "backup-server",
            "--follow-backup=default",
            "--schedule=@hourly",
        ][..],
        &[
            "backup-server",
            "--follow-backup=default",
            "--enabled=false",
        ],
        &["sidecar", image],
        &["sidecar", image, "--kubeadm-patch", "--manifest", path],
        &["sidecar-credential"],
        &["volume-server"],
        &["export", "node-1/etcd-events", "--from-volume"],
    ] {
        assert_eq!(lifeboat(args).status.code(), Some(2), "{args:?}");
    }
    // Files that are not the manifest of etcd.
    for (content, told) in [
        ("", "not a Pod manifest"),
        ("a: [", "is not valid YAML"),
        ("kind: Deployment", "not a Pod manifest"),
        (
            "kind: Pod\nspec: {hostNetwork: true, containers: [{name: x}]}",
            "no container named etcd",
        ),
        (
            "kind: Pod\nmetadata: {namespace: openshift-etcd}\nspec: {hostNetwork: true, containers: [{name: etcd}]}",
            "Use the default installation (a DaemonSet)",
        ),
    ] {
        std::fs::write(&manifest, content).unwrap();
        let output = lifeboat(&["sidecar", image, "--manifest", path]);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{content:?}: {text}");
        assert!(
            text.contains(told) && text.contains(path),
            "{content:?}: {text}"
        );
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn the_examples_of_the_sidecar_run_as_they_are_printed() {
    let dir = TempDir::new().unwrap();
    let manifest = "apiVersion: v1\nkind: Pod\nmetadata: {name: etcd, namespace: kube-system}\nspec: {hostNetwork: true, containers: [{name: etcd, image: etcd}]}\n";
    std::fs::write(dir.path().join("etcd.yaml"), manifest).unwrap();
    for line in examples(&help_of("sidecar")) {
        run_example(&line.replace("/etc/kubernetes/manifests/", ""), dir.path());
    }
}

#[test]
fn the_examples_of_the_volume_server_run_as_they_are_printed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = TempDir::new().unwrap();
    let repository = dir.path().join("backups");
    assert!(backup_once(&server, &repository, &[]).status.success());
    std::fs::create_dir(dir.path().join("volume")).unwrap();
    for line in examples(&help_of("volume-server")) {
        let line = line.replace("/mnt/backups", "volume");
        // Add `--once` to examples that would run forever.
        let once = if line.contains("--once") {
            ""
        } else {
            " --once"
        };
        run_example(&format!("{line} --backup-dir backups{once}"), dir.path());
    }
    let copies = names(&dir.path().join("volume"), "backup");
    assert_eq!(copies, names(&repository, "backup"));
}

#[test]
fn a_reader_that_goes_away_is_no_crash() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("snapshot.db");
    let database = write(
        &MvccModel::default().database(),
        &BoltFileOptions::default(),
    );
    std::fs::write(&file, with_trailer(database)).unwrap();
    let line = format!(
        "{} verify {} 2>{} | true",
        env!("CARGO_BIN_EXE_etcd-lifeboat"),
        file.display(),
        dir.path().join("errors").display()
    );
    Command::new("sh").args(["-c", &line]).status().unwrap();
    let errors = std::fs::read_to_string(dir.path().join("errors")).unwrap();
    assert_eq!(errors, "");
}

#[test]
fn every_example_of_cluster_restore_appears_in_the_runbooks() {
    let pages = [
        include_str!("../../../../../docs/runbooks/without-ssh.md"),
        include_str!("../../../../../docs/runbooks/all-nodes-lost.md"),
    ]
    .concat();
    let lines: Vec<_> = pages.lines().map(str::trim).collect();
    let examples = examples(&help_of("cluster-restore"));
    assert!(examples.len() > 5, "{examples:?}");
    for line in examples {
        assert!(lines.contains(&line.as_str()), "{line}");
    }
}
