//! Fuzzes the decoder for MVCC record values: every decoded range must lie within the input.
#![no_main]

use etcd_file::bolt::ElementValue;
use etcd_file::mvcc::KeyValue;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(kv) = KeyValue::decode(&mut ElementValue::from_slice(data)) {
        for place in [kv.key, kv.value] {
            assert!(place.start <= place.end && place.end <= data.len() as u64);
        }
    }
});
