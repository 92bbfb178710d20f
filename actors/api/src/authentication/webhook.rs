//! The authentication webhook: sends a TokenReview for tokens that no local authenticator accepts.
//!
//! Reference: k8s.io/apiserver plugin/pkg/authenticator/token/webhook.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::json;
use kactor_protocol::time::Deadline;
use serde::Deserialize;

use crate::egress::EgressContext;
use crate::request::{GROUP_AUTHENTICATED, GROUP_UNAUTHENTICATED, USER_ANONYMOUS, User};
use crate::service_account::VerifiedToken;
use crate::token::TOKEN_BYTES_MAX;
use crate::webhook_client::WebhookEndpoint;
use crate::webhook_client::reviewer::{
    ReviewClient, ReviewClientConfig, ReviewError, ReviewRequest, ReviewStatus, ReviewVersion,
};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The client of the token authentication webhook.
pub struct TokenWebhook {
    version: ReviewVersion,
    reviewer: ReviewClient<TokenReviewStatus>,
}

/// The webhook's response. Every field is optional, because Go writes `null` for empty values.
#[derive(Deserialize)]
struct TokenReviewStatus {
    authenticated: Option<bool>,
    user: Option<UserInfo>,
    audiences: Option<Vec<String>>,
    error: Option<String>,
}

#[derive(Clone, Default, Deserialize)]
struct UserInfo {
    username: Option<String>,
    uid: Option<String>,
    groups: Option<Vec<String>>,
    extra: Option<BTreeMap<String, Option<Vec<String>>>>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum TokenReviewError {
    #[error("tokens larger than {} KiB are not sent to the webhook", TOKEN_BYTES_MAX >> 10)]
    TooLarge,
    #[error(transparent)]
    Review(#[from] ReviewError),
    /// The webhook's own explanation.
    #[error("{message}")]
    Rejected { message: String },
    #[error("the token was not authenticated")]
    NotAuthenticated,
    #[error("the token is for {actual:?}, not for {expected:?}")]
    Audience { actual: Vec<String>, expected: Vec<String> },
    #[error("the response has no username")]
    NoUsername,
}

impl TokenWebhook {
    /// Responses are cached for `ttl`.
    pub fn new(endpoint: WebhookEndpoint, version: ReviewVersion, ttl: Duration) -> Self {
        let endpoint = Arc::new(endpoint);
        let config =
            ReviewClientConfig { endpoint, timeout: TIMEOUT, allowed_ttl: ttl, denied_ttl: ttl };
        Self { version, reviewer: ReviewClient::new(config) }
    }

    pub(super) async fn review(
        &self,
        client: &EgressContext,
        token: &str,
        api_audiences: &[String],
        requested_audiences: &[String],
        deadline: Deadline,
    ) -> Result<VerifiedToken, TokenReviewError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenReviewError::TooLarge);
        }
        let review = ReviewRequest::new(&json!({
            "apiVersion": format!("authentication.k8s.io/{}", self.version.as_str()),
            "kind": TokenReviewStatus::KIND,
            "metadata": {},
            "spec": {"token": token, "audiences": requested_audiences},
            "status": {"user": {}},
        }));
        let status = self.reviewer.send(client, review, deadline).await?;
        status.to_verified_token(api_audiences, requested_audiences)
    }
}

impl ReviewStatus for TokenReviewStatus {
    const KIND: &'static str = "TokenReview";

    fn ttl(&self, config: &ReviewClientConfig) -> Duration {
        match self.authenticated {
            Some(true) => config.allowed_ttl,
            // The webhook reported an error, so do not cache the result.
            _ if self.error().is_some() => Duration::ZERO,
            _ => config.denied_ttl,
        }
    }
}

impl TokenReviewStatus {
    fn error(&self) -> Option<&str> {
        self.error.as_deref().filter(|it| !it.is_empty())
    }

    /// Converts the response. A response without audiences applies to `api_audiences`.
    fn to_verified_token(
        &self,
        api_audiences: &[String],
        requested_audiences: &[String],
    ) -> Result<VerifiedToken, TokenReviewError> {
        if self.authenticated != Some(true) {
            return Err(match self.error() {
                Some(message) => TokenReviewError::Rejected { message: message.to_owned() },
                None => TokenReviewError::NotAuthenticated,
            });
        }
        let token_audiences =
            self.audiences.as_deref().filter(|it| !it.is_empty()).unwrap_or(api_audiences);
        let audiences: Vec<String> =
            requested_audiences.iter().filter(|it| token_audiences.contains(it)).cloned().collect();
        if audiences.is_empty() {
            let (actual, expected) = (token_audiences.to_vec(), requested_audiences.to_vec());
            return Err(TokenReviewError::Audience { actual, expected });
        }
        let UserInfo { username, uid, groups, extra } = self.user.clone().unwrap_or_default();
        let extra = extra.into_iter().flatten();
        let mut user = User {
            name: username.filter(|it| !it.is_empty()).ok_or(TokenReviewError::NoUsername)?,
            uid: uid.unwrap_or_default(),
            groups: groups.unwrap_or_default(),
            extra: extra.map(|(key, values)| (key, values.unwrap_or_default())).collect(),
        };
        let has_auth_group =
            user.is_in_group(GROUP_AUTHENTICATED) || user.is_in_group(GROUP_UNAUTHENTICATED);
        if !has_auth_group && user.name != USER_ANONYMOUS {
            user.groups.push(GROUP_AUTHENTICATED.to_owned());
        }
        Ok(VerifiedToken { user, audiences })
    }
}
