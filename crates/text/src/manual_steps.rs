//! Formats numbered steps for an administrator to follow.

/// A step, with commands that can be copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManualStep {
    /// What to do, and where.
    pub text: String,
    /// The commands to run, in order. May be empty.
    pub commands: Vec<String>,
}

impl ManualStep {
    #[must_use]
    pub fn new(text: &str, commands: &[&str]) -> Self {
        ManualStep {
            text: text.into(),
            commands: commands.iter().map(ToString::to_string).collect(),
        }
    }
}

/// Numbers the steps. Each command is on its own line, so that it can be copied.
#[must_use]
pub fn format_numbered(steps: &[ManualStep]) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, step) in (1..).zip(steps) {
        lines.push(format!("{number}. {}", step.text));
        lines.extend(step.commands.iter().map(|command| format!("   {command}")));
    }
    lines
}
