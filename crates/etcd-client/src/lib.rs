//! The client of one etcd member: TLS, authentication, calls. It uses only one endpoint, so that the answer comes
//! from the member that was asked.

mod alarm;
pub mod channel;
pub(crate) mod error;
mod http_get;
mod keys;
mod maintenance;
mod membership;
mod metrics;
mod peer_api;
mod recent_writes;
mod socket;
pub mod tls;
mod url;
pub mod v2_api;
pub mod watch;

pub use alarm::{Alarm, AlarmKind};
pub use channel::{Connection, User};
use channel::{DIAL_TIMEOUT, causes, open};
pub use error::MemberError;
use error::{STALL_TIMEOUT, hint};
pub use metrics::{Metrics, local_metrics, peer_metrics};
pub use peer_api::client_urls_of_peer;
use prost::Message;
use std::time::Duration;
pub use tls::verifier::Trust;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, TimeoutExpired};
pub use url::host_of;

#[allow(missing_docs, unreachable_pub, clippy::all)]
mod api {
    tonic::include_proto!("etcdserverpb");
}
use api::auth_client::AuthClient;
use api::cluster_client::ClusterClient;
use api::kv_client::KvClient;
use api::maintenance_client::MaintenanceClient;

const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
const ANSWER_GRACE: Duration = Duration::from_secs(1);
/// A cluster with a quorum answers a linearizable read much faster than this.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// The stream fails after more empty pieces in a row than this: a member whose disk failed sends them
/// forever.
const MAX_EMPTY_PIECES: u32 = 64;
/// A member hashes a few hundred MB per second, and answers at the end.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// A member's own HashKV.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C over the member's records up to the requested revision.
    pub hash: u32,
    /// The compact revision it was computed with.
    pub compact_revision: i64,
    /// The member that answered.
    pub member_id: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// Its id. etcd prints it in hexadecimal.
    pub member_id: u64,
    /// Its cluster's id.
    pub cluster_id: u64,
    /// The etcd version it runs.
    pub version: String,
    /// Size of its database, in bytes.
    pub db_bytes: u64,
    /// Its size without free pages. After a compaction of a full etcd it is too large, until something is written.
    pub in_use_bytes: u64,
    /// At which size it refuses writes. Only etcd 3.6 and newer say it here.
    pub quota_bytes: Option<u64>,
    /// The leader it knows; 0 for none.
    pub leader: u64,
    /// Whether it has no vote yet.
    pub learner: bool,
    /// The newest revision that it has applied.
    pub revision: i64,
    /// The raft index of the newest entry that it has applied. 0 if it does not say it.
    pub applied_index: u64,
    /// The Raft term of that entry.
    pub term: u64,
}

/// A member of the cluster, as the asked member knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its id. etcd prints it in hexadecimal.
    pub id: u64,
    /// Its name; empty before it has started.
    pub name: String,
    /// The URLs that other members use to reach it.
    pub peer_urls: Vec<String>,
    /// The URLs for clients; none before it has started.
    pub client_urls: Vec<String>,
    /// Whether it has no vote yet.
    pub learner: bool,
}

/// The answer of a member to a HashKV request.
#[derive(Debug)]
pub enum HashKvAnswer {
    /// The member has computed the hash.
    Hash(HashKv),
    /// The member has compacted its history beyond the requested revision.
    Compacted,
    /// The member has not reached the requested revision.
    Future,
}

/// A connection to one member.
pub struct MemberClient {
    endpoint: String,
    channel: Channel,
    user: Option<User>,
    token: Option<MetadataValue<Ascii>>,
    had_certificate: bool,
}

impl MemberClient {
    /// Connects, and authenticates if a user is given.
    pub async fn connect(connection: &Connection) -> Result<Self, MemberError> {
        let (url, channel) = open(connection).await?;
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

    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The member's hash of its records up to `revision`. The member does not write while it computes the hash.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvAnswer, MemberError> {
        let request = || self.request(api::HashKvRequest { revision }, HASH_TIMEOUT);
        let mut answer = self.ask_for_hash(request()).await?;
        // A member forgets a login after five minutes by default (`--auth-token-ttl`), and a backup can take longer until it is compared.
        let is_forgotten = matches!(&answer, Err(status) if status.code() == Code::Unauthenticated);
        if let Some(user) = self.user.as_ref().filter(|_| is_forgotten) {
            let mut request = request();
            if let Some(token) = self.authenticate(user).await? {
                request.metadata_mut().insert("token", token);
            }
            answer = self.ask_for_hash(request).await?;
        }
        match answer {
            Ok(response) => {
                let response = response.into_inner();
                Ok(HashKvAnswer::Hash(HashKv {
                    hash: response.hash,
                    compact_revision: response.compact_revision,
                    member_id: response.header.unwrap_or_default().member_id,
                }))
            }
            Err(status) if status.code() == Code::OutOfRange => {
                if status.message().contains("compacted") {
                    Ok(HashKvAnswer::Compacted)
                } else {
                    Ok(HashKvAnswer::Future)
                }
            }
            Err(status) => Err(self.refused(status)),
        }
    }

