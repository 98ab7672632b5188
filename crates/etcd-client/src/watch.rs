//! Watches all keys of a member, and looks up the data that its events lack.
//!
//! The watch sets neither `prev_kv` nor `fragment`, because both make a large deletion expensive
//! for etcd (`server/etcdserver/api/v3rpc/watch.go`). With `prev_kv`, `sendLoop` loads every
//! deleted value into memory before it sends anything. With `fragment`, `sendFragments` recomputes
//! the size of the fragment after each event, which takes quadratic time. Instead, a response that
//! is too large ends the watch, and previous records are read one at a time.

use super::api::event::EventType;
use super::api::kv_client::KvClient;
use super::api::lease_client::LeaseClient;
use super::api::watch_client::WatchClient;
use super::api::watch_request::RequestUnion;
use super::channel::DIAL_TIMEOUT;
use super::error::with_timeout;
use super::{MemberClient, MemberError, QUORUM_TIMEOUT, api, status_to_error};
use change_log::{InvalidWatchEvent, MAX_RECORD_BYTES, WatchResponse, WatchedChange};
use jiff::Timestamp;
use tokio::sync::mpsc;
use tonic::Code;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

/// Fits any value that the API server stores, or about 80,000 deletions.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The reason that a watch ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error(
        "a watch response from etcd was too large, possibly because many keys were deleted at once"
    )]
    TooLarge,
    #[error("etcd has already compacted the required revisions")]
    Compacted,
    #[error("etcd canceled the watch: {0}")]
    Canceled(String),
    #[error(transparent)]
    Invalid(#[from] InvalidWatchEvent),
}

/// The responses of a watch. Dropping it cancels the watch.
pub(super) struct WatchStream {
    endpoint: String,
    stream: tonic::Streaming<api::WatchResponse>,
    /// HTTP/2 resets a stream only after both of its directions have been dropped.
    _requests: mpsc::Sender<api::WatchRequest>,
}

impl WatchStream {
    pub(super) async fn next(&mut self) -> Result<api::WatchResponse, WatchError> {
        match self.stream.message().await {
            Ok(Some(response)) if response.compact_revision > 0 => Err(WatchError::Compacted),
            Ok(Some(response)) if response.canceled => {
                Err(WatchError::Canceled(response.cancel_reason))
            }
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(WatchError::Canceled("the stream ended".into())),
            // tonic reports a message above the size limit with this code.
            Err(status) if status.code() == Code::OutOfRange => Err(WatchError::TooLarge),
            Err(status) => Err(status_to_error(&self.endpoint, "", status).into()),
        }
    }
}

/// A watch on all keys.
pub struct Watch {
    responses: WatchStream,
    created_at_revision: i64,
}

/// One response of a watch.
pub struct WatchEvents {
    response: api::WatchResponse,
    created_at_revision: i64,
}

impl Watch {
    /// Waits for the next response. This is safe to cancel.
    pub async fn next(&mut self) -> Result<WatchEvents, WatchError> {
        Ok(WatchEvents {
            response: self.responses.next().await?,
            created_at_revision: self.created_at_revision,
        })
    }
}

impl WatchEvents {
    pub fn decode(
        &self,
        received_at: Timestamp,
        on_change: &mut dyn FnMut(WatchedChange),
    ) -> Result<(), InvalidWatchEvent> {
        let response = WatchResponse {
            revision: self.response.header.unwrap_or_default().revision,
            created_at_revision: self.created_at_revision,
            received_at,
        };
        let events = self.response.events.iter();
        let events = events.map(|event| (event.r#type() == EventType::Delete, &*event.kv));
        response.decode(events, on_change)
    }
}

impl MemberClient {
    pub(super) async fn open_watch(
        &self,
        start_revision: i64,
        fragment: bool,
    ) -> Result<WatchStream, MemberError> {
        let create = api::WatchCreateRequest {
            // This range covers all keys.
            key: b"\0".to_vec(),
            range_end: b"\0".to_vec(),
            start_revision,
            fragment,
        };
        let (sender, requests) = mpsc::channel(1);
        let request_union = Some(RequestUnion::CreateRequest(create));
        // The channel is new, so it has capacity.
        let _ = sender.try_send(api::WatchRequest { request_union });
        let request = self.without_deadline(ReceiverStream::new(requests));
        let mut client =
            WatchClient::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES);
        let response = self
            .call("the watch request", DIAL_TIMEOUT, client.watch(request))
            .await?;
        Ok(WatchStream {
            endpoint: self.endpoint.clone(),
            stream: response,
            _requests: sender,
        })
    }

    /// Watches all keys from `start_revision`, or from the next change if that is `None`.
    pub async fn watch(&self, start_revision: Option<i64>) -> Result<Watch, WatchError> {
        let mut responses = self.open_watch(start_revision.unwrap_or(0), false).await?;
        let pending = responses.next();
        let created =
            with_timeout(&self.endpoint, "the watch request", DIAL_TIMEOUT, pending).await??;
        Ok(Watch {
            responses,
            created_at_revision: created.header.unwrap_or_default().revision,
        })
    }

    /// Returns a key's record at a revision, as etcd stored it, or `None` if the key did not exist
    /// or the revision has been compacted.
    pub async fn record_at(
        &self,
        key: &[u8],
        revision: i64,
    ) -> Result<Option<Vec<u8>>, WatchError> {
        let request = self.without_deadline(api::RangeRequest {
            key: key.to_vec(),
            revision,
            serializable: true,
            ..Default::default()
        });
        let mut client =
            KvClient::new(self.channel.clone()).max_decoding_message_size(MAX_RECORD_BYTES);
        let response = self.await_response("a range request", DIAL_TIMEOUT, client.range(request));
        match response.await? {
            Ok(response) => Ok(response.into_inner().kvs.into_iter().next()),
            Err(status) if status.code() != Code::OutOfRange => Err(self.map_status(status).into()),
            Err(status) if status.message().contains("compacted") => Ok(None),
            Err(_) => Err(WatchError::TooLarge),
        }
    }

    /// Returns a lease's granted TTL in seconds, or `None` if the lease no longer exists. Only the
    /// leader knows it, so this fails without a quorum.
    pub async fn lease_ttl(&self, id: i64) -> Result<Option<i64>, MemberError> {
        let request = self.without_deadline(api::LeaseTimeToLiveRequest { id });
        let mut client = LeaseClient::new(self.channel.clone());
        let response = client.lease_time_to_live(request);
        let response = self
            .call("a lease request", QUORUM_TIMEOUT, response)
            .await?;
        Ok(Some(response.granted_ttl).filter(|ttl_s| *ttl_s > 0))
    }
}
