//! Defines the arguments and the time format that the `offsite` commands share.

use crate::cli::output;
use jiff::Timestamp;
use offsite::catalog::Catalog;
use offsite::catalog::filter::OffsiteFilter;
use offsite::encryption::AgeIdentities;
use offsite::format::{UploadLineage, UploadLineageId};
use offsite::select::load_catalog::load_catalog;
use offsite::store::{Store, StoreSettings, StoreUrl};
use std::convert::Infallible;
use std::path::PathBuf;

/// The off-site destination.
#[derive(Debug, clap::Args)]
pub(super) struct DestinationArgs {
    /// Off-site destination: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or
    /// file:///DIRECTORY
    #[arg(value_name = "URL")]
    pub(super) place: StoreUrl,
    /// Directory containing credentials and settings, such as a mounted Secret. Each file overrides
    /// the environment variable of the same name
    #[arg(long, value_name = "DIR")]
    pub(super) credentials: Option<PathBuf>,
}

impl DestinationArgs {
    pub(super) fn open(&self) -> anyhow::Result<Box<dyn Store + Send>> {
        self.open_with(StoreSettings::default())
    }

    pub(super) fn open_with(
        &self,
        settings: StoreSettings,
    ) -> anyhow::Result<Box<dyn Store + Send>> {
        Ok(self.place.open(&StoreSettings {
            credentials: self.credentials.clone(),
            ..settings
        })?)
    }
}

/// Filters for off-site backups.
#[derive(Debug, clap::Args)]
pub(super) struct FilterArgs {
    /// Only include backups from this node
    #[arg(long, value_name = "NAME", value_parser = |text: &str| Ok::<_, Infallible>(UploadLineage::stored_node_name(text)))]
    pub(super) node: Option<String>,
    /// Only include backups from this cluster
    #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    pub(super) cluster: Option<u64>,
    /// Only include one node's backups of one cluster history, identified by a lineage ID from
    /// `list`. Use this to tell apart clusters that have the same cluster ID and node names
    #[arg(long, value_name = "ID")]
    pub(super) lineage: Option<UploadLineageId>,
}

impl FilterArgs {
    /// Loads the catalog, and warns if the newest upload is missing from it.
    pub(super) fn load_catalog(
        &self,
        store: &dyn Store,
        identities: Option<&AgeIdentities>,
    ) -> anyhow::Result<Catalog> {
        let loaded = load_catalog(store, &self.to_filter(), identities)?;
        let entries = loaded.catalog.entries(&self.to_filter());
        let newest = entries.iter().max_by_key(|entry| entry.backup.created);
        if let Some(notice) = newest.and_then(|entry| loaded.missing_after(entry.backup)) {
            output::note(&notice.to_string());
        }
        Ok(loaded.catalog)
    }

    pub(super) fn to_filter(&self) -> OffsiteFilter<'_> {
        OffsiteFilter {
            node: self.node.as_deref(),
            cluster: self.cluster,
            lineage: self.lineage,
        }
    }
}

/// Formats a time in UTC, to the minute.
pub(super) fn format_utc(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d %H:%M").to_string()
}
