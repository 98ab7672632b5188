//! Stores backups in a bucket, using the `object_store` crate.

use super::http::{LastResponse, RETRY_TIMEOUT};
use super::interface::{
    LifecycleExpiration, LockedPutOutcome, MAX_LISTED, PutOutcome, Store, StoreError, StoredObject,
};
use super::proxy::root_cause;
use super::settings::ObjectLockMode;
use crate::format::{ChangeBundle, OffsiteObjectKey, SidecarObjectKind};
use ::object_store::client::{HttpError, HttpErrorKind};
use ::object_store::path::Path;
use ::object_store::{Error, ObjectStore, ObjectStoreExt, PutMode, PutOptions};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use std::iter::successors;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The timeout of one operation, including all its requests.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The delays between retries after a lost response.
const RETRY_DELAYS: [Duration; 4] = [
    Duration::from_millis(100),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(10),
];
/// The error codes for a full store: the first from Ceph and others, the rest from MinIO.
const FULL_ERROR_CODES: [&str; 3] = [
    "QuotaExceeded",
    "XMinioStorageFull",
    "XMinioAdminBucketQuotaExceeded",
];
/// The error codes of Amazon S3 and Azure for an archived object.
const ARCHIVED_ERROR_CODES: [&str; 3] =
    ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
const MAX_PROBLEM_CHARS: usize = 300;

pub(super) struct BucketStore {
    name: String,
    prefix: String,
    /// Whether names are used verbatim, as other tools write them. Otherwise `object_store`
    /// percent-encodes some characters, and existing backups depend on that.
    is_foreign: bool,
    clients: BucketClients,
    lock: ObjectLockMode,
    last_response: LastResponse,
    /// Whether the store lacks conditional writes.
    is_unconditional: AtomicBool,
    runtime: Runtime,
}

pub(super) struct BucketClients {
    pub(super) standard: Arc<dyn ObjectStore>,
    /// Corrupts what it writes in transit.
    pub(super) corrupting: Arc<dyn ObjectStore>,
    /// Builds a client that locks what it writes until a given time.
    pub(super) locking: Option<LockingClientFactory>,
    /// Deletes one version of an object, optionally bypassing its lock.
    pub(super) remover: Option<VersionRemover>,
}

pub(super) type LockingClientFactory =
    Box<dyn Fn(ObjectLockMode, Timestamp) -> Result<Arc<dyn ObjectStore>, Error> + Send + Sync>;

pub(super) type VersionRemover =
    Box<dyn Fn(Path, String, bool) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

