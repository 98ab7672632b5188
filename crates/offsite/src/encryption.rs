//! Compresses objects with zstd and encrypts them with age.

use age::secrecy::ExposeSecret;
use age::x25519;
use age::{Decryptor, Encryptor, Identity, Recipient, pq};
use disk::regular_file::{RegularFile, decode_text, read_small};
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use text::shell::ShellCommand;

/// Limits the memory that a zstd frame can demand (8 MiB).
const MAX_WINDOW_LOG: u32 = 23;
const COMPRESSION_LEVEL: i32 = 3;
const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum EncryptionKeyError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "no public key found in {path}: expected one key per line, as printed by \
         `etcd-lifeboat offsite keygen`"
    )]
    NoRecipient { path: PathBuf },
    #[error("no private key found in {path}: expected a line starting with AGE-SECRET-KEY-")]
    NoIdentity { path: PathBuf },
    #[error(
        "line {line} of {path} is a private key. Do not store private keys on nodes; use \
         the public key (age1...) instead"
    )]
    Private { path: PathBuf, line: usize },
    #[error(
        "line {line} of {path} is a public key; decryption requires the private key \
         (AGE-SECRET-KEY-...)"
    )]
    Public { path: PathBuf, line: usize },
    #[error(
        "line {line} of {path} is an SSH key, which is not supported; generate an age key \
         with `etcd-lifeboat offsite keygen`"
    )]
    Ssh { path: PathBuf, line: usize },
    #[error("line {line} of {path} is not a valid age key")]
    NotAKey { path: PathBuf, line: usize },
    #[error(
        "{path} is protected by a passphrase; decrypt it first with `{}`",
        ShellCommand::new("age -d").arg(path.display()).redirect("FILE")
    )]
    Locked { path: PathBuf },
    #[error("the keys in {path} cannot be used together: {problem}")]
    Mixed { path: PathBuf, problem: String },
}

/// The public keys that backups are encrypted for.
pub struct AgeRecipients {
    keys: Vec<Box<dyn Recipient + Send>>,
    fingerprint: String,
}

/// The private keys that decrypt backups.
pub struct AgeIdentities(Vec<Box<dyn Identity + Send + Sync>>);

/// Returns the lines of a key file with their numbers, skipping blank lines and comments.
fn read_key_lines(path: &Path) -> Result<Vec<(usize, String)>, EncryptionKeyError> {
    let read_error = |source| EncryptionKeyError::Read {
        path: path.into(),
        source,
    };
    // Keys are commonly passed through a named pipe.
    let bytes = match RegularFile::open(path) {
        Ok(_) => read_small(path, MAX_KEY_FILE_BYTES),
        Err(_) => std::fs::File::open(path).and_then(|file| {
            let mut bytes = Vec::new();
            file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut bytes)?;
            Ok(bytes)
        }),
    };
    let text = decode_text(bytes.map_err(read_error)?);
    let lines = text.trim_start_matches('\u{feff}').lines().zip(1..);
    let keys = lines.filter_map(|(line, number)| {
        let line = line.trim();
        (!line.is_empty() && !line.starts_with('#')).then(|| (number, line.to_string()))
    });
    Ok(keys.collect())
}

fn invalid_key_error(text: &str, path: PathBuf, line: usize) -> EncryptionKeyError {
    if ["age-encryption.org/", "-----BEGIN AGE ENCRYPTED"]
        .iter()
        .any(|start| text.starts_with(start))
    {
        return EncryptionKeyError::Locked { path };
    }
    let kinds = ["ssh-", "ecdsa-", "sk-", "-----BEGIN OPENSSH"];
    if kinds.iter().any(|kind| text.starts_with(kind)) {
        EncryptionKeyError::Ssh { path, line }
    } else {
        EncryptionKeyError::NotAKey { path, line }
    }
}

impl AgeRecipients {
    /// Reads a file with one public key per line.
    pub fn read(path: &Path) -> Result<Self, EncryptionKeyError> {
        let lines = read_key_lines(path)?;
        // Also accept several keys on one line.
        let keys = lines.iter().flat_map(|(line, text)| {
            let keys = text.split_whitespace();
            keys.map(|key| (*line, key.to_string()))
        });
        Self::parse(keys, path)
    }

