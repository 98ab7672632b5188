//! Finds the cause of a failed start in etcd's log. A long stack trace follows the cause, so the
//! end of the log rarely shows it.

use serde_json::Value;
use text::escape::one_line;

const MAX_CAUSE_CHARS: usize = 400;
const SERVING: &str = "ready to serve client requests";
/// Prefixes with which the Go runtime reports a crash.
const CRASHES: [&str; 3] = ["panic: ", "fatal error: ", "unexpected fault address"];
/// The critical level of capnslog, the default logger of etcd 3.4.
const CRITICAL: &str = " C | ";

/// Tracks the last fatal error while a log is read line by line.
#[derive(Debug, Default)]
pub struct EtcdFatalLogScanner(Option<String>);

impl EtcdFatalLogScanner {
    /// Returns the last fatal error in a log, unless etcd has served requests since.
    #[must_use]
    pub fn in_log(log: &str) -> Option<String> {
        let mut cause = EtcdFatalLogScanner::default();
        log.lines().for_each(|line| cause.read(line));
        cause.finish()
    }

    pub fn read(&mut self, line: &str) {
        // Container runtimes put a time, the stream and a tag before each line.
        let line = line.split_once(" stderr F ").map_or(line, |(_, rest)| rest);
        if line.contains(SERVING) {
            self.0 = None;
        } else if let Some(cause) = parse_fatal_json(line) {
            self.0 = Some(cause);
        } else if let Some((_, cause)) = line.split_once(CRITICAL) {
            self.0 = Some(cause.into());
        } else if let Some(text) = CRASHES.iter().find_map(|start| line.strip_prefix(start)) {
            // A logger panics with the message that it has just logged, without the details.
            if !self.0.as_ref().is_some_and(|known| known.contains(text)) {
                self.0 = Some(line.into());
            }
        }
    }

    #[must_use]
    pub fn finish(self) -> Option<String> {
        let cause: String = self.0?.chars().take(MAX_CAUSE_CHARS).collect();
        Some(one_line(&cause))
    }
}

fn parse_fatal_json(line: &str) -> Option<String> {
    let entry: Value = serde_json::from_str(line).ok()?;
    let field = |name| entry.get(name).and_then(Value::as_str);
    if !matches!(field("level")?, "fatal" | "panic") {
        return None;
    }
    let parts: Vec<_> = ["msg", "error"].into_iter().filter_map(field).collect();
    Some(parts.join(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_cause_before_stack_trace() {
        let logged = r#"{"level":"panic","msg":"failed to recover v3 backend from snapshot","error":"snapshot file doesn't exist","stacktrace":"a\nb"}"#;
        let trace = "\n\ngoroutine 1 [running]:\nmain.main()\n\tmain.go:31 +0x28\n";
        for (log, cause) in [
            (
                format!("{logged}\npanic: failed to recover v3 backend from snapshot{trace}"),
                Some("failed to recover v3 backend from snapshot: snapshot file doesn't exist"),
            ),
            (
                format!("{logged}\n2026-12-26T10:00:00Z stderr F panic: freepages: failed{trace}"),
                Some("panic: freepages: failed"),
            ),
            (
                "2026-12-26 10:00:00.1 C | etcdmain: walpb: crc mismatch".into(),
                Some("etcdmain: walpb: crc mismatch"),
            ),
            (format!("{logged}\n{SERVING}\n"), None),
            (r#"{"level":"warn","msg":"slow"}"#.into(), None),
        ] {
            assert_eq!(EtcdFatalLogScanner::in_log(&log).as_deref(), cause, "{log}");
        }
    }
}
