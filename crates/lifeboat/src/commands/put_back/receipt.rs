//! The receipt of a run: what it did to each object, on the machine of the person who ran it. `--undo` goes back by it.
//!
//! It has no content of objects, which can be secret: that comes from the change log.

use crate::cli::output;
use anyhow::{Context, bail, ensure};
use disk::regular_file::read_small;
use jiff::{SignedDuration, Timestamp};
use object_restore::plan::Done;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const ENDING: &str = "jsonl";
/// A run with a hundred thousand objects.
const MAX_BYTES: u64 = 256 << 20;
/// The change log reaches back a week. Without it, a receipt is of no use.
const KEPT: SignedDuration = SignedDuration::from_hours(8 * 24);

/// A line of the file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Line {
    Begun(Begun),
    Done(Done),
    /// An object that `--undo` has taken back.
    Back(Value),
    /// All of them.
    Undone(Timestamp),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Begun {
    /// The uid of `kube-system`, or the address for people who may not read it.
    pub(super) cluster: String,
    /// Who undoes it may have fewer rights.
    #[serde(default)]
    pub(super) address: String,
    pub(super) at: Timestamp,
}

impl Begun {
    fn is_of(&self, cluster: &str) -> bool {
        [&self.cluster, &self.address].contains(&&cluster.to_string())
    }
}

/// The file while it is written.
pub(super) struct Receipt {
    file: Option<File>,
}

impl Receipt {
    /// Begins one. Who brings a lost namespace back does not wait for a full disk at home: then there is only a warning.
    pub(super) fn begin(begun: Begun) -> Self {
        let at = begun.at;
        let file = dir().and_then(|dir| {
            remove_old(&dir, at);
            create(&dir, at)
        });
        let mut receipt = Receipt {
            file: file.map_err(|problem| warn(&problem)).ok(),
        };
        receipt.write(&Line::Begun(begun));
        receipt
    }

    pub(super) fn add(&mut self, done: Done) {
        if done.has_changed() {
            self.write(&Line::Done(done));
        }
    }

    fn write(&mut self, line: &Line) {
        let Some(file) = &mut self.file else { return };
        let text = serde_json::to_string(line).unwrap_or_default() + "\n";
        if let Err(error) = file.write_all(text.as_bytes()) {
            warn(&error.into());
            self.file = None;
        }
    }

    pub(super) fn is_kept(&self) -> bool {
        self.file.is_some()
    }
}

fn warn(problem: &anyhow::Error) {
    output::note(&format!(
        "warning: cannot save the undo file, so this restore cannot be reverted with --undo: {}",
        output::with_causes(problem)
    ));
}

/// As the XDG Base Directory Specification says.
fn dir() -> anyhow::Result<PathBuf> {
    let set = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let state = set("XDG_STATE_HOME").filter(|dir| dir.is_absolute());
    let state = state.or_else(|| Some(set("HOME")?.join(".local/state")));
    let state = state.context("HOME is not set")?;
    Ok(state.join("etcd-lifeboat/put-back"))
}

fn create(dir: &Path, at: Timestamp) -> anyhow::Result<File> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.with_context(|| format!("cannot create {}", dir.display()))?;
    let name = at.strftime("%Y-%m-%d_%H%M%S.%3f");
    let path = dir.join(format!("{name}.{ENDING}"));
    let mut options = OpenOptions::new();
    let file = options.append(true).create_new(true).mode(0o600);
    let file = file.open(&path);
    file.with_context(|| format!("cannot create {}", path.display()))
}

fn remove_old(dir: &Path, now: Timestamp) {
    for path in all(dir).unwrap_or_default() {
        let is_old = read(&path).is_ok_and(|(begun, ..)| now.duration_since(begun.at) > KEPT);
        if is_old && let Err(error) = std::fs::remove_file(&path) {
            output::note(&format!("cannot remove {}: {error}", path.display()));
        }
    }
}

/// All receipts, the newest first.
fn all(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", dir.display()))?,
    };
    let mut all = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == ENDING) {
            all.push(path);
        }
    }
    all.sort();
    all.reverse();
    Ok(all)
}

/// What a run did, in its order, as far as it was not taken back, and when all of it was.
type Content = (Begun, Vec<Done>, Option<Timestamp>);

fn read(path: &Path) -> anyhow::Result<Content> {
    let content = read_small(path, MAX_BYTES);
    let content = content.with_context(|| format!("cannot read {}", path.display()))?;
    let lines = content.split(|byte| *byte == b'\n');
    // A run that was killed can have left half a line.
    let mut lines = lines.filter_map(|line| serde_json::from_slice::<Line>(line).ok());
    let Some(Line::Begun(begun)) = lines.next() else {
        bail!("{} is not a valid undo file", path.display());
    };
    let (mut all, mut undone) = (Vec::new(), None);
    for line in lines {
        match line {
            Line::Done(done) => all.push(done),
            Line::Back(object) => all.retain(|done: &Done| done.object != object),
            Line::Undone(at) => undone = Some(at),
            Line::Begun(_) => {}
        }
    }
    Ok((begun, all, undone))
}

