//! The configured chain of authorizers. The first one that allows or denies decides.
//!
//! Node and RBAC decide immediately, as does a webhook whose match conditions are not met or whose response is cached.
//! Only the remaining webhook calls are awaited. Reference: k8s.io/apiserver pkg/authorization/union.

use kactor_protocol::time::Deadline;

use super::attributes::Attributes;
use super::builtin::BuiltinAuthorizers;
use super::decision::AuthorizationDecision;
use super::webhook::WebhookAuthorizer;
use crate::egress::EgressContext;
use crate::webhook_client::reviewer::ReviewRequest;

/// A parsed `AuthorizationConfiguration`.
pub struct AuthorizerChain {
    pub(super) authorizers: Vec<ChainedAuthorizer>,
}

pub(super) enum ChainedAuthorizer {
    Node,
    Rbac,
    Webhook(WebhookAuthorizer),
}

/// The progress of one request through the chain.
struct ChainEvaluation<'a> {
    remaining: std::slice::Iter<'a, ChainedAuthorizer>,
    /// The reasons of the authorizers that had no opinion.
    reasons: Vec<String>,
    errors: Vec<String>,
}

enum ChainStep<'a> {
    Decided(AuthorizationDecision),
    CallWebhook(&'a WebhookAuthorizer, ReviewRequest),
}

impl AuthorizerChain {
    pub(crate) fn has_webhook(&self) -> bool {
        self.authorizers.iter().any(|it| matches!(it, ChainedAuthorizer::Webhook(_)))
    }

    pub fn has_rbac(&self) -> bool {
        self.authorizers.iter().any(|it| matches!(it, ChainedAuthorizer::Rbac))
    }

    pub fn has_node(&self) -> bool {
        self.authorizers.iter().any(|it| matches!(it, ChainedAuthorizer::Node))
    }

    /// Returns `None` if a webhook call is needed.
    pub(super) fn try_authorize(
        &self,
        builtin: &BuiltinAuthorizers,
        client: &EgressContext,
        attributes: &Attributes,
    ) -> Option<AuthorizationDecision> {
        match self.start_evaluation().advance(builtin, client, attributes) {
            ChainStep::Decided(decision) => Some(decision),
            ChainStep::CallWebhook(..) => None,
        }
    }

    pub(super) async fn authorize(
        &self,
        builtin: &BuiltinAuthorizers,
        client: &EgressContext,
        attributes: &Attributes,
        deadline: Deadline,
    ) -> AuthorizationDecision {
        let mut evaluation = self.start_evaluation();
        loop {
            let result = match evaluation.advance(builtin, client, attributes) {
                ChainStep::Decided(decision) => return decision,
                ChainStep::CallWebhook(webhook, review) => {
                    webhook.call(client, review, deadline).await
                }
            };
            if let Some(decision) = evaluation.record(result) {
                return decision;
            }
        }
    }

    fn start_evaluation(&self) -> ChainEvaluation<'_> {
        let remaining = self.authorizers.iter();
        ChainEvaluation { remaining, reasons: Vec::new(), errors: Vec::new() }
    }
}

impl<'a> ChainEvaluation<'a> {
    fn advance(
        &mut self,
        builtin: &BuiltinAuthorizers,
        client: &EgressContext,
        attributes: &Attributes,
    ) -> ChainStep<'a> {
        while let Some(authorizer) = self.remaining.next() {
            let result = match authorizer {
                ChainedAuthorizer::Node => {
                    let Some(result) = builtin.authorize_by_node(attributes) else { continue };
                    result
                }
                ChainedAuthorizer::Rbac => builtin.authorize_by_rbac(attributes),
                ChainedAuthorizer::Webhook(webhook) => {
                    match webhook.try_authorize(client, attributes) {
                        Ok(result) => result,
                        Err(review) => return ChainStep::CallWebhook(webhook, review),
                    }
                }
            };
            if let Some(decision) = self.record(result) {
                return ChainStep::Decided(decision);
            }
        }
        let reason = self.reasons.join("\n");
        ChainStep::Decided(match self.errors.is_empty() {
            true => AuthorizationDecision::NoOpinion { reason },
            false => AuthorizationDecision::Fail {
                reason,
                error: self.errors.join("; "),
                is_denied: false,
            },
        })
    }

    /// Records one authorizer's result. Returns `Some` if it is final.
    fn record(&mut self, result: AuthorizationDecision) -> Option<AuthorizationDecision> {
        match result {
            AuthorizationDecision::NoOpinion { reason } if reason.is_empty() => {}
            AuthorizationDecision::NoOpinion { reason } => self.reasons.push(reason),
            AuthorizationDecision::Fail { error, is_denied: false, .. } => self.errors.push(error),
            decided => return Some(decided),
        }
        None
    }
}
