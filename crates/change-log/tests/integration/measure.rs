//! Measures the log's CPU time and size under a workload like that of Kubernetes.

use crate::model::Log;
use change_log::merge;
use std::fmt::Write;
use test_support::bolt_file::{BoltFileOptions, write};
use test_support::etcd_content::MvccModel;

const NODES: u64 = 100;
const PODS: u64 = 3000;

/// Returns a deterministic pseudorandom number.
fn random(seed: u64) -> u64 {
    let mixed = (seed ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    (mixed ^ mixed >> 29).wrapping_mul(0x94d0_49bb_1331_11eb) ^ mixed >> 32
}

/// Builds an object with the usual metadata: names, a UID, timestamps and managed fields.
fn object(kind: &str, name: &str, created: u64, changed: u64, status_bytes: usize) -> Vec<u8> {
    let uid = random(created ^ name.len() as u64);
    let mut text = format!(
        "k8s\0{kind} v1 {name} default {uid:016x}-{:016x} 2027-01-{:02}T{:02}:{:02}:{:02}Z app={} pod-template-hash={:08x}",
        random(uid),
        created / 86_400 % 28 + 1,
        created / 3600 % 24,
        created / 60 % 60,
        created % 60,
        uid % 200,
        uid as u32,
    );
    for manager in ["kube-controller-manager", "kubelet"] {
        write!(
            text,
            "{manager} Update v1 {changed} FieldsV1 {{\"f:metadata\":{{\"f:annotations\":{{}},\"f:labels\":{{\"f:app\":{{}}}},\"f:ownerReferences\":{{\"k:{{\\\"uid\\\":\\\"{uid:x}\\\"}}\":{{}}}}}},\"f:spec\":{{\"f:containers\":{{\"k:{{\\\"name\\\":\\\"main\\\"}}\":{{\".\":{{}},\"f:image\":{{}},\"f:resources\":{{}}}}}}}}}}"
        )
        .unwrap();
    }
    let mut part = 0;
    while text.len() < 700 + status_bytes {
        part += 1;
        write!(
            text,
            "condition-{part} True {} reason-{} image=registry.example/{:x}@sha256:{:016x}{:016x} ",
            changed / 7 * 7,
            part % 5,
            uid % 50,
            random(uid % 50 + part),
            random(uid % 50 + part + 1),
        )
        .unwrap();
    }
    text.into_bytes()
}

/// Applies one second of writes: Leases, node status, pod churn and Events.
fn second(store: &mut MvccModel, now: u64) {
    for node in (now % 10..NODES).step_by(10) {
        let key = format!("/registry/leases/kube-node-lease/node-{node}");
        store.put(key.as_bytes(), &object("Lease", &key, node, now, 0));
        if now % 300 == node * 3 {
            let key = format!("/registry/minions/node-{node}");
            store.put(key.as_bytes(), &object("Node", &key, node, now, 9000));
        }
    }
    for change in 0..15 {
        let pod = random(now * 100 + change) % PODS;
        let created = now / 7200 * 7200 + pod;
        let key = format!("/registry/pods/namespace-{}/pod-{pod}", pod % 40);
        if change == 0 {
            store.delete(key.as_bytes());
        } else {
            store.put(key.as_bytes(), &object("Pod", &key, created, now, 3000));
        }
        if change < 5 {
            let key = format!(
                "/registry/events/namespace-{}/pod-{pod}.{now:x}{change}",
                pod % 40
            );
            store.put_with_lease(key.as_bytes(), &object("Event", &key, now, now, 100), 1);
        }
    }
}

/// Returns this thread's CPU time in milliseconds.
fn cpu_ms() -> f64 {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    times.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e6
}

#[test]
#[ignore = "benchmark that takes several minutes; run with --release --nocapture"]
fn measure_an_hour_with_a_hundred_nodes() {
    let (mut store, mut log) = (MvccModel::default(), Log::default());
    let mut read_ms = Vec::new();
    let mut compacted = 0;
    for minutes in 0..=12u64 {
        for now in minutes * 300..(minutes + 1) * 300 {
            second(&mut store, now);
        }
        let file = write(&store.database(), &BoltFileOptions::default());
        let before = cpu_ms();
        log.read_file(&file);
        read_ms.push(cpu_ms() - before);
        // Like the API server, compact up to the revision of five minutes ago.
        if compacted > 0 {
            store.compact(compacted);
        }
        compacted = store.revision;
    }
    // The first reading also scans the entire database.
    read_ms.remove(0);
    read_ms.sort_by(f64::total_cmp);
    let all = log.in_order();
    let bytes: usize = all.iter().map(|(.., file)| file.len()).sum();
    let changes = store.revision as f64;
    println!("changes: {changes}, {:.1} a second", changes / 3900.0);
    println!(
        "reading five minutes: {:.0} ms of processor time",
        read_ms[6]
    );
    println!(
        "segments of five minutes: {:.1} bytes a change",
        bytes as f64 / changes
    );
    let segments = log.segments();
    for (what, left_out) in [
        ("an hour", &[][..]),
        (
            "an hour without Leases and Events",
            &["/registry/leases/", "/registry/events/"],
        ),
    ] {
        let mut out = Vec::new();
        let before = cpu_ms();
        merge(&segments, left_out, 6, &mut out).unwrap();
        println!(
            "merged to {what}: {:.1} bytes a change, {:.0} MiB a day, {:.0} ms of processor time",
            out.len() as f64 / changes,
            out.len() as f64 / 3900.0 * 86_400.0 / f64::from(1 << 20),
            cpu_ms() - before
        );
    }
}
