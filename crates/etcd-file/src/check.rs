//! Checks a database's structure and content and summarizes it, all in one pass.
//!
//! A snapshot's SHA-256 is checked separately, because it needs file order, not tree order.

use crate::bolt::{self, Bolt, Meta, OpenError};
use crate::finding::{Finding, Findings};
use crate::mvcc::{Content, Noticed, Summary};
use crate::{Failure, Progress, ReadAhead, ReadAt, ScratchSource};

/// The source of a file, which determines how strictly its meta pages are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A snapshot with a trailer. The server wrote both meta pages for it, so both must be valid.
    Snapshot,
    /// A member's database or a copy of it. One meta page may be torn after a crash.
    Database,
}

/// The two meta pages and the free list.
const PAGES_BESIDE_TREES: u64 = 3;
const MAX_TXID: u64 = 1 << 62;

/// The result of a check.
#[derive(Debug, Clone)]
pub struct Checked {
    /// The newest valid meta. `None` if there is none or the file is truncated.
    pub meta: Option<Meta>,
    /// The high-water mark times the page size. `None` if `meta` is.
    pub logical_bytes: Option<u64>,
    /// Number of pages that the trees use, including overflow pages.
    pub tree_pages: u64,
    /// Structural problems.
    pub structure: Findings,
    /// Content problems. Unreliable if the structure has errors.
    pub content: Findings,
    /// Missing records, which mean that the file lost data or mixes two database states. Separate
    /// from `content` because the remaining data is intact. Unreliable if the structure has errors.
    pub missing: Findings,
    /// A summary of the content. `None` if the structure has errors.
    pub summary: Option<Summary>,
}

/// Checks a database, or a snapshot without its trailer. Corruption is reported as findings, not as
/// an error.
///
/// Uses at most about 16 MiB of memory for any file, and spills the rest to `scratch`.
pub fn check(
    file: &dyn ReadAt,
    origin: Origin,
    scratch: &dyn ScratchSource,
    progress: Progress<'_>,
) -> Result<Checked, Failure> {
    check_and_notice(file, origin, Noticed::default(), scratch, progress)
}

/// Like [`check`], but also captures the values of the keys in `noticed`.
pub fn check_and_notice(
    file: &dyn ReadAt,
    origin: Origin,
    noticed: Noticed,
    scratch: &dyn ScratchSource,
    progress: Progress<'_>,
) -> Result<Checked, Failure> {
    let mut checked = Checked {
        meta: None,
        logical_bytes: None,
        tree_pages: 0,
        structure: Findings::default(),
        content: Findings::default(),
        missing: Findings::default(),
        summary: None,
    };
    let file = ReadAhead::of(file).map_err(Failure::read(0))?;
    let bolt = match Bolt::open(&file) {
        Ok(bolt) => bolt,
        Err(OpenError::Failed(failure)) => return Err(failure),
        Err(error) => {
            checked.structure.push(Finding::error(error));
            return Ok(checked);
        }
    };
    checked.meta = Some(bolt.meta);
    checked.logical_bytes = Some(bolt.logical_bytes());
    judge_metas(&bolt, origin, &mut checked.structure);

    let mut content = Content::new(scratch, noticed);
    let report = bolt::check(&bolt, &mut content, &mut checked.structure, progress)?;
    checked.tree_pages = report.tree_pages;
    let (mut summary, findings, missing) = content.finish(&bolt)?;
    summary.in_use_bytes =
        (report.tree_pages + PAGES_BESIDE_TREES) * u64::from(bolt.meta.page_size);
    checked.content = findings;
    checked.missing = missing;
    checked.summary = (checked.structure.errors() == 0).then_some(summary);
    Ok(checked)
}

fn judge_metas(bolt: &Bolt<'_>, origin: Origin, findings: &mut Findings) {
    for (page, meta) in (0..).zip(bolt.metas) {
        let Err(problem) = meta else { continue };
        let offset_bytes = bolt.offset_of(page);
        let finding = Finding::error(format!(
            "invalid meta page: {problem}; falling back to the other meta page (transaction {})",
            bolt.meta.txid
        ))
        .on_page(page, offset_bytes);
        findings.push(match origin {
            Origin::Snapshot => finding,
            Origin::Database => finding.as_warning(),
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
    if origin == Origin::Snapshot && extra_bytes > 0 {
        let finding = Finding::error(format!(
            "{extra_bytes} trailing bytes past the high-water mark {}; etcd ignores them",
            bolt.meta.high_water_mark
        ));
        findings.push(finding.as_warning().at_offset(bolt.logical_bytes()));
    }
}
