//! Tests the Windows plugin under Wine. `cargo xtask wine` builds it and runs these tests.

use crate::support::cluster::{cluster, get, kubectl_lifeboat};
use crate::support::node::{lifeboat, names, told, wait_until};
use crate::support::operator::Operator;
use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use tempfile::TempDir;
use test_support::kubernetes::binaries;
use test_support::requirement::{WINDOWS_PLUGIN, skip};

/// Rust's standard library imports this function, which Wine 8.0 lacks.
const PROCESS_PRNG: &str = "
#include <windows.h>
#include <ntsecapi.h>
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE data, SIZE_T size) {
    return RtlGenRandom(data, size);
}";

/// A Wine installation with the plugin in `C:\my work`. Dropping it ends all of its processes.
struct Wine {
    prefix: TempDir,
}

impl Wine {
    fn start() -> Option<Wine> {
        let Some(plugin) = std::env::var_os(WINDOWS_PLUGIN) else {
            skip("no Windows binary: run `cargo xtask wine`");
            return None;
        };
        if Command::new("wine").arg("--version").output().is_err() {
            skip("wine not found: install Debian packages wine and wine64");
            return None;
        }
        let wine = Wine {
            prefix: TempDir::new().unwrap(),
        };
        std::fs::create_dir_all(wine.path("bin")).unwrap();
        std::fs::copy(plugin, wine.path("bin/kubectl-lifeboat.exe")).unwrap();
        // Otherwise, each command would start Wine's services and wait for them to close its pipes.
        wine.set_up("wineserver", &["--persistent=300"]);
        wine.set_up("wine", &["wineboot", "--init"]);
        wine.set_up("chmod", &["700", "."]);
        let library = "../windows/system32/bcryptprimitives.dll";
        if !wine.path(library).exists() {
            wine.write("prng.c", PROCESS_PRNG);
            wine.set_up(
                "x86_64-w64-mingw32-gcc",
                &["-shared", "prng.c", "-o", library],
            );
        }
        Some(wine)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.prefix.path().join("drive_c/my work").join(name)
    }

    fn profile(&self, name: &str) -> PathBuf {
        self.prefix.path().join("drive_c/users/tester").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.path(""))
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.prefix.path())
            .env("USER", "tester")
            .env("WINEPREFIX", self.prefix.path())
            .env("WINEPATH", r"C:\my work\bin")
            .env("WINEDEBUG", "-all")
            // Keeps Wine from downloading its .NET runtime and browser engine.
            .env("WINEDLLOVERRIDES", "mscoree,mshtml,winemenubuilder.exe=")
            .stdin(Stdio::null());
        command
    }

    fn set_up(&self, program: &str, args: &[&str]) {
        let status = self.command(program).args(args).status().unwrap();
        assert!(status.success(), "{program} {args:?}: {status}");
    }

    /// `~` in `line` stands for a space within an argument.
    fn plugin(&self, line: &str) -> Command {
        let mut command = self.command("wine");
        command.arg("kubectl-lifeboat.exe");
        command.args(line.split(' ').map(|word| word.replace('~', " ")));
        command
    }

    fn run(&self, line: &str) -> Output {
        self.plugin(line).output().unwrap()
    }

    /// Returns the standard output of a command that must succeed.
    fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(
            output.status.success(),
            "{line}: {}: {}",
            output.status,
            told(&output)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    fn prints(&self, line: &str, expected: &str) {
        let printed = self.ok(line);
        assert!(printed.contains(expected), "{line}: {printed}");
    }

    fn fails(&self, line: &str, code: i32, expected: &str) {
        let output = self.run(line);
        assert_eq!(
            output.status.code(),
            Some(code),
            "{line}: {}",
            told(&output)
        );
        assert!(
            told(&output).contains(expected),
            "{line}: {}",
            told(&output)
        );
    }
}

