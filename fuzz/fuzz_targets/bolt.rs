//! Fuzzes the full database check and HashKV. The meta pages get valid checksums first, since no
//! fuzzer would find them.
#![no_main]

use etcd_file::bolt::BoltFile;
use etcd_file::check::{DatabaseFileKind, check};
use etcd_file::mvcc::hash_kv;
use etcd_lifeboat_fuzz::{fix_checksums, scratch};
use libfuzzer_sys::fuzz_target;
use std::ops::ControlFlow;

fuzz_target!(|data: &[u8]| {
    let mut file = data.to_vec();
    fix_checksums(&mut file);
    for origin in [DatabaseFileKind::Snapshot, DatabaseFileKind::Database] {
        let mut done = 0;
        let checked = check(&file, origin, &scratch, &mut |bytes| {
            done += bytes;
            ControlFlow::Continue(())
        });
        let checked = checked.expect("in-memory reads cannot fail");
        assert!(done <= file.len() as u64, "more pages than the file has");
        if checked.structure.errors() > 0 {
            return;
        }
        if let (Some(summary), Ok(bolt)) = (checked.summary, BoltFile::open(&file)) {
            let compacted = summary.compact_revision;
            let _ = hash_kv(&bolt, &summary, compacted, &mut |_| {
                ControlFlow::Continue(())
            });
        }
    }
});
