//! `cargo xtask demo` backs up a real three-member etcd cluster, breaks things, and recovers.

mod node;
mod transcript;
mod ui;

use anyhow::{Context, Result, bail, ensure};
use node::{Node, Stop};
use std::path::{Path, PathBuf};
use test_support::etcd_binaries::EtcdInstallation;
use test_support::etcd_client::TxnOperation;
use test_support::etcd_server::{PreparedMember, TestEtcd};
use transcript::Transcript;
use xtask::command::{cargo, run as run_command, target_dir};
use xtask::etcd;

const KEY: &str = "/shop/config";
const VALUE: &str = "currency=EUR";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Also show the logs of the backup servers and the full output of every command
    #[arg(long)]
    verbose: bool,
    /// Record a sample incident, and open the web UI on its backups
    #[arg(long, conflicts_with = "svg")]
    ui: bool,
    /// Save a picture of the output, such as docs/images/demo.svg
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let binaries = etcd::provide_one()?;
    eprintln!("Building etcd-lifeboat. The first build takes a few minutes.");
    // Only the UI needs the Kubernetes client, which doubles the build time.
    let mut build = cargo();
    build.args(["build", "-p", "lifeboat", "--no-default-features"]);
    build.args(args.ui.then_some("--features=kubernetes"));
    run_command(build.args((!args.verbose).then_some("--quiet")))?;

    let transcript = Transcript::new(args.verbose);
    if args.ui {
        return ui::run(&binaries, &transcript, &Stop::on_ctrl_c());
    }
    tell_story(&binaries, &transcript, &Stop::on_ctrl_c())?;
    if let Some(path) = &args.svg {
        std::fs::write(path, transcript.svg())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

fn tell_story(binaries: &EtcdInstallation, transcript: &Transcript, stop: &Stop) -> Result<()> {
    // Another build may replace the binary while the demo runs.
    let dir = tempfile::tempdir()?;
    let built = target_dir().join("debug/etcd-lifeboat");
    let program = dir.path().join("etcd-lifeboat");
    std::fs::copy(&built, &program).with_context(|| format!("cannot copy {}", built.display()))?;

    let members = TestEtcd::start_cluster(binaries, &Default::default(), 3);
    let client = members.first().context("no etcd member")?.client();
    let product =
        |id| TxnOperation::Put(format!("/shop/products/{id}").into(), vec![b'x'; 2000], 0);
    client.transact((0..100).map(product));
    client.put(KEY.as_bytes(), VALUE.as_bytes());

    transcript.heading(&format!(
        "1. A backup server runs next to each of three etcd {} members",
        binaries.version
    ));
    let nodes: Vec<_> = (1..)
        .zip(&members)
        .map(|(number, member)| Node::new(number, member, &program, transcript))
        .collect();
    let servers = nodes.iter().map(Node::start_backup_server);
    let servers = servers.collect::<Result<Vec<_>>>()?;
    let node = nodes.first().context("no node")?;
    let mut orders = 0;
    stop.wait_for("two backups on every node", || {
        orders += 1;
        client.put(b"/shop/orders", orders.to_string().as_bytes());
        nodes.iter().all(|node| node.backups().len() >= 2)
    })?;
    node.show("list --backup-dir backups")?;

    transcript.heading("2. One bit flips in a copy of a backup, and verification detects it");
    let backup = node.backups().pop().context("no backup")?;
    copy_with_flipped_bit(&backup, &node.dir().join("corrupt.db"))?;
    node.show_failure("verify corrupt.db")?;

    transcript.heading("3. A key is deleted by mistake, and restored from the change log");
    let before = client.member_id_and_revision().1;
    node.show_etcdctl(&["del", KEY]);
    node.show(&format!("history --raw {KEY} --backup-dir backups"))?;
    node.show(&format!(
        "restore-keys {KEY} --at-revision {before} --backup-dir backups --yes"
    ))?;
    ensure!(
        node.show_etcdctl(&["get", KEY, "--print-value-only"]) == VALUE,
        "the key was not restored"
    );

    transcript.heading("4. Every member loses its data, and one is restored with the last write");
    node.show_etcdctl(&["put", "/shop/last-order", "4711"]);
    // This makes the server write out its change log now, instead of within a few seconds.
    node.run("history --raw /shop/last-order --backup-dir backups")?;
    drop(servers);
    for member in &members {
        member.signal("-KILL");
        std::fs::remove_dir_all(member.data_dir())?;
    }
    let member = PreparedMember::new(binaries);
    node.show_with(
        "restore --newest --data-dir restored --backup-dir backups",
        &member.flags(),
    )?;
    std::fs::rename(node.dir().join("restored"), member.data_dir())?;
    let restored = PreparedMember::start(vec![member]);
    let restored = restored.first().context("no etcd member")?;
    let restored = Node::new(1, restored, &program, transcript);
    ensure!(
        restored.show_etcdctl(&["get", "/shop/last-order", "--print-value-only"]) == "4711",
        "the last write was lost"
    );
    Ok(())
}

fn copy_with_flipped_bit(backup: &Path, copy: &Path) -> Result<()> {
    let mut files = std::fs::read_dir(backup)?.flatten().map(|file| file.path());
    let snapshot = files.find(|path| path.extension().is_some_and(|extension| extension == "db"));
    let mut bytes = std::fs::read(snapshot.context("the backup has no snapshot")?)?;
    let middle = bytes.len() / 2;
    let Some(byte) = bytes.get_mut(middle) else {
        bail!("the snapshot is empty");
    };
    *byte ^= 1;
    Ok(std::fs::write(copy, bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::etcd_binaries::require_default;

    #[test]
    fn the_demo_recovers_everything_within_80_lines() {
        let Some(binaries) = require_default() else {
            return;
        };
        // A test run of the whole workspace has built it already.
        if !target_dir().join("debug/etcd-lifeboat").exists() {
            run_command(cargo().args(["build", "-p", "lifeboat"])).unwrap();
        }
        let transcript = Transcript::new(false);
        tell_story(&binaries, &transcript, &Stop::default()).unwrap();
        let text = transcript.text();
        assert!(text.lines().count() <= 80, "{text}");
    }
}