impl BucketStore {
    pub(super) fn new(
        name: String,
        prefix: &str,
        is_foreign: bool,
        clients: BucketClients,
        lock: ObjectLockMode,
        last_response: LastResponse,
    ) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        Ok(BucketStore {
            name,
            prefix: prefix.into(),
            is_foreign,
            clients,
            lock,
            last_response,
            is_unconditional: AtomicBool::new(false),
            runtime,
        })
    }

    fn path(&self, name: &str) -> Path {
        let full = if self.prefix.is_empty() {
            name.into()
        } else {
            format!("{}/{name}", self.prefix)
        };
        let exact = self.is_foreign.then(|| Path::parse(&full).ok());
        exact.flatten().unwrap_or_else(|| Path::from(full))
    }

    /// Runs an operation, retrying after a lost response. `work` is told whether a response was
    /// lost, in which case an earlier attempt may have succeeded.
    fn run_with_retries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        action: &'static str,
        name: &str,
        mut work: impl FnMut(bool) -> F,
    ) -> Result<T, StoreError> {
        let start = Instant::now();
        let attempts = async {
            let mut pauses = RETRY_DELAYS
                .iter()
                .filter(|_| start.elapsed() < RETRY_TIMEOUT);
            let mut was_lost = false;
            loop {
                // `object_store` retries some requests itself, but not writes or truncated
                // listings.
                let error = match work(was_lost).await {
                    Err(error)
                        if is_response_lost(&error)
                            || action == "write" && is_write_conflict(&error) =>
                    {
                        error
                    }
                    result => return result,
                };
                let Some(pause) = pauses.next() else {
                    return Err(error);
                };
                tokio::time::sleep(*pause).await;
                was_lost |= is_response_lost(&error);
            }
        };
        let failed = |problem| StoreError::Failed {
            store: self.name.clone(),
            action,
            name: name.into(),
            problem,
        };
        // `object_store` panics on some responses and credentials that validation cannot foresee.
        let limited = async { tokio::time::timeout(OPERATION_TIMEOUT, attempts).await };
        match self
            .runtime
            .block_on(AssertUnwindSafe(limited).catch_unwind())
        {
            Ok(Ok(result)) => result.map_err(|error| self.to_store_error(action, name, &error)),
            Ok(Err(_)) => Err(failed(format!(
                "no response within {} minutes",
                OPERATION_TIMEOUT.as_secs() / 60
            ))),
            Err(_) => Err(failed(
                "the object storage client crashed (details were logged to stderr); check the \
                 endpoint and the credentials"
                    .into(),
            )),
        }
    }

    fn put_with(
        &self,
        client: &Arc<dyn ObjectStore>,
        name: &str,
        bytes: &Bytes,
    ) -> Result<PutOutcome, StoreError> {
        let path = &self.path(name);
        let put = |mode: PutMode| {
            self.run_with_retries("write", name, move |was_lost| {
                let options = PutOptions::from(mode.clone());
                async move {
                    match client.put_opts(path, bytes.clone().into(), options).await {
                        Ok(_) => Ok(PutOutcome::Created),
                        Err(error) if is_write_conflict(&error) => Err(error),
                        // Names are random or have a single writer, so this is the earlier
                        // attempt's object.
                        Err(Error::AlreadyExists { .. }) if was_lost => Ok(PutOutcome::Created),
                        Err(Error::AlreadyExists { .. }) => Ok(PutOutcome::Exists),
                        Err(error) => Err(error),
                    }
                }
            })
        };
        if self.supports_conditional_put() {
            let written = put(PutMode::Create);
            if written.is_ok() || !self.last_response.get().is_unconditional {
                return written;
            }
            self.is_unconditional.store(true, Ordering::Relaxed);
        }
        // A node can list, but may lack read permission.
        let (dir, _) = name.rsplit_once('/').unwrap_or_default();
        let mut existing = self.list_from(dir, "")?.into_iter();
        if existing.any(|object| object.name == name) {
            Ok(PutOutcome::Exists)
        } else {
            put(PutMode::Overwrite)
        }
    }

    /// Lists the objects below a directory, skipping names before `first`.
    fn list_objects(
        &self,
        dir: &str,
        first: Option<&str>,
    ) -> Result<Vec<StoredObject>, StoreError> {
        let prefix_len = self.prefix_length();
        let path = &self.path(dir);
        let first = &first.map(|first| self.path(&format!("{dir}/{first}")));
        let list = |_| async move {
            let standard = &self.clients.standard;
            let mut listed = match first {
                Some(first) => standard.list_with_offset(Some(path), first),
                None => standard.list(Some(path)),
            };
            let mut objects = Vec::new();
            while let Some(object) = listed.next().await {
                let object = object?;
                let name = object.location.as_ref();
                objects.push(StoredObject {
                    is_archived: self.last_response.is_archived(name),
                    name: name.get(prefix_len..).unwrap_or_default().into(),
                    bytes: object.size,
                    written_at: Timestamp::from_millisecond(
                        object.last_modified.timestamp_millis(),
                    )
                    .ok(),
                });
                if objects.len() > MAX_LISTED {
                    break;
                }
            }
            Ok(objects)
        };
        let objects = self.run_with_retries("list", dir, list)?;
        if objects.len() > MAX_LISTED {
            return Err(StoreError::TooMany {
                store: self.name.clone(),
                name: dir.into(),
                max: MAX_LISTED,
            });
        }
        Ok(objects)
    }

    /// Returns the length of the percent-encoded prefix, including its slash.
    fn prefix_length(&self) -> usize {
        match Path::from(self.prefix.as_str()).as_ref().len() {
            0 => 0,
            length => length + 1,
        }
    }

    fn to_store_error(&self, action: &'static str, name: &str, error: &Error) -> StoreError {
        let (store, name) = (self.name.clone(), name.to_string());
        let cause = root_cause(error);
        let problem = match self.last_response.get().other_region {
            Some(region) => {
                format!("the bucket is in region {region}; set AWS_REGION to that region")
            }
            None => summarize_error(&cause),
        };
        let has_code = |codes: &[&str]| codes.iter().any(|code| problem.starts_with(code));
        if has_code(&FULL_ERROR_CODES) {
            return StoreError::Full { store, problem };
        }
        if has_code(&ARCHIVED_ERROR_CODES) {
            return StoreError::Archived { store, name };
        }
        // https://docs.aws.amazon.com/AmazonS3/latest/API/ErrorResponses.html
        let is_skewed = problem.starts_with("RequestTimeTooSkewed");
        let problem = if is_skewed {
            format!("{problem} Correct this machine's clock")
        } else if problem.contains("InvalidContentType") {
            // rustls reports this for a response that is not TLS.
            "the server does not use TLS on this port; use an http:// URL".into()
        } else if problem.contains("UnknownIssuer") {
            format!("{problem}; set AWS_CA_BUNDLE to the server's CA certificate")
        } else {
            problem
        };
        let mut refusals = ["403", "401"].iter();
        let is_forbidden = refusals.any(|status| has_status(&cause, status))
            // Azure returns 409 if a policy protects the object.
            || action == "delete" && has_status(&cause, "409");
        if is_forbidden && !is_skewed {
            return StoreError::Refused {
                store,
                action,
                name,
                problem,
            };
        }
        match error {
            // For other operations, `NotFound` means that the bucket is missing.
            Error::NotFound { .. } if action == "read" && !is_bucket_missing(&problem) => {
                StoreError::Missing { store, name }
            }
            _ => StoreError::Failed {
                store,
                action,
                name,
                problem,
            },
        }
    }
}

