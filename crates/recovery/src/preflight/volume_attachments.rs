//! Volumes that a restored cluster believes to be attached to a node that is lost: no other node gets them.

use kubernetes_objects::VolumeAttachment;
use restore::attachments_in;
use std::path::Path;

/// The `VolumeAttachment`s in the data of a restore whose node is one of `lost`, or has no `Node`.
pub(crate) fn of_lost_nodes(data: &Path, lost: &[String]) -> Vec<VolumeAttachment> {
    let mut all = attachments_in(data);
    all.retain(|one| !one.node_is_known || lost.contains(&one.node));
    all
}
