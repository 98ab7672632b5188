//! Finds volumes that the restored data shows as attached to a lost node, which keeps other nodes
//! from attaching them.

use kubernetes_objects::VolumeAttachment;
use restore::read_volume_attachments;
use std::path::Path;

/// Returns the `VolumeAttachment`s whose node is in `lost` or has no `Node` object.
pub(crate) fn attached_to_lost_nodes(data: &Path, lost: &[String]) -> Vec<VolumeAttachment> {
    let mut all = read_volume_attachments(data);
    all.retain(|one| !one.node_is_known || lost.contains(&one.node));
    all
}
