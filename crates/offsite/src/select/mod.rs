//! Loads the catalog of a destination, and downloads the backup that it selects.

pub mod backup_url;
pub mod changes;
pub mod downloader;
pub mod load_catalog;
pub mod notice;
pub mod replaced_histories;
