//! Authorizes metrics requests: a client needs permission to `get` the path `/metrics`.
//!
//! The check uses a TokenReview and a SubjectAccessReview, like kube-rbac-proxy
//! (`pkg/authn/delegating.go`, `pkg/authz/auth.go`) and controller-runtime
//! (`pkg/metrics/filters/filters.go`).

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use kube::Client;
use kube::api::{Api, PostParams};

/// The non-resource URL that a role must allow.
pub const METRICS_PATH: &str = "/metrics";
pub const METRICS_VERB: &str = "get";

/// The API server's decision about a bearer token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricsAuthDecision {
    Allowed,
    /// The token is valid, but its user lacks permission.
    Forbidden,
    /// The token is invalid.
    Unauthorized,
}

/// Asks the API server whether a bearer token may read the metrics.
pub async fn review_access(
    client: &Client,
    token: &str,
) -> Result<MetricsAuthDecision, kube::Error> {
    let tokens: Api<TokenReview> = Api::all(client.clone());
    let review = TokenReview {
        spec: TokenReviewSpec {
            token: Some(token.into()),
            audiences: None,
        },
        ..TokenReview::default()
    };
    let response = tokens.create(&PostParams::default(), &review).await?;
    let status = response.status.unwrap_or_default();
    let Some(user) = status.user.filter(|_| status.authenticated == Some(true)) else {
        return Ok(MetricsAuthDecision::Unauthorized);
    };
    let access_reviews: Api<SubjectAccessReview> = Api::all(client.clone());
    let review = SubjectAccessReview {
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
    let response = access_reviews
        .create(&PostParams::default(), &review)
        .await?;
    if response.status.is_some_and(|status| status.allowed) {
        return Ok(MetricsAuthDecision::Allowed);
    }
    Ok(MetricsAuthDecision::Forbidden)
}
