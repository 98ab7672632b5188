//! Parses a URL that selects an off-site backup: `DESTINATION#NODE/NAME@LINEAGE`, where each part of
//! the fragment is optional.

use crate::catalog::filter::OffsiteFilter;
use crate::catalog::resolve::BackupRequest;
use crate::format::{ParseLineageIdError, UploadLineage, UploadLineageId};
use crate::store::{DestinationConfigError, StoreUrl};
use repository::directory::parse_backup_time;
use repository::timeline::PointInTime;

#[derive(Debug, thiserror::Error)]
pub enum ParseBackupUrlError {
    #[error(transparent)]
    Lineage(#[from] ParseLineageIdError),
    #[error(transparent)]
    Destination(#[from] DestinationConfigError),
}

pub struct BackupUrl<'t> {
    pub text: &'t str,
    pub store: StoreUrl,
    lineage: Option<UploadLineageId>,
    backup: Option<&'t str>,
    node: Option<String>,
}

/// Splits the optional `@LINEAGE` suffix from a backup name or URL fragment.
pub fn split_lineage(text: &str) -> Result<(&str, Option<UploadLineageId>), ParseLineageIdError> {
    match text.rsplit_once('@') {
        Some((rest, id)) => Ok((rest, Some(id.parse()?))),
        None => Ok((text, None)),
    }
}

impl<'t> BackupUrl<'t> {
    pub fn parse(text: &'t str) -> Result<Self, ParseBackupUrlError> {
        let (store, fragment) = text.split_once('#').unzip();
        let (fragment, lineage) = split_lineage(fragment.unwrap_or_default())?;
        // An empty fragment, as from an unset variable, must not mean `latest`.
        let fragment = Some(fragment).filter(|rest| !rest.is_empty() || text.ends_with('#'));
        let is_backup = |fragment: &&str| {
            // The name may have a revision suffix.
            let name = fragment
                .rsplit_once("-r")
                .map_or(*fragment, |(name, _)| name);
            parse_backup_time(name).is_some()
        };
        let (node, backup) = match fragment.and_then(|fragment| fragment.split_once('/')) {
            Some((node, backup)) => (Some(node), Some(backup)),
            None => (
                fragment.filter(|fragment| !is_backup(fragment)),
                fragment.filter(is_backup),
            ),
        };
        Ok(BackupUrl {
            text,
            lineage,
            store: store.unwrap_or(text).parse()?,
            backup,
            node: node.map(UploadLineage::stored_node_name),
        })
    }

    /// Returns whether the URL selects one backup by name.
    pub fn names_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// Returns a request for the most recent matching backup up to `target`.
    pub fn request(&self, target: Option<PointInTime>) -> BackupRequest<'_> {
        let (not_after, not_above) = match target {
            Some(PointInTime::Time(time)) => (Some(time), None),
            Some(PointInTime::Revision(revision)) if self.backup.is_none() => {
                (None, Some(revision))
            }
            _ => (None, None),
        };
        let filter = OffsiteFilter {
            node: self.node.as_deref(),
            cluster: None,
            lineage: self.lineage,
        };
        BackupRequest {
            name: self.backup,
            filter,
            not_after,
            not_above,
        }
    }
}
