//! Defines how a recovery shows output and asks the user for decisions.

use crate::error::NotConfirmed;
use disk::progress::ProgressMonitor;
use kubernetes_objects::{PostRestoreConcern, VolumeAttachment};
use restore::recovery_options::ranking::RecoveryOption;

#[derive(Debug, Clone, Copy)]
pub enum ConsoleMessage<'s> {
    /// A one-line progress message.
    Step(&'s str),
    /// A problem that does not stop the operation.
    Warning(&'s str),
    /// An explanation of an automatic choice.
    Reason(&'s str),
    /// A multi-line summary of the outcome and the next steps.
    Result(&'s str),
    /// A restore plan, as name-value rows.
    Plan(&'s [[String; 2]]),
    /// The node's recovery options.
    Options(&'s [RecoveryOption]),
    /// Objects to review before the controllers resume.
    Concerns(&'s [PostRestoreConcern]),
    /// Volumes that the cluster believes to be attached to lost nodes.
    Attachments(&'s [VolumeAttachment]),
}

/// The user interface of a recovery, implemented by the terminal and by tests.
pub trait Console {
    fn show(&self, message: ConsoleMessage<'_>);

    /// Asks the user to confirm `prompt` with the name of this node's member, which guards against
    /// acting on the wrong node. On error, the caller must not change anything.
    fn confirm(&self, member: &str, prompt: &str) -> Result<(), NotConfirmed>;

    /// Asks the user to choose among `(name, description)` pairs, and returns the name.
    fn choose<'o>(
        &self,
        question: &str,
        options: &[(&'o str, String)],
    ) -> Result<&'o str, NotConfirmed>;

    fn progress(&self) -> Box<dyn ProgressMonitor + Send + Sync>;
}

impl dyn Console + '_ {
    pub fn report(&self, text: &str) {
        self.show(ConsoleMessage::Step(text));
    }

    pub fn warn(&self, text: &str) {
        self.show(ConsoleMessage::Warning(text));
    }

    pub fn print(&self, text: &str) {
        self.show(ConsoleMessage::Result(text));
    }
}