fn is_bucket_missing(problem: &str) -> bool {
    problem.starts_with("NoSuchBucket") || problem.starts_with("ContainerNotFound")
}

/// Extracts the store's error code and message, if it sent any.
fn summarize_error(cause: &str) -> String {
    let part = |name: &str| {
        let (_, rest) = cause.split_once(&format!("<{name}>"))?;
        Some(rest.split_once("</")?.0)
    };
    let summary = part("Code").zip(part("Message"));
    let summary = summary.map(|(code, message)| {
        let message = message.replace("&#39;", "'").replace("&quot;", "\"");
        format!("{code}: {message}")
    });
    // A response can be a whole page of text.
    let shown = summary.as_deref().unwrap_or(cause).chars();
    let shown = shown.filter(|char| !char.is_control());
    shown.take(MAX_PROBLEM_CHARS).collect()
}

/// Matches both forms in which `object_store` prints a status; the second is for Azure's batch
/// deletes.
fn has_status(cause: &str, status: &str) -> bool {
    let forms = [
        format!("status code: {status}"),
        format!("(code: {status})"),
    ];
    forms.iter().any(|form| cause.contains(form))
}

/// Returns whether a write conflicts with one in progress and should be retried. Some stores use
/// the same status for an existing object.
/// <https://docs.aws.amazon.com/AmazonS3/latest/userguide/conditional-writes.html>
fn is_write_conflict(error: &Error) -> bool {
    let cause = root_cause(error);
    matches!(error, Error::AlreadyExists { .. })
        && has_status(&cause, "409")
        && !summarize_error(&cause).contains("AlreadyExists")
}

/// Returns whether the response was lost. The request may have succeeded.
fn is_response_lost(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut causes = successors(Some(error), |&cause| cause.source());
    let kind = causes.find_map(|cause| cause.downcast_ref().map(HttpError::kind));
    matches!(
        kind,
        Some(HttpErrorKind::Timeout | HttpErrorKind::Interrupted)
    )
}

impl Store for BucketStore {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn list(&self, dir: &str) -> Result<Vec<StoredObject>, StoreError> {
        self.list_objects(dir, None)
    }

    fn list_from(&self, dir: &str, first: &str) -> Result<Vec<StoredObject>, StoreError> {
        self.list_objects(dir, Some(first).filter(|first| !first.is_empty()))
    }

    fn list_dirs(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let prefix_len = self.prefix_length();
        let path = &self.path(dir);
        let request =
            |_| async move { self.clients.standard.list_with_delimiter(Some(path)).await };
        let found = self
            .run_with_retries("list", dir, request)?
            .common_prefixes
            .into_iter();
        let names = found.filter_map(|found| Some(found.as_ref().get(prefix_len..)?.to_string()));
        Ok(names.collect())
    }

    fn lock_mode(&self) -> ObjectLockMode {
        self.lock
    }

    fn supports_conditional_put(&self) -> bool {
        !self.is_unconditional.load(Ordering::Relaxed)
    }

