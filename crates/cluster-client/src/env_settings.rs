//! Validates the API server URL and bearer token, because kube-client panics on some typos.

use kube::Config;
use secrecy::{ExposeSecret, SecretString};

/// An invalid client setting, with a correction in its message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WrongSetting(String);

pub(crate) fn checked(mut config: Config) -> Result<Config, WrongSetting> {
    let url = &config.cluster_url;
    if !matches!(url.scheme_str(), Some("http" | "https")) {
        let address = url.authority().map_or("ADDRESS:6443", |all| all.as_str());
        return Err(WrongSetting(format!(
            "invalid API server URL {url:?}: use https://{address}"
        )));
    }
    if let Some(token) = &config.auth_info.token {
        // Pasted tokens often end with a newline.
        let token = token.expose_secret().trim();
        if !token.chars().all(|char| char.is_ascii_graphic()) {
            return Err(WrongSetting(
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
    fn a_mistyped_server_or_token_is_named_and_a_secret_is_not_shown() {
        for (server, token, expected) in [
            ("10.0.0.1:6443", "a", "use https://10.0.0.1:6443"),
            ("htps://10.0.0.1", "a", "use https://10.0.0.1"),
            ("https://10.0.0.1", "gehe\nim", "as a single line"),
            ("https://10.0.0.1", "gehe\u{2026}", "as a single line"),
        ] {
            let problem = checked(config(server, token)).err().unwrap().to_string();
            assert!(
                problem.contains(expected) && !problem.contains("gehe"),
                "{problem}"
            );
        }
    }

    #[test]
    fn a_token_can_have_the_end_of_its_line() {
        let checked = checked(config("https://10.0.0.1", "a.b.c\r\n")).unwrap();
        assert_eq!(checked.auth_info.token.unwrap().expose_secret(), "a.b.c");
    }
}
