//! Prints the demo, and records it for the picture in the README.

use anstream::adapter::strip_str;
use anstyle::{AnsiColor, Style};
use std::cell::RefCell;

const HEADING: Style = AnsiColor::BrightCyan.on_default().bold();
const COMMAND: Style = Style::new().bold();
/// Longer lines are cut off unless the demo is verbose.
const MAX_WIDTH: usize = 120;

pub(super) struct Transcript {
    pub(super) is_verbose: bool,
    /// With ANSI styles, which are stripped when standard output is not a terminal.
    text: RefCell<String>,
}

impl Transcript {
    pub(super) fn new(is_verbose: bool) -> Self {
        let text = RefCell::default();
        Transcript { is_verbose, text }
    }

    pub(super) fn heading(&self, heading: &str) {
        if !self.text.borrow().is_empty() {
            self.line("");
        }
        self.line(&format!("{HEADING}{heading}{HEADING:#}"));
    }

    pub(super) fn command(&self, node: &str, command: &str) {
        self.line(&format!("{COMMAND}{node}$ {command}{COMMAND:#}"));
    }

    pub(super) fn output(&self, output: &str) {
        let lines = output.lines().filter(|line| !line.is_empty());
        for line in lines {
            let width = strip_str(line).to_string().chars().count();
            if self.is_verbose || width <= MAX_WIDTH {
                self.line(line);
            } else {
                let kept = line.chars().count() - (width - MAX_WIDTH) - 1;
                self.line(&(line.chars().take(kept).collect::<String>() + "…"));
            }
        }
    }

    fn line(&self, line: &str) {
        anstream::println!("{line}");
        *self.text.borrow_mut() += &format!("{line}\n");
    }

    pub(super) fn text(&self) -> String {
        self.text.borrow().clone()
    }

    pub(super) fn svg(&self) -> String {
        let terminal = anstyle_svg::Term::new().palette(anstyle_svg::WIN10_CONSOLE);
        terminal.render_svg(self.text().trim_end())
    }
}
