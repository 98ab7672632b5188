//! Listens on the loopback interface, and routes admitted requests to the pages.

use crate::access::{Access, Admission};
use crate::error::{Result, UiError};
use crate::pages::{changes, deleted, object, overview, search};
use crate::source::shared::Source;
use crate::source::target::UiTarget;
use crate::view::context::PageContext;
use crate::view::layout::{self, Page};
use crate::view::link::Link;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{MethodRouter, get};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, oneshot};
use tower_service::Service;

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const SECURITY_HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", CONTENT_POLICY),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

/// How the UI is made available to the user.
pub struct UiOptions {
    /// 0 lets the operating system choose.
    pub port: u16,
    pub opens_browser: bool,
    /// Receives a one-time sign-in URL at startup, and whenever another browser needs one.
    pub on_sign_in_url: fn(&str),
}

struct Gate {
    access: Mutex<Access>,
    port: u16,
    on_sign_in_url: fn(&str),
}

impl Gate {
    async fn announce(&self) -> io::Result<Option<String>> {
        let url = self
            .access
            .lock()
            .await
            .issue_token()?
            .map(|token| format!("http://127.0.0.1:{}/?token={token}", self.port));
        Ok(url.inspect(|url| (self.on_sign_in_url)(url)))
    }
}

/// Serves the UI until the future is dropped.
pub async fn serve(target: UiTarget, options: UiOptions) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, options.port)).await?;
    let port = listener.local_addr()?.port();
    let gate = Arc::new(Gate {
        access: Mutex::new(Access::new()?),
        port,
        on_sign_in_url: options.on_sign_in_url,
    });
    let router = router(Source::start(target)).layer(from_fn_with_state(gate.clone(), guard));
    if let Some(url) = gate.announce().await?.filter(|_| options.opens_browser) {
        // Some launchers wait for the browser. If there is none, the user has the printed URL.
        open::that_in_background(url);
    }
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let router = router.clone();
        let service =
            hyper::service::service_fn(move |request| router.clone().call(without_home(request)));
        // The timer enables hyper's timeout for connections that send nothing.
        tokio::spawn(
            hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service),
        );
    }
}

/// Removes the random path. It only scopes the cookie, so there is no need to check it.
fn without_home<B>(mut request: Request<B>) -> Request<B> {
    let rest = request
        .uri()
        .path_and_query()
        .and_then(|path| path.as_str().strip_prefix("/ui-"));
    if let Some(uri) = rest.and_then(|rest| rest.get(rest.find('/')?..)?.parse().ok()) {
        *request.uri_mut() = uri;
    }
    request
}

fn router(source: Arc<Source>) -> Router {
    let asset = |kind: &'static str, content: &'static str| {
        get(move || async move { ([("content-type", kind)], content) })
    };
    Router::new()
        .route("/", page(overview::render))
        .route("/changes", page(changes::render))
        .route("/objects", page(search::render))
        .route("/object", page(object::render))
        .route("/deleted", page(deleted::render))
        .route(
            "/assets/lifeboat.css",
            asset(
                "text/css; charset=utf-8",
                include_str!("../assets/lifeboat.css"),
            ),
        )
        .route(
            "/assets/lifeboat.js",
            asset(
                "text/javascript; charset=utf-8",
                include_str!("../assets/lifeboat.js"),
            ),
        )
        .route(
            "/assets/icon.svg",
            asset("image/svg+xml", include_str!("../assets/icon.svg")),
        )
        .fallback(page(|_| {
            Err(UiError::NotFound("this page does not exist".into()))
        }))
        .with_state(source)
}

async fn guard(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let link = Link::from_uri(request.uri());
    let admission = gate
        .access
        .lock()
        .await
        .admit(request.headers(), link.get("token"));
    let mut response = match admission {
        Admission::Foreign => (
            StatusCode::FORBIDDEN,
            "Open the UI directly, at 127.0.0.1 or localhost.\n",
        )
            .into_response(),
        Admission::SignedIn(cookie) => (
            [("set-cookie", cookie)],
            Redirect::to(&gate.access.lock().await.home),
        )
            .into_response(),
        Admission::SignInRequired if !link.path().starts_with("/assets/") => {
            let _ = gate.announce().await;
            (StatusCode::UNAUTHORIZED, Html(layout::sign_in_page())).into_response()
        }
        Admission::Granted | Admission::SignInRequired => next.run(request).await,
    };
    for (name, value) in SECURITY_HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Renders a page on a thread of its own, where it can wait for its queries.
fn page(render: fn(&PageContext) -> Result<Page>) -> MethodRouter<Arc<Source>> {
    get(
        move |State(source): State<Arc<Source>>, request: Request| async move {
            // Browsers send this header when the user reloads the page.
            let is_reload = request.headers().contains_key("cache-control");
            // hyper drops this future, and with it the receiver, when the browser leaves the page.
            let (browser, _is_waiting) = oneshot::channel();
            let context =
                PageContext::new(source, Link::from_uri(request.uri()), is_reload, browser);
            let rendered = tokio::task::spawn_blocking(move || respond(&context, render)).await;
            rendered.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
        },
    )
}

fn respond(context: &PageContext, render: fn(&PageContext) -> Result<Page>) -> Response {
    if let Some(link) = context.link_with_absolute_time() {
        return Redirect::to(&link.to_string()).into_response();
    }
    let page = render(context);
    let status = match page {
        Ok(_) => StatusCode::OK,
        Err(UiError::InvalidInput(_)) => StatusCode::BAD_REQUEST,
        Err(UiError::NotFound(_)) => StatusCode::NOT_FOUND,
        Err(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    let page = page.unwrap_or_else(|error| Page::failed(context, &error));
    (status, Html(page.into_html(context))).into_response()
}
