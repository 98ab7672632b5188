//! Plans how deleted objects come back, without an API server: which are created, changed or left out, and in which order.
//!
//! Two mistakes would undo the work or destroy data. The garbage collector deletes an object whose owner has another uid than the object says. And a
//! PersistentVolume that names the uid of a lost claim counts as released: with the policy `Delete`, its disk is deleted.
//!
//! - `id`: what names an object in every cluster.
//! - `left_out`: objects that controllers make again, or that must not come back.
//! - `requests`: objects that only ask for work, and would do it again.
//! - `metadata`: what belongs to the old life of an object.
//! - `kinds`: what single kinds need.
//! - `volumes`: what becomes of the data behind each claim; `disk`: whether two volumes have the same disk.
//! - `held`: workloads that wait for their data; `scalers`: what would start them.
//! - `operators`: custom resources whose operators would begin again on an empty volume.
//! - `restores`: databases that would begin from a backup again.
//! - `wishes`: what a person wants beside the objects.
//! - `order`: what others need comes first. `needs`: without what a workload does not start.
//! - `advice`: what a person should know beside an object.
//! - `existing`: what becomes of objects that exist.
//! - `merge`: gives them their old content, field by field.
//! - `sides`: fields for which it does not count who wrote them.
//! - `writers`: who wrote each field last.
//! - `ownership`: gives fields back to the tools that apply them.
//! - `services`: addresses and ports that others can have meanwhile.
//! - `named_volumes`: volumes that a person names.
//! - `managers`: programs that keep objects as their source says, and how to pause them.
//! - `item`: what happens to one object; `plan`: all of it together.
//! - `receipt`: what was done to an object; `undo`: gives it back what it had before.

mod advice;
mod build;
mod database_bootstrap;
mod dependencies;
mod disk;
mod existing;
mod field_managers;
mod field_precedence;
mod gitops;
mod item;
mod kinds;
mod merge;
mod metadata;
mod named_volumes;
mod object_id;
mod one_shot_requests;
mod operators;
mod options;
mod order;
mod ownership;
mod paused_workloads;
mod scalers;
mod services;
mod skipped;
#[cfg(test)]
mod tests;
mod undo;
mod undo_record;
mod volumes;

pub use build::{Plan, plan, without_old_life};
pub use dependencies::needs;
pub use existing::Overwriting;
pub use gitops::{Managed, managers};
pub use item::{Action, Item};
pub use kinds::account_patch;
pub use merge::{Kept, Merged};
pub use object_id::Id;
pub use options::Wishes;
pub use ownership::{given_back, with_old_writers};
pub use services::without_taken;
pub use undo::undone;
pub use undo_record::{Done, UndoConflict};
pub use volumes::{uses_claim, volumes_in_question};
