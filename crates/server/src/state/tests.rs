//! Tests the readiness that the server state reports.

use super::*;
use jiff::tz::TimeZone;
use policy::retention::tiers::RetentionConfig;
use policy::schedule::cron::Schedule;

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

#[test]
fn not_ready_without_verified_backup() {
    let fixed = StaticConfig {
        repository: "/no/such/directory".into(),
        reserve_bytes: None,
        host_root: "/no/such/directory".into(),
    };
    let settings = ScheduleAndRetention {
        schedule_text: "*/5 * * * *".into(),
        schedule: Schedule::parse("*/5 * * * *").unwrap(),
        zone: TimeZone::UTC,
        keep: RetentionConfig::without_tiers(RetentionLimit::Number(3)),
    };
    let state = ServerState::new(fixed, BackupPlan::On(settings));
    state.scan_repository();
    state.record_failure(FailureReason::Member, "refused".into());
    let view = state.status(at("2026-11-23T03:00:00Z"));
    assert_eq!(
        view.not_ready_reason().as_deref(),
        Some("no verified backup exists: refused")
    );
}
