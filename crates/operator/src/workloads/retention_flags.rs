//! Converts a retention policy to command-line flags.

use policy::retention::rules::RetentionLimit;

pub(crate) fn retention_flags(policy: RetentionLimit) -> Vec<String> {
    match policy {
        RetentionLimit::Number(number) => vec![
            "--type=RetentionNumber".to_string(),
            format!("--max-number-of-backups={number}"),
        ],
        RetentionLimit::SizeBytes(bytes) => vec![
            "--type=RetentionSize".to_string(),
            format!("--max-size-of-backups-gb={}", bytes >> 30),
        ],
        RetentionLimit::None => vec!["--type=None".to_string()],
    }
}
