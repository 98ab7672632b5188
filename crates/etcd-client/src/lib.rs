//! Provides [`MemberClient`], a client for a single etcd member. It never fails over, so every
//! response comes from the member that was asked.

pub mod channel;
pub(crate) mod error;
mod get_put;
mod http_get;
mod inspect_revisions;
mod maintenance;
mod membership;
mod metrics;
pub mod tls;
pub mod v2_api;
pub mod watch;

pub use channel::{ConnectionConfig, EtcdCredentials, parse_url_host};
use channel::{DIAL_TIMEOUT, format_error_chain, open};
pub use error::MemberError;
use error::{STALL_TIMEOUT, causes, closed_connection_hint};
pub use http_get::fetch_peer_client_urls;
pub use metrics::{AuthMetrics, MemberMetrics, local_metrics, peer_metrics};
use prost::Message;
use std::error::Error;
use std::time::Duration;
pub use tls::verifier::GoCompatibleCertVerifier;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, TimeoutExpired};

#[allow(missing_docs, unreachable_pub, clippy::all)]
mod api {
    tonic::include_proto!("etcdserverpb");
}
use api::auth_client::AuthClient;
use api::cluster_client::ClusterClient;
use api::kv_client::KvClient;
use api::maintenance_client::MaintenanceClient;

const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
const RESPONSE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// A cluster with a quorum answers a linearizable read much faster than this.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit on consecutive empty snapshot chunks. A member whose disk failed sends them forever.
const MAX_EMPTY_CHUNKS: u32 = 64;
/// A member hashes a few hundred MB per second and responds only when it is done.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of a member's HashKV computation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C over the member's records up to the requested revision.
    pub hash: u32,
    pub compact_revision: i64,
    pub member_id: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub member_id: u64,
    pub cluster_id: u64,
    pub version: String,
    pub db_bytes: u64,
    /// The database size without free pages. After a full etcd is compacted, this is too high until
    /// the next write.
    pub in_use_bytes: u64,
    /// The backend quota. Only etcd 3.6 and later report it here.
    pub quota_bytes: Option<u64>,
    /// The leader's ID, or 0 if the member knows of none.
    pub leader: u64,
    pub learner: bool,
    /// The latest applied revision.
    pub revision: i64,
    /// The Raft index of the latest applied entry, or 0 if not reported.
    pub applied_index: u64,
    /// The Raft term of the latest applied entry.
    pub term: u64,
}

/// An entry in the cluster's member list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberListEntry {
    pub id: u64,
    /// Empty until the member has started.
    pub name: String,
    pub peer_urls: Vec<String>,
    /// Empty until the member has started.
    pub client_urls: Vec<String>,
    pub learner: bool,
}

#[derive(Debug)]
pub enum HashKvOutcome {
    Hash(HashKv),
    /// The member has compacted its history beyond the requested revision.
    Compacted,
    /// The member has not reached the requested revision.
    Future,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlarmKind {
    /// NOSPACE: a member's database has reached its quota.
    NoSpace,
    /// CORRUPT: a member's data differs from that of its peers.
    Corrupt,
    /// An alarm type that etcd-lifeboat does not know.
    Other(i32),
}

/// An active alarm. It persists across restarts until it is disarmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alarm {
    /// The member that raised the alarm. It may have left the cluster since.
    pub member_id: u64,
    pub kind: AlarmKind,
}

/// A client that is connected to one etcd member.
pub struct MemberClient {
    endpoint: String,
    channel: Channel,
    user: Option<EtcdCredentials>,
    token: Option<MetadataValue<Ascii>>,
    had_certificate: bool,
}

impl MemberClient {
    /// Connects, and authenticates if a user is given.
    pub async fn connect(connection: &ConnectionConfig) -> Result<Self, MemberError> {
        let (url, channel) = open(connection).await?;
        Self::with_channel(url, channel, connection).await
    }