    /// Parses public keys, given with their line numbers. `path` is only used in errors.
    #[expect(deprecated, reason = "many people have keys of the older kind")]
    pub fn parse(
        lines: impl IntoIterator<Item = (usize, String)>,
        path: &Path,
    ) -> Result<Self, EncryptionKeyError> {
        let mut keys: Vec<Box<dyn Recipient + Send>> = Vec::new();
        let mut texts = Vec::new();
        for (line, text) in lines {
            let path = path.to_path_buf();
            if text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY-") {
                return Err(EncryptionKeyError::Private { path, line });
            }
            if let Ok(key) = text.parse::<x25519::Recipient>() {
                keys.push(Box::new(key));
            } else if let Ok(key) = text.parse::<pq::Recipient>() {
                keys.push(Box::new(key));
            } else {
                return Err(invalid_key_error(&text, path, line));
            }
            texts.push(text);
        }
        if keys.is_empty() {
            return Err(EncryptionKeyError::NoRecipient { path: path.into() });
        }
        texts.sort();
        let fingerprint = blake3::hash(texts.join("\n").as_bytes()).to_hex();
        let recipients = AgeRecipients {
            keys,
            fingerprint: fingerprint.to_string(),
        };
        // Classic and post-quantum keys cannot be mixed. Fail here, not at the first upload.
        recipients
            .encryptor()
            .map_err(|error| EncryptionKeyError::Mixed {
                path: path.into(),
                problem: error.to_string(),
            })?;
        Ok(recipients)
    }

    /// Returns a hash that identifies this set of keys.
    pub(crate) fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    fn encryptor(&self) -> Result<Encryptor, age::EncryptError> {
        Encryptor::with_recipients(self.keys.iter().map(|key| &**key as &dyn Recipient))
    }
}

impl AgeIdentities {
    /// Reads a file with one private key per line.
    pub fn read(path: &Path) -> Result<Self, EncryptionKeyError> {
        let mut identities: Vec<Box<dyn Identity + Send + Sync>> = Vec::new();
        for (line, text) in read_key_lines(path)? {
            let path = path.to_path_buf();
            if let Ok(key) = text.parse::<x25519::Identity>() {
                identities.push(Box::new(key));
            } else if let Ok(key) = text.parse::<pq::Identity>() {
                identities.push(Box::new(key));
            } else if text.starts_with("age1") {
                return Err(EncryptionKeyError::Public { path, line });
            } else {
                return Err(invalid_key_error(&text, path, line));
            }
        }
        if identities.is_empty() {
            return Err(EncryptionKeyError::NoIdentity { path: path.into() });
        }
        Ok(AgeIdentities(identities))
    }
}

/// Returns the public keys for the private keys in a file.
pub fn public_keys(path: &Path) -> Result<Vec<String>, EncryptionKeyError> {
    let keys = read_key_lines(path)?.into_iter().map(|(line, text)| {
        let classic = text.parse::<x25519::Identity>();
        let classic = classic.map(|key| key.to_public().to_string());
        let key = classic.or_else(|_| {
            let key = text.parse::<pq::Identity>();
            key.map(|key| key.to_public().to_string())
        });
        key.map_err(|_| invalid_key_error(&text, path.into(), line))
    });
    keys.collect()
}

/// Generates a private key and its public key. The key is post-quantum, so that a backup stolen
/// today cannot be decrypted later.
#[must_use]
pub fn generate_key_pair() -> (String, String) {
    let key = pq::Identity::generate();
    let private = key.to_string().expose_secret().to_string();
    (private, key.to_public().to_string())
}

enum Output {
    Plain(Vec<u8>),
    Encrypted(age::stream::StreamWriter<Vec<u8>>),
}

/// Compresses and optionally encrypts the content of a new object.
pub(crate) struct ObjectEncoder {
    output: Output,
    zstd: zstd::bulk::Compressor<'static>,
    /// The compressed size so far.
    pub(crate) compressed_bytes: usize,
}

impl ObjectEncoder {
    pub(crate) fn new(recipients: Option<&AgeRecipients>) -> io::Result<Self> {
        let output = match recipients {
            None => Output::Plain(Vec::new()),
            Some(recipients) => {
                let encryptor = recipients.encryptor().map_err(io::Error::other)?;
                Output::Encrypted(encryptor.wrap_output(Vec::new())?)
            }
        };
        let mut zstd = zstd::bulk::Compressor::new(COMPRESSION_LEVEL)?;
        zstd.set_parameter(zstd::zstd_safe::CParameter::ChecksumFlag(true))?;
        Ok(ObjectEncoder {
            output,
            zstd,
            compressed_bytes: 0,
        })
    }

