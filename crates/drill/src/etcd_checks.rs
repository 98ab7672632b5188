//! Checks the etcd that runs on the restored data, as a child process or in a Job.

use crate::report::{DrillReport, StepError, StepName, StepOutput};
use etcd_client::{EtcdCredentials, HashKvOutcome, MemberClient};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};
use text::escape::counted;

pub(crate) const DATA_DIR: &str = "data";
pub(crate) const MEMBER_NAME: &str = "drill";
/// Stored in the member list, but never dialed, because there is no other member.
pub(crate) const PEER_URL: &str = "http://localhost:2380";
/// etcd 3.4 requires a host and a port even for a Unix socket, and uses them as its file name.
pub(crate) const CLIENT_SOCKET: &str = "localhost:2379";
/// etcd's flags. Its working directory is the scratch directory.
pub(crate) const ETCD_FLAGS: [&str; 10] = [
    "--name=drill",
    "--data-dir=data",
    "--listen-client-urls=unix://localhost:2379",
    "--advertise-client-urls=unix://localhost:2379",
    "--listen-peer-urls=unix://localhost:2380",
    "--initial-advertise-peer-urls=unix://localhost:2380",
    // The gateway would dial the socket's name over TCP, and reach the node's real etcd.
    "--enable-grpc-gateway=false",
    "--quota-backend-bytes=-1",
    "--logger=zap",
    "--log-level=warn",
];
/// etcd preallocates two WAL segments.
pub(crate) const WAL_BYTES: u64 = 128 << 20;
const START_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TEST_VALUE: &[u8] = b"drill";

/// What etcd must report about the restored data.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ExpectedState {
    pub(crate) revision: i64,
    pub(crate) keys: u64,
    pub(crate) compact_revision: i64,
    /// `None` if the database has too many records to hash.
    pub(crate) hash: Option<u32>,
}

pub(crate) trait EtcdSupervisor {
    /// Fails with the cause if etcd has exited.
    fn check_is_running(&mut self) -> Result<(), StepError>;

    /// Kills etcd, waits until it is gone, and has it started again.
    fn restart(&mut self) -> Result<(), StepError>;
}

/// etcd 3.4 does not start if the socket of a killed process still exists.
pub(crate) fn remove_socket(dir: &Path) -> std::io::Result<()> {
    std::fs::remove_file(dir.join(CLIENT_SOCKET))
}

pub(crate) fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Runs the steps from `start` to `restart`. Returns the supervisor if they have all run.
pub(crate) fn run<S: EtcdSupervisor>(
    report: &mut DrillReport,
    scratch: &Path,
    expected: ExpectedState,
    user: Option<&EtcdCredentials>,
    start: impl FnOnce() -> Result<S, StepError>,
) -> Option<S> {
    let (runtime, dir, mut etcd, client) = report.step(StepName::Start, || {
        let (runtime, dir, mut etcd) = (runtime()?, File::open(scratch)?, start()?);
        let (client, detail) = runtime.block_on(wait_until_serving(&dir, user, &mut etcd))?;
        Ok(((runtime, dir, etcd, client), detail))
    })?;
    let Some(client) = client else {
        report.skip_remaining("etcd requires authentication; run the drill with --user root");
        return None;
    };
    report.step(StepName::Compare, || {
        runtime.block_on(compare(&client, expected))
    });
    let key = format!("/etcd-lifeboat/drill/{}", report.started_at);
    report.step(StepName::Write, || {
        if runtime.block_on(client.put_if_unchanged(key.as_bytes(), TEST_VALUE, 0))? {
            Ok(((), "etcd committed a new key".into()))
        } else {
            Err(StepError::Failed(format!("{key} already exists")))
        }
    })?;
    report.step(StepName::Restart, || {
        etcd.restart()?;
        runtime.block_on(async {
            if let (Some(client), _) = wait_until_serving(&dir, user, &mut etcd).await?
                && client
                    .get(key.as_bytes())
                    .await?
                    .is_some_and(|found| found.value == TEST_VALUE)
                && client.count_keys(expected.revision).await? == expected.keys
            {
                return Ok((
                    (),
                    "the restored keys and the new one survived SIGKILL".into(),
                ));
            }
            Err(StepError::Failed(
                "keys are missing after the restart".into(),
            ))
        })
    })?;
    Some(etcd)
}

/// Returns no client if etcd is serving, but requires a user that was not given.
async fn wait_until_serving(
    dir: &File,
    user: Option<&EtcdCredentials>,
    etcd: &mut impl EtcdSupervisor,
) -> StepOutput<Option<MemberClient>> {
    // The path of a socket is limited to 107 bytes, which the directory's own path can exceed.
    let socket = os::node::path_of(dir)?.join(CLIENT_SOCKET);
    let started = Instant::now();
    loop {
        etcd.check_is_running()?;
        let attempt = async {
            let client = MemberClient::connect_unix(&socket, user.cloned()).await?;
            client.get(b"health").await?;
            let version = client.status().await?.version;
            Ok::<_, etcd_client::MemberError>((
                Some(client),
                format!("etcd {version} is serving requests"),
            ))
        };
        match attempt.await {
            Ok(serving) => return Ok(serving),
            Err(error) if user.is_none() && error.needs_user() => {
                return Ok((None, "etcd is serving requests".into()));
            }
            Err(error)
                if error.is_wrong_password()
                    || error.needs_user()
                    || started.elapsed() > START_TIMEOUT =>
            {
                return Err(error.into());
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Reads at the restored revision, because etcd starts to expire leases right away. etcd rejects
/// the read if it has not reached that revision.
async fn compare(client: &MemberClient, expected: ExpectedState) -> StepOutput {
    let (revision, keys) = (
        expected.revision,
        client.count_keys(expected.revision).await?,
    );
    let detail = format!("{} at revision {revision}", counted(keys, "key"));
    if keys != expected.keys {
        return Err(StepError::Failed(format!(
            "etcd has {detail}, expected {}",
            expected.keys
        )));
    }
    match (client.hash_kv(revision).await?, expected.hash) {
        (HashKvOutcome::Hash(found), Some(hash)) if found.hash == hash => {
            Ok(((), format!("{detail} with hash {hash:08x}, as expected")))
        }
        (HashKvOutcome::Hash(found), Some(hash))
            if found.compact_revision == expected.compact_revision =>
        {
            Err(StepError::Failed(format!(
                "etcd's hash is {:08x}, expected {hash:08x}",
                found.hash
            )))
        }
        _ => Err(StepError::NotChecked(format!(
            "{detail}, as expected, but the hash cannot be compared at this revision"
        ))),
    }
}
