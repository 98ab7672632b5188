//! Selects and formats raw keys, for etcd without Kubernetes. Keys and values may contain
//! arbitrary bytes.

use crate::cli::backup_source::{Changes, ResolvedSource, SourceArgs};
use crate::cli::output;
use crate::commands::objects::object_output::warning_printer;
use crate::commands::objects::selector_args::PointInTimeArgs;
use anyhow::bail;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use queries::PointInTime;
use queries::raw_keys::{KeyRange, PastKeyspace};
use state_view::RequestedPoint;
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

pub(crate) fn key_range(args: &[impl AsRef<OsStr>], is_prefix: bool) -> anyhow::Result<KeyRange> {
    let [key] = args else {
        bail!("--raw takes exactly one key; add --prefix to select all keys that start with it");
    };
    let start = key.as_ref().as_encoded_bytes().to_vec();
    Ok(KeyRange { start, is_prefix })
}

pub(super) fn describe_key_range(keys: &KeyRange) -> String {
    if keys.is_prefix {
        format!("with the prefix {}", escape_bytes(&keys.start))
    } else {
        format!("named {}", escape_bytes(&keys.start))
    }
}

pub(crate) fn parse_point_in_time(args: &PointInTimeArgs) -> anyhow::Result<RequestedPoint> {
    Ok(match args.point_in_time()? {
        PointInTime::BeforeDeletion => bail!(
            "`before-deletion` is supported only for Kubernetes objects, not raw keys. Run \
             `etcd-lifeboat history --raw KEY` to find the revision that deleted the key, then \
             pass the preceding revision to --at-revision"
        ),
        PointInTime::Time(time) => RequestedPoint::Time(time),
        PointInTime::Revision(revision) => RequestedPoint::Revision(revision),
        PointInTime::Newest => RequestedPoint::Newest,
    })
}

/// Reads the snapshot that `from` names, or else the backups and the change log in `root`. A
/// downloaded backup is removed when the returned `ResolvedSource` is dropped.
pub(super) fn open_key_state(
    keys: &KeyRange,
    point: RequestedPoint,
    root: &Path,
    from: Option<(&OsStr, &SourceArgs, Changes)>,
) -> anyhow::Result<(PastKeyspace, Option<ResolvedSource>)> {
    let Some((from, source, changes)) = from else {
        let state = PastKeyspace::from_directory(root, keys, point, &warning_printer())?;
        return Ok((state, None));
    };
    let (source, dir) = source.resolve_history(from, root, changes)?;
    let state = match dir {
        Some(dir) => PastKeyspace::from_directory(&dir, keys, point, &warning_printer())?,
        None if point != RequestedPoint::Newest => bail!(queries::QueryError::TimeInSnapshot),
        None => PastKeyspace::from_snapshot(&source.selected.path, &warning_printer())?,
    };
    Ok((state, Some(source)))
}

/// Escapes bytes as a single line that is safe to print to a terminal.
pub(crate) fn escape_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => output::one_line(text),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

/// Encodes bytes as in the JSON output of `etcdctl`.
pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}
