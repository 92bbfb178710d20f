//! Calls one admission webhook: checks its selectors and match conditions, sends the review, and applies its failure
//! policy.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_objects::admission_cel::{
    AdmissionInput, Authorizer, AuthorizerAttributes, AuthorizerDecision,
};
use kactor_objects::labels::LabelSelector;
use kactor_objects::match_conditions::MatchResult;
use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::ErrorChain;
use kactor_protocol::store::Key;
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::work::enter_stage;

use super::retry_state::{CallResult, RetryState, WebhookError};
use super::review::{self, ExpectedResponse};
use super::webhook::{AdmissionPhase, AdmissionWebhook, FailurePolicy};
use crate::admission::deps::AdmissionDeps;
use crate::admission_output::AdmissionOutput;
use crate::authorize::attributes::Attributes;
use crate::authorize::authorizer::RequestAuthorizer;
use crate::authorize::permission_checks::PermissionChecks;
use crate::request::{DryRun, Options, Request, Resource, User};

/// An operation in admission rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdmissionOperation {
    Create,
    Update,
    Delete,
    Connect,
}

impl AdmissionOperation {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The attributes of a request for dynamic admission.
#[derive(Clone, Copy)]
pub(crate) struct AdmissionAttributes<'a> {
    pub deps: &'a AdmissionDeps,
    pub request: &'a Request,
    pub options: &'a Options,
    pub kind: &'a Kind,
    pub subresource: Option<&'static Subresource>,
    pub operation: AdmissionOperation,
    pub state: &'a RetryState,
}

/// A webhook whose rules match the request.
pub(super) struct MatchedWebhook {
    pub webhook: Arc<AdmissionWebhook>,
    /// The webhook's index among the webhooks of its phase.
    pub index: usize,
    /// The version that the webhook's rule matches, if that differs from the request's.
    pub version: Option<Arc<Kind>>,
}

/// The result of a webhook call that did not deny the request.
pub(super) struct WebhookResult {
    pub output: AdmissionOutput,
    /// An RFC 6902 patch, or empty.
    pub patch: Vec<u8>,
}

impl<'a> AdmissionAttributes<'a> {
    /// Runs `evaluate`, whose CEL expressions may use [`Self::authorizer`].
    pub(super) fn with_permission_checks<S: Clone, T>(
        &self,
        state: &mut S,
        evaluate: impl Fn(&mut S) -> Result<T, Status>,
    ) -> impl Future<Output = Result<T, Status>> {
        self.state.permissions.run_until_resolved(
            (&*self.deps.authorizer, self.request.deadline),
            state,
            evaluate,
        )
    }

    /// Whether webhooks must have no side effects: in a dry run, or in a what-if query (`Api::sandbox`).
    pub(super) fn is_dry_run(&self) -> bool {
        self.options.dry_run == DryRun::All || self.deps.is_sandbox
    }

