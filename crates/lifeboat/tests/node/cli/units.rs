//! Tests that commands share their formats for times, durations and sizes.

use crate::support::node::restore::log_backup;
use crate::support::node::wait_until;
use crate::support::node::{backup_once, command, lifeboat, text, told};
use jiff::Timestamp;
use jiff::tz::{TimeZone, offset};
use serde_json::Value;
use test_support::etcd_binaries::require_default;
use test_support::etcd_server::TestEtcd;

#[test]
fn times_durations_and_sizes_mean_what_was_typed() {
    let Some(binaries) = require_default() else {
        return;
    };
    let server = TestEtcd::start(&binaries);
    let dir = server.dir().join("backups");
    let back_up = |value: &[u8]| {
        let revision = server.client().put(b"/key", value);
        let output = backup_once(
            &server,
            &dir,
            &["--lock-timeout=2d", "--max-bandwidth=1GB/s"],
        );
        assert!(output.status.success(), "{}", told(&output));
        (revision, log_backup(&dir).parse::<Timestamp>().unwrap())
    };
    back_up(b"before");
    let (revision, at) = back_up(b"wanted");
    // Times in the change log have a resolution of one second.
    wait_until("the next second", || {
        (Timestamp::now().as_second() > at.as_second()).then_some(())
    });
    back_up(b"after");

    // In this zone, the hour has one digit.
    let hours = 5 - at.to_zoned(TimeZone::UTC).hour();
    for (zone, format) in [
        (hours, "%-H:%M:%S%.f"),
        (hours - 2, "%T%.f%:z"),
        (0, "%T%.f UTC"),
    ] {
        let typed = at
            .to_zoned(offset(zone).to_time_zone())
            .strftime(format)
            .to_string();
        let mut restore = command(&["restore", "latest", "--dry-run", "--output=json"]);
        restore.args(["--backup-dir", text(&dir), "--at", &typed]);
        let output = restore
            .env("TZ", format!("AAA{}", -hours))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", told(&output));
        let plan: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(plan["revision"], revision, "{typed}");
    }

    let backup = [
        "backup",
        "--backup-dir",
        text(&dir),
        "--endpoints",
        &server.endpoint,
    ];
    for (flag, code) in [
        ("--min-free=1000000B", 0),
        ("--min-free=900TiB", 1),
        ("--min-free=1m", 2),
        ("--lock-timeout=1M", 2),
    ] {
        let output = lifeboat(&[&backup[..], &[flag]].concat());
        assert_eq!(
            output.status.code(),
            Some(code),
            "{flag}: {}",
            told(&output)
        );
    }
}
