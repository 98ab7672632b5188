//! Decides which requests are admitted. Other users of the machine can connect to the port, and any
//! website can make the browser send requests to it.

use axum::http::HeaderMap;
use ring::digest::{SHA256, digest};
use std::io;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Granted,
    /// The token was valid and is now spent. Contains the `Set-Cookie` header.
    SignedIn(String),
    /// The request is for another host, or was made by another site.
    Foreign,
    SignInRequired,
}

pub(crate) struct Access {
    token: Option<String>,
    cookie: String,
    /// The path below which the browser uses the UI.
    pub(crate) home: String,
}

fn random_secret() -> io::Result<String> {
    Ok(text::display::hex(&disk::random::random_bytes()?))
}

/// Compares digests, so that the time taken reveals nothing about the secret.
fn is_same_secret(given: &str, secret: &str) -> bool {
    digest(&SHA256, given.as_bytes()).as_ref() == digest(&SHA256, secret.as_bytes()).as_ref()
}

impl Access {
    pub(crate) fn new() -> io::Result<Self> {
        // All ports share their cookies (RFC 6265, section 8.5). Limiting this one to a random path
        // keeps the browser from sending it to other local servers.
        Ok(Access {
            token: None,
            cookie: format!("lifeboat={}", random_secret()?),
            home: format!("/ui-{}/", random_secret()?),
        })
    }

    /// Creates a one-time token, unless the last one is still unused.
    pub(crate) fn issue_token(&mut self) -> io::Result<Option<&str>> {
        if self.token.is_some() {
            return Ok(None);
        }
        Ok(Some(self.token.insert(random_secret()?)))
    }

    pub(crate) fn admit(&mut self, headers: &HeaderMap, token: Option<&str>) -> Admission {
        let header = |name| {
            headers
                .get(name)
                .map(|value| value.to_str().unwrap_or_default())
        };
        let host = header("host").unwrap_or_default();
        // The name defeats DNS rebinding. The port can differ because of an SSH tunnel.
        let name = host
            .rsplit_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok())
            .map_or(host, |(name, _)| name);
        let is_own_host = ["127.0.0.1", "localhost", "[::1]"].contains(&name);
        let is_own_origin =
            header("origin").is_none_or(|origin| origin.strip_prefix("http://") == Some(host));
        // Images and scripts are requested without an `Origin`.
        let is_embedded = matches!(header("sec-fetch-site"), Some("same-site" | "cross-site"))
            && header("sec-fetch-dest") != Some("document");
        if !is_own_host || !is_own_origin || is_embedded {
            return Admission::Foreign;
        }
        if self
            .token
            .take_if(|own| token.is_some_and(|token| is_same_secret(token, own)))
            .is_some()
        {
            return Admission::SignedIn(format!(
                "{}; HttpOnly; SameSite=Lax; Path={}",
                self.cookie, self.home
            ));
        }
        // Another local application may have set a cookie that is not ASCII.
        let has_cookie = headers.get_all("cookie").iter().any(|cookies| {
            String::from_utf8_lossy(cookies.as_bytes())
                .split(';')
                .any(|cookie| is_same_secret(cookie.trim(), &self.cookie))
        });
        if has_cookie {
            Admission::Granted
        } else {
            Admission::SignInRequired
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in [("host", "127.0.0.1:1")].iter().chain(pairs) {
            headers.insert(*name, value.parse().unwrap());
        }
        headers
    }

    #[test]
    fn token_works_once() {
        let mut access = Access::new().unwrap();
        let token = access.issue_token().unwrap().unwrap().to_string();
        assert_eq!(access.issue_token().unwrap(), None);
        let mut admit = |token| access.admit(&headers(&[]), token);
        assert_eq!(admit(None), Admission::SignInRequired);
        assert_eq!(admit(Some("")), Admission::SignInRequired);
        assert!(matches!(admit(Some(&token)), Admission::SignedIn(_)));
        assert_eq!(admit(Some(&token)), Admission::SignInRequired);
    }

    #[test]
    fn cookie_is_accepted_only_from_the_ui_itself() {
        let mut access = Access::new().unwrap();
        let cookie = format!("other=é; {}", access.cookie);
        for (header, expected) in [
            (("host", "localhost:9999"), Admission::Granted),
            (("host", "[::1]"), Admission::Granted),
            (("origin", "http://127.0.0.1:1"), Admission::Granted),
            (("host", "127.0.0.1.example.com:1"), Admission::Foreign),
            (("host", "localhost:1@example.com"), Admission::Foreign),
            (("origin", "http://127.0.0.1:2"), Admission::Foreign),
            (("origin", "null"), Admission::Foreign),
            (("sec-fetch-site", "same-site"), Admission::Foreign),
            (("cookie", "lifeboat="), Admission::SignInRequired),
        ] {
            assert_eq!(
                access.admit(&headers(&[("cookie", &cookie), header]), None),
                expected,
                "{header:?}"
            );
        }
    }
}
