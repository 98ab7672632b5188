//! Reads, counts, writes and deletes keys.

use super::api::kv_client::KvClient;
use super::{MemberClient, MemberError, api};
use prost::Message;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Matches the largest value in the change log, with room for its key.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// The current state of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CurrentKeyValue {
    pub value: Vec<u8>,
    pub mod_revision: i64,
    /// The lease ID, or 0 for none.
    pub lease: i64,
}

impl MemberClient {
    async fn read_range(
        &self,
        range: api::RangeRequest,
    ) -> Result<api::RangeResponse, MemberError> {
        let client = KvClient::new(self.channel.clone());
        let mut client = client.max_decoding_message_size(MAX_RESPONSE_BYTES);
        let pending = client.range(self.request(range, REQUEST_TIMEOUT));
        self.call("a read request", REQUEST_TIMEOUT, pending).await
    }

    /// Performs a linearizable read. Returns `None` if the key does not exist.
    pub async fn get(&self, key: &[u8]) -> Result<Option<CurrentKeyValue>, MemberError> {
        let range = api::RangeRequest {
            key: key.into(),
            ..api::RangeRequest::default()
        };
        let response = self.read_range(range).await?;
        let decoded = response
            .kvs
            .first()
            .map(|kv| api::KeyValue::decode(kv.as_slice()));
        let decoded = decoded.transpose().map_err(|error| MemberError::Endpoint {
            endpoint: self.endpoint.clone(),
            problem: error.to_string(),
        })?;
        Ok(decoded.map(|kv| CurrentKeyValue {
            value: kv.value,
            mod_revision: kv.mod_revision,
            lease: kv.lease,
        }))
    }

    /// Counts all keys at `revision`.
    pub async fn count_keys(&self, revision: i64) -> Result<u64, MemberError> {
        let range = api::RangeRequest {
            key: vec![0],
            range_end: vec![0],
            revision,
            count_only: true,
            ..api::RangeRequest::default()
        };
        Ok(self.read_range(range).await?.count.unsigned_abs())
    }

    /// Returns the first `limit` names below `dir` and a slash, and how many there are in all.
    pub async fn list_directory(
        &self,
        dir: &str,
        limit: i64,
    ) -> Result<(Vec<String>, u64), MemberError> {
        let range = api::RangeRequest {
            key: format!("{dir}/").into(),
            range_end: format!("{dir}0").into(),
            limit,
            ..api::RangeRequest::default()
        };
        let response = self.read_range(range).await?;
        let names = response.kvs.iter().filter_map(|encoded| {
            let record = api::KeyValue::decode(encoded.as_slice()).ok()?;
            Some(String::from_utf8_lossy(record.key.get(dir.len() + 1..)?).into_owned())
        });
        Ok((names.collect(), response.count.unsigned_abs()))
    }

    /// Deletes the keys that start with `dir` and a slash.
    pub async fn delete_directory(&self, dir: &str) -> Result<(), MemberError> {
        // In ASCII, the digit 0 follows the slash.
        let range = api::DeleteRangeRequest {
            key: format!("{dir}/").into(),
            range_end: format!("{dir}0").into(),
        };
        let mut client = KvClient::new(self.channel.clone());
        let pending = client.delete_range(self.request(range, REQUEST_TIMEOUT));
        self.call("a delete request", REQUEST_TIMEOUT, pending)
            .await
            .map(drop)
    }

    /// Writes a key if its mod revision is still `mod_revision`; 0 requires that the key does not
    /// exist. Returns true if it was written.
    pub async fn put_if_unchanged(
        &self,
        key: &[u8],
        value: &[u8],
        mod_revision: i64,
    ) -> Result<bool, MemberError> {
        const MOD: i32 = 2;
        let txn = api::TxnRequest {
            compare: vec![api::Compare {
                target: MOD,
                key: key.into(),
                mod_revision: Some(mod_revision),
            }],
            success: vec![api::RequestOp {
                request_put: Some(api::PutRequest {
                    key: key.into(),
                    value: value.into(),
                }),
            }],
        };
        let mut client = KvClient::new(self.channel.clone());
        let pending = client.txn(self.request(txn, REQUEST_TIMEOUT));
        let response = self
            .call("a write request", REQUEST_TIMEOUT, pending)
            .await?;
        Ok(response.succeeded)
    }
}