    /// Connects to a member that listens on a Unix socket.
    pub async fn connect_unix(
        socket: &std::path::Path,
        user: Option<EtcdCredentials>,
    ) -> Result<Self, MemberError> {
        let connection = ConnectionConfig {
            endpoint: "the temporary etcd".into(),
            user,
            ..ConnectionConfig::default()
        };
        let failed = |error: tonic::transport::Error| connection.error(format_error_chain(&error));
        let endpoint =
            tonic::transport::Endpoint::from_shared(format!("unix://{}", socket.display()));
        let endpoint = endpoint.map_err(failed)?.connect_timeout(DIAL_TIMEOUT);
        let channel = endpoint.connect().await.map_err(failed)?;
        Self::with_channel(connection.endpoint.clone(), channel, &connection).await
    }

    async fn with_channel(
        url: String,
        channel: Channel,
        connection: &ConnectionConfig,
    ) -> Result<Self, MemberError> {
        let mut member = MemberClient {
            endpoint: url,
            channel,
            user: connection.user.clone(),
            token: None,
            had_certificate: connection.cert_file.is_some(),
        };
        if let Some(user) = &connection.user {
            member.token = member.authenticate(user).await?;
        }
        Ok(member)
    }

    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Requests the member's hash of its records up to `revision`. The member does not write while
    /// it computes the hash.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvOutcome, MemberError> {
        let request = || self.request(api::HashKvRequest { revision }, HASH_TIMEOUT);
        let mut result = self.send_hash_kv(request()).await?;
        // Tokens expire after five minutes by default (`--auth-token-ttl`), and a backup can take
        // longer than that to reach this comparison.
        let token_expired =
            matches!(&result, Err(status) if status.code() == Code::Unauthenticated);
        if let Some(user) = self.user.as_ref().filter(|_| token_expired) {
            let mut request = request();
            if let Some(token) = self.authenticate(user).await? {
                request.metadata_mut().insert("token", token);
            }
            result = self.send_hash_kv(request).await?;
        }
        match result {
            Ok(response) => {
                let response = response.into_inner();
                Ok(HashKvOutcome::Hash(HashKv {
                    hash: response.hash,
                    compact_revision: response.compact_revision,
                    member_id: response.header.unwrap_or_default().member_id,
                }))
            }
            Err(status) if status.code() == Code::OutOfRange => {
                if status.message().contains("compacted") {
                    Ok(HashKvOutcome::Compacted)
                } else {
                    Ok(HashKvOutcome::Future)
                }
            }
            Err(status) => Err(self.map_status(status)),
        }
    }

    async fn send_hash_kv(
        &self,
        request: Request<api::HashKvRequest>,
    ) -> Result<Result<tonic::Response<api::HashKvResponse>, tonic::Status>, MemberError> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let pending = client.hash_kv(request);
        self.await_response("the HashKV request", HASH_TIMEOUT, pending)
            .await
    }

    pub async fn status(&self) -> Result<MemberStatus, MemberError> {
        let request = self.request(api::StatusRequest {}, DIAL_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let response = self
            .call("the status request", DIAL_TIMEOUT, client.status(request))
            .await?;
        let header = response.header.unwrap_or_default();
        Ok(MemberStatus {
            member_id: header.member_id,
            cluster_id: header.cluster_id,
            version: response.version,
            db_bytes: response.db_size.try_into().unwrap_or(0),
            in_use_bytes: response.db_size_in_use.try_into().unwrap_or(0),
            quota_bytes: match response.db_size_quota {
                0 => None,
                // A negative quota means unlimited (etcd-io/etcd: `NewBackendQuota` in
                // `server/storage/quota.go`).
                quota => Some(quota.try_into().unwrap_or(u64::MAX)),
            },
            leader: response.leader,
            learner: response.is_learner,
            revision: header.revision,
            applied_index: response.raft_applied_index,
            term: header.raft_term,
        })
    }

    /// Returns this member's view of the member list, which may be stale.
    pub async fn members(&self) -> Result<Vec<MemberListEntry>, MemberError> {
        self.list_members(false, DIAL_TIMEOUT).await
    }

    async fn list_members(
        &self,
        linearizable: bool,
        timeout: Duration,
    ) -> Result<Vec<MemberListEntry>, MemberError> {
        let request = self.request(api::MemberListRequest { linearizable }, timeout);
        let mut client = ClusterClient::new(self.channel.clone());
        let pending = client.member_list(request);
        let list = self
            .call("the member list request", timeout, pending)
            .await?;
        Ok(list.members.into_iter().map(member_from_proto).collect())
    }

    /// Reads the current revision linearizably. Returns `None` if no quorum responds within 2 s.
    pub async fn linearizable_revision(&self) -> Result<Option<i64>, MemberError> {
        let request = api::RangeRequest {
            key: b"\0".to_vec(),
            range_end: Vec::new(),
            limit: 1,
            revision: 0,
            serializable: false,
            count_only: true,
        };
        let request = self.request(request, QUORUM_TIMEOUT);
        let mut client = KvClient::new(self.channel.clone());
        match tokio::time::timeout(QUORUM_TIMEOUT, client.range(request)).await {
            Ok(Ok(response)) => {
                let header = response.into_inner().header.unwrap_or_default();
                Ok(Some(header.revision))
            }
            Ok(Err(status)) => match status.code() {
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Ok(None),
                _ => Err(self.map_status(status)),
            },
            Err(_) => Ok(None),
        }
    }

    /// Like [`Self::linearizable_revision`], but sends no request if `status` shows no leader, because
    /// etcd would count its failure toward an alert.
    pub async fn linearizable_revision_if_leader_known(
        &self,
        status: &MemberStatus,
    ) -> Result<Option<i64>, MemberError> {
        match status.leader {
            0 => Ok(None),
            _ => self.linearizable_revision().await,
        }
    }

    /// Performs a serializable read, which needs no quorum. Returns `None` if the key does not
    /// exist.
    pub async fn get_serializable(&self, key: &str) -> Result<Option<Vec<u8>>, MemberError> {
        let request = api::RangeRequest {
            key: key.into(),
            range_end: Vec::new(),
            limit: 1,
            revision: 0,
            serializable: true,
            count_only: false,
        };
        let request = self.request(request, QUORUM_TIMEOUT);
        let mut client = KvClient::new(self.channel.clone());
        let response = client.range(request).await;
        let response = response
            .map_err(|status| self.map_status(status))?
            .into_inner();
        let record = response.kvs.first();
        let record = record.and_then(|encoded| api::KeyValue::decode(encoded.as_slice()).ok());
        Ok(record.map(|record| record.value))
    }

    /// Starts streaming the member's database. The member forces a commit and retains old pages
    /// until the stream ends, so read it promptly.
    pub async fn snapshot(&self) -> Result<SnapshotStream, MemberError> {
        // Set no deadline, because the duration depends on the network. STALL_TIMEOUT catches a
        // stalled stream.
        let request = self.without_deadline(api::SnapshotRequest {});
        let mut client = MaintenanceClient::new(self.channel.clone());
        let response = tokio::time::timeout(STALL_TIMEOUT, client.snapshot(request))
            .await
            .map_err(|_| MemberError::Stalled {
                endpoint: self.endpoint.clone(),
            })?
            .map_err(|status| self.map_status(status))?;
        Ok(SnapshotStream {
            endpoint: self.endpoint.clone(),
            chunks: response.into_inner(),
            empty_chunks: 0,
        })
    }

    /// Waits slightly longer than the request's own deadline, in case the connection is dead.
    async fn await_response<T>(
        &self,
        operation: &'static str,
        timeout: Duration,
        request: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Result<Result<T, tonic::Status>, MemberError> {
        match tokio::time::timeout(timeout + RESPONSE_GRACE_PERIOD, request).await {
            Ok(result) if !result.as_ref().is_err_and(is_timeout) => Ok(result),
            _ => Err(MemberError::Timeout {
                endpoint: self.endpoint.clone(),
                request: operation,
                within: timeout,
            }),
        }
    }

    /// Like [`Self::await_response`], but treats every error status as a failure.
    async fn call<T>(
        &self,
        operation: &'static str,
        timeout: Duration,
        request: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T, MemberError> {
        let result = self.await_response(operation, timeout, request).await?;
        let response = result.map_err(|status| self.map_status(status))?;
        Ok(response.into_inner())
    }

    fn request<T>(&self, message: T, timeout: Duration) -> Request<T> {
        let mut request = self.without_deadline(message);
        request.set_timeout(timeout);
        request
    }

    /// Builds a request without a gRPC deadline. etcd's alert rules count an exceeded deadline as a
    /// failure, but not a range request that the client cancels.
    fn without_deadline<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Returns `None` if authentication is disabled. Like etcd's own client (`getToken` in
    /// `client/v3/client.go`), this one then continues without a token.
    async fn authenticate(
        &self,
        user: &EtcdCredentials,
    ) -> Result<Option<MetadataValue<Ascii>>, MemberError> {
        let request = api::AuthenticateRequest {
            name: user.name.clone(),
            password: user.password.clone(),
        };
        let request = self.request(request, DIAL_TIMEOUT);
        let mut client = AuthClient::new(self.channel.clone());
        let pending = client.authenticate(request);
        let pending = self.await_response("the authentication request", DIAL_TIMEOUT, pending);
        let token = match pending.await? {
            Ok(response) => response.into_inner().token,
            Err(status) if status.message().contains(AUTH_NOT_ENABLED) => return Ok(None),
            Err(status) => return Err(self.map_status(status)),
        };
        token.parse().map(Some).map_err(|_| MemberError::Endpoint {
            endpoint: self.endpoint.clone(),
            problem: "the member returned a malformed authentication token".into(),
        })
    }

    fn map_status(&self, status: tonic::Status) -> MemberError {
        let hint = closed_connection_hint(&self.endpoint, self.had_certificate);
        status_to_error(&self.endpoint, hint, status)
    }
}

fn member_from_proto(member: api::Member) -> MemberListEntry {
    MemberListEntry {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        learner: member.is_learner,
    }
}

/// Returns true if the deadline expired, whether the client or the member noticed first.
fn is_timeout(status: &tonic::Status) -> bool {
    status.code() == Code::DeadlineExceeded
        || causes(status).any(|cause| cause.is::<TimeoutExpired>())
}

fn status_to_error(endpoint: &str, hint: &'static str, status: tonic::Status) -> MemberError {
    let is_ping_timeout = |cause: &(dyn Error + 'static)| {
        let error = cause.downcast_ref::<hyper::Error>();
        error.is_some_and(hyper::Error::is_timeout)
    };
    // The member did not answer a keepalive ping.
    if causes(&status).any(is_ping_timeout) {
        return MemberError::Stalled {
            endpoint: endpoint.into(),
        };
    }
    // A status that the member sent has no source. One with a source means that the connection
    // broke.
    if status.source().is_some() {
        return MemberError::Closed {
            endpoint: endpoint.into(),
            problem: format_error_chain(&status),
            hint,
        };
    }
    MemberError::Refused {
        endpoint: endpoint.into(),
        status: Box::new(status),
    }
}

/// A stream of a member's database, followed by its checksum trailer.
pub struct SnapshotStream {
    endpoint: String,
    chunks: tonic::Streaming<api::SnapshotResponse>,
    empty_chunks: u32,
}

impl SnapshotStream {
    /// Returns the next chunk, or `None` at the end. Only the trailer shows whether the stream is
    /// complete.
    pub async fn next(&mut self) -> Result<Option<tonic::codegen::Bytes>, MemberError> {
        loop {
            let chunk = tokio::time::timeout(STALL_TIMEOUT, self.chunks.message())
                .await
                .map_err(|_| MemberError::Stalled {
                    endpoint: self.endpoint.clone(),
                })?
                .map_err(|status| status_to_error(&self.endpoint, "", status))?;
            let Some(chunk) = chunk else {
                return Ok(None);
            };
            if !chunk.blob.is_empty() {
                self.empty_chunks = 0;
                return Ok(Some(chunk.blob));
            }
            self.empty_chunks += 1;
            if self.empty_chunks > MAX_EMPTY_CHUNKS {
                return Err(MemberError::EmptyChunks {
                    endpoint: self.endpoint.clone(),
                    remaining_bytes: chunk.remaining_bytes,
                });
            }
        }
    }
}