impl Drop for Wine {
    fn drop(&mut self) {
        // These affect only the server of this prefix.
        for flag in ["--kill", "--wait"] {
            let _ = self.command("wineserver").arg(flag).status();
        }
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    dir.read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

/// Wine maps access control lists to modes, and otherwise applies the umask. It always merges in the
/// parent's list (`SetSecurityInfo` in `dlls/advapi32/security.c`), so the parent must be private.
fn assert_private(path: &Path) {
    // Wine grants the user's access to the group too.
    assert_eq!(path.metadata().unwrap().mode() & 0o007, 0, "{path:?}");
    if path.is_dir() {
        entries(path).iter().for_each(|path| assert_private(path));
    }
}

#[test]
#[ignore = "needs a Windows build: cargo xtask wine"]
fn windows_plugin_manages_a_cluster() {
    let Some(wine) = Wine::start() else { return };
    let Some(cluster) = cluster(1, None) else {
        return;
    };
    if binaries::require_tool(binaries::STREAMS).is_none() {
        return;
    }
    let set_color = |color: &str| {
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: ConfigMap, metadata: {{name: web, namespace: default}}, \
             data: {{color: {color}}}}}"
        ));
    };
    let web = || get(&cluster, &["-n", "default", "configmap", "web"]).unwrap();
    set_color("blue");
    let _operator = Operator::start_yearly(&cluster);
    wait_until("the first backup", || {
        let report = get(&cluster, &["nodebackup", "node-1"])?;
        let is_healthy = kubectl_lifeboat(&cluster, &["status"]).status.success();
        (is_healthy && report["status"]["lastVerified"].is_object()).then_some(())
    });
    let repository = cluster.nodes()[0].root.join("var/lib/etcd-auto-backup");
    let name = names(&repository, "backup").remove(0);

    let kubeconfig = cluster.kubectl_ok(&["config", "view", "--flatten", "-o", "json"]);
    std::fs::create_dir(wine.profile(".kube")).unwrap();
    std::fs::write(wine.profile(".kube/config"), &kubeconfig).unwrap();
    wine.prints("status", "fresh");
    wine.prints("list", &name);

    // KUBECONFIG is separated by semicolons, and a credential plugin can be a batch file.
    cluster.apply(
        "{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: me},
          roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin},
          subjects: [{kind: ServiceAccount, name: default, namespace: default}]}",
    );
    let token = cluster.kubectl_ok(&["-n", "default", "create", "token", "default"]);
    wine.write(
        "token.json",
        &json!({"status": {"token": token.trim()}}).to_string(),
    );
    wine.write("bin/sign-in.cmd", "@echo yes> signed-in\r\n@type %1\r\n");
    let mut config: Value = serde_json::from_str(&kubeconfig).unwrap();
    config["users"][0]["user"] = json!({"exec": {
        "apiVersion": "client.authentication.k8s.io/v1",
        "interactiveMode": "Never",
        "command": "sign-in",
        "args": ["token.json"],
    }});
    wine.write("config", &config.to_string());
    let mut list = wine.plugin("list");
    let output = list
        .env("KUBECONFIG", r"C:\missing;C:\my work\config")
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", told(&output));
    assert!(wine.path("signed-in").exists());

    set_color("green");
    let green = web()["metadata"]["resourceVersion"].clone();
    let at = format!("--at-revision {}", green.as_str().unwrap());
    set_color("red");
    wait_until("the change to be recorded", || {
        let output = kubectl_lifeboat(&cluster, &["get", "configmap/web", "-o", "yaml"]);
        told(&output).contains("color: red").then_some(())
    });
    wine.prints(&format!("get configmap/web {at} -o yaml"), "color: green");
    wine.prints("history configmap/web", "data.color");
    let state = wine.profile("AppData/Local/etcd-lifeboat");
    wine.set_up("mkdir", &["-m", "700", state.to_str().unwrap()]);
    wine.ok(&format!("restore configmap/web {at} --overwrite --yes"));
    assert_eq!(web()["data"]["color"], "green");
    assert_private(&state.join("put-back"));
    wine.ok("restore --undo --yes");
    assert_eq!(web()["data"]["color"], "red");

    let ui = test_support::web_ui::RunningUi::start(
        &mut wine.plugin(r"ui --kubeconfig C:\my~work\config"),
    );
    ui.wait_for("/?wait=1", "only 1 voting member");
    ui.wait_for("/changes", r"work\config'");
    ui.wait_for("/changes?q=web", "<ins>green</ins>");
    ui.wait_for(
        "/object?key=/registry/configmaps/default/web&wait=1",
        "can be restored",
    );

    wine.prints("export node-1", "verified locally");
    assert_private(&wine.path(&name));
    wine.fails("export node-1", 1, "already exists");
    wine.ok(&format!(r"verify C:\my~work\{name}"));
    wine.prints(
        &format!(r"get configmap/web --from .\{name} -o yaml"),
        "color: blue",
    );

    wine.prints(
        r"get configmap/web --backup-dir C:\my~work -o yaml",
        "color: blue",
    );

    wine.write("backup.pub", &wine.ok("offsite keygen backup.key"));
    assert_private(&wine.path("backup.key"));
    std::fs::create_dir(wine.path("store")).unwrap();
    let uploaded = lifeboat(&[
        "offsite",
        "copy",
        &format!("file://{}", wine.path("store").display()),
        &format!("--recipients={}", wine.path("backup.pub").display()),
        &format!("--backup-dir={}", repository.display()),
    ]);
    assert!(uploaded.status.success(), "{}", told(&uploaded));
    let source = "file:///C:/my~work/store --offsite-key backup.key";
    wine.prints(&format!("offsite list {source}"), &name);
    wine.prints(&format!("offsite verify {source}"), "intact");
    wine.ok(&format!(
        r"offsite fetch {source} latest --to new\downloads"
    ));
    assert_private(&wine.path("new"));
    let downloaded = wine.path("new/downloads").join(&name);
    let verified = lifeboat(&["verify", downloaded.to_str().unwrap()]);
    assert!(verified.status.success(), "{}", told(&verified));
    wine.prints(
        &format!("get configmap/web --from {source} -o yaml"),
        "color: blue",
    );

    wine.prints("top", "configmaps");
    wine.prints("runbook", "cluster-restore");
    wine.ok("support-bundle");
    wine.ok(&format!("hold node-1/{name}"));
    wine.ok("backup");
}