    async fn ask_for_hash(
        &self,
        request: Request<api::HashKvRequest>,
    ) -> Result<Result<tonic::Response<api::HashKvResponse>, tonic::Status>, MemberError> {
        let mut client = MaintenanceClient::new(self.channel.clone());
        let answer = client.hash_kv(request);
        self.answered("the HashKV request", HASH_TIMEOUT, answer)
            .await
    }

    /// The member's status.
    pub async fn status(&self) -> Result<Status, MemberError> {
        let request = self.request(api::StatusRequest {}, DIAL_TIMEOUT);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let response = self
            .answered("the status request", DIAL_TIMEOUT, client.status(request))
            .await?
            .map_err(|status| self.refused(status))?
            .into_inner();
        let header = response.header.unwrap_or_default();
        Ok(Status {
            member_id: header.member_id,
            cluster_id: header.cluster_id,
            version: response.version,
            db_bytes: response.db_size.try_into().unwrap_or(0),
            in_use_bytes: response.db_size_in_use.try_into().unwrap_or(0),
            quota_bytes: match response.db_size_quota {
                0 => None,
                quota => Some(quota_bytes(quota)),
            },
            leader: response.leader,
            learner: response.is_learner,
            revision: header.revision,
            applied_index: response.raft_applied_index,
            term: header.raft_term,
        })
    }

    /// All members of the cluster, as this member knows them. It may lag behind.
    pub async fn members(&self) -> Result<Vec<Peer>, MemberError> {
        let request = self.request(
            api::MemberListRequest {
                linearizable: false,
            },
            DIAL_TIMEOUT,
        );
        let mut client = ClusterClient::new(self.channel.clone());
        let response = self
            .answered(
                "the member list request",
                DIAL_TIMEOUT,
                client.member_list(request),
            )
            .await?
            .map_err(|status| self.refused(status))?
            .into_inner();
        Ok(response.members.into_iter().map(peer).collect())
    }

    /// The revision that the cluster has agreed on, if it has a quorum within 2 s.
    pub async fn agreed_revision(&self) -> Result<Option<i64>, MemberError> {
        let request = api::RangeRequest {
            key: b"\0".to_vec(),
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
                _ => Err(self.refused(status)),
            },
            Err(_) => Ok(None),
        }
    }

    /// Like [`Self::agreed_revision`], but sends no request if `status` shows no leader, because etcd
    /// would count its failure toward an alert.
    pub async fn agreed_revision_given(&self, status: &Status) -> Result<Option<i64>, MemberError> {
        match status.leader {
            0 => Ok(None),
            _ => self.agreed_revision().await,
        }
    }

    /// The value of a key as this member has it, without asking the others. `None` if there is none.
    pub async fn own_value(&self, key: &str) -> Result<Option<Vec<u8>>, MemberError> {
        let request = api::RangeRequest {
            key: key.into(),
            limit: 1,
            revision: 0,
            serializable: true,
            count_only: false,
        };
        let request = self.request(request, QUORUM_TIMEOUT);
        let mut client = KvClient::new(self.channel.clone());
        let answer = client.range(request).await;
        let answer = answer.map_err(|status| self.refused(status))?.into_inner();
        let found = answer.kvs.first();
        let found = found.and_then(|encoded| api::KeyValue::decode(encoded.as_slice()).ok());
        Ok(found.map(|found| found.value))
    }

    /// Starts to stream the member's database. The member forces a commit, and keeps old pages
    /// until the stream ends, so read the stream quickly.
    pub async fn snapshot(&self) -> Result<SnapshotStream, MemberError> {
        // No deadline: how long the stream takes depends on the network. STALL_TIMEOUT detects a stream that stopped.
        let mut request = Request::new(api::SnapshotRequest {});
        self.authorize(&mut request);
        let mut client = MaintenanceClient::new(self.channel.clone());
        let response = tokio::time::timeout(STALL_TIMEOUT, client.snapshot(request))
            .await
            .map_err(|_| MemberError::Stalled {
                endpoint: self.endpoint.clone(),
            })?
            .map_err(|status| self.refused(status))?;
        Ok(SnapshotStream {
            endpoint: self.endpoint.clone(),
            pieces: response.into_inner(),
            empty_pieces: 0,
        })
    }

    /// Waits for an answer a little longer than the request's own timeout, because the connection may be dead.
    async fn answered<T>(
        &self,
        what: &'static str,
        within: Duration,
        request: impl Future<Output = Result<T, tonic::Status>>,
    ) -> Result<Result<T, tonic::Status>, MemberError> {
        match tokio::time::timeout(within + ANSWER_GRACE, request).await {
            Ok(answer) if !answer.as_ref().is_err_and(is_timeout) => Ok(answer),
            _ => Err(MemberError::NoAnswer {
                endpoint: self.endpoint.clone(),
                what,
                within,
            }),
        }
    }

    fn request<T>(&self, message: T, timeout: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(timeout);
        self.authorize(&mut request);
        request
    }

    fn authorize<T>(&self, request: &mut Request<T>) {
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
    }

    /// Returns `None` if authentication is disabled. Like etcd's own client (`getToken` in
    /// `client/v3/client.go`), this one then continues without a token.
    async fn authenticate(&self, user: &User) -> Result<Option<MetadataValue<Ascii>>, MemberError> {
        let request = api::AuthenticateRequest {
            name: user.name.clone(),
            password: user.password.clone(),
        };
        let request = self.request(request, DIAL_TIMEOUT);
        let mut client = AuthClient::new(self.channel.clone());
        let answer = client.authenticate(request);
        let answer = self.answered("the authentication request", DIAL_TIMEOUT, answer);
        let token = match answer.await? {
            Ok(response) => response.into_inner().token,
            Err(status) if status.message().contains(AUTH_NOT_ENABLED) => return Ok(None),
            Err(status) => return Err(self.refused(status)),
        };
        token.parse().map(Some).map_err(|_| MemberError::Endpoint {
            endpoint: self.endpoint.clone(),
            problem: "the member returned a malformed authentication token".into(),
        })
    }

    fn refused(&self, status: tonic::Status) -> MemberError {
        let hint = hint(&self.endpoint, self.had_certificate);
        refused(&self.endpoint, hint, status)
    }
}

