//! Iterates over the records in the `key` bucket.

use super::bucket_names::KEY_BUCKET;
use super::{KeyValue, KeyValueDecodeError, RevisionKey};
use crate::access_error::report_progress;
use crate::bolt::{BoltFile, CursorError, ElementValue};
use crate::{FileAccessError, ProgressCallback};

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyBucketError {
    #[error(transparent)]
    Cursor(#[from] CursorError),
    #[error("bucket \"key\": {0}")]
    Record(String),
}

impl From<FileAccessError> for KeyBucketError {
    fn from(failure: FileAccessError) -> Self {
        KeyBucketError::Cursor(CursorError::Failed(failure))
    }
}

/// Calls `each` with the parsed key, raw key and value of every record up to `revision`.
pub(crate) fn for_each_record<E: From<KeyBucketError>>(
    bolt: &BoltFile<'_>,
    revision: i64,
    progress: ProgressCallback<'_>,
    mut each: impl FnMut(RevisionKey, &[u8], &mut ElementValue<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let Some(mut records) = bolt.cursor(KEY_BUCKET).map_err(KeyBucketError::from)? else {
        return Ok(());
    };
    while let Some(mut item) = records.next().map_err(KeyBucketError::from)? {
        let key = RevisionKey::parse(item.key)
            .map_err(|error| KeyBucketError::Record(error.to_string()))?;
        if key.revision.main > revision {
            break;
        }
        report_progress(progress, item.value.len()).map_err(KeyBucketError::from)?;
        each(key, item.key, &mut item.value)?;
    }
    Ok(())
}

/// Decodes a record, naming its revision in any error.
pub(crate) fn decode_record(
    key: &RevisionKey,
    value: &mut ElementValue<'_>,
) -> Result<KeyValue, KeyBucketError> {
    KeyValue::decode(value).map_err(|error| match error {
        KeyValueDecodeError::Failed(failure) => failure.into(),
        malformed @ KeyValueDecodeError::Malformed { .. } => {
            KeyBucketError::Record(format!("record at revision {}: {malformed}", key.revision))
        }
    })
}