#[test]
#[ignore = "needs a Windows build: cargo xtask wine"]
fn windows_plugin_reads_backups_without_a_cluster() {
    let Some(wine) = Wine::start() else { return };
    wine.prints("--version", "x86_64-pc-windows-gnu");
    for line in ["backup-server", "cluster-restore", "offsite prune"] {
        wine.fails(line, 2, "unrecognized subcommand");
    }
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/.");
    wine.set_up("cp", &["-r", released, "."]);

    // Temporary downloads are removed, including one that a killed process left.
    let temp = wine
        .command("wine")
        .args(["cmd", "/c", "echo", "%TEMP%"])
        .output()
        .unwrap();
    let temp = String::from_utf8(temp.stdout).unwrap();
    let temp = wine.path(&temp.trim().replace("C:", "..").replace('\\', "/"));
    std::fs::create_dir(temp.join(".etcd-lifeboat-copy-abcdef")).unwrap();
    let source = r"file://C:\my~work\offsite-changes-1\store --offsite-key offsite-changes-1\key";
    for (point, value) in [("--newest", "third"), ("--at-revision=3", "second")] {
        let line = format!("get --raw key --print-value-only {point} --from {source}");
        assert_eq!(wine.ok(&line), value);
        let files = Command::new("find")
            .arg(&temp)
            .args(["-type", "f"])
            .output();
        assert_eq!(told(&files.unwrap()), "", "{point} left decrypted files");
    }
    wine.prints(&format!("history --raw key -p --from {source}"), "second");
    assert_eq!(entries(&temp), [] as [PathBuf; 0]);

    // A compressed snapshot is read both by offset and sequentially.
    let backup = "version-2/2026-12-20_153321";
    let snapshot = format!("{backup}/snapshot_2026-12-20_153321.db");
    wine.set_up("gzip", &["--keep", &snapshot]);
    std::fs::rename(wine.path(&format!("{snapshot}.gz")), wine.path("s.gz")).unwrap();
    wine.ok("verify s.gz");

    let mut bytes = std::fs::read(wine.path(&snapshot)).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(wine.path("corrupt.db"), bytes).unwrap();
    wine.fails("verify corrupt.db", 1, "SHA-256");

    // These are ordinary file names on Linux. This version of the metadata has no checksum.
    let backup = "version-1/2026-12-20_153313";
    let metadata = format!("{backup}/backup.json");
    let original = std::fs::read_to_string(wine.path(&metadata)).unwrap();
    for name in [r"a\\..\\..\\b", "C:b", "NUL"] {
        wine.write(
            &metadata,
            &original.replace("snapshot_2026-12-20_153313.db", name),
        );
        wine.fails(
            &format!("verify {backup}"),
            1,
            "not a file in the same directory",
        );
    }
}
