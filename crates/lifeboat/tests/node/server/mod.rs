//! Tests the backup server: scheduling, retention, scrubbing, volume copies and monitoring.

mod etcd_alerts;
mod logbook;
mod monitoring;
mod scheduled_backups;
mod scrub;
mod tiered_retention;
mod volume_copies;
