//! Tests that dpkg and rpm accept the packages, and that they work on a real Debian system.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use super::*;
use crate::dist::{TARGETS, Target, dist_dir};
use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_support::private_network::PrivateNetwork;
use test_support::requirement::{scaled_timeout, skip};
use test_support::systemd_machine::SystemdMachine;
use xtask::command::{root, target_dir};
use xtask::etcd::debian_site;

/// This Debian release ships etcd 3.4.
const SUITE: &str = "bookworm";
const BACKUPS: &str = "/var/lib/etcd-auto-backup";
const LICENSES: &str = "licences of libraries";
const SETTINGS: &str = "/etc/default/etcd-lifeboat";
const NOT_REMOVED: &str = "The etcd backups in /var/lib/etcd-auto-backup were not removed.";
const FIRST_BACKUP: &str =
    "etcd-lifeboat list --output json | grep '\"content\"' && etcd-lifeboat verify latest";

fn here() -> Target {
    TARGETS.into_iter().find(Target::is_here).unwrap()
}

/// Returns the release binary, or else the debug build.
fn program() -> Option<ReleaseBinary> {
    let target = here();
    let name = format!("etcd-lifeboat-linux-{}", target.architecture);
    let built = [
        dist_dir().join(name),
        target_dir().join("debug/etcd-lifeboat"),
    ];
    let path = built.into_iter().find(|path| path.exists());
    if path.is_none() {
        skip("no binary to package: run `cargo build -p lifeboat`");
    }
    path.map(|path| ReleaseBinary { target, path })
}

fn has(program: &str) -> bool {
    let there = Command::new(program).arg("--version").output().is_ok();
    if !there {
        skip(&format!(
            "{program} not found: install Debian package {program}"
        ));
    }
    there
}

fn ran(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", told(&output));
    String::from_utf8(output.stdout).unwrap()
}

fn told(output: &Output) -> String {
    let both = [output.stdout.as_slice(), &output.stderr].concat();
    String::from_utf8_lossy(&both).into_owned()
}

#[test]
fn packages_contain_the_binary_unit_and_man_pages() {
    let Some(program) = program() else {
        return;
    };
    if !has("dpkg-deb") || !has("rpm") {
        return;
    }
    let texts = texts(&[program]).unwrap();
    let dir = TempDir::new().unwrap();
    for target in TARGETS {
        let path = dir.path().join(target.architecture);
        std::fs::write(&path, target.architecture).unwrap();
        let program = ReleaseBinary { target, path };
        let packages = pack("1.2.3-rc.4", &program, &texts, LICENSES, dir.path()).unwrap();
        let [deb, rpm] = &packages;
        let bytes = packages.each_ref().map(|path| std::fs::read(path).unwrap());
        pack("1.2.3-rc.4", &program, &texts, LICENSES, dir.path()).unwrap();
        let again = packages.each_ref().map(|path| std::fs::read(path).unwrap());
        assert!(bytes == again, "not reproducible");

        let field = |name| ran(Command::new("dpkg-deb").arg("--field").arg(deb).arg(name));
        assert_eq!(field("Version").trim(), "1.2.3~rc.4-1");
        assert_eq!(field("Architecture").trim(), target.architecture);
        let unpacked = dir.path().join("unpacked");
        ran(Command::new("dpkg-deb")
            .arg("--raw-extract")
            .arg(deb)
            .arg(&unpacked));
        let read = |path: &str| std::fs::read_to_string(unpacked.join(path)).unwrap();
        assert_eq!(read("usr/bin/etcd-lifeboat"), target.architecture);
        assert_eq!(read("usr/bin/kubectl-lifeboat"), target.architecture);
        assert_eq!(read("DEBIAN/conffiles"), "/etc/default/etcd-lifeboat\n");
        let unit = read("usr/lib/systemd/system/etcd-lifeboat.service");
        assert!(
            unit.contains("\nExecStart=/usr/bin/etcd-lifeboat "),
            "{unit}"
        );
        let licenses = unpacked.join("usr/share/doc/etcd-lifeboat/LICENSES.txt.gz");
        let licenses = ran(Command::new("gzip").arg("-dc").arg(licenses));
        assert_eq!(licenses, LICENSES);
        std::fs::remove_dir_all(&unpacked).unwrap();

        let checked = ran(Command::new("rpm")
            .args(["--checksig", "--verbose"])
            .arg(rpm));
        assert!(checked.contains("Payload SHA256 digest: OK"), "{checked}");
        let query = |what: &str| ran(Command::new("rpm").args(["-qp", what]).arg(rpm));
        let licenses = "/usr/share/licenses/etcd-lifeboat/LICENSE\n/usr/share/licenses/etcd-lifeboat/LICENSES.txt\n";
        assert_eq!(query("--licensefiles"), licenses);
        assert_eq!(query("--configfiles"), "/etc/default/etcd-lifeboat\n");
        let in_rpm = query("--list");
        let in_rpm: BTreeSet<_> = in_rpm.lines().collect();
        let listed = ran(Command::new("dpkg-deb").arg("--contents").arg(deb));
        for line in listed.lines().filter(|line| !line.ends_with('/')) {
            let path = line.split(" ./").nth(1).unwrap();
            let path = format!("/{}", path.split(" -> ").next().unwrap());
            // These files are specific to Debian or have another path in the RPM.
            let is_own = ["/doc/", "/zsh/", "/lintian/"]
                .iter()
                .any(|part| path.contains(part));
            assert!(
                is_own || in_rpm.contains(path.as_str()),
                "{path}: {in_rpm:?}"
            );
        }
        assert!(in_rpm.contains("/usr/share/man/man1/etcd-lifeboat-backup-server.1.gz"));
    }
}

