//! Keeps one session for each node, and sends it requests in the order in which they arrive.

use super::target::UiBackend;
use crate::error::{Result, UiError};
use queries::browse::{BrowseReply, BrowseRequest, NodeSummary, SyncResult};
use queries::local::LocalHistory;
use queries::local::session::LocalSession;
use queries::remote::NodeQueryError;
use queries::remote::session::RemoteSession;
use std::collections::HashMap;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use text::display::with_causes;
use tokio::runtime::Handle;

/// An idle session is closed to free its memory on the node, and is reopened on demand.
const CLOSE_AFTER: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
/// Listing the objects of a very large database takes minutes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Job {
    request: BrowseRequest,
    deadline: Instant,
    replies: Sender<Result<Vec<BrowseReply>>>,
}

pub(crate) struct NodePool {
    pub(crate) backend: UiBackend,
    pub(crate) runtime: Handle,
    nodes: Mutex<HashMap<String, Node>>,
}

pub(crate) type Probe = Result<(SyncResult, NodeSummary)>;

impl NodePool {
    pub(crate) fn new(backend: UiBackend) -> Self {
        NodePool {
            backend,
            runtime: Handle::current(),
            nodes: Mutex::default(),
        }
    }

    /// Local files count as a node with an empty name.
    pub(crate) fn node(&self, name: &str) -> Node {
        let start = || {
            let (jobs, queue) = mpsc::channel();
            let worker = Worker {
                backend: self.backend.clone(),
                runtime: self.runtime.clone(),
                node: name.into(),
            };
            std::thread::spawn(move || worker.run(&queue));
            Node {
                name: name.into(),
                jobs,
                probing: Arc::default(),
            }
        };
        self.nodes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(name.into())
            .or_insert_with(start)
            .clone()
    }

    /// Probes nodes concurrently, and returns the results in the same order.
    pub(crate) fn probe_all(&self, names: &[String]) -> Vec<Probe> {
        std::thread::scope(|scope| {
            let probes: Vec<_> = names
                .iter()
                .map(|name| scope.spawn(|| self.node(name).probe()))
                .collect();
            probes
                .into_iter()
                .map(|probe| probe.join().unwrap_or_else(|_| Err(no_response())))
                .collect()
        })
    }
}

pub(crate) fn no_response() -> UiError {
    UiError::Unreachable("the backup server is not responding".into())
}

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) name: String,
    jobs: Sender<Job>,
    /// A session has one sync at a time, whose result must go to the caller that started it.
    probing: Arc<Mutex<()>>,
}

impl Node {
    pub(crate) fn ask(&self, request: BrowseRequest) -> Result<Vec<BrowseReply>> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let replies = self.ask_until(request.clone(), deadline)?;
            if !matches!(replies.first(), Some(BrowseReply::Busy)) {
                return Ok(replies);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn ask_until(&self, request: BrowseRequest, deadline: Instant) -> Result<Vec<BrowseReply>> {
        let (replies, receiver) = mpsc::channel();
        let _ = self.jobs.send(Job {
            request,
            deadline,
            replies,
        });
        let mut replies = receiver
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .map_err(|_| no_response())??;
        match replies.pop() {
            Some(BrowseReply::Failed(problem)) => Err(UiError::Query(problem)),
            _ => Ok(replies),
        }
    }

    /// Brings the node's change log up to date, which also checks its etcd member.
    pub(crate) fn probe(&self) -> Probe {
        let _turn = self.probing.lock();
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let sync = loop {
            if let Some(BrowseReply::Synced(result)) =
                self.ask_until(BrowseRequest::Sync, deadline)?.pop()
            {
                break result;
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        match self.ask_until(BrowseRequest::Summary, deadline)?.pop() {
            Some(BrowseReply::Summary(summary)) => Ok((sync, *summary)),
            _ => Err(no_response()),
        }
    }

    /// Reads one time slice of a `Changes` request, and advances the request. Returns whether there
    /// is more to read.
    pub(crate) fn read_slice(
        &self,
        request: &mut BrowseRequest,
        replies: &mut Vec<BrowseReply>,
    ) -> Result<bool> {
        let mut has_more = false;
        for reply in self.ask(request.clone())? {
            match (reply, &mut *request) {
                (BrowseReply::ResumeAt(key), BrowseRequest::Changes { first_key, .. }) => {
                    (*first_key, has_more) = (key, true)
                }
                (reply, _) => replies.push(reply),
            }
        }
        Ok(has_more)
    }
}

enum Session {
    Local(Box<LocalSession>),
    Remote(RemoteSession),
}

struct Worker {
    backend: UiBackend,
    runtime: Handle,
    node: String,
}

impl Worker {
    fn run(&self, queue: &Receiver<Job>) {
        let mut session = None;
        loop {
            match queue.recv_timeout(CLOSE_AFTER) {
                Ok(job) if job.deadline < Instant::now() => {}
                Ok(job) => {
                    let was_open = session.is_some();
                    let mut replies = self.ask(&mut session, &job.request);
                    // The pod may have been replaced since the last request.
                    if replies.is_err() && was_open {
                        replies = self.ask(&mut session, &job.request);
                    }
                    let _ = job
                        .replies
                        .send(replies.map_err(|error| to_ui_error(&error)));
                }
                Err(RecvTimeoutError::Timeout) => {
                    drop(session.take_if(|session| matches!(session, Session::Remote(_))))
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn ask(
        &self,
        slot: &mut Option<Session>,
        request: &BrowseRequest,
    ) -> Result<Vec<BrowseReply>, NodeQueryError> {
        let mut session = slot.take().map_or_else(|| self.connect(), Ok)?;
        let mut replies = Vec::new();
        match &mut session {
            Session::Local(local) => {
                local.answer(request.clone(), &mut |reply| replies.push(reply))
            }
            Session::Remote(remote) => replies = self.runtime.block_on(remote.ask(request))?,
        }
        *slot = Some(session);
        Ok(replies)
    }

    fn connect(&self) -> Result<Session, NodeQueryError> {
        // A session reports its problems in its replies.
        let warn = Arc::new(drop);
        let history = match self.backend.clone() {
            UiBackend::Cluster { client, .. } => {
                return self
                    .runtime
                    .block_on(RemoteSession::connect(&client, &self.node))
                    .map(Session::Remote);
            }
            UiBackend::Directory(repository, options) => {
                LocalHistory::from_directory(repository, options, warn)
            }
            UiBackend::Snapshot(path, options) => LocalHistory::from_snapshot(path, options, warn),
        };
        Ok(Session::Local(Box::new(LocalSession::new(history))))
    }
}

fn to_ui_error(error: &NodeQueryError) -> UiError {
    match error {
        NodeQueryError::Exec(exec) if exec.is_forbidden() => UiError::Forbidden(with_causes(error)),
        NodeQueryError::UnsupportedCommand => UiError::Query(error.to_string()),
        _ => UiError::Unreachable(with_causes(error)),
    }
}
