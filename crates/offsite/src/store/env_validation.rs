//! Validates settings. `object_store` panics on some invalid values, such as a URL without a
//! scheme.

use super::url::BucketProtocol;
use http::Uri;

/// Returns whether a setting applies to a protocol.
fn applies_to(protocol: BucketProtocol, name: &str) -> bool {
    let prefixes: &[&str] = match protocol {
        BucketProtocol::S3 => &["AWS_"],
        BucketProtocol::Azure => &["AZURE_", "IDENTITY_"],
        BucketProtocol::Google => &["GOOGLE_", "GCE_", "STORAGE_"],
    };
    prefixes.iter().any(|prefix| name.starts_with(prefix))
        || setting_format(name) == SettingFormat::Proxy
}

#[derive(Clone, Copy, PartialEq)]
enum SettingFormat {
    Url,
    /// Part of a host name.
    Word,
    /// Part of an HTTP header.
    Line,
    /// A proxy URL. The HTTP client would silently ignore an invalid one.
    Proxy,
    /// A path, or the content of a file.
    Any,
}

fn setting_format(name: &str) -> SettingFormat {
    match name {
        "AWS_ENDPOINT_URL"
        | "AWS_ENDPOINT_URL_S3"
        | "AWS_ENDPOINT_URL_STS"
        | "AWS_CONTAINER_CREDENTIALS_FULL_URI"
        | "AWS_EC2_METADATA_SERVICE_ENDPOINT"
        | "AZURE_STORAGE_ENDPOINT"
        | "AZURE_AUTHORITY_HOST"
        | "IDENTITY_ENDPOINT"
        | "STORAGE_EMULATOR_HOST" => SettingFormat::Url,
        "AWS_REGION"
        | "AWS_DEFAULT_REGION"
        | "AZURE_STORAGE_ACCOUNT"
        | "AZURE_STORAGE_ACCOUNT_NAME"
        | "AZURE_TENANT_ID"
        | "GCE_METADATA_HOST" => SettingFormat::Word,
        "AWS_CA_BUNDLE" | "GOOGLE_APPLICATION_CREDENTIALS" => SettingFormat::Any,
        _ if name.ends_with("_FILE") => SettingFormat::Any,
        _ if ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"]
            .iter()
            .any(|proxy| name.eq_ignore_ascii_case(proxy)) =>
        {
            SettingFormat::Proxy
        }
        _ => SettingFormat::Line,
    }
}

fn is_url(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else {
        return false;
    };
    let host = uri.host().unwrap_or_default();
    let is_port = uri.authority().is_some_and(|authority| {
        authority.as_str().ends_with(host) || authority.port_u16().is_some()
    });
    matches!(uri.scheme_str(), Some("http" | "https"))
        && !host.is_empty()
        && host.chars().all(is_host_char)
        && is_port
        && uri.query().is_none()
}

fn is_host_of_url(text: &str) -> bool {
    let uri = format!("http://{text}").parse::<Uri>();
    uri.is_ok_and(|uri| uri.host().is_some_and(|host| !host.is_empty()))
}

fn is_host_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || ".-_:[]".contains(char)
}

/// Why a variable that configures a destination cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct InvalidVariable(pub(super) String);

/// Validates the endpoint URL in the setting `name`. The error suggests a correction.
pub(super) fn check_url(name: &str, value: &str) -> Result<(), InvalidVariable> {
    if is_url(value) {
        return Ok(());
    }
    // The text before an @ can be a password.
    let shown: String = if value.contains('@') {
        "not a valid URL".into()
    } else {
        format!("{value:.100?}, which is not a valid URL")
    };
    let host = value.split("://").last().unwrap_or_default();
    let example = if is_url(&format!("https://{host}")) && !host.contains('@') {
        format!("https://{host}, or http://{host} if the server does not use TLS")
    } else {
        "a URL such as https://minio.example:9000".into()
    };
    Err(InvalidVariable(format!("{name} is {shown}; use {example}")))
}

