//! Checks a database's structure and content and summarizes it, all in one pass.
//!
//! A snapshot's SHA-256 is checked separately, because it needs file order, not tree order.

use crate::bolt::{self, BoltFile, BoltOpenError, MetaPage};
use crate::finding::{Finding, Findings};
use crate::mvcc::{CapturedKeyValues, ContentChecker, ContentSummary};
use crate::{FileAccessError, ProgressCallback, ReadAhead, ReadAt, ScratchFileFactory};

/// The source of a file, which determines how strictly its meta pages are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseFileKind {
    /// A snapshot with a trailer. The server wrote both meta pages for it, so both must be valid.
    Snapshot,
    /// A member's database or a copy of it. One meta page may be torn after a crash.
    Database,
}

/// The two meta pages and the free list.
const NON_TREE_PAGES: u64 = 3;
const MAX_TXID: u64 = 1 << 62;

#[derive(Debug, Clone, Default)]
pub struct CheckReport {
    /// The newest valid meta. `None` if there is none or the file is truncated.
    pub meta: Option<MetaPage>,
    /// The high-water mark times the page size. `None` if `meta` is.
    pub logical_bytes: Option<u64>,
    /// Number of pages that the trees use, including overflow pages.
    pub tree_pages: u64,
    pub used_pages: bolt::Bitmap,
    pub structure: Findings,
    /// Content problems. Unreliable if the structure has errors.
    pub content: Findings,
    /// Missing records, which mean that the file lost data or mixes two database states. Separate
    /// from `content` because the remaining data is intact. Unreliable if the structure has errors.
    pub missing: Findings,
    /// A summary of the content. `None` if the structure has errors.
    pub summary: Option<ContentSummary>,
}

/// Checks a database, or a snapshot without its trailer. Corruption is reported as findings, not as
/// an error.
///
/// Uses at most about 16 MiB of memory for any file, and spills the rest to `scratch`.
pub fn check(
    file: &dyn ReadAt,
    origin: DatabaseFileKind,
    scratch: &dyn ScratchFileFactory,
    progress: ProgressCallback<'_>,
) -> Result<CheckReport, FileAccessError> {
    let nothing = CapturedKeyValues::default();
    check_and_capture(file, origin, nothing, scratch, progress)
}

/// Like [`check`], but also captures the values of the keys in `captured`.
pub fn check_and_capture(
    file: &dyn ReadAt,
    origin: DatabaseFileKind,
    captured: CapturedKeyValues,
    scratch: &dyn ScratchFileFactory,
    progress: ProgressCallback<'_>,
) -> Result<CheckReport, FileAccessError> {
    let mut checked = CheckReport::default();
    let file = ReadAhead::new(file).map_err(FileAccessError::read(0))?;
    let bolt = match BoltFile::open(&file) {
        Ok(bolt) => bolt,
        Err(BoltOpenError::Failed(failure)) => return Err(failure),
        Err(error) => {
            checked.structure.push(Finding::error(error));
            return Ok(checked);
        }
    };
    checked.meta = Some(bolt.meta);
    checked.logical_bytes = Some(bolt.logical_bytes());
    check_metas(&bolt, origin, &mut checked.structure);

    let mut content = ContentChecker::new(scratch, captured);
    let (tree_pages, used_pages) =
        bolt::check(&bolt, &mut content, &mut checked.structure, progress)?;
    checked.tree_pages = tree_pages;
    checked.used_pages = used_pages;
    let (mut summary, findings, missing) = content.finish(&bolt)?;
    summary.in_use_bytes = (tree_pages + NON_TREE_PAGES) * u64::from(bolt.meta.page_size);
    checked.content = findings;
    checked.missing = missing;
    checked.summary = (checked.structure.errors() == 0).then_some(summary);
    Ok(checked)
}

fn check_metas(bolt: &BoltFile<'_>, origin: DatabaseFileKind, findings: &mut Findings) {
    for (page, meta) in (0..).zip(bolt.metas) {
        let Err(problem) = meta else { continue };
        let problem = format!(
            "invalid meta page: {problem}; falling back to the other meta page (transaction {})",
            bolt.meta.txid
        );
        let finding = bolt.damage(page, problem);
        findings.push(match origin {
            DatabaseFileKind::Snapshot => finding,
            DatabaseFileKind::Database => finding.as_warning(),
        });
    }
    // When the ID wraps around to 0, bbolt frees pages that are in use.
    if bolt.meta.txid > MAX_TXID {
        findings.push(Finding::error(format!(
            "transaction ID {} is implausibly high",
            bolt.meta.txid
        )));
    }
    let extra_bytes = bolt.size_bytes.saturating_sub(bolt.logical_bytes());
    if origin == DatabaseFileKind::Snapshot && extra_bytes > 0 {
        let finding = Finding::warning(format!(
            "{extra_bytes} trailing bytes past the high-water mark (page {}); etcd ignores them",
            bolt.meta.high_water_mark
        ));
        findings.push(finding.at_offset(bolt.logical_bytes()));
    }
}
