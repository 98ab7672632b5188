//! Parses a systemd service unit with its drop-ins and environment files (`systemd.unit(5)`,
//! `systemd.exec(5)`).

use crate::environment_file;
use crate::located_etcd::{PlatformError, read_node_file};
use crate::node_files::NodeFiles;
use std::collections::BTreeMap;

/// The unit search path, highest priority first.
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

#[derive(Default)]
pub(super) struct SystemdUnit {
    /// The files that the unit was read from. Empty if there is no unit.
    pub(super) paths: Vec<String>,
    /// The name without `.service`.
    name: String,
    environment: Vec<(String, String)>,
    pub(super) environment_files: Vec<String>,
    pub(super) command: String,
}

impl SystemdUnit {
    /// Reads `NAME.service` and its drop-ins. Returns an empty unit if there is none.
    pub(super) fn read(files: &dyn NodeFiles, name: &str) -> Result<SystemdUnit, PlatformError> {
        let mut unit = SystemdUnit {
            name: name.into(),
            ..SystemdUnit::default()
        };
        for dir in UNIT_DIRS {
            let path = format!("{dir}/{name}.service");
            // A masked unit is a symlink to `/dev/null`. Treat it as absent.
            if files.exists(&path) && files.resolve_file(&path).is_none() {
                return Ok(unit);
            }
            if let Some(text) = read_node_file(files, &path)? {
                unit.apply(&text);
                unit.paths.push(path);
                break;
            }
        }
        if unit.paths.is_empty() {
            return Ok(unit);
        }
        // Among drop-ins with the same name, systemd uses the first. Iterate in reverse so that it
        // overwrites the others.
        let mut drop_ins = BTreeMap::new();
        for dir in UNIT_DIRS.iter().rev() {
            let dir = format!("{dir}/{name}.service.d");
            for name in files.list_dir(&dir) {
                if name.ends_with(".conf") {
                    let path = format!("{dir}/{name}");
                    drop_ins.insert(name, path);
                }
            }
        }
        for path in drop_ins.into_values() {
            if let Some(text) = read_node_file(files, &path)? {
                unit.apply(&text);
                unit.paths.push(path);
            }
        }
        unit.expand_host_name(files)?;
        Ok(unit)
    }

    /// Expands `%H`, which Debian's unit uses for the member name.
    fn expand_host_name(&mut self, files: &dyn NodeFiles) -> Result<(), PlatformError> {
        const HOST_NAME: &str = "/proc/sys/kernel/hostname";
        let values = self.environment.iter_mut().map(|(_, value)| value);
        let with_name = values.chain([&mut self.command]);
        let with_name: Vec<_> = with_name.filter(|value| value.contains("%H")).collect();
        if !with_name.is_empty()
            && let Some(name) = read_node_file(files, HOST_NAME)?
        {
            for value in with_name {
                *value = value.replace("%H", name.trim());
            }
        }
        Ok(())
    }

    /// Returns true if the unit sets variables with `Environment=`.
    pub(super) fn has_variables(&self) -> bool {
        !self.environment.is_empty()
    }

    /// Returns the service's variables. Those from environment files come last and take precedence.
    ///
    /// Appends the environment files that exist to `paths`.
    pub(super) fn variables(
        &mut self,
        files: &dyn NodeFiles,
    ) -> Result<Vec<(String, String)>, PlatformError> {
        let mut variables = self.environment.clone();
        for path in &self.environment_files {
            if let Some(text) = read_node_file(files, path)? {
                variables.extend(environment_file::parse(&text));
                self.paths.push(path.clone());
            }
        }
        Ok(variables)
    }

    /// Applies a unit file or drop-in on top of the earlier settings.
    fn apply(&mut self, text: &str) {
        // Comments are removed first, even between continued lines. systemd also accepts a lone
        // carriage return as a line ending (systemd/systemd: `read_line_full` in
        // `src/basic/fileio.c`).
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let lines = text.split(['\n', '\r']);
        let lines: Vec<_> = lines
            .filter(|line| !line.trim_start().starts_with(['#', ';']))
            .collect();
        let text = lines.join("\n").replace("\\\n", " ");
        let mut in_service = false;
        for line in text.lines().map(str::trim) {
            if line.starts_with('[') {
                in_service = line == "[Service]";
            }
            let Some((key, value)) = line.split_once('=').filter(|_| in_service) else {
                continue;
            };
            let value = value.trim();
            match key.trim() {
                "Environment" if value.is_empty() => self.environment.clear(),
                "Environment" => {
                    let assignments = split_quoted(value).into_iter();
                    self.environment.extend(assignments.filter_map(|word| {
                        let (name, value) = word.split_once('=')?;
                        Some((name.to_string(), value.to_string()))
                    }));
                }
                "EnvironmentFile" if value.is_empty() => self.environment_files.clear(),
                "EnvironmentFile" => {
                    // `%p` and `%N` are the unit name. `%i` is empty because the unit is not a
                    // template instance.
                    let path = value.trim_start_matches('-');
                    let path = path.replace("%p", &self.name).replace("%N", &self.name);
                    self.environment_files.push(path.replace("%i", ""));
                }
                // The last command wins, because a long-running service has only one.
                "ExecStart" => self.command = value.into(),
                _ => {}
            }
        }
    }
}

/// Splits at unquoted whitespace, as systemd does for `Environment=`.
fn split_quoted(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (_, '\\') => word.get_or_insert_default().extend(chars.next()),
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Returns the last value that is assigned to any of `names`, unless it is empty.
pub(super) fn last_value<'v>(pairs: &'v [(String, String)], names: &[&str]) -> Option<&'v str> {
    let (_, value) = pairs
        .iter()
        .rfind(|(name, _)| names.contains(&name.as_str()))?;
    Some(value.as_str()).filter(|value| !value.is_empty())
}

fn strip_quotes(word: &str) -> String {
    word.replace(['"', '\'', '\\'], "")
}

/// Splits a command line into words and expands variables, even inside a shell wrapper. Expansion
/// is not recursive.
pub(super) fn expand_command_line(command: &str, variables: &[(String, String)]) -> Vec<String> {
    /// A command line that expands beyond this size cannot be real and is ignored.
    const MAX_BYTES: usize = 1 << 17;
    let mut expanded = String::new();
    for word in strip_quotes(command).split_whitespace() {
        expanded.push(' ');
        let mut rest = word;
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            let (name, after) = match after.strip_prefix('{') {
                Some(braced) => braced.split_once('}').unwrap_or((braced, "")),
                None => {
                    let end = after.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                    after.split_at(end.unwrap_or(after.len()))
                }
            };
            expanded.push_str(last_value(variables, &[name]).unwrap_or_default());
            rest = after;
            if expanded.len() > MAX_BYTES {
                return Vec::new();
            }
        }
        expanded.push_str(rest);
    }
    expanded.split_whitespace().map(String::from).collect()
}
