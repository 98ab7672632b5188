//! Records finished operations in the node's logbook, on a best-effort basis.

use crate::console::Console;
use crate::journal::{Journal, Operation};
use crate::node::Node;
use repository::logbook::Event;
use repository::logbook::event::{Restore, short};
use repository::logbook::file::note_in;

/// Records that an operation finished or was rolled back.
pub(super) fn log(node: &Node, journal: &Journal, undone: bool, console: &dyn Console) {
    let operation = match journal.operation {
        Operation::Restore => "cluster-restore",
        Operation::RestoreFromDisk => "cluster-restore-from-disk",
        Operation::StandDown => "stand-down",
        Operation::Join => "join",
    };
    let event = Event::Restore(Restore {
        operation: operation.into(),
        undone,
        from: journal.backup.as_deref().map(short),
        revision: journal.revision,
        data_dir: None,
    });
    if let Some(problem) = note_in(&node.backup_path, event) {
        console.report(&format!("warning: {problem}"));
    }
}