/// Returns the documented code block that contains `command`, adapted to run as root.
fn documented(command: &str) -> String {
    let page = from_sources("docs/how-to/systemd.md").unwrap();
    let mut blocks = page.split("```").filter(|block| block.starts_with("sh "));
    let block = blocks.find(|block| block.contains(command)).unwrap();
    let (_, commands) = block.split_once('\n').unwrap();
    let commands = commands
        .replace("amd64", here().architecture)
        .replace("x86_64", std::env::consts::ARCH);
    // apt must not prompt, and Debian's rpm does not know what dpkg has installed.
    format!(
        "set -e; cd /programs; sudo() {{ \"$@\"; }}; apt() {{ apt-get --yes \"$@\"; }}; rpm() {{ command rpm --nodeps \"$@\"; }}\n{commands}"
    )
}

/// A disposable Debian system with a running etcd.
struct Debian(SystemdMachine);

impl Debian {
    fn install(packages: &Path) -> Option<Debian> {
        let Some(network) = PrivateNetwork::create().map(Arc::new) else {
            skip("cannot create a network namespace: run as root");
            return None;
        };
        if !has("debootstrap") {
            return None;
        }
        let mut machine = SystemdMachine::create(&network, packages, &[])?;
        ran(Command::new("debootstrap")
            .args([
                "--variant=minbase",
                "--include=systemd-sysv,etcd-server,rpm",
                SUITE,
            ])
            .arg(machine.root())
            .arg(debian_site().unwrap()));
        machine.write("/etc/hosts", b"127.0.0.1 localhost\n");
        machine.power_on();
        let debian = Debian(machine);
        // The host's disk may be nearly full.
        let start = "/usr/bin/etcd-lifeboat backup-server --min-free 1 $BACKUP_SERVER_FLAGS";
        debian.run(&format!(
            "mkdir -p /run/systemd/system/etcd-lifeboat.service.d && cd /run/systemd/system/etcd-lifeboat.service.d && \
             printf '[Service]\\nExecStart=\\nExecStart={start}\\n' > disk.conf && systemctl daemon-reload"
        ));
        Some(debian)
    }

    /// Runs a script that must succeed, and returns its output.
    fn run(&self, script: &str) -> String {
        let output = self.0.run(script);
        assert!(output.status.success(), "{script}: {}", told(&output));
        told(&output)
    }

