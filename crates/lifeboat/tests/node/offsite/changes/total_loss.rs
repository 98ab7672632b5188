//! Kills three members under load, wipes their disks, and restores from the bucket.

use super::fixture::{FAST, OFFSITE_POINT, Site, contents, metric, seconds, settle};
use crate::support::node::restore::revision;
use crate::support::node::{fill_with_noise, wait_until};
use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::process::Command;
use std::time::Duration;
use test_support::etcd_server::{TestEtcd, TestEtcdOptions};

fn entry(number: usize) -> (String, String) {
    (
        format!("/load/{}", number % 500),
        format!("{number} ").repeat(200),
    )
}

/// Returns how many seconds before the kill the oldest lost write was acknowledged.
fn lose_everything(
    flags: &[&str],
    noise_mib: usize,
    run_for: Duration,
    move_leader: bool,
) -> Option<f64> {
    let site = Site::new()?;
    // A busy machine must not cause elections, because the writer treats any error as the kill.
    let options = TestEtcdOptions {
        flags: vec!["--election-timeout=5000".into()],
        ..TestEtcdOptions::default()
    };
    let members = TestEtcd::start_cluster(&site.binaries, &options, 3);
    fill_with_noise(&members[0], noise_mib);
    let servers =
        [0, 1, 2].map(|index| site.serve(&members[index], &format!("n{index}"), flags, |_| ()));
    servers
        .iter()
        .for_each(|server| drop(server.wait_for("off-site backup uploaded")));
    let mut leader = wait_until("an uploader", || {
        servers
            .iter()
            .position(|own| metric(own, "offsite_changes_uploading") == 1.0)
    });
    members[0].client().put(b"first", b"value");
    settle(&servers[leader]);
    if move_leader {
        let (id, _) = members[(leader + 1) % 3].client().member_id_and_revision();
        members[leader].etcdctl_ok(&["move-leader", &format!("{id:x}")]);
        servers[leader].signal("-STOP");
        leader = (leader + 1) % 3;
    }
    let (client, before) = (members[0].client(), revision(&members[leader]));
    let writer = std::thread::spawn(move || {
        let write = |(key, value): (String, String)| {
            std::thread::sleep(Duration::from_millis(20));
            client
                .try_put(key.as_bytes(), value.as_bytes())
                .map(|_| seconds(Timestamp::now()))
        };
        (0..).map(entry).map_while(write).collect::<Vec<_>>()
    });
    std::thread::sleep(run_for);
    if move_leader {
        settle(&servers[leader]);
    }

    let reported = metric(&servers[leader], OFFSITE_POINT);
    let pids = servers
        .iter()
        .map(|own| own.child.id())
        .chain(members.iter().map(TestEtcd::pid));
    assert!(move_leader || !writer.is_finished());
    assert!(
        Command::new("kill")
            .arg("-KILL")
            .args(pids.map(|pid| pid.to_string()))
            .status()
            .unwrap()
            .success()
    );
    let (killed_at, acknowledged) = (seconds(Timestamp::now()), writer.join().unwrap());
    drop((servers, members));
    (0..3).for_each(|index| std::fs::remove_dir_all(site.path(&format!("n{index}"))).unwrap());

    // A node is restored from its own backup, which has its certificates.
    let node = format!("#n{}", (leader + 1) % 3);
    let restored = site.restore(&format!(
        "URL{} --newest",
        if move_leader { &node } else { "" }
    ));
    let count = (revision(&restored) - before) as usize;
    restored.client().delete(b"/noise/", b"/noise0");
    let decode = |text: &serde_json::Value| {
        String::from_utf8(
            BASE64_STANDARD
                .decode(text.as_str().unwrap_or_default())
                .unwrap(),
        )
        .unwrap()
    };
    let actual = contents(&restored, 0);
    let actual = actual
        .as_array()
        .unwrap()
        .iter()
        .map(|own| (decode(&own["key"]), decode(&own["value"])));
    let actual: BTreeMap<_, _> = actual
        .filter(|(key, _)| key.starts_with("/load/"))
        .collect();
    assert!(actual == (0..count).map(entry).collect());
    let first_lost_at = acknowledged.get(count).copied().unwrap_or(killed_at);
    assert!(
        first_lost_at >= reported,
        "the reported recovery point was too optimistic"
    );
    println!(
        "restored {count} of {} writes; reported age {:.1} s",
        acknowledged.len(),
        killed_at - reported
    );
    Some(killed_at - first_lost_at)
}

#[test]
fn a_new_leader_takes_over_and_the_reported_recovery_point_is_restored() {
    lose_everything(&FAST, 1, Duration::from_secs(2), true);
}

/// Produces the figures in docs/reference/benchmarks.md.
#[test]
#[ignore = "measures the RPO for 25 minutes"]
fn twenty_total_losses_each_lose_less_than_15_seconds() {
    let busy = [
        "--offsite-changes=10s",
        "--schedule=@every 10s",
        "--offsite-schedule=@every 40s",
    ];
    for round in 1..=20 {
        let run_for = Duration::from_millis(20_000 + RandomState::new().hash_one(round) % 20_000);
        // In every other round, backups and their uploads compete with the changes.
        let flags = if round % 2 == 0 {
            &busy[..]
        } else {
            &busy[..1]
        };
        let Some(lost_s) = lose_everything(flags, 16, run_for, false) else {
            return;
        };
        println!("round {round}: killed after {run_for:?}, lost {lost_s:.1} s");
        assert!(lost_s < 15.0);
    }
}
