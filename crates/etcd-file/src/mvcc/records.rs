//! Iterates over the records in the `key` bucket.

use super::buckets::KEY_BUCKET;
use super::{KeyValue, KeyValueDecodeError, RecordKey};
use crate::access_error::report_progress;
use crate::bolt::{BoltFile, CursorError, ElementValue};
use crate::{FileAccessError, Progress};

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordsError {
    #[error(transparent)]
    Cursor(#[from] CursorError),
    #[error("bucket \"key\": {0}")]
    Record(String),
}

impl From<FileAccessError> for RecordsError {
    fn from(failure: FileAccessError) -> Self {
        RecordsError::Cursor(CursorError::Failed(failure))
    }
}

/// Calls `each` with the parsed key, raw key and value of every record up to `revision`.
pub(crate) fn for_each_record<E: From<RecordsError>>(
    bolt: &BoltFile<'_>,
    revision: i64,
    progress: Progress<'_>,
    mut each: impl FnMut(RecordKey, &[u8], &mut ElementValue<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let Some(mut records) = bolt.cursor(KEY_BUCKET).map_err(RecordsError::from)? else {
        return Ok(());
    };
    while let Some(mut item) = records.next().map_err(RecordsError::from)? {
        let key =
            RecordKey::parse(item.key).map_err(|error| RecordsError::Record(error.to_string()))?;
        if key.revision.main > revision {
            break;
        }
        report_progress(progress, item.value.len()).map_err(RecordsError::from)?;
        each(key, item.key, &mut item.value)?;
    }
    Ok(())
}

/// Decodes a record, naming its revision in any error.
pub(crate) fn decode_record(
    key: &RecordKey,
    value: &mut ElementValue<'_>,
) -> Result<KeyValue, RecordsError> {
    KeyValue::decode(value).map_err(|error| match error {
        KeyValueDecodeError::Failed(failure) => failure.into(),
        malformed @ KeyValueDecodeError::Malformed { .. } => {
            RecordsError::Record(format!("record at revision {}: {malformed}", key.revision))
        }
    })
}
