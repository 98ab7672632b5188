//! Builds Kubernetes clients from the settings.

use crate::connection_settings::ConnectionSettings;
use crate::credentials::{Credential, CredentialCache};
use crate::error::Error;
use crate::http_transport::{Transport, build_transport};
use crate::tls::{Verifier, client_config};
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use kube::Client;
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ConfigExt};
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use tokio::sync::Mutex;
use tower::{BoxError, ServiceBuilder};

/// Creates clients for one API server. They share credentials, so a credential plugin runs once.
#[derive(Clone)]
pub struct KubeClientFactory {
    settings: Arc<ConnectionSettings>,
    verifier: Arc<Verifier>,
    credentials: Arc<CredentialCache>,
}

/// A client's open connections, and the client certificate that they use.
struct Pool {
    certificate: Option<Arc<CertifiedKey>>,
    transport: Transport,
}

impl KubeClientFactory {
    /// Loads the certificates without contacting the server.
    pub fn new(settings: ConnectionSettings) -> Result<Self, Error> {
        let config = &settings.config;
        let verifier = if config.accept_invalid_certs {
            Verifier::insecure()
        } else {
            let roots = config.root_cert.clone();
            Verifier::new(roots.map(|roots| roots.into_iter().map(Into::into).collect()))
        };
        let credentials = CredentialCache::new(settings.user.clone(), settings.cluster.clone())?;
        Ok(KubeClientFactory {
            settings: Arc::new(settings),
            verifier,
            credentials: Arc::new(credentials),
        })
    }

    pub fn settings(&self) -> &ConnectionSettings {
        &self.settings
    }

    /// Returns a connection to another address of the cluster, with the same credentials and no
    /// proxy.
    #[must_use]
    pub fn direct_to(&self, url: Uri) -> Self {
        let mut settings = ConnectionSettings::clone(&self.settings);
        let config = &mut settings.config;
        // The certificate is only known to be valid for the configured address.
        if config.tls_server_name.is_none() {
            let host = config.cluster_url.host();
            config.tls_server_name = host.map(|host| host.trim_matches(['[', ']']).into());
        }
        config.cluster_url = url;
        settings.proxy = None;
        KubeClientFactory {
            settings: Arc::new(settings),
            ..self.clone()
        }
    }

    /// Creates a client with its own TCP connections. Obtains the credentials first, so that an
    /// interactive login does not count against a request's timeout.
    pub async fn client(&self) -> Result<Client, Error> {
        let config = &self.settings.config;
        let pool = Arc::new(Mutex::new(self.pool(&self.credentials.get().await?)?));
        let impersonation = config.extra_headers_layer().map_err(|_| {
            Error::invalid(
                "impersonation settings",
                "a value contains a control character",
            )
        })?;
        let this = self.clone();
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .retry(RetryPolicy::server_retry())
            .layer(impersonation)
            .service_fn(move |request| this.clone().send(pool.clone(), request));
        Ok(Client::new(service, &config.default_namespace))
    }

    fn pool(&self, credential: &Credential) -> Result<Pool, Error> {
        let certificate = credential.certificate.clone();
        let tls = client_config(self.verifier.clone(), certificate.clone())?;
        let server_name = self.settings.config.tls_server_name.as_deref();
        let transport = build_transport(&tls, server_name, self.settings.proxy.clone())?;
        Ok(Pool {
            certificate,
            transport,
        })
    }

    async fn send(
        self,
        pool: Arc<Mutex<Pool>>,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, BoxError> {
        let credential = self.credentials.get().await?;
        let transport = {
            let mut pool = pool.lock().await;
            // A renewed certificate takes effect only on new connections.
            let [old, new] = [&pool.certificate, &credential.certificate];
            if old.as_ref().map(|key| &key.cert) != new.as_ref().map(|key| &key.cert) {
                *pool = self.pool(&credential)?;
            }
            pool.transport.clone()
        };
        if let Some(value) = credential.authorization.clone() {
            request.headers_mut().insert(AUTHORIZATION, value);
        }
        let response = transport.request(request).await?;
        if response.status() == StatusCode::UNAUTHORIZED {
            self.credentials.expire(&credential).await;
        }
        Ok(response)
    }
}