    /// Appends `bytes` as one zstd frame.
    pub(crate) fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        let frame = self.zstd.compress(bytes)?;
        self.compressed_bytes += frame.len();
        match &mut self.output {
            Output::Plain(out) => out.write_all(&frame),
            Output::Encrypted(out) => out.write_all(&frame),
        }
    }

    pub(crate) fn finish(self) -> io::Result<Vec<u8>> {
        match self.output {
            Output::Plain(out) => Ok(out),
            Output::Encrypted(out) => out.finish(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum OffsiteDecodeError {
    #[error("the object is encrypted; a private key is required")]
    NoKey,
    #[error(
        "the object was encrypted for a different key; none of the supplied private keys match"
    )]
    OtherKey,
    #[error("corrupt object: {0}")]
    Damaged(String),
}

/// Returns a reader that decrypts and decompresses an object.
pub(crate) fn decode_object<'b>(
    object: &'b [u8],
    is_encrypted: bool,
    identities: Option<&AgeIdentities>,
) -> Result<impl Read + use<'b>, OffsiteDecodeError> {
    let compressed: Box<dyn Read + 'b> = if is_encrypted {
        let AgeIdentities(identities) = identities.ok_or(OffsiteDecodeError::NoKey)?;
        let damaged = |error: age::DecryptError| match error {
            age::DecryptError::NoMatchingKeys => OffsiteDecodeError::OtherKey,
            error => OffsiteDecodeError::Damaged(error.to_string()),
        };
        let decryptor = Decryptor::new_buffered(object).map_err(damaged)?;
        let keys = identities.iter().map(|key| &**key as &dyn Identity);
        Box::new(decryptor.decrypt(keys).map_err(damaged)?)
    } else {
        Box::new(object)
    };
    let damaged = |error: io::Error| OffsiteDecodeError::Damaged(error.to_string());
    let mut frames =
        zstd::stream::read::Decoder::with_buffer(BufReader::new(compressed)).map_err(damaged)?;
    frames.window_log_max(MAX_WINDOW_LOG).map_err(damaged)?;
    Ok(frames)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: impl AsRef<[u8]>) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        file
    }

    fn pair() -> (String, String) {
        let (private, public) = generate_key_pair();
        (public, private)
    }

    fn sealed(recipients: Option<&AgeRecipients>) -> Vec<u8> {
        let mut sealing = ObjectEncoder::new(recipients).unwrap();
        for part in [[7; 70_000], [8; 70_000]] {
            sealing.add(&part).unwrap();
        }
        sealing.finish().unwrap()
    }

    fn opened(
        object: &[u8],
        encrypted: bool,
        key: Option<&AgeIdentities>,
    ) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let mut content =
            decode_object(object, encrypted, key).map_err(|error| error.to_string())?;
        content
            .read_to_end(&mut bytes)
            .map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    #[test]
    fn only_recipients_can_decrypt() {
        let pairs = [pair(), pair(), pair()];
        let public = file(format!(
            "# both\r\n{}\r\n\r\n {} \r\n",
            pairs[0].0, pairs[1].0
        ));
        let recipients = AgeRecipients::read(public.path()).unwrap();
        let object = sealed(Some(&recipients));
        let key = |index: usize| AgeIdentities::read(file(&pairs[index].1).path()).unwrap();
        for index in [0, 1] {
            assert_eq!(
                opened(&object, true, Some(&key(index))).unwrap().len(),
                140_000
            );
        }
        assert!(
            opened(&object, true, Some(&key(2)))
                .unwrap_err()
                .contains("encrypted for a different key")
        );
        assert!(
            opened(&object, true, None)
                .unwrap_err()
                .contains("private key is required")
        );
        for at in (0..object.len()).step_by(211) {
            let mut changed = object.clone();
            changed[at] ^= 1;
            assert!(opened(&changed, true, Some(&key(0))).is_err(), "byte {at}");
        }
    }

    #[test]
    fn wrong_kind_of_key_is_rejected() {
        let (public, private) = pair();
        let refused = |text: String| {
            AgeRecipients::read(file(text).path())
                .err()
                .unwrap()
                .to_string()
        };
        assert!(refused(format!("{public}\n{private}\n")).contains("line 2"));
        assert!(refused(private.to_lowercase()).contains("is a private key"));
        assert!(refused("# nothing\n".into()).contains("no public key"));
        assert!(refused(format!("{public}x")).contains("line 1"));
        assert!(refused("ssh-ed25519 AAAA me@host".into()).contains("offsite keygen"));
        let error = AgeIdentities::read(file(public).path()).err().unwrap();
        assert!(error.to_string().contains("requires the private key"));
        let locked = AgeIdentities::read(file("age-encryption.org/v1\n-> scrypt x").path());
        assert!(
            locked
                .err()
                .unwrap()
                .to_string()
                .contains("by a passphrase")
        );
    }

    #[test]
    fn key_file_may_have_bom_or_utf16() {
        let (public, _) = pair();
        let utf16: Vec<u8> = format!("\u{feff}{public}\r\n")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for bytes in [utf16, format!("\u{feff}{public}").into_bytes()] {
            assert!(AgeRecipients::read(file(bytes).path()).is_ok());
        }
    }
}
