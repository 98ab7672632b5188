//! Names the policies and lifecycle rules of a destination. Each destination needs a unique name,
//! because applying a rule replaces any other of the same name.

use crate::format::short_sha256;

/// Leaves room for the prefix and suffixes. The tightest limit is 128 characters, for IAM policies:
/// <https://docs.aws.amazon.com/IAM/latest/APIReference/API_PutUserPolicy.html>
const MAX_STEM_CHARS: usize = 100;
const SUM_DIGITS: usize = 6;
pub(crate) const RULE_NAME_PREFIX: &str = "etcd-copies-";

pub(crate) fn rule_name_for(bucket: &str, prefix: &str) -> String {
    let destination = format!("{bucket} {prefix}");
    let words = destination.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    // Different destinations can yield the same words.
    let hash = short_sha256(destination.as_bytes());
    format!(
        "{RULE_NAME_PREFIX}{:.MAX_STEM_CHARS$}-{hash:.SUM_DIGITS$}",
        words.join("-")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn rule_names_are_unique_per_destination() {
        let long = ["a", "b"].map(|end| "x".repeat(200) + end);
        let prefixes = [
            "prod-1", "prod_1", "prod/1", "北京", "上海", &long[0], &long[1],
        ];
        let names = BTreeSet::from(prefixes.map(|prefix| rule_name_for("backups", prefix)));
        assert_eq!(names.len(), prefixes.len());
        assert!(names.iter().all(|name| name.len() <= 120));
    }
}
