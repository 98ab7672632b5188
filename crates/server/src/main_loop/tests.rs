//! Tests that the main loop does not lose on-demand backup requests.

use super::*;
use crate::state::StaticConfig;
use etcd_client::ConnectionConfig;
use jiff::tz::TimeZone;
use policy::retention::rules::RetentionLimit;
use policy::schedule::cron::Schedule;
use policy::source_selection::SourceSetting;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;
use test_support::requirement::scaled_timeout;

fn main_loop(etcd: &TestEtcd) -> MainLoop {
    let config = StaticConfig {
        repository: etcd.dir().join("backups"),
        reserve_bytes: Some(0),
        host_root: etcd.dir().into(),
    };
    let state = Arc::new(ServerState::new(config, plan(3)));
    MainLoop {
        node: NodeDiscoveryOptions {
            endpoints: Some(etcd.endpoint.clone()),
            connection: ConnectionConfig::default(),
            host_root: etcd.dir().into(),
            config_dir: None,
            node_name: None,
            source: SourceSetting::Auto,
            data_dir: None,
            max_bytes_per_s: None,
            reserve_bytes: Some(0),
        },
        is_in_pod: true,
        stop: StopSignal::default(),
        requests: state.requests.subscribe(),
        disk: DiskWatchdog::default(),
        hung: Mutex::default(),
        state,
        defragment_between: None,
    }
}

fn plan(keep: u64) -> BackupPlan {
    BackupPlan::On(ScheduleAndRetention {
        schedule_text: "@yearly".into(),
        schedule: Schedule::parse("@yearly").unwrap(),
        zone: TimeZone::UTC,
        keep: RetentionConfig::without_tiers(RetentionLimit::Number(keep)),
    })
}

fn has_backup(state: &ServerState, trigger: &Trigger) -> bool {
    let entries = Repository::open(state.repository()).and_then(|opened| opened.entries());
    let mut records = entries
        .iter()
        .flatten()
        .filter_map(|entry| entry.metadata());
    records.any(|record| record.trigger == *trigger)
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let timeout = tokio::time::timeout(scaled_timeout(Duration::from_secs(120)), poll);
    timeout.await.expect(what);
}

#[tokio::test]
async fn request_survives_a_plan_change_while_it_waits_for_a_retry() {
    let Some(binaries) = require_default() else {
        return;
    };
    let mut etcd = TestEtcd::start(&binaries);
    let main_loop = main_loop(&etcd);
    let state = &main_loop.state;
    let scenario = async {
        wait_until("the first backup", || {
            has_backup(state, &Trigger::CatchUp) && state.write_lock.try_lock().is_ok()
        })
        .await;
        etcd.crash();
        state.requests.send_modify(|number| *number += 1);
        wait_until("a failed attempt", || state.last_failure().is_some()).await;
        state.plan.send_replace(plan(4));
        // Let the loop see the change before a retry can succeed.
        tokio::task::yield_now().await;
        etcd.restart(&binaries);
        wait_until("the requested backup", || {
            has_backup(state, &Trigger::Request)
        })
        .await;
    };
    tokio::select! {
        biased;
        () = main_loop.run() => panic!("the main loop ended"),
        () = scenario => {}
    }
}
