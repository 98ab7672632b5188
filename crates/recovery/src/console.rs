//! The person who restores: sees what happens, and decides. A terminal, or a test, takes this part.

use crate::error::NotConfirmed;
use disk::progress::Monitor;
use kubernetes_objects::{Concern, VolumeAttachment};
use restore::options::ranking::RecoveryOption;

/// What a person reads.
#[derive(Debug, Clone, Copy)]
pub enum Shown<'s> {
    /// What happens now, in one line.
    Step(&'s str),
    /// Why a choice was made.
    Reason(&'s str),
    /// What was done, and what comes next, in lines.
    Result(&'s str),
    /// What a restore will do, as names and values.
    Plan(&'s [[String; 2]]),
    /// What this node can restore from.
    Options(&'s [RecoveryOption]),
    /// What to look at before controllers go on.
    Concerns(&'s [Concern]),
    /// Volumes that the cluster believes to be attached to lost nodes.
    Attachments(&'s [VolumeAttachment]),
}

/// The person who restores.
pub trait Console {
    /// Shows something.
    fn show(&self, what: Shown<'_>);

    /// Lets the person confirm `what`, with the name of this node's member, so that nothing happens on the wrong node.
    ///
    /// # Errors
    /// The person did not, or cannot be asked. Nothing may be changed then.
    fn confirm(&self, member: &str, what: &str) -> Result<(), NotConfirmed>;

    /// Lets the person choose one of several, by their names and what they are. Returns the name.
    ///
    /// # Errors
    /// The person did not choose.
    fn choose<'o>(
        &self,
        question: &str,
        options: &[(&'o str, String)],
    ) -> Result<&'o str, NotConfirmed>;

    /// Shows the progress of long work.
    fn progress(&self) -> Box<dyn Monitor + Send + Sync>;
}

impl dyn Console + '_ {
    pub fn report(&self, text: &str) {
        self.show(Shown::Step(text));
    }

    pub fn print(&self, text: &str) {
        self.show(Shown::Result(text));
    }
}
