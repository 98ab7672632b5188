//! Reads the right edge of a tree: the branches from its root to its last leaf.

use super::error::{MAX_IN_MEMORY_BYTES, RewriteError};
use super::page_encoder::BranchElement;
use crate::bolt::page::{Page, PageError};
use crate::bolt::{BoltFile, CursorError};

/// The children of each branch, lowest level first, and the last key.
type Edge = (Vec<Vec<BranchElement>>, Option<Vec<u8>>);

/// Returns the children of the rightmost branches that an append reuses, and the last key.
pub(super) fn reusable_edge(bolt: &BoltFile<'_>, root: u64) -> Result<Edge, RewriteError> {
    let (mut levels, mut page) = right_edge(bolt, root)?;
    levels.reverse();
    // New keys must also sort after every branch key, or lookups would miss them.
    let mut last = None;
    for children in &mut levels {
        last = last.max(children.pop().map(|child| child.key));
    }
    let Some(last_element) = page.count.checked_sub(1) else {
        // Drop an empty last leaf.
        return Ok((levels, last));
    };
    let leaf = BranchElement {
        key: key(bolt, &mut page, 0)?,
        page: page.id,
    };
    match levels.first_mut() {
        Some(lowest) => lowest.push(leaf),
        None => levels.push(vec![leaf]),
    }
    Ok((levels, last.max(Some(key(bolt, &mut page, last_element)?))))
}

/// Returns the last key of a tree, or `None` if its last leaf is empty.
pub(super) fn last_key(bolt: &BoltFile<'_>, root: u64) -> Result<Option<Vec<u8>>, RewriteError> {
    let (_, mut page) = right_edge(bolt, root)?;
    let last = page.count.checked_sub(1);
    last.map(|last| key(bolt, &mut page, last)).transpose()
}

/// Returns the children of the rightmost branches from the root down, and the last leaf.
fn right_edge(
    bolt: &BoltFile<'_>,
    root: u64,
) -> Result<(Vec<Vec<BranchElement>>, Page), RewriteError> {
    let mut branches = Vec::new();
    let mut page = Page::default();
    let mut id = root;
    loop {
        load(bolt, &mut page, id, branches.len())?;
        if !page.is_branch {
            return Ok((branches, page));
        }
        let children = children(bolt, &mut page)?;
        // `load` rejects a branch without children.
        id = children.last().map_or(0, |last| last.page);
        branches.push(children);
    }
}

fn load(bolt: &BoltFile<'_>, page: &mut Page, id: u64, depth: usize) -> Result<(), RewriteError> {
    bolt.check_reference(id, depth)
        .and_then(|()| page.load(bolt, id))
        .map_err(|error| page_error(bolt, id, error))
}

fn page_error(bolt: &BoltFile<'_>, id: u64, error: PageError) -> RewriteError {
    CursorError::from_page_error(id, bolt.page_offset(id), error).into()
}

fn children(bolt: &BoltFile<'_>, page: &mut Page) -> Result<Vec<BranchElement>, RewriteError> {
    if page.end - page.start > MAX_IN_MEMORY_BYTES {
        return Err(RewriteError::TooLarge {
            what: format!("page {}", page.id),
        });
    }
    (0..page.count)
        .map(|index| {
            let element = page
                .element(bolt, index)
                .map_err(|error| page_error(bolt, page.id, error))?;
            Ok(BranchElement {
                key: key(bolt, page, index)?,
                page: element.child,
            })
        })
        .collect()
}

fn key(bolt: &BoltFile<'_>, page: &mut Page, index: u64) -> Result<Vec<u8>, RewriteError> {
    let id = page.id;
    let damaged = |error| page_error(bolt, id, error);
    let element = page.element(bolt, index).map_err(damaged)?;
    let (key, _) = page.key_and_value(bolt, &element).map_err(damaged)?;
    Ok(key.to_vec())
}
