//! Generates a week of change log segments, which would take a week to record.
//!
//! The Pods are written in turn. Of every 100 writes, about 90 update the status, 8 change the image,
//! one deletes a Pod and one recreates it.

use anyhow::{Context, Result};
use change_log::{LogRecord, SegmentHeader, SegmentWriter, TimestampedRevision};
use etcd_file::mvcc::Revision;
use etcd_file::protobuf_wire::write_varint;
use jiff::Timestamp;
use std::path::Path;

pub(super) const WEEK_S: i64 = 7 * 86_400;

fn field(number: u64, parts: &[&[u8]]) -> Vec<u8> {
    let (mut out, bytes) = (Vec::new(), parts.concat());
    write_varint(&mut out, number << 3 | 2);
    write_varint(&mut out, bytes.len() as u64);
    out.extend_from_slice(&bytes);
    out
}

pub(super) fn key(pod: i64) -> String {
    format!("/registry/pods/team-{:04}/app-{pod:07}", pod / 500)
}

/// Encodes a Pod of about 1 kB as the API server stores it.
pub(super) fn value(pod: i64, write: i64) -> Vec<u8> {
    let text = |number, text: String| field(number, &[text.as_bytes()]);
    let manager = field(17, &[&text(1, format!("kubectl-{}", write / 10 % 2))]);
    let metadata = field(
        1,
        &[
            &text(1, format!("app-{pod:07}")),
            &text(3, format!("team-{:04}", pod / 500)),
            &manager,
        ],
    );
    let container = field(
        2,
        &[
            &field(1, &[b"app"]),
            &text(2, format!("app:{}", write / 10)),
            &field(4, &[&[b'x'; 500]]),
        ],
    );
    let status = field(3, &[&text(3, format!("{write:010}").repeat(40))]);
    [
        b"k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod".as_slice(),
        &field(2, &[&metadata, &field(2, &[&container]), &status]),
    ]
    .concat()
}

/// Writes the week before the segment `next`, merged as a server merges it: by the hour for two
/// days, and by the day before that.
pub(super) fn prepend(dir: &Path, next: &SegmentHeader, pods: i64, per_second: i64) -> Result<()> {
    let name = next.name().context("invalid segment header")?;
    let (mut to, mut until_s) = (name.after.main(), name.since.as_second());
    for seconds in [3600; 48].into_iter().chain([86_400; 5]) {
        let after = to - seconds * per_second;
        let mark = |ago| {
            Ok(TimestampedRevision {
                revision: to - ago * per_second,
                at: Timestamp::from_second(until_s - ago)?,
            })
        };
        let mut header = SegmentHeader {
            after: after.to_string(),
            to: to.to_string(),
            marks: (0..=seconds).rev().map(mark).collect::<Result<_>>()?,
            ..next.clone()
        };
        let mut file =
            std::fs::File::create(dir.join(header.name().context("invalid header")?.to_string()))?;
        let mut writer = SegmentWriter::new(&mut file, 1)?;
        for pod in 0..pods {
            // A segment also has the previous version of each key that it changes.
            let previous = after - (after - pod).rem_euclid(pods);
            for main in (previous..=to)
                .step_by(pods.try_into()?)
                .filter(|_| previous + pods <= to)
            {
                let write = main / pods + pod;
                let (mut stored, is_deletion) =
                    (field(1, &[key(pod).as_bytes()]), write % 100 == 0);
                if !is_deletion {
                    for number in [3 << 3, main, 4 << 3, write % 100] {
                        write_varint(&mut stored, number.cast_unsigned());
                    }
                    stored.extend_from_slice(&field(5, &[&value(pod, write)]));
                }
                writer.push(
                    &LogRecord::parse(Revision::first_of(main), is_deletion, &stored)
                        .context("invalid record")?,
                )?;
            }
        }
        writer.finish(&mut header)?;
        (to, until_s) = (after, until_s - seconds);
    }
    Ok(())
}