/// Validates a setting if it applies to the protocol. The error never shows a secret.
pub(super) fn check(
    protocol: BucketProtocol,
    name: &str,
    value: &str,
) -> Result<(), InvalidVariable> {
    if value.is_empty() || !applies_to(protocol, name) {
        return Ok(());
    }
    match setting_format(name) {
        SettingFormat::Url => check_url(name, value),
        SettingFormat::Word if !value.chars().all(is_host_char) => Err(InvalidVariable(format!(
            "invalid {name} {value:.100?}: only letters, digits, dots, hyphens and \
             underscores are allowed"
        ))),
        SettingFormat::Line if !value.chars().all(|char| (' '..='~').contains(&char)) => {
            Err(InvalidVariable(format!(
                "{name} contains a line break or another invalid character; paste it again as a \
             single line"
            )))
        }
        // As in curl, the scheme is optional. The value is not shown; it may contain a password.
        SettingFormat::Proxy if !is_host_of_url(value.split("://").last().unwrap_or_default()) => {
            Err(InvalidVariable(format!(
                "{name} is not a valid proxy address: expected a URL such as \
                 http://proxy.example:3128"
            )))
        }
        SettingFormat::Word | SettingFormat::Line | SettingFormat::Proxy | SettingFormat::Any => {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_setting_is_explained_without_its_secret() {
        for (protocol, name, value, expected) in [
            (
                BucketProtocol::S3,
                "AWS_ENDPOINT_URL",
                "10.0.0.1:9000",
                "use https://10.0.0.1:9000, or http://10.0.0.1:9000 if the server does not use TLS",
            ),
            (
                BucketProtocol::S3,
                "AWS_ENDPOINT_URL",
                "htp://s3.example",
                "use https://s3.example,",
            ),
            (
                BucketProtocol::S3,
                "AWS_ENDPOINT_URL_S3",
                "https://a:99999",
                "a URL such as",
            ),
            (
                BucketProtocol::S3,
                "AWS_ENDPOINT_URL",
                "geheim@host:x",
                "AWS_ENDPOINT_URL is not a valid URL",
            ),
            (
                BucketProtocol::S3,
                "AWS_ACCESS_KEY_ID",
                "gehe\rim",
                "as a single line",
            ),
            (
                BucketProtocol::S3,
                "AWS_SECRET_ACCESS_KEY",
                "gehe\u{2013}im",
                "as a single line",
            ),
            (
                BucketProtocol::S3,
                "AWS_REGION",
                "eu west",
                "invalid AWS_REGION \"eu west\"",
            ),
            (
                BucketProtocol::Azure,
                "AZURE_STORAGE_ACCOUNT",
                "a/b",
                "only letters, digits",
            ),
            (
                BucketProtocol::S3,
                "https_proxy",
                "http://gehe im@proxy",
                "http://proxy.example:3128",
            ),
            (
                BucketProtocol::Google,
                "STORAGE_EMULATOR_HOST",
                "localhost:4443",
                "http://localhost:4443",
            ),
        ] {
            let problem = check(protocol, name, value).unwrap_err().to_string();
            let is_named = problem.trim_start_matches("invalid ").starts_with(name);
            let is_right = problem.contains(expected) && is_named;
            assert!(is_right && !problem.contains("gehe"), "{problem}");
        }
    }

    #[test]
    fn valid_and_unrelated_settings_are_accepted() {
        for (name, value) in [
            ("AWS_ENDPOINT_URL", "https://[fd00::1]:9000/path"),
            ("AWS_ENDPOINT_URL", "http://minio_1.example"),
            ("AWS_REGION", "eu-central-1"),
            ("AWS_SECRET_ACCESS_KEY", "wJalr/K7+bP=="),
            ("AWS_CA_BUNDLE", "/etc/ssl/\u{e4}.pem"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/run/\u{e4}"),
            ("AWS_SESSION_TOKEN", ""),
            ("HTTPS_PROXY", "user:p%40ss@proxy.example:3128/"),
            ("ALL_PROXY", "socks5://proxy.example"),
            ("AZURE_STORAGE_ENDPOINT", "nonsense"),
        ] {
            assert_eq!(check(BucketProtocol::S3, name, value), Ok(()), "{name}");
        }
    }
}
