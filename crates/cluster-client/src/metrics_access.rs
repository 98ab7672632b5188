//! Who can read the metrics: all clients that the API server allows to `get` the path `/metrics`.
//!
//! It is asked as kube-rbac-proxy (`pkg/authn/delegating.go`, `pkg/authz/auth.go`) and controller-runtime (`pkg/metrics/filters/filters.go`)
//! ask it: by a TokenReview and a SubjectAccessReview.

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::Client;
use kube::api::{Api, PostParams};

/// The path of the metrics. A role allows it as a non-resource URL.
pub const METRICS_PATH: &str = "/metrics";
/// What a role must allow for this path.
pub const METRICS_VERB: &str = "get";

/// What the API server says about a bearer token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Its user can read the metrics.
    Allowed,
    /// Its user has no right to do this.
    Forbidden,
    /// It is no valid token.
    Unauthorized,
}

/// Asks the API server about a bearer token.
///
/// # Errors
/// The API server does not answer, or this process has no right to ask.
pub async fn review_access(client: &Client, token: &str) -> Result<Access, kube::Error> {
    let tokens: Api<TokenReview> = Api::all(client.clone());
    let asked = TokenReview {
        spec: TokenReviewSpec {
            token: Some(token.into()),
            audiences: None,
        },
        ..TokenReview::default()
    };
    let answer = tokens.create(&PostParams::default(), &asked).await?;
    let status = answer.status.unwrap_or_default();
    let Some(user) = status.user.filter(|_| status.authenticated == Some(true)) else {
        return Ok(Access::Unauthorized);
    };
    let rights: Api<SubjectAccessReview> = Api::all(client.clone());
    let asked = SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: user.username,
            groups: user.groups,
            uid: user.uid,
            extra: user.extra,
            non_resource_attributes: Some(NonResourceAttributes {
                path: Some(METRICS_PATH.into()),
                verb: Some(METRICS_VERB.into()),
            }),
            resource_attributes: None,
        },
        ..SubjectAccessReview::default()
    };
    let answer = rights.create(&PostParams::default(), &asked).await?;
    match answer.status.is_some_and(|status| status.allowed) {
        true => Ok(Access::Allowed),
        false => Ok(Access::Forbidden),
    }
}
