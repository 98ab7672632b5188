//! The diagnosis of `cluster-restore` proposes a command that works, and that loses the least data.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "recovery/advice.rs"]
mod advice;
#[path = "recovery/damage.rs"]
mod damage;
#[path = "recovery/machine.rs"]
mod machine;
mod node;
#[path = "recovery/plain_keys.rs"]
mod plain_keys;
#[path = "recovery/property.rs"]
mod property;
#[path = "recovery/situations.rs"]
mod situations;
#[path = "recovery/workload.rs"]
mod workload;
