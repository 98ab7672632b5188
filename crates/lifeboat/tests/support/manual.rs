//! Runs the documentation's commands in a shell like a reader's.

use crate::support::cluster::{DOCUMENTED_IMAGE, METRICS, OperatorCluster, SHARED_MACHINE};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use test_support::etcd_binaries::require_default;
use test_support::kubernetes::binaries;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

pub(crate) fn page(name: &str) -> String {
    std::fs::read_to_string(format!("{REPOSITORY}/docs/{name}.md")).unwrap()
}

/// A fenced shell block. `tag` is the text after `sh` on its opening line.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) tag: String,
    pub(crate) commands: String,
}

pub(crate) fn blocks(text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some(info) = line.trim_start().strip_prefix("```") else {
            continue;
        };
        // A block in a list item is indented.
        let indent = &line[..line.len() - line.trim_start().len()];
        let body: Vec<_> = lines
            .by_ref()
            .map(|line| line.strip_prefix(indent).unwrap_or(line))
            .take_while(|line| *line != "```")
            .collect();
        if let Some(tag) = info.strip_prefix("sh") {
            blocks.push(Block {
                tag: tag.trim().into(),
                commands: body.join("\n"),
            });
        }
    }
    blocks
}

/// A user's shell, with a working directory and the programs that the documentation uses.
pub(crate) struct Shell {
    dir: PathBuf,
    bin: PathBuf,
    kubeconfig: PathBuf,
}

impl Shell {
    pub(crate) fn new(cluster: &OperatorCluster) -> Option<Shell> {
        let dir = cluster.dir().join("person");
        let bin = dir.join("bin");
        std::fs::create_dir_all(&bin).unwrap();
        // The repository's own files are where the pages name them.
        std::os::unix::fs::symlink(format!("{REPOSITORY}/deploy"), dir.join("deploy")).unwrap();
        let kubectl = binaries::require()?.program("kubectl");
        std::os::unix::fs::symlink(kubectl, bin.join("kubectl")).unwrap();
        let shell = Shell {
            kubeconfig: cluster.kubeconfig().into(),
            dir,
            bin,
        };
        // Nodes that share a machine cannot all listen on the same port.
        let flags = SHARED_MACHINE
            .map(|flag| format!("\\1- {flag}"))
            .join("\\n");
        let change = format!("sed 's|^\\( *\\)- {METRICS}$|{flags}|'");
        shell.program("shared-machine", &format!("exec {change}"));
        let own = env!("CARGO_BIN_EXE_etcd-lifeboat");
        shell.program(
            "etcd-lifeboat",
            &format!(
                "case \"$1\" in\nmanifests) {own} \"$@\" | {change} ;;\n*) exec -a \"${{0##*/}}\" {own} \"$@\" ;;\nesac"
            ),
        );
        let helm = binaries::require_tool(binaries::HELM)?;
        let helm = helm.display();
        shell.program(
            "helm",
            &format!(
                "case \"$1\" in\ninstall | upgrade) exec {helm} \"$@\" --post-renderer shared-machine ;;\n*) exec {helm} \"$@\" ;;\nesac"
            ),
        );
        binaries::require_tool(binaries::STREAMS)?;
        let etcdutl = require_default()?.etcdutl?;
        std::os::unix::fs::symlink(etcdutl, shell.bin.join("etcdutl")).unwrap();
        // The tests already run as root.
        shell.program("sudo", "exec \"$@\"");
        Some(shell)
    }

    pub(crate) fn program(&self, name: &str, script: &str) {
        let path = self.bin.join(name);
        std::fs::write(&path, format!("#!/bin/bash\nset -o pipefail\n{script}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    pub(crate) fn run(&self, commands: &str) -> Output {
        self.run_as(|_| {}, commands)
    }

    pub(crate) fn run_as(&self, change: impl Fn(&mut Command), commands: &str) -> Output {
        let path = std::env::var("PATH").unwrap();
        let (dir, bin) = (self.dir.display(), self.bin.display());
        let mut shell = Command::new("bash");
        change(&mut shell);
        shell
            .args(["-e", "-o", "pipefail", "-c", commands])
            .current_dir(&self.dir)
            .env("PATH", format!("{dir}:{bin}:{path}"))
            .env("KUBECONFIG", &self.kubeconfig)
            .env("IMAGE", DOCUMENTED_IMAGE)
            .env("PASSWORD", "secret")
            .output()
            .unwrap()
    }

    /// Runs commands in a mount namespace that has the node's directories instead of the host's.
    pub(crate) fn run_on(&self, root: &Path, commands: &str) -> Output {
        self.run_on_as(|_| {}, root, commands)
    }

    pub(crate) fn run_on_as(
        &self,
        change: impl Fn(&mut Command),
        root: &Path,
        commands: &str,
    ) -> Output {
        let root = root.display();
        let mut script = String::new();
        for path in ["/etc", "/var/lib", "/var/backups", "/mnt"] {
            script += &format!("mount -t tmpfs none {path}\n");
        }
        for path in ["/etc/kubernetes", "/var/lib/etcd-auto-backup"] {
            script += &format!("mkdir {path}; mount --bind '{root}{path}' {path}\n");
        }
        let script = format!("{script}cd /mnt\n{commands}");
        let inside = "exec unshare --mount bash -e -o pipefail -c \"$SCRIPT\"";
        let path = std::env::var("PATH").unwrap();
        let mut shell = Command::new("bash");
        change(&mut shell);
        shell
            .args(["-c", inside])
            .env("SCRIPT", script)
            .env("PATH", format!("{}:{path}", self.bin.display()))
            .output()
            .unwrap()
    }
}
