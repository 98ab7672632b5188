//! Converts the flags for raw keys into a key range and a point in time.

use super::text::shown;
use crate::cli::source::{Source, SourceArgs};
use crate::commands::objects::print::warnings;
use crate::commands::objects::which::WhenArgs;
use anyhow::{bail, ensure};
use history::state_view::When;
use queries::PointInTime;
use queries::raw::{KeyRange, KeyState};
use std::ffi::OsStr;
use std::path::Path;

#[derive(Debug, Clone, Copy, clap::Args)]
#[command(next_help_heading = "Raw keys")]
pub(crate) struct RawArgs {
    /// Treat the argument as an etcd key instead of a Kubernetes object
    #[arg(long)]
    pub(crate) raw: bool,
    /// With --raw, select all keys that start with the argument
    #[arg(long, requires = "raw")]
    pub(crate) prefix: bool,
}

pub(crate) fn key_range(words: &[impl AsRef<OsStr>], is_prefix: bool) -> anyhow::Result<KeyRange> {
    let [key] = words else {
        bail!("--raw takes exactly one key; add --prefix to select all keys that start with it");
    };
    let start = key.as_ref().as_encoded_bytes().to_vec();
    Ok(KeyRange { start, is_prefix })
}

pub(super) fn described(keys: &KeyRange) -> String {
    match keys.is_prefix {
        true => format!("with the prefix {}", shown(&keys.start)),
        false => format!("named {}", shown(&keys.start)),
    }
}

pub(crate) fn when_of(args: &WhenArgs) -> anyhow::Result<When> {
    Ok(match args.point_in_time()? {
        PointInTime::BeforeDeletion => bail!(
            "`before-deletion` is supported only for Kubernetes objects, not raw keys. Run \
             `etcd-lifeboat history --raw KEY` to find the revision that deleted the key, then \
             pass the preceding revision to --at-revision"
        ),
        PointInTime::Time(time) => When::Time(time),
        PointInTime::Revision(revision) => When::Revision(revision),
        PointInTime::Newest => When::Newest,
    })
}

/// Reads the snapshot that `from` names, or else the backups and the change log in `root`. A
/// downloaded backup is removed when the returned `Source` is dropped.
pub(super) fn open(
    keys: &KeyRange,
    when: When,
    root: &Path,
    from: Option<(&OsStr, &SourceArgs)>,
) -> anyhow::Result<(KeyState, Option<Source>)> {
    let Some((from, source)) = from else {
        return Ok((
            KeyState::from_directory(root, keys, when, &warnings())?,
            None,
        ));
    };
    ensure!(
        when == When::Newest,
        "--at and --at-revision cannot be used with --from: a backup or snapshot contains a \
         single point in time"
    );
    let source = source.find(from, root, &std::env::temp_dir())?;
    let state = KeyState::from_snapshot(&source.chosen.path, &warnings())?;
    Ok((state, Some(source)))
}
