//! Tests of taking a single backup.

mod crashes;
mod during_defrag;
mod etcd_upgrade;
mod events_etcd;
mod file_source;
mod io_errors;
mod on_demand;
mod shared_pages;
mod spare_file;
