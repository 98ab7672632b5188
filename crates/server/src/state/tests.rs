//! Tests the readiness that the server state reports.

use super::*;
use jiff::tz::TimeZone;
use policy::retention::tiers::Keep;
use policy::schedule::cron::Schedule;

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

#[test]
fn a_server_without_a_proven_backup_is_not_ready_and_says_why() {
    let fixed = StaticConfig {
        repository: "/no/such/directory".into(),
        reserve_bytes: None,
        host_root: "/no/such/directory".into(),
    };
    let settings = Settings {
        schedule_text: "*/5 * * * *".into(),
        schedule: Schedule::parse("*/5 * * * *").unwrap(),
        zone: TimeZone::UTC,
        keep: Keep::newest(Policy::Number(3)),
    };
    let state = ServerState::new(fixed, watch::Sender::new(Plan::On(settings)).subscribe());
    state.read_repository();
    state.failure(Reason::Member, "refused".into());
    let view = state.view(at("2026-11-23T03:00:00Z"));
    assert_eq!(
        view.not_ready().as_deref(),
        Some("no verified backup exists: refused")
    );
}
