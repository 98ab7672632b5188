//! Obtains the user's credentials, and renews them when they expire.

use crate::error::Error;
use crate::http_transport::{authorization, basic_auth};
use crate::loader::{Cluster, User, data_or_file, read};
use crate::{exec_plugin, oidc, tls};
use http::HeaderValue;
use jiff::{SignedDuration, Timestamp};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use tokio::sync::Mutex;

/// How often a token file is reread, as in client-go (`transport/token_source.go`).
const TOKEN_FILE_PERIOD: SignedDuration = SignedDuration::from_secs(60);

#[derive(Clone, Default)]
pub(crate) struct Credential {
    pub(crate) authorization: Option<HeaderValue>,
    pub(crate) certificate: Option<Arc<CertifiedKey>>,
    expiry: Option<Timestamp>,
}

pub(crate) struct CredentialCache {
    user: User,
    cluster: Cluster,
    /// The client certificate in the kubeconfig, if there is one.
    certificate: Option<Arc<CertifiedKey>>,
    current: Mutex<Option<Credential>>,
}

impl CredentialCache {
    pub(crate) fn new(user: User, cluster: Cluster) -> Result<Self, Error> {
        Ok(CredentialCache {
            certificate: client_certificate(&user)?,
            user,
            cluster,
            current: Mutex::default(),
        })
    }

    /// Returns a valid credential. Concurrent requests share one renewal.
    pub(crate) async fn get(&self) -> Result<Credential, Error> {
        let mut current = self.current.lock().await;
        let is_valid =
            |cached: &&Credential| cached.expiry.is_none_or(|end| Timestamp::now() < end);
        if let Some(valid) = current.as_ref().filter(is_valid) {
            return Ok(valid.clone());
        }
        let new = self.obtain(current.as_ref()).await?;
        Ok(current.insert(new).clone())
    }

    /// Makes the next request renew a credential that the server has rejected.
    pub(crate) async fn expire(&self, rejected: &Credential) {
        if let Some(current) = self.current.lock().await.as_mut()
            && current.authorization == rejected.authorization
        {
            current.expiry = Some(Timestamp::MIN);
        }
    }

    /// Uses the first method that is configured, in kubectl's order of precedence.
    async fn obtain(&self, previous: Option<&Credential>) -> Result<Credential, Error> {
        let user = &self.user;
        let mut new = Credential {
            certificate: self.certificate.clone(),
            ..Credential::default()
        };
        let bearer = |token: &str| authorization("Bearer", token);
        new.authorization = if let Some(path) = &user.token_file {
            new.expiry = Timestamp::now().checked_add(TOKEN_FILE_PERIOD).ok();
            let previous = previous.and_then(|previous| previous.authorization.clone());
            match (read("tokenFile", path), previous, &user.token) {
                (Ok(token), ..) if !token.trim_ascii().is_empty() => {
                    Some(bearer(&String::from_utf8_lossy(&token))?)
                }
                (_, Some(previous), _) => Some(previous),
                (_, None, Some(token)) => Some(bearer(token)?),
                (Ok(_), None, None) => {
                    return Err(Error::invalid("tokenFile", "the file is empty"));
                }
                (Err(error), None, None) => return Err(error),
            }
        } else if let Some(token) = &user.token {
            Some(bearer(token)?)
        } else if let Some(name) = &user.username {
            let password = user.password.as_deref().unwrap_or_default();
            Some(basic_auth(name, password)?)
        } else if let Some(provider) = &user.auth_provider {
            if provider.name != "oidc" {
                return Err(Error::AuthProvider(provider.name.clone()));
            }
            let (token, expiry) = oidc::id_token(provider, &user.origin).await?;
            new.expiry = expiry;
            Some(bearer(&token)?)
        } else if let Some(exec) = user.exec.clone().filter(|_| self.certificate.is_none()) {
            let (cluster, command) = (self.cluster.clone(), exec.command.display().to_string());
            let status =
                tokio::task::spawn_blocking(move || exec_plugin::run(&exec, &cluster)).await;
            let status = status.map_err(|error| Error::Plugin {
                command,
                problem: format!("was interrupted: {error}"),
            })??;
            new.expiry = status.expiration_timestamp;
            if let Some((chain, key)) = status.client_certificate_data.zip(status.client_key_data) {
                let identity = tls::parse_client_identity(chain.as_bytes(), key.as_bytes())?;
                new.certificate = Some(identity);
            }
            status.token.as_deref().map(bearer).transpose()?
        } else {
            None
        };
        Ok(new)
    }
}

fn client_certificate(user: &User) -> Result<Option<Arc<CertifiedKey>>, Error> {
    let data = user.client_certificate_data.as_deref();
    let path = user.client_certificate.as_deref();
    let Some(chain) = data_or_file("client-certificate", data, path)? else {
        return Ok(None);
    };
    let (data, path) = (user.client_key_data.as_deref(), user.client_key.as_deref());
    let key = data_or_file("client-key", data, path)?;
    let key = key.ok_or(Error::invalid(
        "client-certificate",
        "client-key is not set",
    ))?;
    tls::parse_client_identity(&chain, &key).map(Some)
}