    fn wait_for(&self, what: &str, script: &str) {
        let deadline = Instant::now() + scaled_timeout(Duration::from_secs(180));
        while !self.0.run(script).status.success() {
            let log = self.0.run("journalctl --no-pager --lines 50");
            assert!(Instant::now() < deadline, "{what}: {}", told(&log));
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    fn wait_for_new_backup(&self) {
        let before = self.run(&format!("ls {BACKUPS}"));
        let newest = before.lines().last().unwrap_or_default();
        self.wait_for(
            "a new backup",
            &format!("newest=$(ls {BACKUPS} | tail -n 1) && [ \"$newest\" ] && [ \"$newest\" != '{newest}' ]"),
        );
    }
}

#[test]
#[ignore = "installs a Debian system, which takes several minutes"]
fn packages_take_backups_on_install_and_keep_them_on_removal() {
    let Some(program) = program() else {
        return;
    };
    let out = TempDir::new().unwrap();
    // Symbols would only slow down packaging.
    let path = out.path().join("program");
    ran(Command::new("strip")
        .arg("-o")
        .arg(&path)
        .arg(&program.path));
    let program = ReleaseBinary { path, ..program };
    let texts = texts(std::slice::from_ref(&program)).unwrap();
    let [old_deb, old_rpm] = pack("0.0.9", &program, &texts, LICENSES, out.path()).unwrap();
    make(&[program], LICENSES, out.path()).unwrap();
    let Some(debian) = Debian::install(out.path()) else {
        return;
    };
    let name = |path: &Path| format!("/programs/{}", path.file_name().unwrap().display());
    let often = format!("echo \"BACKUP_SERVER_FLAGS=--schedule '@every 2s'\" >> {SETTINGS}");
    let process = || debian.run("systemctl show --property MainPID etcd-lifeboat");

    // The first backup needs no configuration.
    debian.run("systemctl is-active etcd");
    debian.run(&format!("apt-get install --yes {}", name(&old_deb)));
    debian.wait_for("the first backup", FIRST_BACKUP);

    debian.run(&format!("{often}; systemctl restart etcd-lifeboat"));
    debian.wait_for_new_backup();
    let before = process();
    debian.run(&documented("apt install"));
    assert_ne!(process(), before);
    debian.wait_for_new_backup();

    let removed = debian.run("apt-get remove --yes etcd-lifeboat");
    assert!(removed.contains(NOT_REMOVED), "{removed}");
    debian.run(&format!(
        "! systemctl is-active etcd-lifeboat && grep every {SETTINGS}"
    ));
    let kept = debian.run(&format!("ls {BACKUPS}"));
    debian.run("apt-get purge --yes etcd-lifeboat");
    assert_eq!(debian.run("find /etc /usr /var -name '*lifeboat*'"), "");
    assert_eq!(debian.run(&format!("ls {BACKUPS}")), kept);

    // Debian's rpm does not know what dpkg has installed.
    debian.run(&format!("rpm --install --nodeps {}", name(&old_rpm)));
    debian.run("rpm --verify --nodeps etcd-lifeboat");
    debian.run(&format!("{often}; systemctl enable --now etcd-lifeboat"));
    debian.wait_for_new_backup();
    let before = process();
    debian.run(&documented("rpm --upgrade"));
    assert_ne!(process(), before);
    debian.wait_for_new_backup();
    let removed = debian.run("rpm --erase etcd-lifeboat");
    assert!(removed.contains(NOT_REMOVED), "{removed}");
    debian.run(&format!(
        "! systemctl is-active etcd-lifeboat && ls {BACKUPS}/*/backup.json"
    ));

    // A machine without etcd, such as one that only needs the kubectl plugin.
    debian.run("systemctl disable --now etcd && rm /usr/lib/systemd/system/etcd.service /etc/default/etcd*");
    debian.run(&format!("systemctl daemon-reload && rm -r {BACKUPS}"));
    debian.run(&documented("apt install"));
    let waits = "journalctl --unit etcd-lifeboat | grep 'waiting for etcd to appear'";
    debian.wait_for("the service to wait for etcd", waits);
    debian.run("systemctl is-active etcd-lifeboat && [ -z \"$(systemctl --failed --no-legend)\" ]");
    debian.run("systemd-run --unit another etcd --data-dir /var/tmp/etcd");
    debian.wait_for("the first backup of an etcd started later", FIRST_BACKUP);
    assert_eq!(debian.run(waits).lines().count(), 1);
}

#[test]
#[ignore = "inspects the release binary: run `cargo xtask dist` first"]
fn the_linters_of_both_systems_find_nothing_without_a_reason() {
    let Some(program) = program() else {
        return;
    };
    if !program.path.starts_with(dist_dir()) {
        return skip("no static binary: run `cargo xtask dist`");
    }
    if !has("lintian") || !has("rpmlint") {
        return;
    }
    let texts = texts(std::slice::from_ref(&program)).unwrap();
    let out = TempDir::new().unwrap();
    let [deb, rpm] = pack("0.1.0", &program, &texts, LICENSES, out.path()).unwrap();
    let all = [
        "--allow-root",
        "--display-info",
        "--fail-on",
        "error,warning,info",
    ];
    ran(Command::new("lintian").args(all).arg(deb));
    let reasons = root().join("deploy/packages/rpm/rpmlint.toml");
    ran(Command::new("rpmlint")
        .arg("--strict")
        .arg("--config")
        .arg(reasons)
        .arg(rpm));
}
