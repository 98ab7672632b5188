//! Derives the token of a restored cluster. Member and cluster IDs follow from the token, so
//! members with different tokens never form a cluster.
//!
//! Members restored from different snapshots with the same token would form a cluster that looks
//! healthy but serves inconsistent data. The token therefore includes a hash of the restored data.

use ring::digest::{Context, SHA256};
use text::display::hex;

/// Makes generated tokens recognizable in etcd's flags.
const PREFIX: &str = "etcd-lifeboat-";
/// Number of hex digits in a token or an ID.
const DIGITS: usize = 32;
/// Number of random digits at the start of an ID.
const RANDOM_DIGITS: usize = 16;
/// Length of each of an ID's two checksums. The first marks the ID as bound to data, and the second
/// identifies that data.
const CHECK_DIGITS: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "--restore-id {found:?} is not a valid restore ID; use the ID that `etcd-lifeboat \
     restore` printed on the first node"
)]
pub struct InvalidRestoreId {
    found: String,
}

/// Identifies one restore of several members. It is partly random, so restoring the same members
/// again gives a different ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreId(String);

impl RestoreId {
    #[must_use]
    pub fn from_random(bytes: [u8; 16]) -> Self {
        RestoreId(hex(&bytes))
    }

    /// Parses an ID that was printed on another node.
    pub fn parse(text: &str) -> Result<Self, InvalidRestoreId> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() == DIGITS && text.bytes().all(is_digit) {
            return Ok(RestoreId(text.into()));
        }
        Err(InvalidRestoreId { found: text.into() })
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the ID that the first node prints. It lets the other nodes check that they restore
    /// the same data and revision.
    #[must_use]
    pub fn bound_to(&self, data_sha256: &[u8; 32], revision: Option<i64>) -> Self {
        let start = self.marked_prefix();
        let check = hash_digits(&start, data_sha256, revision, CHECK_DIGITS);
        RestoreId(start + &check)
    }

    /// Returns whether the ID is bound to other data or another revision. IDs from older versions
    /// are fully random and match everything.
    #[must_use]
    pub fn conflicts_with(&self, data_sha256: &[u8; 32], revision: Option<i64>) -> bool {
        self.0.starts_with(&self.marked_prefix()) && *self != self.bound_to(data_sha256, revision)
    }

    /// Returns the random digits, followed by the checksum that marks the ID as bound to data.
    fn marked_prefix(&self) -> String {
        let random: String = self.0.chars().take(RANDOM_DIGITS).collect();
        let check = hash_digits(&random, &[0; 32], None, CHECK_DIGITS);
        random + &check
    }

    /// Returns the cluster token, which depends on the ID, the data and the revision.
    #[must_use]
    pub fn token(&self, data_sha256: &[u8; 32], revision: Option<i64>) -> String {
        format!(
            "{PREFIX}{}",
            hash_digits(&self.0, data_sha256, revision, DIGITS)
        )
    }
}

/// Returns the first `count` hex digits of a hash of the other arguments.
fn hash_digits(id: &str, data_sha256: &[u8; 32], revision: Option<i64>, count: usize) -> String {
    let mut hash = Context::new(&SHA256);
    hash.update(id.as_bytes());
    hash.update(data_sha256);
    // -1 distinguishes `None` from every valid revision.
    hash.update(&revision.unwrap_or(-1).to_be_bytes());
    hex(hash.finish().as_ref()).chars().take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_depends_on_id_data_and_revision() {
        let id = RestoreId::from_random([7; 16]);
        let token = id.token(&[1; 32], Some(5));
        assert_eq!(
            RestoreId::parse(id.as_str())
                .unwrap()
                .token(&[1; 32], Some(5)),
            token
        );
        for other in [
            id.token(&[2; 32], Some(5)),
            id.token(&[1; 32], Some(6)),
            id.token(&[1; 32], None),
            RestoreId::from_random([8; 16]).token(&[1; 32], Some(5)),
        ] {
            assert_ne!(other, token);
        }
        for wrong in ["", "07", &"g".repeat(32), &"A".repeat(32), &"a".repeat(33)] {
            assert!(RestoreId::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn id_is_bound_to_data_and_legacy_ids_keep_their_token() {
        let random = RestoreId::from_random([7; 16]);
        let printed = random.bound_to(&[1; 32], Some(5));
        let id = RestoreId::parse(printed.as_str()).unwrap();
        assert!(!id.conflicts_with(&[1; 32], Some(5)));
        assert!(id.conflicts_with(&[2; 32], Some(5)) && id.conflicts_with(&[1; 32], Some(6)));
        assert!(!random.conflicts_with(&[2; 32], Some(6)));
        assert_eq!(
            random.token(&[1; 32], Some(5)),
            "etcd-lifeboat-a1ea06d939b4ad4857f118eda6b1e6b0"
        );
    }
}
