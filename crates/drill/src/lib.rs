//! Tests a backup by restoring it into scratch space.
//!
//! Every drill runs the real restore code and decodes every object. Drills differ in who starts
//! etcd: the command line starts a child process ([`local`]), whereas a backup server may not start
//! programs and hands the data to a Job ([`job`]). etcd listens only on Unix sockets in either case.

pub mod api_server;
mod child_process;
mod etcd_checks;
#[cfg(feature = "offsite")]
pub mod fleet;
pub mod job;
pub mod last_result;
pub mod local;
pub mod nightly;
mod objects;
pub mod report;
mod restored_data;
pub mod schedule;
