//! The token of the cluster that begins. Ids of members and of the cluster follow from it, so members with different tokens never
//! form a cluster.
//!
//! Members that were restored from different snapshots with one token form a cluster that looks healthy and serves different data.
//! So a token contains what was restored.

use ring::digest::{Context, SHA256};
use text::hex::hex;

/// The text before every token that is made here, to be recognised in etcd's flags.
const PREFIX: &str = "etcd-lifeboat-";
/// A token or an id has so many hex digits.
const DIGITS: usize = 32;
/// So many of an id are random.
const RANDOM_DIGITS: usize = 16;
/// So many show that an id was made for certain data, and the same number shows for which.
const CHECK_DIGITS: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "--restore-id {found:?} is not a valid restore ID; use the ID that `etcd-lifeboat \
     restore` printed on the first node"
)]
pub struct NotARestoreId {
    found: String,
}

/// Names one restore of several members. It is partly random; the same members can be restored again with another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreId(String);

impl RestoreId {
    #[must_use]
    pub fn of_random(bytes: [u8; 16]) -> Self {
        RestoreId(hex(&bytes))
    }

    /// Reads an id that was printed on another node.
    pub fn parse(text: &str) -> Result<Self, NotARestoreId> {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() == DIGITS && text.bytes().all(is_digit) {
            return Ok(RestoreId(text.into()));
        }
        Err(NotARestoreId { found: text.into() })
    }

    /// The id, as it is printed.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The id that the first node prints. With it, the others know whether they restore the same.
    #[must_use]
    pub fn made_for(&self, data_sha256: &[u8; 32], revision: Option<i64>) -> Self {
        let start = self.start();
        let check = digits(&start, data_sha256, revision, CHECK_DIGITS);
        RestoreId(start + &check)
    }

    /// Whether it was made for other data or another revision. An older program makes ids that are only random, and fit all.
    #[must_use]
    pub fn is_for_other(&self, data_sha256: &[u8; 32], revision: Option<i64>) -> bool {
        self.0.starts_with(&self.start()) && *self != self.made_for(data_sha256, revision)
    }

    /// The random digits, and those that show an id which was made for certain data.
    fn start(&self) -> String {
        let random: String = self.0.chars().take(RANDOM_DIGITS).collect();
        let check = digits(&random, &[0; 32], None, CHECK_DIGITS);
        random + &check
    }

    /// The token for this restore of this data. Another snapshot or another revision gives another token.
    #[must_use]
    pub fn token(&self, data_sha256: &[u8; 32], revision: Option<i64>) -> String {
        format!("{PREFIX}{}", digits(&self.0, data_sha256, revision, DIGITS))
    }
}

/// The start of a hash of all three.
fn digits(id: &str, data_sha256: &[u8; 32], revision: Option<i64>, count: usize) -> String {
    let mut hash = Context::new(&SHA256);
    hash.update(id.as_bytes());
    hash.update(data_sha256);
    // No revision is different from every revision.
    hash.update(&revision.unwrap_or(-1).to_be_bytes());
    hex(hash.finish().as_ref()).chars().take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_restore_of_the_same_data_has_the_same_token() {
        let id = RestoreId::of_random([7; 16]);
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
            RestoreId::of_random([8; 16]).token(&[1; 32], Some(5)),
        ] {
            assert_ne!(other, token);
        }
        for wrong in ["", "07", &"g".repeat(32), &"A".repeat(32), &"a".repeat(33)] {
            assert!(RestoreId::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_id_knows_its_data_and_that_of_an_older_program_gives_the_token_that_it_gave() {
        let random = RestoreId::of_random([7; 16]);
        let printed = random.made_for(&[1; 32], Some(5));
        let id = RestoreId::parse(printed.as_str()).unwrap();
        assert!(!id.is_for_other(&[1; 32], Some(5)));
        assert!(id.is_for_other(&[2; 32], Some(5)) && id.is_for_other(&[1; 32], Some(6)));
        assert!(!random.is_for_other(&[2; 32], Some(6)));
        assert_eq!(
            random.token(&[1; 32], Some(5)),
            "etcd-lifeboat-a1ea06d939b4ad4857f118eda6b1e6b0"
        );
    }
}
