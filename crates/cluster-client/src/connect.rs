//! Validates client settings, and creates API clients in which every request has a timeout.
//!
//! kube-client only limits connecting and idle watches (see `Config::read_timeout`). Other requests
//! wait as long as their connection exists, and a connection can die silently, for example when a
//! pod's network is recreated.

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use kube::client::Body;
use kube::{Client, Config, Error};
use secrecy::{ExposeSecret, SecretString};
use std::task::{Context, Poll};
use std::time::Duration;
use tower_service::Service;

#[derive(Debug, Clone, Copy)]
struct RequestTimeouts {
    read: Duration,
    write: Duration,
}

const DEFAULT_TIMEOUTS: RequestTimeouts = RequestTimeouts {
    read: Duration::from_secs(30),
    // The API server may wait for webhooks until its own 60 s timeout.
    write: Duration::from_secs(65),
};

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Setting(#[from] InvalidClientConfig),
    #[error(transparent)]
    Client(#[from] Error),
}

/// Validates `config` and creates a client with the default timeouts.
pub fn connect(config: Config) -> Result<Client, ConnectError> {
    let config = validate_config(config)?;
    Ok(connect_with_timeouts(DEFAULT_TIMEOUTS, config)?)
}

/// An invalid client setting, with a correction in its message.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidClientConfig(String);

/// Validates the API server URL and bearer token, because kube-client panics on some typos.
fn validate_config(mut config: Config) -> Result<Config, InvalidClientConfig> {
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

fn connect_with_timeouts(limits: RequestTimeouts, mut config: Config) -> Result<Client, Error> {
    // Request timeouts include connecting and give better errors. This one only cleans up
    // connection attempts that no request is waiting for.
    config.connect_timeout = Some(limits.write * 2);
    Ok(wrap_with_timeouts(Client::try_from(config)?, limits))
}

/// Applies `timeout`, or the default timeouts, to every request of a client.
#[must_use]
pub fn with_request_timeout(client: Client, timeout: Option<Duration>) -> Client {
    let limits = timeout.map_or(DEFAULT_TIMEOUTS, |limit| RequestTimeouts {
        read: limit,
        write: limit,
    });
    wrap_with_timeouts(client, limits)
}

fn wrap_with_timeouts(client: Client, limits: RequestTimeouts) -> Client {
    let namespace = client.default_namespace().to_string();
    Client::new(TimeoutService { client, limits }, namespace)
}

struct TimeoutService {
    client: Client,
    limits: RequestTimeouts,
}

impl Service<Request<Body>> for TimeoutService {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let limit = match *request.method() {
            Method::GET => self.limits.read,
            _ => self.limits.write,
        };
        let query = request.uri().query().unwrap_or_default();
        let is_watch = query.split('&').any(|part| part == "watch=true");
        let timeout_message = format!(
            "the API server is not responding: {} {} timed out after {}s",
            request.method(),
            request.uri().path(),
            limit.as_secs_f32()
        );
        let client = self.client.clone();
        let response = async move {
            let response = client.send(request).await?;
            // Watches and exec sessions are long-lived, so only their response headers are timed.
            if is_watch || response.status() == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let buffered = Body::from(body.collect_bytes().await?);
            Ok(Response::from_parts(head, buffered))
        };
        async move {
            let response = tokio::time::timeout(limit, response).await;
            response.unwrap_or_else(|_| Err(Error::Service(timeout_message.into())))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::api_error_message;
    use futures::{StreamExt, TryStreamExt};
    use k8s_openapi::api::core::v1::Node;
    use kube::api::{Api, PostParams, WatchParams};
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Returns a client for a server that sends `response` to each request and then stays silent.
    fn stalling_client(response: &'static str) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut connection = connection.unwrap();
                std::thread::spawn(move || {
                    while connection.read(&mut [0; 4096]).is_ok_and(|bytes| bytes > 0) {
                        let _ = connection.write_all(response.as_bytes());
                    }
                });
            }
        });
        let limits = RequestTimeouts {
            read: Duration::from_millis(200),
            write: Duration::from_millis(300),
        };
        connect_with_timeouts(limits, Config::new(url.parse().unwrap())).unwrap()
    }

    #[tokio::test]
    async fn stalled_request_times_out() {
        const HALF: &str =
            "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 100\r\n\r\n{";
        for response in ["", HALF] {
            let nodes: Api<Node> = Api::all(stalling_client(response));
            let requests = async {
                let got = nodes.get("a").await.map(drop);
                let made = nodes.create(&PostParams::default(), &Node::default()).await;
                (got, made.map(drop))
            };
            let given_up = tokio::time::timeout(Duration::from_secs(60), requests).await;
            let (got, made) = given_up.expect("no request waits for ever");
            for (result, name) in [(got, "GET /api/v1/nodes/a"), (made, "POST /api/v1/nodes")] {
                let message = api_error_message(&result.unwrap_err());
                let expected = format!("the API server is not responding: {name} timed out");
                assert!(message.starts_with(&expected), "{message}");
            }
        }
    }

    #[tokio::test]
    async fn watch_times_out_only_before_response_headers() {
        const BEGUN: &str = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
        let watch = async |response| {
            let nodes: Api<Node> = Api::all(stalling_client(response));
            let params = WatchParams::default();
            let begun = tokio::time::timeout(Duration::from_secs(60), nodes.watch(&params, "0"));
            let events = begun.await.expect("no watch waits for ever")?;
            let mut events = events.boxed();
            let silent = tokio::time::timeout(Duration::from_secs(1), events.try_next());
            Ok::<_, Error>(silent.await.is_err())
        };
        assert!(watch(BEGUN).await.unwrap());
        assert!(watch("").await.is_err());
    }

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
