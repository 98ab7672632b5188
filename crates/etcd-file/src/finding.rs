//! Collects the problems that a check finds, with their locations.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Unusual, but etcd reads the file without losing data, so it is accepted.
    Warning,
    /// The file is corrupt and must not be used as a backup.
    Error,
}

/// A problem in a file, with its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Whether the file is corrupt or merely unusual.
    pub severity: Severity,
    pub page: Option<u64>,
    pub offset_bytes: Option<u64>,
    /// The affected bucket, if any, truncated and escaped.
    pub bucket: Option<String>,
    /// What was expected and what was found.
    pub problem: String,
}

impl Finding {
    /// Creates an error finding without a location.
    pub fn error(problem: impl fmt::Display) -> Self {
        Finding {
            severity: Severity::Error,
            page: None,
            offset_bytes: None,
            bucket: None,
            problem: problem.to_string(),
        }
    }

    /// Creates a warning without a location.
    pub(crate) fn warning(problem: impl fmt::Display) -> Self {
        Self::error(problem).as_warning()
    }

    #[must_use]
    pub fn as_warning(mut self) -> Self {
        self.severity = Severity::Warning;
        self
    }

    #[must_use]
    pub fn on_page(mut self, page: u64, offset_bytes: u64) -> Self {
        self.page = Some(page);
        self.offset_bytes = Some(offset_bytes);
        self
    }

    #[must_use]
    pub fn at_offset(mut self, offset_bytes: u64) -> Self {
        self.offset_bytes = Some(offset_bytes);
        self
    }

    /// Sets the bucket name, truncated and escaped.
    #[must_use]
    pub fn in_bucket(mut self, name: &[u8]) -> Self {
        self.bucket = Some(printable(name));
        self
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        if let Some(page) = self.page {
            write!(f, "page {page}")?;
            separator = ", ";
        }
        if let Some(offset_bytes) = self.offset_bytes {
            write!(f, "{separator}offset {offset_bytes}")?;
            separator = ", ";
        }
        if let Some(bucket) = &self.bucket {
            write!(f, "{separator}bucket \"{bucket}\"")?;
            separator = ", ";
        }
        if !separator.is_empty() {
            f.write_str(": ")?;
        }
        f.write_str(&self.problem)
    }
}

/// Escapes and truncates a name from a file for display.
#[must_use]
pub fn printable(name: &[u8]) -> String {
    const SHOWN_BYTES: usize = 48;
    let shown = name.get(..SHOWN_BYTES).unwrap_or(name);
    let mut text = shown.escape_ascii().to_string();
    if name.len() > SHOWN_BYTES {
        text.push('…');
    }
    text
}

/// Findings in order of discovery. All are counted, but only the first few are kept.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    kept: Vec<Finding>,
    errors: u64,
    warnings: u64,
}

impl Findings {
    /// The number of findings kept per severity, which bounds memory for a badly corrupted file.
    pub const MAX_KEPT: usize = 50;

    /// Counts a finding, and keeps it if it is among the first of its severity.
    pub fn push(&mut self, finding: Finding) {
        let count = match finding.severity {
            Severity::Error => &mut self.errors,
            Severity::Warning => &mut self.warnings,
        };
        *count += 1;
        if *count <= Self::MAX_KEPT as u64 {
            self.kept.push(finding);
        }
    }

    /// Returns the total number of errors.
    pub fn errors(&self) -> u64 {
        self.errors
    }

    /// Returns the total number of warnings.
    pub fn warnings(&self) -> u64 {
        self.warnings
    }

    /// Returns the kept findings of one severity, in order of discovery.
    pub fn with_severity(&self, severity: Severity) -> impl Iterator<Item = &Finding> {
        self.kept
            .iter()
            .filter(move |finding| finding.severity == severity)
    }
}
