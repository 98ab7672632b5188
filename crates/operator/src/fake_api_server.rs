//! Provides an in-process fake API server for controller unit tests.

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use kube::client::Body;
use kube::{Client, Error};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use tower_service::Service;

/// Answers reads and status writes by path, and echoes any other write. Watches never respond.
#[derive(Clone)]
pub(crate) struct FakeApiServer {
    respond: fn(&str) -> Option<serde_json::Value>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl FakeApiServer {
    pub(crate) fn new(respond: fn(&str) -> Option<serde_json::Value>) -> Self {
        let requests = Arc::default();
        FakeApiServer { respond, requests }
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(self.clone(), "default")
    }

    /// Returns the method and path of every request so far.
    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

impl Service<Request<Body>> for FakeApiServer {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (method, path) = (request.method().clone(), request.uri().path().to_string());
        let is_watch = request
            .uri()
            .query()
            .unwrap_or_default()
            .contains("watch=true");
        self.requests
            .lock()
            .unwrap()
            .push(format!("{method} {path}"));
        let response = (self.respond)(&path);
        let is_read = method == Method::GET || path.ends_with("/status");
        async move {
            if is_watch {
                std::future::pending::<()>().await;
            }
            let (code, body) = match (is_read, response) {
                (true, Some(object)) => (200, Body::from(object.to_string().into_bytes())),
                (true, None) => {
                    let status =
                        r#"{"status":"Failure","message":"","reason":"NotFound","code":404}"#;
                    (404, Body::from(status.as_bytes().to_vec()))
                }
                (false, _) => (200, request.into_body()),
            };
            Ok(Response::builder().status(code).body(body).unwrap())
        }
        .boxed()
    }
}
