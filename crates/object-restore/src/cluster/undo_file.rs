//! Writes and reads undo files, which record on the user's machine what a restore did.
//!
//! They omit object contents, which may be secret. An undo reads those from the change log.

use super::dynamic_client::DynamicClient;
use super::error::UndoFileError;
use super::event::{ObjectRestoreEvent, RestoreEventSink};
use super::live_objects::namespace_stub;
use crate::plan::UndoRecord;
use disk::regular_file::read_small;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};

type Result<T> = std::result::Result<T, UndoFileError>;

const FILE_EXTENSION: &str = "jsonl";
/// Enough for a restore of 100,000 objects.
const MAX_BYTES: u64 = 256 << 20;
/// An undo file is useless without the change log, which covers a week.
const RETENTION: SignedDuration = SignedDuration::from_hours(8 * 24);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum UndoFileLine {
    Begun(UndoFileHeader),
    Done(UndoRecord),
    /// An object that `--undo` has reverted or deleted.
    Back(Value),
    /// The entire restore was undone at this time.
    Undone(Timestamp),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct UndoFileHeader {
    /// The UID of `kube-system`, or the API server's URL if the user may not read that namespace.
    pub(super) cluster: String,
    /// The API server's URL, in case the user who runs the undo may not read `kube-system`.
    #[serde(default)]
    pub(super) address: String,
    pub(super) at: Timestamp,
}

impl UndoFileHeader {
    fn matches_cluster(&self, cluster: &str) -> bool {
        [&self.cluster, &self.address].contains(&&cluster.to_string())
    }
}

pub(super) struct UndoFileWriter<'s> {
    file: Option<File>,
    sink: RestoreEventSink<'s>,
}

impl<'s> UndoFileWriter<'s> {
    /// Creates an undo file. A failure is only a warning, because a full local disk must not block
    /// the restore of a lost namespace.
    pub(super) fn begin(header: UndoFileHeader, sink: RestoreEventSink<'s>) -> Self {
        let at = header.at;
        let file = undo_dir().and_then(|dir| {
            remove_old(&dir, at, sink);
            create(&dir, at)
        });
        let mut undo_file = UndoFileWriter {
            file: file
                .map_err(|problem| sink(ObjectRestoreEvent::UndoFileNotSaved(&problem)))
                .ok(),
            sink,
        };
        undo_file.write(&UndoFileLine::Begun(header));
        undo_file
    }

    pub(super) fn add(&mut self, record: UndoRecord) {
        if record.has_changed() {
            self.write(&UndoFileLine::Done(record));
        }
    }

    fn write(&mut self, line: &UndoFileLine) {
        let Some(file) = &mut self.file else { return };
        let text = serde_json::to_string(line).unwrap_or_default() + "\n";
        if let Err(error) = file.write_all(text.as_bytes()) {
            (self.sink)(ObjectRestoreEvent::UndoFileNotSaved(&error.into()));
            self.file = None;
        }
    }

    pub(super) fn is_saved(&self) -> bool {
        self.file.is_some()
    }
}

/// Identifies the cluster by the UID of `kube-system`, or by `address` if the user may not read it.
pub(super) async fn cluster_id(api: &mut DynamicClient, address: &str) -> String {
    let system = api.get(&namespace_stub("kube-system")).await;
    let system = system.unwrap_or_default();
    let uid =
        system.and_then(|system| Some(system.pointer("/metadata/uid")?.as_str()?.to_string()));
    uid.unwrap_or_else(|| address.into())
}

/// Wraps an I/O error as "cannot ACTION PATH".
fn file_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> UndoFileError {
    let path = path.to_path_buf();
    move |source| UndoFileError::File {
        action,
        path,
        source,
    }
}

/// Returns the directory for undo files, following the XDG Base Directory Specification.
fn undo_dir() -> Result<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let state = state.filter(|dir| dir.is_absolute());
    let state = state.or_else(os::path::state_dir);
    let state = state.ok_or(UndoFileError::NoHome)?;
    Ok(state.join("etcd-lifeboat").join("put-back"))
}

fn create(dir: &Path, at: Timestamp) -> Result<File> {
    let created = os::fs::create_private_dir(DirBuilder::new().recursive(true), dir);
    created.map_err(file_error("create", dir))?;
    let name = at.strftime("%Y-%m-%d_%H%M%S.%3f");
    let path = dir.join(format!("{name}.{FILE_EXTENSION}"));
    let file = os::fs::open_private(OpenOptions::new().append(true).create_new(true), &path);
    file.map_err(file_error("create", &path))
}

fn remove_old(dir: &Path, now: Timestamp, sink: RestoreEventSink<'_>) {
    for path in list_undo_files(dir).unwrap_or_default() {
        let is_old =
            read(&path).is_ok_and(|(header, ..)| now.duration_since(header.at) > RETENTION);
        if is_old && let Err(error) = std::fs::remove_file(&path) {
            sink(ObjectRestoreEvent::UndoFileNotRemoved(&path, &error));
        }
    }
}

/// Lists the undo files, newest first.
fn list_undo_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(file_error("read", dir))?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == FILE_EXTENSION)
        {
            paths.push(path);
        }
    }
    paths.sort();
    paths.reverse();
    Ok(paths)
}