/// The receipt that a person names, or the newest one of this cluster.
pub(super) fn find(
    named: Option<&Path>,
    cluster: &str,
) -> anyhow::Result<(PathBuf, Begun, Vec<Done>)> {
    let found = match named {
        Some(path) => Some((path.to_path_buf(), read(path)?)),
        None => newest_of(&dir()?, cluster)?,
    };
    let (path, (begun, done, undone)) = found
        .context("nothing to undo: no undo file for this cluster was found on this machine")?;
    let shown = path.display();
    ensure!(
        begun.is_of(cluster),
        "undo file {shown} belongs to a different cluster; select that cluster with --context"
    );
    if let Some(at) = undone {
        let at = text::time::local(at);
        match named {
            Some(_) => bail!("this restore was already undone at {at}"),
            None => bail!(
                "the last restore was already undone at {at}. To undo an earlier restore, \
                 specify its undo file with --undo=FILE (look in the same directory as {shown})"
            ),
        }
    }
    Ok((path, begun, done))
}

/// One that cannot be read could be the newest of this cluster. An older one in its place would undo something else.
fn newest_of(dir: &Path, cluster: &str) -> anyhow::Result<Option<(PathBuf, Content)>> {
    for path in all(dir)? {
        let content = read(&path)
            .context("cannot identify the last restore (specify an undo file with --undo=FILE)")?;
        let (begun, done, undone) = &content;
        if begun.is_of(cluster) && (undone.is_some() || !done.is_empty()) {
            return Ok(Some((path, content)));
        }
    }
    Ok(None)
}

/// Notes what was taken back, so that the next `--undo` neither repeats it nor goes on with an older run.
pub(super) struct Undoing {
    file: File,
    path: PathBuf,
}

impl Undoing {
    pub(super) fn begin(path: &Path) -> anyhow::Result<Self> {
        let file = OpenOptions::new().append(true).open(path);
        let mut file = file.with_context(|| format!("cannot write to {}", path.display()))?;
        // After half a line of a run that was killed.
        file.write_all(b"\n")?;
        let path = path.to_path_buf();
        Ok(Undoing { file, path })
    }

    pub(super) fn is_back(&mut self, done: &Done) -> anyhow::Result<()> {
        self.write(&Line::Back(done.object.clone()))
    }

    pub(super) fn end(mut self) -> anyhow::Result<()> {
        self.write(&Line::Undone(Timestamp::now()))
    }

    fn write(&mut self, line: &Line) -> anyhow::Result<()> {
        let text = serde_json::to_string(line)? + "\n";
        self.file
            .write_all(text.as_bytes())
            .with_context(|| format!("cannot record undo progress in {}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_receipt_is_read_also_after_a_run_that_was_killed() {
        let dir = tempfile::tempdir().unwrap();
        let at: Timestamp = "2026-12-20T10:00:00.123Z".parse().unwrap();
        let begun = Begun {
            cluster: "a".into(),
            address: "https://a".into(),
            at,
        };
        let mut receipt = Receipt {
            file: Some(create(dir.path(), at).unwrap()),
        };
        receipt.write(&Line::Begun(begun));
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "web"}});
        receipt.add(Done::of(None, &object));
        let paths = all(dir.path()).unwrap();
        std::fs::OpenOptions::new()
            .append(true)
            .open(&paths[0])
            .unwrap()
            .write_all(b"{\"done\":{\"obj")
            .unwrap();
        let (begun, done, undone) = read(&paths[0]).unwrap();
        assert_eq!((begun.at, done.len(), undone), (at, 1, None));
        assert!(find(Some(&paths[0]), "b").is_err());
        assert!(find(Some(&paths[0]), "https://a").is_ok());
        let (path, ..) = find(Some(&paths[0]), "a").unwrap();
        let mut undoing = Undoing::begin(&path).unwrap();
        undoing.is_back(&done[0]).unwrap();
        assert!(read(&path).unwrap().1.is_empty());
        undoing.end().unwrap();
        let again = find(Some(&paths[0]), "a").unwrap_err().to_string();
        assert!(again.contains("already undone"), "{again}");
        remove_old(dir.path(), at + KEPT + SignedDuration::from_secs(1));
        assert!(all(dir.path()).unwrap().is_empty());
    }
}
