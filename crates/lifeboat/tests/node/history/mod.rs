//! Tests of the commands that read past state.

mod diff;
mod etcd_prefixes;
mod gaps;
mod memory;
mod old_encryption_keys;
mod point_in_time;
mod time_selection;
