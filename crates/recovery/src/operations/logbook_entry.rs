//! Records finished operations in the node's logbook, on a best-effort basis.

use crate::console::Console;
use crate::journal::{Journal, RecoveryOperation};
use crate::local_node::LocalNode;
use repository::logbook::LogbookEvent;
use repository::logbook::event::{RestoreEvent, truncate_problem};
use repository::logbook::file::record_event;

pub(super) fn log_operation(
    node: &LocalNode,
    journal: &Journal,
    undone: bool,
    console: &dyn Console,
) {
    let operation = match journal.operation {
        RecoveryOperation::Restore => "cluster-restore",
        RecoveryOperation::RestoreFromDisk => "cluster-restore-from-disk",
        RecoveryOperation::StandDown => "stand-down",
        RecoveryOperation::Join => "join",
    };
    let event = LogbookEvent::Restore(RestoreEvent {
        operation: operation.into(),
        undone,
        from: journal.backup.as_deref().map(truncate_problem),
        revision: journal.revision,
        data_dir: None,
    });
    if let Some(problem) = record_event(&node.backup_path, event) {
        console.report(&format!("warning: {problem}"));
    }
}
