//! Tests that the `cluster-restore` diagnosis proposes a command that works and loses the least
//! data.

mod advice;
mod bug_reports;
mod damage;
mod interrupted;
mod machine;
mod new_machine;
mod plain_keys;
mod platforms;
mod property;
mod recover;
mod systemd;
pub(crate) mod workload;
