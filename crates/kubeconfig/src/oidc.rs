//! Implements the `oidc` auth-provider (client-go: `plugin/pkg/client/auth/oidc/oidc.go`).
//!
//! Many identity providers accept a refresh token only once, so the new tokens must be written back
//! to the kubeconfig, or the refresh would log the user out of kubectl.

use crate::error::Error;
use crate::http_transport::{basic_auth, build_transport, with_causes};
use crate::loader::{AuthProvider, Kubeconfig, data_or_file, non_empty, read};
use crate::proxy::Proxy;
use crate::tls::{Verifier, client_config, parse_certificates};
use base64::Engine;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use jiff::{SignedDuration, Timestamp};
use kube::client::Body;
use serde::Deserialize;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tower::BoxError;
use url::form_urlencoded;

const ID_TOKEN: &str = "id-token";
const REFRESH_TOKEN: &str = "refresh-token";
/// As in client-go, a token counts as expired slightly early.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The fields that are used from the discovery document and from the token response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    #[serde(deserialize_with = "non_empty")]
    token_endpoint: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    id_token: Option<String>,
    #[serde(deserialize_with = "non_empty")]
    refresh_token: Option<String>,
}

/// Returns a valid ID token and when to renew it. `origin` is the kubeconfig and the user name.
pub(crate) async fn id_token(
    provider: &AuthProvider,
    origin: &(PathBuf, String),
) -> Result<(String, Option<Timestamp>), Error> {
    if let Some(valid) = valid_token(provider) {
        return Ok(valid);
    }
    // An earlier refresh, possibly by kubectl, may have replaced the tokens in the file.
    let (path, user) = origin;
    let cannot_save = |error: io::Error| {
        Error::Oidc(format!(
            "cannot save the new tokens to {}: {error}",
            path.display()
        ))
    };
    if !path.is_file() {
        return Err(cannot_save(io::Error::other("not a regular file")));
    }
    let stored = stored_provider(&Kubeconfig::from_file(path)?, user);
    let provider = stored.as_ref().unwrap_or(provider);
    if let Some(valid) = valid_token(provider) {
        return Ok(valid);
    }
    // Check that the result can be saved before the refresh token is consumed.
    OpenOptions::new()
        .write(true)
        .open(path)
        .map_err(cannot_save)?;
    drop(KubeconfigLock::acquire(path).await.map_err(cannot_save)?);

    let (id_token, refresh_token) = refresh(provider).await?;
    let _lock = KubeconfigLock::acquire(path).await.map_err(cannot_save)?;
    let tokens = [
        (ID_TOKEN, Some(&id_token)),
        (REFRESH_TOKEN, refresh_token.as_ref()),
    ];
    let mut text = String::from_utf8(read("the kubeconfig", path)?)
        .map_err(|_| cannot_save(io::Error::other("the file is not valid UTF-8")))?;
    for (key, new) in tokens {
        if let Some((old, new)) = provider.get(key).zip(new) {
            text = replace_value(&text, key, old, new);
            let saved = stored_provider(&Kubeconfig::from_bytes(path, text.as_bytes())?, user);
            if saved.as_ref().and_then(|saved| saved.get(key)) != Some(new.as_str()) {
                let problem = format!("failed to update the {key} field");
                return Err(cannot_save(io::Error::other(problem)));
            }
        }
    }
    overwrite(path, &text).map_err(cannot_save)?;
    let expiry = token_expiry(&id_token);
    Ok((id_token, expiry))
}

fn stored_provider(kubeconfig: &Kubeconfig, user: &str) -> Option<AuthProvider> {
    kubeconfig.user(user)?.auth_provider
}

fn valid_token(provider: &AuthProvider) -> Option<(String, Option<Timestamp>)> {
    let token = provider.get(ID_TOKEN)?;
    let expiry = token_expiry(token).filter(|expiry| Timestamp::now() < *expiry)?;
    Some((token.into(), Some(expiry)))
}

fn token_expiry(token: &str) -> Option<Timestamp> {
    let claims = token.split('.').nth(1)?;
    let claims = base64::engine::general_purpose::URL_SAFE_NO_PAD
        .decode(claims)
        .ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    let expiry = Timestamp::from_second(claims.get("exp")?.as_f64()? as i64).ok()?;
    expiry.checked_sub(EXPIRY_MARGIN).ok()
}

