//! Fuzzes the detection and reading of a snapshot's trailer.
#![no_main]

use etcd_file::snapshot_trailer::{SnapshotTrailer, digests};
use libfuzzer_sys::fuzz_target;
use std::ops::ControlFlow;

fuzz_target!(|data: &[u8]| {
    let size = data.len() as u64;
    match SnapshotTrailer::from_file_size(size) {
        SnapshotTrailer::Present { data_bytes } => {
            assert_eq!(data_bytes + 32, size);
            let found = digests(&data.to_vec(), data_bytes, &mut |_| {
                ControlFlow::Continue(())
            });
            let found = found.expect("in-memory reads cannot fail");
            assert_eq!(found.stored[..], data[data.len() - 32..]);
        }
        SnapshotTrailer::Absent => assert_eq!(size % 512, 0),
        SnapshotTrailer::Misplaced { trailer_bytes } => {
            assert!(trailer_bytes > 0 && trailer_bytes < 512)
        }
    }
});