    fn put(&self, name: &str, bytes: Bytes) -> Result<PutOutcome, StoreError> {
        // An object is locked until the expiry time in its name.
        let key = name
            .parse()
            .ok()
            .or_else(|| SidecarObjectKind::References.parse_subject(name));
        let expires = key
            .map(|key: OffsiteObjectKey| key.expires)
            .or_else(|| Some(ChangeBundle::parse_part(name)?.0.expires));
        let client = match (&self.clients.locking, expires) {
            (Some(locking), Some(expires)) if self.lock != ObjectLockMode::None => {
                locking(self.lock, expires)
                    .map_err(|error| self.to_store_error("lock", name, &error))?
            }
            _ => self.clients.standard.clone(),
        };
        self.put_with(&client, name, &bytes)
    }

    fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes, StoreError> {
        let path = &self.path(name);
        let too_large = |bytes| StoreError::TooLarge {
            store: self.name.clone(),
            name: name.into(),
            bytes,
            max_bytes,
        };
        let read = |_| async move {
            let object = self.clients.standard.get(path).await?;
            let size = object.meta.size;
            if size > max_bytes {
                return Ok(Err(size));
            }
            // The store may send more than the size that it announced.
            let mut bytes = BytesMut::with_capacity(usize::try_from(size).unwrap_or_default());
            let mut parts = object.into_stream();
            while let Some(part) = parts.next().await {
                bytes.extend_from_slice(&part?);
                if bytes.len() as u64 > max_bytes {
                    return Ok(Err(bytes.len() as u64));
                }
            }
            Ok(Ok(bytes.freeze()))
        };
        self.run_with_retries("read", name, read)?
            .map_err(too_large)
    }

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError> {
        let path = &self.path(name);
        let request = |_| async move {
            match self.clients.standard.head(path).await {
                Ok(object) => Ok(Some(object.size)),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        };
        self.run_with_retries("read", name, request)
    }

    fn get_range(&self, name: &str, start: u64, bytes: u64) -> Result<Bytes, StoreError> {
        let path = &self.path(name);
        let read = |_| async move {
            let range = start..start.saturating_add(bytes);
            self.clients.standard.get_range(path, range).await
        };
        self.run_with_retries("read", name, read)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let path = &self.path(name);
        let remove = |_| async move {
            match self.clients.standard.delete(path).await {
                Err(Error::NotFound { .. }) => Ok(()),
                removed => removed,
            }
        };
        self.run_with_retries("delete", name, remove)
    }

    fn clock(&self) -> Option<(Timestamp, Timestamp)> {
        self.last_response.get().clock
    }

    fn overwrite(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        let path = &self.path(name);
        self.run_with_retries("overwrite", name, |_| async {
            let options = PutOptions::from(PutMode::Overwrite);
            let written = self
                .clients
                .standard
                .put_opts(path, bytes.clone().into(), options);
            written.await.map(drop)
        })
    }

    fn remove_version(
        &self,
        name: &str,
        version: &str,
        bypass_lock: bool,
    ) -> Option<Result<(), StoreError>> {
        let remover = self.clients.remover.as_ref()?;
        Some(self.run_with_retries("delete a version of", name, |_| {
            remover(self.path(name), version.into(), bypass_lock)
        }))
    }

    fn last_version(&self) -> Option<String> {
        self.last_response.get().version
    }

    fn last_expiration(&self) -> Option<LifecycleExpiration> {
        self.last_response.get().expiration
    }

    fn server_software(&self) -> Option<String> {
        self.last_response.get().software
    }

    fn put_corrupted(&self, name: &str, bytes: Bytes) -> Option<Result<PutOutcome, StoreError>> {
        Some(self.put_with(&self.clients.corrupting, name, &bytes))
    }

    fn put_locked(
        &self,
        name: &str,
        bytes: Bytes,
        until: Timestamp,
    ) -> Option<Result<LockedPutOutcome, StoreError>> {
        let client = self.clients.locking.as_ref()?(ObjectLockMode::Governance, until);
        let client = client.map_err(|error| self.to_store_error("lock", name, &error));
        Some(client.and_then(|client| {
            self.put_with(&client, name, &bytes)?;
            let version = self.last_version();
            let read = self.get(name, bytes.len() as u64);
            Ok(LockedPutOutcome {
                is_lock_reported: read.is_ok() && self.last_response.get().is_locked,
                version,
            })
        }))
    }
}
