//! The webhook authorizer: evaluates its match conditions and converts its response or failure to a decision.
//!
//! Reference: k8s.io/apiserver plugin/pkg/authorizer/webhook.

use std::time::Duration;

use kactor_protocol::time::Deadline;
use serde::Deserialize;

use super::access_review;
use super::attributes::Attributes;
use super::conditions::AuthorizerConditions;
use super::decision::AuthorizationDecision;
use crate::egress::EgressContext;
use crate::webhook_client::reviewer::{
    ReviewClient, ReviewClientConfig, ReviewError, ReviewRequest, ReviewStatus, ReviewVersion,
};

pub(super) struct WebhookAuthorizer {
    pub name: String,
    pub version: ReviewVersion,
    pub failure_policy: AuthorizerFailurePolicy,
    pub conditions: AuthorizerConditions,
    pub reviewer: ReviewClient<SubjectAccessReviewStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthorizerFailurePolicy {
    NoOpinion,
    Deny,
}

#[derive(Deserialize)]
pub(super) struct SubjectAccessReviewStatus {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

impl ReviewStatus for SubjectAccessReviewStatus {
    const KIND: &'static str = access_review::KIND;

    fn ttl(&self, config: &ReviewClientConfig) -> Duration {
        match (self.allowed, self.denied) {
            (Some(true), None | Some(false)) => config.allowed_ttl,
            _ => config.denied_ttl,
        }
    }
}

impl WebhookAuthorizer {
    /// Returns the decision if no call is needed, and otherwise the review to send.
    pub fn try_authorize(
        &self,
        egress: &EgressContext,
        attributes: &Attributes,
    ) -> Result<AuthorizationDecision, ReviewRequest> {
        let spec = access_review::review_spec(attributes);
        match self.conditions.are_met(&spec) {
            Ok(true) => {}
            Ok(false) => return Ok(AuthorizationDecision::NoOpinion { reason: String::new() }),
            Err(cause) => return Ok(self.failure_decision(&cause.to_string(), self.failure_policy)),
        }
        let review = ReviewRequest::new(&access_review::request_body(spec, self.version));
        let cached = self.reviewer.cached(&review, egress.env.monotonic());
        cached.map(|it| self.decision(&it)).ok_or(review)
    }

    pub async fn call(
        &self,
        egress: &EgressContext,
        review: ReviewRequest,
        deadline: Deadline,
    ) -> AuthorizationDecision {
        match self.reviewer.send(egress, review, deadline).await {
            Ok(status) => self.decision(&status),
            Err(ReviewError::Failed(cause)) => {
                self.failure_decision(&cause.to_string(), self.failure_policy)
            }
            Err(ReviewError::Canceled(cause)) => {
                self.failure_decision(cause, AuthorizerFailurePolicy::Deny)
            }
        }
    }

    fn decision(&self, status: &SubjectAccessReviewStatus) -> AuthorizationDecision {
        let reason = status.reason.clone().unwrap_or_default();
        match (status.allowed == Some(true), status.denied == Some(true)) {
            (true, true) => self.failure_decision(
                "the response sets both allowed and denied",
                AuthorizerFailurePolicy::Deny,
            ),
            (true, false) => AuthorizationDecision::Allow { reason },
            (false, true) => AuthorizationDecision::Deny { reason },
            (false, false) => AuthorizationDecision::NoOpinion { reason },
        }
    }

    fn failure_decision(
        &self,
        cause: &str,
        policy: AuthorizerFailurePolicy,
    ) -> AuthorizationDecision {
        AuthorizationDecision::Fail {
            reason: String::new(),
            error: format!("authorization webhook {:?}: {cause}", self.name),
            is_denied: policy == AuthorizerFailurePolicy::Deny,
        }
    }
}