/// Returns the new ID token, and the new refresh token if the provider has rotated it.
async fn refresh(provider: &AuthProvider) -> Result<(String, Option<String>), Error> {
    let required = |key| {
        let missing = || Error::Oidc(format!("{key} is not set in the kubeconfig; log in again"));
        provider.get(key).ok_or_else(missing)
    };
    let (refresh_token, client_id) = (required(REFRESH_TOKEN)?, required("client-id")?);
    let issuer = required("idp-issuer-url")?.trim_end_matches('/');
    let discovery = Request::get(format!("{issuer}/.well-known/openid-configuration"));
    let (status, document) = send(provider, discovery, String::new()).await?;
    let endpoint = document.token_endpoint.ok_or_else(|| {
        Error::Oidc(format!(
            "no token_endpoint found in the discovery document for {issuer} (HTTP {status})"
        ))
    })?;

    let post =
        || Request::post(&endpoint).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    let form = |client: &[(&str, Option<&str>)]| {
        let client = client
            .iter()
            .filter_map(|(key, value)| Some((*key, (*value)?)));
        form_urlencoded::Serializer::new(String::new())
            .extend_pairs([
                ("grant_type", "refresh_token"),
                ("refresh_token", refresh_token),
            ])
            .extend_pairs(client)
            .finish()
    };
    let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    // Providers want the client's credentials either in a header or in the form. Go's oauth2
    // package tries them in this order.
    let secret = provider.get("client-secret");
    let basic = basic_auth(&encode(client_id), &encode(secret.unwrap_or_default()))?;
    let (mut status, mut tokens) =
        send(provider, post().header(AUTHORIZATION, basic), form(&[])).await?;
    if !status.is_success() {
        let client = [("client_id", Some(client_id)), ("client_secret", secret)];
        (status, tokens) = send(provider, post(), form(&client)).await?;
    }
    let id_token = tokens.id_token.ok_or_else(|| {
        Error::Oidc(format!(
            "{issuer} returned no ID token ({status}); log in again"
        ))
    })?;
    Ok((id_token, tokens.refresh_token))
}

async fn send(
    provider: &AuthProvider,
    request: http::request::Builder,
    body: String,
) -> Result<(StatusCode, Response), Error> {
    const FIELD: &str = "idp-certificate-authority";
    let request = request.header(ACCEPT, "application/json");
    let request = request.body(Body::from(body.into_bytes()));
    let request = request.map_err(|_| Error::Oidc("invalid identity provider URL".into()))?;
    let data = provider.get("idp-certificate-authority-data");
    let pem = data_or_file(FIELD, data, provider.get(FIELD).map(Path::new))?;
    let roots = pem.map(|pem| parse_certificates(FIELD, &pem)).transpose()?;
    let tls = client_config(Verifier::new(roots), None)?;
    let client = build_transport(&tls, None, Proxy::from_environment(request.uri())?)?;
    let host = request.uri().host().unwrap_or_default().to_string();
    let exchange = async {
        let (head, body) = client.request(request).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
        let response = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
        Ok::<_, BoxError>((head.status, response))
    };
    let result = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
    let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
    result.map_err(|error| Error::Oidc(format!("{host}: {}", with_causes(&*error))))
}

/// Replaces `old` wherever it is the value of `key`, in YAML or JSON. Everything else in the file,
/// including comments, is kept.
fn replace_value(text: &str, key: &str, old: &str, new: &str) -> String {
    let is_syntax = |char: char| char.is_whitespace() || "\"':>|-".contains(char);
    let mut result = String::new();
    let mut pieces = text.split(old);
    result.extend(pieces.next());
    for piece in pieces {
        let follows_key = result.trim_end_matches(is_syntax).ends_with(key);
        let ends_value = piece
            .chars()
            .next()
            .is_none_or(|next| next.is_whitespace() || "\"',}".contains(next));
        result.push_str(if follows_key && ends_value { new } else { old });
        result.push_str(piece);
    }
    result
}

/// Writes in place, as kubectl does, so that the file keeps its owner and may be a mount.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    os::fs::sync(&file)
}

/// The lock file that kubectl creates while it changes a kubeconfig (`tools/clientcmd/config.go`).
struct KubeconfigLock(PathBuf);

impl KubeconfigLock {
    async fn acquire(kubeconfig: &Path) -> io::Result<Self> {
        let mut path = kubeconfig.as_os_str().to_owned();
        path.push(".lock");
        let start = Instant::now();
        loop {
            match File::create_new(&path) {
                Ok(_) => return Ok(KubeconfigLock(path.into())),
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                Err(_) if start.elapsed() > LOCK_TIMEOUT => {
                    let path = path.display();
                    let problem =
                        format!("the file is locked; remove {path} if kubectl is not running");
                    return Err(io::Error::other(problem));
                }
                Err(_) => tokio::time::sleep(LOCK_TIMEOUT / 100).await,
            }
        }
    }
}

impl Drop for KubeconfigLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
