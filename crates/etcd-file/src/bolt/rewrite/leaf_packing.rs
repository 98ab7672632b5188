//! Divides elements among leaves so that they take as little space as possible.
//!
//! A bbolt leaf either fits in one page or has at most four elements (etcd-io/bbolt: `splitTwo` in
//! `node.go`). Choosing the best of those layouts matters for etcd's quota: with one leaf each,
//! values slightly larger than a page would take a third more space than they did in etcd.

use super::page_encoder::{LeafElement, MAX_ELEMENTS};
use crate::bolt::meta::PAGE_HEADER_BYTES;
use crate::bolt::page::ELEMENT_BYTES;

const MAX_UNSPLIT_ELEMENTS: usize = 4;

/// Returns the elements of each leaf.
pub(super) fn pack_leaves(elements: &[LeafElement], page_size: usize) -> Vec<&[LeafElement]> {
    let mut offsets = vec![0];
    offsets.extend(elements.iter().scan(0, |total, element| {
        *total += element.bytes();
        Some(*total)
    }));
    let offset = |index: usize| offsets.get(index).copied().unwrap_or_default();
    // For each start, the least space that the rest takes, and where its first leaf then ends.
    let mut best = vec![(0, elements.len()); elements.len() + 1];
    let mut page_end = elements.len();
    for (start, first) in elements.iter().enumerate().rev() {
        let leaf_bytes = |end| PAGE_HEADER_BYTES + offset(end) - offset(start);
        while leaf_bytes(page_end) > page_size || page_end - start > MAX_ELEMENTS {
            page_end -= 1;
        }
        let branch_bytes = ELEMENT_BYTES as usize + first.key.len();
        let ends = page_end.max(start + 1)..=page_end.max(start + MAX_UNSPLIT_ELEMENTS);
        let choices = ends.rev().filter_map(|end| {
            let rest_bytes: usize = best.get(end)?.0;
            let bytes = leaf_bytes(end).next_multiple_of(page_size) + branch_bytes;
            Some((bytes + rest_bytes, end))
        });
        let choice = choices.min_by_key(|(bytes, _)| *bytes);
        if let (Some(choice), Some(slot)) = (choice, best.get_mut(start)) {
            *slot = choice;
        }
    }
    let (mut leaves, mut start) = (Vec::new(), 0);
    while let Some(&(_, end)) = best.get(start).filter(|(_, end)| *end > start) {
        leaves.extend(elements.get(start..end));
        start = end;
    }
    leaves
}
