//! Names the policies and lifecycle rules of a destination. Each destination needs a unique name,
//! because applying a rule replaces any other of the same name.

use crate::format::sum_of;

/// Leaves room for the prefix and suffixes. The tightest limit is 128 characters, for IAM policies:
/// <https://docs.aws.amazon.com/IAM/latest/APIReference/API_PutUserPolicy.html>
const MOST: usize = 100;
const SUM_DIGITS: usize = 6;
pub(crate) const OWN: &str = "etcd-copies-";

pub(crate) fn own_name(bucket: &str, prefix: &str) -> String {
    let place = format!("{bucket} {prefix}");
    let words = place.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    // Different destinations can yield the same words.
    let sum = sum_of(place.as_bytes());
    format!("{OWN}{:.MOST$}-{sum:.SUM_DIGITS$}", words.join("-"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_policy_of_one_place_never_replaces_that_of_another() {
        let long = ["a", "b"].map(|end| "x".repeat(200) + end);
        let prefixes = [
            "prod-1", "prod_1", "prod/1", "北京", "上海", &long[0], &long[1],
        ];
        let names = BTreeSet::from(prefixes.map(|prefix| own_name("backups", prefix)));
        assert_eq!(names.len(), prefixes.len());
        assert!(names.iter().all(|name| name.len() <= 120));
    }
}
