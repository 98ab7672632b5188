//! Defines the state files and the socket protocol of the holder, the process that owns a cluster.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use test_support::etcd_binaries;
use test_support::kubernetes::faults::ClusterFault;

#[derive(Clone, Copy, clap::ValueEnum, Serialize, Deserialize)]
pub(crate) enum FaultName {
    Stop,
    Start,
    Restart,
    Freeze,
    Thaw,
    Cut,
    /// Also frees the space on a filled disk
    Heal,
    Fill,
    MakeReadOnly,
}

impl FaultName {
    pub(crate) fn fault(self) -> ClusterFault {
        match self {
            FaultName::Stop => ClusterFault::Stop,
            FaultName::Start => ClusterFault::Start,
            FaultName::Restart => ClusterFault::Restart,
            FaultName::Freeze => ClusterFault::Freeze,
            FaultName::Thaw => ClusterFault::Thaw,
            FaultName::Cut => ClusterFault::Cut,
            FaultName::Heal => ClusterFault::Heal,
            FaultName::Fill => ClusterFault::Fill,
            FaultName::MakeReadOnly => ClusterFault::MakeReadOnly,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Down,
    Status,
    Fault {
        fault: FaultName,
        part: String,
    },
    ExpireWatches,
    /// Asks for the PID of the init process of a node with a kubelet.
    Enter {
        node: String,
    },
    /// Asks for the PID and the kubeconfig through which local programs reach the API server of a
    /// cluster with kubelets.
    WayToApiServer,
    /// Adds a node with a kubelet.
    Join,
}

/// The holder's response: text to print, or an error message.
pub(crate) type Answer = Result<String, String>;

/// The contents of the holder's state file.
#[derive(Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) kubeconfig: PathBuf,
    pub(crate) kubectl: PathBuf,
    pub(crate) started_in_s: f64,
    pub(crate) nodes: Vec<(String, String, PathBuf)>,
    pub(crate) kubelets: bool,
}

/// The paths of a holder's files.
pub(crate) struct HolderFiles {
    pub(crate) lock: PathBuf,
    pub(crate) socket: PathBuf,
    pub(crate) state: PathBuf,
    pub(crate) log: PathBuf,
}

impl HolderFiles {
    pub(crate) fn of(name: &str) -> Result<HolderFiles> {
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
        ensure!(
            !name.is_empty() && name.chars().all(plain),
            "--name {name:?}: must contain only letters, digits and dashes"
        );
        let dir = etcd_binaries::cache_dir().with_file_name("clusters");
        std::fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        let file = |extension: &str| dir.join(format!("{name}.{extension}"));
        Ok(HolderFiles {
            lock: file("lock"),
            socket: file("sock"),
            state: file("json"),
            log: file("log"),
        })
    }

    pub(crate) fn state(&self) -> Result<State> {
        let text = std::fs::read(&self.state)
            .context("cluster not found: run `cargo xtask cluster up`")?;
        Ok(serde_json::from_slice(&text)?)
    }

    /// Sends a request and prints the response.
    pub(crate) fn ask(&self, request: &Request) -> Result<()> {
        print!("{}", self.answer(request)?);
        Ok(())
    }

    pub(crate) fn answer(&self, request: &Request) -> Result<String> {
        let mut stream = UnixStream::connect(&self.socket)
            .context("cluster not found: run `cargo xtask cluster up`")?;
        writeln!(stream, "{}", serde_json::to_string(request)?)?;
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer)?;
        let answer: Answer = serde_json::from_str(&answer).context("the cluster has stopped")?;
        answer.map_err(anyhow::Error::msg)
    }
}

/// Writes the state file to signal readiness, then serves requests until `Down` arrives.
pub(crate) fn serve<C>(
    place: &HolderFiles,
    listener: &UnixListener,
    state: &State,
    mut cluster: C,
    answer: fn(&mut C, Request) -> Answer,
) -> Result<()> {
    let staging = place.state.with_extension("new");
    std::fs::write(&staging, serde_json::to_string(&state)?)?;
    std::fs::rename(&staging, &place.state)?;
    for stream in listener.incoming() {
        let mut stream = stream?;
        let mut request = String::new();
        BufReader::new(stream.try_clone()?).read_line(&mut request)?;
        let mut say = |answer: &Answer| {
            let answer = serde_json::to_string(answer).unwrap_or_default();
            // The client may have disconnected.
            let _ = writeln!(stream, "{answer}");
        };
        match serde_json::from_str(&request) {
            Err(error) => say(&Err(error.to_string())),
            Ok(Request::Down) => {
                drop(cluster);
                for path in [&place.state, &place.socket, &place.log] {
                    let _ = std::fs::remove_file(path);
                }
                say(&Ok(String::new()));
                break;
            }
            Ok(request) => say(&answer(&mut cluster, request)),
        }
    }
    Ok(())
}