    pub(super) fn authorizer(&self) -> UserAuthorizer<'a> {
        UserAuthorizer {
            authorizer: &self.deps.authorizer,
            permissions: &self.state.permissions,
            user: &self.request.caller.user,
        }
    }

    /// Calls the webhook. Returns `None` if its selectors or match conditions exclude the request.
    pub(super) async fn invoke_webhook(
        &self,
        matched: &MatchedWebhook,
        round: usize,
        (object, old): (Option<&Value>, Option<&Value>),
    ) -> Result<Option<WebhookResult>, Status> {
        let webhook = &*matched.webhook;
        let encoded = self
            .with_permission_checks(&mut (), |()| self.encode_if_matching(matched, object, old))
            .await?;
        let Some(encoded) = encoded else { return Ok(None) };
        if self.is_dry_run() && !webhook.supports_dry_run {
            let cause = format!("admission webhook {:?} does not support dry run", webhook.name);
            return Err(Status::bad_request(cause));
        }
        let outcome = self.call_cached(webhook, &encoded).await;
        let mut output = AdmissionOutput::default();
        let key_suffix = format!("webhook.admission.k8s.io/round_{round}_index_{}", matched.index);
        let response = match &*outcome {
            Ok(response) => response,
            Err(error) => {
                // A webhook's pods cannot run before bootstrap is complete, so bootstrap must not depend on them.
                let is_needed_to_start = self.request.caller.is_bootstrap() && !webhook.is_static;
                if webhook.failure_policy == FailurePolicy::Fail && !is_needed_to_start {
                    let cause = format!("failed calling webhook {:?}: {error}", webhook.name);
                    return Err(Status::internal(&cause));
                }
                if self.request.deadline.is_past(self.deps.env.monotonic()) {
                    let cause = "request did not complete within requested timeout";
                    return Err(Status::timeout(cause, 0));
                }
                tracing::warn!(
                    webhook = webhook.name,
                    error = %ErrorChain(error),
                    "ignoring failed webhook call (failurePolicy: Ignore)"
                );
                let phase = match webhook.phase {
                    AdmissionPhase::Mutating => "mutation",
                    AdmissionPhase::Validating => "validating",
                };
                output
                    .annotations
                    .insert(format!("failed-open.{phase}.{key_suffix}"), webhook.name.clone());
                return Ok(Some(WebhookResult { output, patch: Vec::new() }));
            }
        };
        response.warnings.iter().for_each(|it| output.warn(it.as_str()));
        if let Some(denial) = &response.denial {
            return Err(denial.clone().after_warnings(&output.warnings));
        }
        for (key, text) in &response.annotations {
            output.annotations.insert(format!("{}/{key}", webhook.name), text.clone());
        }
        if webhook.phase == AdmissionPhase::Mutating {
            let summary = json!({
                "configuration": webhook.configuration,
                "webhook": webhook.name,
                "mutated": !response.patch.is_empty(),
            });
            output.annotations.insert(format!("mutation.{key_suffix}"), summary.to_string());
        }
        Ok(Some(WebhookResult { output, patch: response.patch.clone() }))
    }

    /// Encodes the admission request. Returns `None` if the webhook's selectors or match conditions exclude it.
    fn encode_if_matching(
        &self,
        matched: &MatchedWebhook,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<Option<Vec<u8>>, Status> {
        let webhook = &*matched.webhook;
        if !self.is_in_selected_namespace(&webhook.namespace_selector, object)
            || !webhook.matches_object_selector(object, old)
        {
            return Ok(None);
        }
        let kind = matched.version.as_deref().unwrap_or(self.kind);
        let request = review::request(self, kind, object, old);
        if !webhook.conditions.is_empty() {
            let authorizer = self.authorizer();
            let [object, old] = [object, old]
                .map(|it| it.map(|it| crate::unset_fields::add_for_cel(kind, Cow::Borrowed(it))));
            let input = AdmissionInput {
                object: object.as_deref(),
                old_object: old.as_deref(),
                request: &request,
                params: None,
                namespace: None,
                authorizer: &authorizer,
            };
            match webhook.conditions.evaluate(input) {
                MatchResult::Matched => {}
                MatchResult::NotMatched => return Ok(None),
                MatchResult::Failed(_) if webhook.failure_policy == FailurePolicy::Ignore => {
                    return Ok(None);
                }
                MatchResult::Failed(cause) => {
                    let name = json::text(&request, "name");
                    return Err(Status::forbidden(self.kind, name, &cause));
                }
            }
        }
        let [object, old] =
            [object, old].map(|it| it.map(|it| crate::unset_fields::add_to_value(self.kind, it)));
        Ok(Some(review::encode(&request, object.as_ref(), old.as_ref())))
    }

    /// Matches the labels of the object's namespace. A Namespace that is being written is matched by its new labels.
    pub(super) fn is_in_selected_namespace(
        &self,
        selector: &LabelSelector,
        object: Option<&Value>,
    ) -> bool {
        if selector.is_everything() {
            return true;
        }
        let name = match self.is_namespace_request() {
            true if self.subresource.is_none() && object.is_some() => {
                return object.is_some_and(|it| selector.matches(meta::labels(it)));
            }
            true => self.request.resource.name.as_deref(),
            false if !self.kind.is_namespaced() => return true,
            false => self.request.resource.namespace.as_deref(),
        };
        let namespace = self.namespace(name.unwrap_or_default()).unwrap_or_default();
        selector.matches(meta::labels(&namespace))
    }

    pub(super) fn is_namespace_request(&self) -> bool {
        self.kind.group.is_empty() && self.kind.kind == "Namespace"
    }

    /// Returns a stored Namespace.
    pub(super) fn namespace(&self, name: &str) -> Option<Value> {
        let key = Key::new("", "namespaces", "", name).ok()?;
        let stored = self.deps.store.get(&key)?;
        serde_json::from_slice(&stored.value.body).ok()
    }

    async fn call_cached(&self, webhook: &AdmissionWebhook, encoded: &[u8]) -> Arc<CallResult> {
        let AdmissionWebhook { phase, is_static, configuration, name, .. } = webhook;
        let id = format!("{phase:?}/{is_static}/{configuration}/{name}/");
        let key = RetryState::key(&id, encoded);
        if let Some(outcome) = self.state.find(&key) {
            return outcome;
        }
        let _stage = enter_stage(RequestStage::AdmissionWebhook, name);
        let outcome = self.call(webhook, encoded).await;
        self.state.put(key, outcome)
    }

    async fn call(&self, webhook: &AdmissionWebhook, encoded: &[u8]) -> CallResult {
        let version = webhook.review_version.ok_or(WebhookError::NoReviewVersion)?;
        let target = webhook.target.clone().ok_or(WebhookError::NoTarget)?;
        let env = &self.deps.env;
        let uid = env.random_uuid();
        let mut timeout = webhook.timeout;
        if self.request.caller.is_bootstrap() && !webhook.is_static {
            // A failed call is ignored for this caller, but only if the request has time left afterwards.
            timeout = timeout.min(self.request.deadline.remaining(env.monotonic()) / 5);
        }
        let deadline = Deadline::after(env.monotonic(), timeout);
        let deadline = deadline.earlier(self.request.deadline);
        let (url, timeout_seconds) = (target.url(), webhook.timeout.as_secs());
        let response = self
            .deps
            .client
            .call(target, review::review_body(version, &uid, encoded), deadline)
            .await;
        let body =
            response.map_err(|source| WebhookError::Call { url, timeout_seconds, source })?;
        let expected =
            ExpectedResponse { webhook: &webhook.name, phase: webhook.phase, version, uid: &uid };
        review::parse_response(&body, &expected).map_err(WebhookError::InvalidResponse)
    }
}

