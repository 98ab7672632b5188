//! Prompts the user for confirmations and choices.
//!
//! Prompts ask for the member name, because kubeadm names every cluster `kubernetes`.

use super::output;
use anyhow::{Context, bail};
use std::io::{IsTerminal, Write};

/// Asks for confirmation unless it was given in advance.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmation {
    /// Set by `--yes`.
    pub(crate) is_given: bool,
}

impl Confirmation {
    /// Requires the user to type the local member's name, to guard against using the wrong node.
    pub(crate) fn confirm_member(self, member: &str, message: &str) -> anyhow::Result<()> {
        self.confirm_word("the name of this member", member, message)
    }

    /// Requires the user to type `word`, which the prompt describes as `label`.
    pub(crate) fn confirm_word(self, label: &str, word: &str, message: &str) -> anyhow::Result<()> {
        if self.is_given {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            bail!(
                "confirmation required; run this command in a terminal or pass --yes to \
                 proceed:\n{message}"
            );
        }
        eprint!("\n{message}\nType {label} ({word}) to continue: ");
        if read_answer()?.trim() != word {
            bail!("aborted: input did not match {word}; no changes were made");
        }
        Ok(())
    }
}

/// Asks the user to choose an option and returns its name. Without a terminal, picks the first and
/// lists the others in a warning.
pub(crate) fn choose<'o>(question: &str, options: &[(&'o str, String)]) -> anyhow::Result<&'o str> {
    let (first, others) = options.split_first().context("nothing to choose from")?;
    let text = |(name, text): &(&str, String)| output::one_line(&format!("{name}: {text}"));
    if !is_interactive() {
        let others: Vec<_> = others.iter().map(text).collect();
        let other = if others.len() > 1 {
            "a different backup"
        } else {
            "the other backup"
        };
        output::note(&format!(
            "warning: {question}\nDefaulting to {}.\nTo use {other}, specify it by name:\n  {}",
            text(first),
            others.join("\n  ")
        ));
        return Ok(first.0);
    }
    let texts: Vec<_> = options.iter().map(text).collect();
    Ok(options
        .get(choose_by_number(question, &texts)?)
        .unwrap_or(first)
        .0)
}

pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Prompts until the user chooses an option, and returns its index.
pub(crate) fn choose_by_number(question: &str, options: &[String]) -> anyhow::Result<usize> {
    choose_or_default(question, options, None)
}

/// Like [`choose_by_number`], but an empty answer selects the index `default`, if there is one.
pub(crate) fn choose_or_default(
    question: &str,
    options: &[String],
    default: Option<usize>,
) -> anyhow::Result<usize> {
    let hint = default.map_or_else(String::new, |index| format!(" [{}]", index + 1));
    loop {
        eprintln!("\n{question}");
        for (number, option) in (1..).zip(options) {
            eprintln!("  {number}  {option}");
        }
        eprint!("Enter a number{hint}: ");
        let line = read_answer()?;
        if line.is_empty() {
            bail!("aborted: nothing was selected; no changes were made");
        }
        if let (Some(default), "") = (default, line.trim()) {
            return Ok(default);
        }
        let number = line.trim().parse::<usize>().ok();
        if let Some(number) = number.filter(|number| (1..=options.len()).contains(number)) {
            return Ok(number - 1);
        }
    }
}

/// Asks a question whose default answer is no. Without a terminal, that is the answer.
pub(crate) fn ask_yes_or_no(question: &str) -> bool {
    if !is_interactive() {
        return false;
    }
    eprint!("{question} [y/N] ");
    read_answer().is_ok_and(|answer| ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Returns the next line of input, which is empty only at the end of the input.
fn read_answer() -> anyhow::Result<String> {
    let flushed = std::io::stderr().flush();
    flushed.context("cannot display the prompt")?;
    let mut line = String::new();
    let read = std::io::stdin().read_line(&mut line);
    read.context("cannot read from standard input")?;
    Ok(line)
}

/// Prints a timestamped progress line to standard error.
pub(crate) fn report_step(text: &str) {
    let now = jiff::Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC);
    let text = output::one_line(text);
    let _ = writeln!(
        std::io::stderr().lock(),
        "{}  {text}",
        now.strftime("%H:%M:%S")
    );
}