/// A quota below zero is none (etcd-io/etcd: `NewBackendQuota` in `server/storage/quota.go`).
fn quota_bytes(quota: i64) -> u64 {
    quota.try_into().unwrap_or(u64::MAX)
}

fn peer(member: api::Member) -> Peer {
    Peer {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        learner: member.is_learner,
    }
}

/// Whether the time of the request was over. The client notices it first, or the member does.
fn is_timeout(status: &tonic::Status) -> bool {
    let source = std::error::Error::source(status);
    let mut causes = std::iter::successors(source, |cause| cause.source());
    status.code() == Code::DeadlineExceeded || causes.any(|cause| cause.is::<TimeoutExpired>())
}

fn refused(endpoint: &str, hint: &'static str, status: tonic::Status) -> MemberError {
    // An error that the member sent has no local cause. With a local cause, the connection broke.
    let source = std::error::Error::source(&status);
    let mut causes_of = std::iter::successors(source, |cause| cause.source());
    let is_silence = |cause: &(dyn std::error::Error + 'static)| {
        let error = cause.downcast_ref::<hyper::Error>();
        error.is_some_and(hyper::Error::is_timeout)
    };
    // It did not even say that it is still there.
    if causes_of.any(is_silence) {
        return MemberError::Stalled {
            endpoint: endpoint.into(),
        };
    }
    if source.is_some() {
        return MemberError::Closed {
            endpoint: endpoint.into(),
            problem: causes(&status),
            hint,
        };
    }
    MemberError::Refused {
        endpoint: endpoint.into(),
        status: Box::new(status),
    }
}

/// The stream of a member's database with its trailer.
pub struct SnapshotStream {
    endpoint: String,
    pieces: tonic::Streaming<api::SnapshotResponse>,
    empty_pieces: u32,
}

impl SnapshotStream {
    /// The next bytes; none at the end. Only the trailer shows whether the stream is complete.
    pub async fn next(&mut self) -> Result<Option<tonic::codegen::Bytes>, MemberError> {
        loop {
            let piece = tokio::time::timeout(STALL_TIMEOUT, self.pieces.message())
                .await
                .map_err(|_| MemberError::Stalled {
                    endpoint: self.endpoint.clone(),
                })?
                .map_err(|status| refused(&self.endpoint, "", status))?;
            let Some(piece) = piece else {
                return Ok(None);
            };
            if !piece.blob.is_empty() {
                self.empty_pieces = 0;
                return Ok(Some(piece.blob));
            }
            self.empty_pieces += 1;
            if self.empty_pieces > MAX_EMPTY_PIECES {
                return Err(MemberError::EmptyPieces {
                    endpoint: self.endpoint.clone(),
                    remaining_bytes: piece.remaining_bytes,
                });
            }
        }
    }
}
