//! Downloads a backup from a node through the API server.

mod download;
mod error;
mod volume_pod;

pub use download::{ExportOptions, download};
pub use error::{ExportError, ExportEvent};