/// The CEL `authorizer`, which checks the requesting user's permissions.
pub(super) struct UserAuthorizer<'a> {
    authorizer: &'a RequestAuthorizer,
    permissions: &'a PermissionChecks,
    user: &'a User,
}

impl fmt::Debug for UserAuthorizer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "authorizer for {:?}", self.user.name)
    }
}

impl Authorizer for UserAuthorizer<'_> {
    fn decide(&self, check: &AuthorizerAttributes) -> AuthorizerDecision {
        let account = check.service_account.as_ref();
        let user = account.map_or_else(
            || self.user.clone(),
            |(namespace, name)| User::service_account(namespace, name),
        );
        let non_empty = |it: &String| Some(it.clone()).filter(|it| !it.is_empty());
        let attributes = match non_empty(&check.path) {
            Some(path) => Attributes::path(&user, &check.verb, &path),
            None => {
                let resource = Resource {
                    group: check.group.clone(),
                    version: "*".to_owned(),
                    resource: check.resource.clone(),
                    subresource: non_empty(&check.subresource),
                    namespace: non_empty(&check.namespace),
                    name: non_empty(&check.name),
                };
                let selector = non_empty(&check.field_selector);
                Attributes::new(&user, &check.verb, &resource)
                    .with_field_selector(selector.as_deref())
                    .with_label_selector(non_empty(&check.label_selector).as_deref())
            }
        };
        let decision = self.permissions.authorize(self.authorizer, &attributes);
        let reason = decision.reason().to_owned();
        AuthorizerDecision {
            allowed: decision.is_allowed(),
            reason,
            error: decision.error().map(str::to_owned),
        }
    }
}
