//! Parses and formats destination URLs.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// The location of off-site backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreUrl {
    Bucket {
        protocol: BucketProtocol,
        /// Azure calls it a container.
        bucket: String,
        prefix: String,
    },
    Directory(PathBuf),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketProtocol {
    S3,
    Azure,
    Google,
}

impl BucketProtocol {
    const ALL: [BucketProtocol; 3] = [
        BucketProtocol::S3,
        BucketProtocol::Azure,
        BucketProtocol::Google,
    ];

    fn scheme(self) -> &'static str {
        match self {
            BucketProtocol::S3 => "s3",
            BucketProtocol::Azure => "az",
            BucketProtocol::Google => "gs",
        }
    }

    /// Returns the most common credential variables, for error messages.
    fn usual_settings(self) -> &'static str {
        match self {
            BucketProtocol::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            BucketProtocol::Azure => {
                "AZURE_STORAGE_CONNECTION_STRING, or AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY"
            }
            BucketProtocol::Google => "GOOGLE_APPLICATION_CREDENTIALS",
        }
    }
}

/// An invalid destination URL, or invalid settings for it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DestinationConfigError {
    #[error(
        "{0:?} is not a valid destination: expected s3://BUCKET/PREFIX, \
         az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///DIRECTORY"
    )]
    Unknown(String),
    #[error(
        "{0:?} contains a password, which would be visible in the process list; use \
         environment variables such as AWS_SECRET_ACCESS_KEY instead"
    )]
    Secret(String),
    #[error(
        "no credentials found for {url}; set {}", .protocol.usual_settings()
    )]
    NoCredentials {
        url: String,
        protocol: BucketProtocol,
    },
    #[error("cannot read the credentials in {}: {problem}", .dir.display())]
    Credentials { dir: PathBuf, problem: String },
    #[error("cannot lock backups in {0}: object lock is only supported on S3-compatible storage")]
    NoLock(String),
    #[error("invalid settings for {url}: {problem}")]
    Settings { url: String, problem: String },
}

impl FromStr for StoreUrl {
    type Err = DestinationConfigError;

    fn from_str(text: &str) -> Result<Self, DestinationConfigError> {
        let shown = |text: &str| text.chars().take(200).collect::<String>();
        let unknown = || DestinationConfigError::Unknown(shown(text));
        let (scheme, rest) = text.trim().split_once(':').ok_or_else(unknown)?;
        let scheme = scheme.to_ascii_lowercase();
        let protocol = BucketProtocol::ALL
            .into_iter()
            .find(|known| known.scheme() == scheme);
        match (protocol, scheme.as_str()) {
            (Some(protocol), _) => {
                let rest = rest.strip_prefix("//").unwrap_or(rest).trim_matches('/');
                if let Some((_, host)) = rest.split_once('@') {
                    return Err(DestinationConfigError::Secret(format!(
                        "{scheme}://…@{}",
                        shown(host)
                    )));
                }
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = |char: char| char.is_ascii_alphanumeric() || ".-_:".contains(char);
                if bucket.is_empty() || !bucket.chars().all(is_name) {
                    return Err(unknown());
                }
                let parts = prefix.split('/').filter(|part| !part.is_empty());
                Ok(StoreUrl::Bucket {
                    protocol,
                    bucket: bucket.into(),
                    prefix: parts.collect::<Vec<_>>().join("/"),
                })
            }
            (None, "file") => {
                let path = rest.strip_prefix("//").unwrap_or(rest);
                let path = os::path::from_file_url(path).ok_or_else(unknown)?;
                // Normalize the path, so that a directory has only one name.
                Ok(StoreUrl::Directory(path.components().collect()))
            }
            _ => Err(unknown()),
        }
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreUrl::Bucket {
                protocol,
                bucket,
                prefix,
            } => {
                write!(f, "{}://{bucket}", protocol.scheme())?;
                if !prefix.is_empty() {
                    write!(f, "/{prefix}")?;
                }
                Ok(())
            }
            StoreUrl::Directory(path) => f.write_str(&os::path::to_file_url(path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_destination_urls() {
        let shown = |text: &str| text.parse::<StoreUrl>().map(|url| url.to_string());
        for (text, expected) in [
            ("s3://backups", "s3://backups"),
            ("s3:backups/etcd", "s3://backups/etcd"),
            (" S3://backups//etcd/ ", "s3://backups/etcd"),
            ("az://backups/etcd", "az://backups/etcd"),
            ("gs:backups", "gs://backups"),
            ("file:/mnt/nfs", "file:///mnt/nfs"),
            ("file:///mnt/nfs", "file:///mnt/nfs"),
            ("file:///mnt//nfs/./", "file:///mnt/nfs"),
        ] {
            assert_eq!(shown(text).unwrap(), expected);
        }
        for text in [
            "",
            "backups",
            "s3://",
            "ftp://x",
            "file://host/x",
            "s3://a b/c",
            "/mnt",
        ] {
            assert!(
                matches!(shown(text), Err(DestinationConfigError::Unknown(_))),
                "{text}"
            );
        }
    }

    #[test]
    fn password_in_url_is_rejected_and_redacted() {
        let error = "s3://key:geheim@backups/x".parse::<StoreUrl>().unwrap_err();
        assert!(
            matches!(error, DestinationConfigError::Secret(_))
                && !error.to_string().contains("geheim")
        );
    }
}
