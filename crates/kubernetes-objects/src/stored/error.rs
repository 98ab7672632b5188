//! Defines why a stored value cannot be decoded.

use etcd_file::protobuf_wire::InvalidProtobuf;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ObjectDecodeError {
    #[error("the value is encrypted with {0}")]
    Encrypted(EncryptedValuePrefix),
    #[error("the value is not a Kubernetes object")]
    NotAnObject,
    #[error("the value is corrupt: {0}")]
    Corrupt(String),
}

impl ObjectDecodeError {
    pub(super) fn corrupt(problem: impl ToString) -> Self {
        ObjectDecodeError::Corrupt(problem.to_string())
    }
}

impl From<InvalidProtobuf> for ObjectDecodeError {
    fn from(error: InvalidProtobuf) -> Self {
        Self::corrupt(error)
    }
}

/// The parsed `k8s:enc:PROVIDER:VERSION:KEY:` prefix of an encrypted value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedValuePrefix {
    /// Such as `aescbc`.
    pub provider: String,
    /// The name of the key, or of the KMS plugin.
    pub key: String,
    /// The offset of the ciphertext in the value.
    pub start: usize,
}

impl std::fmt::Display for EncryptedValuePrefix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} key {}", self.provider, self.key)
    }
}
