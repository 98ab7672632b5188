//! Validates the API server URL and bearer token, because kube-client panics on some typos.

use kube::Config;
use secrecy::{ExposeSecret, SecretString};

/// An invalid client setting, with a correction in its message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidClientConfig(String);

pub(crate) fn validate_config(mut config: Config) -> Result<Config, InvalidClientConfig> {
    let url = &config.cluster_url;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        let address = url
            .authority()
            .map_or("ADDRESS:6443", |authority| authority.as_str());
        return Err(InvalidClientConfig(format!(
            "invalid API server URL {url:?}: use https://{address}"
        )));
    }
    if let Some(token) = &config.auth_info.token {
        // Pasted tokens often end with a newline.
        let token = token.expose_secret().trim();
        if !token.chars().all(|char| char.is_ascii_graphic()) {
            return Err(InvalidClientConfig(
                "the bearer token contains a line break or other invalid character; make \
                 sure it was pasted as a single line"
                    .into(),
            ));
        }
        config.auth_info.token = Some(SecretString::from(token));
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(server: &str, token: &str) -> Config {
        let mut config = Config::new(server.parse().unwrap());
        config.auth_info.token = Some(SecretString::from(token));
        config
    }

    #[test]
    fn invalid_config_is_reported_without_the_token() {
        for (server, token, expected) in [
            ("10.0.0.1:6443", "a", "use https://10.0.0.1:6443"),
            ("htps://10.0.0.1", "a", "use https://10.0.0.1"),
            ("https://10.0.0.1", "gehe\nim", "as a single line"),
            ("https://10.0.0.1", "gehe\u{2026}", "as a single line"),
        ] {
            let problem = validate_config(config(server, token))
                .err()
                .unwrap()
                .to_string();
            assert!(
                problem.contains(expected) && !problem.contains("gehe"),
                "{problem}"
            );
        }
    }

    #[test]
    fn trailing_newline_in_token_is_trimmed() {
        let checked = validate_config(config("https://10.0.0.1", "a.b.c\r\n")).unwrap();
        assert_eq!(checked.auth_info.token.unwrap().expose_secret(), "a.b.c");
    }
}