/// The header, the writes not yet undone (in order), and the time when the undo completed.
type UndoFileContent = (UndoFileHeader, Vec<UndoRecord>, Option<Timestamp>);

fn read(path: &Path) -> Result<UndoFileContent> {
    let content = read_small(path, MAX_BYTES);
    let content = content.map_err(file_error("read", path))?;
    let lines = content.split(|byte| *byte == b'\n');
    // A killed process may have left a partial line.
    let mut lines = lines.filter_map(|line| serde_json::from_slice::<UndoFileLine>(line).ok());
    let Some(UndoFileLine::Begun(header)) = lines.next() else {
        return Err(UndoFileError::Invalid(path.into()));
    };
    let (mut records, mut undone) = (Vec::new(), None);
    for line in lines {
        match line {
            UndoFileLine::Done(record) => records.push(record),
            UndoFileLine::Back(object) => {
                records.retain(|record: &UndoRecord| record.object != object)
            }
            UndoFileLine::Undone(at) => undone = Some(at),
            UndoFileLine::Begun(_) => {}
        }
    }
    Ok((header, records, undone))
}

/// Reads the undo file that the user specified, or else the newest one for this cluster.
pub(super) fn find(
    named: Option<&Path>,
    cluster: &str,
) -> Result<(PathBuf, UndoFileHeader, Vec<UndoRecord>)> {
    let found = match named {
        Some(path) => Some((path.to_path_buf(), read(path)?)),
        None => find_newest(&undo_dir()?, cluster)?,
    };
    let (path, (header, records, undone)) = found.ok_or(UndoFileError::NotFound)?;
    if !header.matches_cluster(cluster) {
        return Err(UndoFileError::OtherCluster(path));
    }
    if let Some(at) = undone {
        return Err(match named {
            Some(_) => UndoFileError::AlreadyUndone(at),
            None => UndoFileError::LastAlreadyUndone(at, path),
        });
    }
    Ok((path, header, records))
}

/// Finds the newest undo file for `cluster`. Fails on an unreadable file, which might be that one:
/// falling back to an older file would undo the wrong restore.
fn find_newest(dir: &Path, cluster: &str) -> Result<Option<(PathBuf, UndoFileContent)>> {
    for path in list_undo_files(dir)? {
        let content = read(&path).map_err(|error| UndoFileError::LastUnknown(Box::new(error)))?;
        let (header, records, undone) = &content;
        if header.matches_cluster(cluster) && (undone.is_some() || !records.is_empty()) {
            return Ok(Some((path, content)));
        }
    }
    Ok(None)
}

/// Records the progress of an undo, so that the next `--undo` neither repeats it nor moves on to an
/// earlier restore.
#[derive(Debug)]
pub(super) struct UndoProgress {
    file: File,
    path: PathBuf,
}

impl UndoProgress {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let file = OpenOptions::new().append(true).open(path);
        let mut file = file.map_err(file_error("write to", path))?;
        // Terminate any partial line that a killed process left.
        file.write_all(b"\n")?;
        let path = path.to_path_buf();
        Ok(UndoProgress { file, path })
    }

    pub(super) fn record_undone(&mut self, record: &UndoRecord) -> Result<()> {
        self.write(&UndoFileLine::Back(record.object.clone()))
    }

    pub(super) fn finish(mut self) -> Result<()> {
        self.write(&UndoFileLine::Undone(Timestamp::now()))
    }

    fn write(&mut self, line: &UndoFileLine) -> Result<()> {
        let text = serde_json::to_string(line).map_err(std::io::Error::from)? + "\n";
        self.file
            .write_all(text.as_bytes())
            .map_err(file_error("record undo progress in", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn truncated_undo_file_is_readable() {
        let dir = tempfile::tempdir().unwrap();
        let at: Timestamp = "2026-12-20T10:00:00.123Z".parse().unwrap();
        let header = UndoFileHeader {
            cluster: "a".into(),
            address: "https://a".into(),
            at,
        };
        let mut undo_file = UndoFileWriter {
            file: Some(create(dir.path(), at).unwrap()),
            sink: &|_| {},
        };
        undo_file.write(&UndoFileLine::Begun(header));
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}});
        undo_file.add(UndoRecord::new(None, &object));
        let paths = list_undo_files(dir.path()).unwrap();
        std::fs::OpenOptions::new()
            .append(true)
            .open(&paths[0])
            .unwrap()
            .write_all(b"{\"done\":{\"obj")
            .unwrap();
        let (header, record, undone) = read(&paths[0]).unwrap();
        assert_eq!((header.at, record.len(), undone), (at, 1, None));
        assert!(find(Some(&paths[0]), "b").is_err());
        assert!(find(Some(&paths[0]), "https://a").is_ok());
        let (path, ..) = find(Some(&paths[0]), "a").unwrap();
        let mut undoing = UndoProgress::open(&path).unwrap();
        undoing.record_undone(&record[0]).unwrap();
        assert!(read(&path).unwrap().1.is_empty());
        undoing.finish().unwrap();
        let again = find(Some(&paths[0]), "a").unwrap_err().to_string();
        assert!(again.contains("already undone"), "{again}");
        remove_old(
            dir.path(),
            at + RETENTION + SignedDuration::from_secs(1),
            &|_| {},
        );
        assert!(list_undo_files(dir.path()).unwrap().is_empty());
    }
}
