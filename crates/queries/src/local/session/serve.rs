//! Dispatches the requests of a session.

use super::open_segments::OpenSegments;
use super::scan_changes::ChangeScan;
use super::{read_objects, summary};
use crate::browse::{BrowseReply, BrowseRequest, SyncResult};
use crate::error::Result;
use crate::local::history_source::LocalHistory;
use crate::local::object_decoder::ObjectDecoder;
use crate::query::ObjectSelector;
use jiff::Timestamp;
use kubernetes_objects::object_selection::{ALL, ObjectSelection};
use repository::change_log::{ChangeLog, ChangeLogSyncOutcome, SYNC_TIMEOUT};
use repository::timeline::PointInTime;
use state_view::StateViewError;
use std::io::{self, BufRead, BufWriter, Read, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};
use text::display::with_causes;

/// A container runtime may never notice that a client is gone, for example a suspended laptop.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// A sync result that no client has collected by then no longer shows that the member is healthy.
const MAX_RESULT_AGE: Duration = Duration::from_secs(5);
/// A new backup can bring new encryption keys.
const MAX_DECODER_AGE: Duration = Duration::from_secs(60);
const MAX_REQUEST_BYTES: u64 = 1 << 20;

/// A session with a backup directory or a snapshot.
pub struct LocalSession {
    source: LocalHistory,
    segments: OpenSegments,
    decoder: Option<(Instant, ObjectDecoder)>,
    sync: Option<Receiver<(Instant, SyncResult)>>,
}

impl LocalSession {
    pub fn new(source: LocalHistory) -> Self {
        let segments = OpenSegments::new(source.repository().map(ChangeLog::for_repository));
        LocalSession {
            source,
            segments,
            decoder: None,
            sync: None,
        }
    }

    /// Answers requests until `input` ends. Calls `on_abandoned`, which must exit the process, from
    /// another thread if the client stops sending requests.
    pub fn serve(
        mut self,
        mut input: impl BufRead,
        output: impl Write,
        on_abandoned: fn() -> !,
    ) -> io::Result<()> {
        let (activity, observed) = mpsc::channel();
        std::thread::Builder::new().spawn(move || {
            loop {
                match observed.recv_timeout(ABANDONED_AFTER) {
                    Ok(()) => {}
                    Err(RecvTimeoutError::Timeout) => on_abandoned(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        })?;
        let mut output = BufWriter::with_capacity(1 << 16, output);
        loop {
            let mut line = String::new();
            if input
                .by_ref()
                .take(MAX_REQUEST_BYTES)
                .read_line(&mut line)?
                == 0
            {
                return Ok(());
            }
            let _ = activity.send(());
            let mut written = Ok(());
            let mut reply = |reply| {
                if written.is_ok() {
                    written = serde_json::to_writer(&mut output, &reply)
                        .map_err(io::Error::from)
                        .and_then(|()| writeln!(output));
                }
            };
            match serde_json::from_str(&line) {
                Ok(request) => self.answer(request, &mut reply),
                Err(error) => reply(BrowseReply::Failed(format!(
                    "unsupported request; upgrade the backup server: {error}"
                ))),
            }
            written.and_then(|()| output.flush())?;
        }
    }

    /// Answers one request, ending with [`BrowseReply::Done`] or [`BrowseReply::Failed`].
    pub fn answer(&mut self, request: BrowseRequest, reply: &mut dyn FnMut(BrowseReply)) {
        // Commands such as a restore need the permit too. It is held for one request, and replies wait
        // until it is released, in case the client stalls. Only the names are too many for that.
        let is_heavy = !matches!(request, BrowseRequest::Sync | BrowseRequest::Summary);
        let (is_streamed, mut pending) = (matches!(request, BrowseRequest::Names), Vec::new());
        let collect = &mut |next| {
            if is_streamed {
                reply(next)
            } else {
                pending.push(next)
            }
        };
        let problem = match is_heavy
            .then(host::memory_guard::try_acquire_permit)
            .transpose()
        {
            Ok(Some(None)) => {
                collect(BrowseReply::Busy);
                None
            }
            Ok(_permit) => self
                .dispatch(request, collect)
                .err()
                .map(|error| with_causes(&error)),
            Err(error) => Some(with_causes(&error)),
        };
        pending.into_iter().for_each(&mut *reply);
        reply(problem.map_or(BrowseReply::Done, BrowseReply::Failed));
    }

    fn dispatch(
        &mut self,
        request: BrowseRequest,
        reply: &mut dyn FnMut(BrowseReply),
    ) -> Result<()> {
        self.segments.refresh()?;
        let (created, decoder) = match self.decoder.take() {
            Some(cached) if cached.0.elapsed() < MAX_DECODER_AGE => cached,
            _ => (Instant::now(), self.source.decoder()?),
        };
        match request {
            BrowseRequest::Sync => self
                .poll_sync()?
                .map(BrowseReply::Synced)
                .into_iter()
                .for_each(reply),
            BrowseRequest::Summary => {
                let summary = self.source.repository().map(summary::read).transpose()?;
                reply(BrowseReply::Summary(Box::new(summary.unwrap_or_default())));
            }
            BrowseRequest::Names => read_objects::names(&self.source, &self.all_objects()?, reply)?,
            BrowseRequest::Changes {
                span,
                first_key,
                noise,
            } => {
                let selection = &self.all_objects()?;
                let history = self
                    .segments
                    .covering(span.incarnation, span.after, span.to)?;
                let scan = ChangeScan {
                    history,
                    selection,
                    decoder: &decoder,
                    span,
                    noise,
                };
                scan.run(&first_key, reply).map_err(StateViewError::from)?;
            }
            BrowseRequest::Details {
                changes,
                with_objects,
            } => {
                for (key, id) in changes {
                    let history = self.segments.covering(
                        id.incarnation,
                        id.revision.saturating_sub(1),
                        id.revision,
                    )?;
                    reply(BrowseReply::Details(read_objects::details(
                        history,
                        &decoder,
                        key.as_bytes(),
                        id.revision,
                        with_objects,
                    )?));
                }
            }
            BrowseRequest::State { key, at } => reply(BrowseReply::State(read_objects::state(
                &self.source,
                &mut self.segments,
                &decoder,
                key.as_bytes(),
                at,
            )?)),
        }
        self.decoder = Some((created, decoder));
        Ok(())
    }

    fn all_objects(&self) -> Result<ObjectSelection> {
        let all = ObjectSelector {
            resources: vec![ALL.into()],
            namespace: None,
            selector: None,
        };
        self.source.selection(&all, PointInTime::Newest)
    }

    fn poll_sync(&mut self) -> Result<Option<SyncResult>> {
        let Some(repository) = self.source.repository().cloned() else {
            return Ok(Some(SyncResult::NoServer));
        };
        match self.sync.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return Ok(None),
            Some(Ok((finished, result))) if finished.elapsed() < MAX_RESULT_AGE => {
                return Ok(Some(result));
            }
            _ => {}
        }
        let (sender, receiver) = mpsc::channel();
        std::thread::Builder::new().spawn(move || {
            let requested_at = Timestamp::now();
            let result = match ChangeLog::for_repository(&repository)
                .request_sync(&repository, SYNC_TIMEOUT)
            {
                ChangeLogSyncOutcome::Known => SyncResult::Current(requested_at),
                ChangeLogSyncOutcome::NoServer => SyncResult::NoServer,
                ChangeLogSyncOutcome::Unknown(problem) => SyncResult::Failed(problem),
            };
            let _ = sender.send((Instant::now(), result));
        })?;
        self.sync = Some(receiver);
        Ok(None)
    }
}
