//! Runs dynamic admission in Kubernetes' order: policies before webhooks, mutating ones sequentially, and validating
//! webhooks concurrently.

use std::borrow::Cow;
use std::sync::Arc;

use futures::future::join_all;
use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::kinds::webhook_configuration::GROUP;
use kactor_objects::registry::{Kind, SubresourceAccess};
use kactor_objects::status::Status;
use kactor_schema::patch::json_patch;

use super::call::{AdmissionAttributes, MatchedWebhook, WebhookResult};
use super::reinvocation::{MutatorId, ReinvocationTracker};
use super::webhook::{AdmissionWebhook, MatchPolicy, RuleInput};
use super::{AdmissionConfig, AdmissionConfigCache, nulls};
use crate::admission_output::AdmissionOutput;
use crate::conversion::conversion_webhook;
use crate::fields::{self, BodyKind};
use crate::unset_fields;

/// The state of the mutating phase of one request.
pub(crate) struct MutationState {
    config: Arc<AdmissionConfig>,
    /// The webhooks whose rules match the request.
    matched: Vec<MatchedWebhook>,
    has_policies: bool,
    reinvocations: ReinvocationTracker,
}

impl MutationState {
    pub fn is_empty(&self) -> bool {
        self.matched.is_empty() && !self.has_policies
    }

    /// Records that a built-in plugin changed the object.
    pub fn record_change(&mut self) {
        self.reinvocations.record_change();
    }
}

impl AdmissionAttributes<'_> {
    pub fn start_mutation(&self, configs: &AdmissionConfigCache) -> MutationState {
        let config = configs.current();
        let matched = self.match_webhooks(&config.mutating);
        let has_policies = config.policies.may_mutate(self);
        MutationState {
            config,
            matched,
            has_policies,
            reinvocations: ReinvocationTracker::default(),
        }
    }

    /// Runs one round of mutating policies and webhooks. Returns whether the object changed.
    pub async fn mutate(
        &self,
        mutation: &mut MutationState,
        object: &mut Option<Value>,
        old: Option<&Value>,
        output: &mut AdmissionOutput,
    ) -> Result<bool, Status> {
        let MutationState { config, matched, has_policies, reinvocations } = mutation;
        let mut has_changed = false;
        if *has_policies {
            let mut state = (std::mem::take(reinvocations), object.take());
            let apply_policies =
                self.with_permission_checks(&mut state, |(reinvocations, object)| {
                    self.apply_mutating_policies(&config.policies, reinvocations, object, old)
                });
            let changed = apply_policies.await;
            (*reinvocations, *object) = state;
            has_changed = changed?;
        }
        for it in &*matched {
            let mutator = MutatorId::Webhook(it.index);
            if !reinvocations.should_invoke(&mutator) {
                continue;
            }
            let versioned = self.convert_for_webhook(it, object.as_ref()).await?;
            let versioned_old = self.convert_for_webhook(it, old).await?;
            let call = self.invoke_webhook(
                it,
                reinvocations.round(),
                (versioned.as_deref(), versioned_old.as_deref()),
            );
            let Some(result) = call.await? else { continue };
            let changed = self.apply_webhook_patch(it, versioned.as_deref(), &result).await?;
            drop(versioned);
            output.extend(result.output);
            if changed.is_some() && changed != *object {
                *object = changed;
                has_changed = true;
                reinvocations.record_change();
            }
            reinvocations.record_invocation(mutator, it.webhook.reinvocation);
        }
        reinvocations.finish_round();
        Ok(has_changed)
    }

    /// Evaluates validating policies, then calls all validating webhooks concurrently. Returns the first denial in
    /// their order.
    pub async fn validate(
        &self,
        configs: &AdmissionConfigCache,
        object: Option<&Value>,
        old: Option<&Value>,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        let config = configs.current();
        self.with_permission_checks(output, |it| {
            self.evaluate_validating_policies(&config.policies, object, old, it)
        })
        .await?;
        let matched = self.match_webhooks(&config.validating);
        if matched.is_empty() {
            return Ok(());
        }
        let mut calls = Vec::with_capacity(matched.len());
        for it in &matched {
            calls.push(self.call_validating(it, object, old));
        }
        let mut denial = None;
        for result in join_all(calls).await {
            match result {
                Ok(result) => result.into_iter().for_each(|it| output.extend(it.output)),
                Err(mut status) => {
                    output.extend(std::mem::take(&mut status.warnings).into());
                    denial = denial.or(Some(status));
                }
            }
        }
        denial.map_or(Ok(()), Err)
    }

    async fn call_validating(
        &self,
        matched: &MatchedWebhook,
        object: Option<&Value>,
        old: Option<&Value>,
    ) -> Result<Option<WebhookResult>, Status> {
        let versioned = self.convert_for_webhook(matched, object).await?;
        let versioned_old = self.convert_for_webhook(matched, old).await?;
        self.invoke_webhook(matched, 0, (versioned.as_deref(), versioned_old.as_deref())).await
    }

    /// Runs both phases for requests that built-in plugins do not mutate: deletions, action subresources such as
    /// `eviction`, and streams such as `exec`.
    pub async fn admit(
        &self,
        configs: &AdmissionConfigCache,
        object: &mut Option<Value>,
        old: Option<&Value>,
    ) -> Result<AdmissionOutput, Status> {
        let mut output = AdmissionOutput::default();
        let mut mutation = self.start_mutation(configs);
        let result = async {
            if !mutation.is_empty() && self.mutate(&mut mutation, object, old, &mut output).await? {
                self.mutate(&mut mutation, object, old, &mut output).await?;
            }
            self.validate(configs, object.as_ref(), old, &mut output).await
        };
        result.await.map_err(|it| it.after_warnings(&output.warnings))?;
        Ok(output)
    }

    /// Returns the webhooks whose rules match. Webhook configurations and policies are exempt from stored webhooks,
    /// since one that denies everything could otherwise never be removed.
    fn match_webhooks(&self, webhooks: &[Arc<AdmissionWebhook>]) -> Vec<MatchedWebhook> {
        if webhooks.is_empty() {
            return Vec::new();
        }
        let other_versions = self.other_versions();
        let mut matched = Vec::new();
        for (index, webhook) in webhooks.iter().enumerate() {
            if self.kind.group == GROUP && !webhook.is_static {
                continue;
            }
            let covers = |kind: &Kind| {
                let input = self.rule_input(kind);
                webhook.rules.iter().any(|it| it.matches(input))
            };
            let version = match webhook.match_policy {
                _ if covers(self.kind) => None,
                MatchPolicy::Exact => continue,
                MatchPolicy::Equivalent => match other_versions.iter().find(|it| covers(it)) {
                    Some(other) => Some(other.clone()),
                    None => continue,
                },
            };
            matched.push(MatchedWebhook { webhook: webhook.clone(), index, version });
        }
        matched
    }

    pub(super) fn rule_input<'k>(&self, kind: &'k Kind) -> RuleInput<'k> {
        RuleInput {
            operation: self.operation.as_str(),
            group: kind.group,
            version: kind.version,
            resource: kind.resource,
            subresource: self.subresource.map_or("", |it| it.name),
            scope: kind.scope,
        }
    }

    /// Returns the other versions of the kind, which share its stored objects.
    pub(super) fn other_versions(&self) -> Vec<Arc<Kind>> {
        let Some(stored) = self.kind.storage_info() else { return Vec::new() };
        let is_other = |it: &&Arc<Kind>| {
            (it.group, it.version) != (self.kind.group, self.kind.version)
                && it.storage_info().is_some_and(|other| {
                    (other.group, other.resource) == (stored.group, stored.resource)
                })
        };
        let (served, unserved) =
            (self.deps.kinds.current(), self.deps.kinds.unserved_versions(self.kind));
        served.iter().chain(&unserved).filter(is_other).cloned().collect()
    }

    /// Converts the object to the version that the webhook's rule matches.
    async fn convert_for_webhook<'v>(
        &self,
        matched: &MatchedWebhook,
        object: Option<&'v Value>,
    ) -> Result<Option<Cow<'v, Value>>, Status> {
        let Some(object) = object else { return Ok(None) };
        Ok(Some(match matched.version.as_deref().filter(|_| self.is_object_body()) {
            Some(version) => Cow::Owned(self.convert_version(object, self.kind, version).await?),
            None => Cow::Borrowed(object),
        }))
    }

    /// Converts an object between versions, using the conversion webhook if there is one.
    async fn convert_version(
        &self,
        object: &Value,
        from: &Kind,
        to: &Kind,
    ) -> Result<Value, Status> {
        match conversion_webhook(from) {
            Some(webhook) => {
                self.deps.converter.convert_json(webhook, &to.api_version(), object.clone()).await
            }
            None => Ok(convert_via_storage(object, from, to)),
        }
    }

    /// Converts the object from the request's version to `version`, if given.
    pub(super) fn convert_to<'v>(
        &self,
        version: Option<&Kind>,
        object: &'v Value,
    ) -> Cow<'v, Value> {
        match version.filter(|_| self.is_object_body()) {
            Some(version) => Cow::Owned(convert_via_storage(object, self.kind, version)),
            None => Cow::Borrowed(object),
        }
    }

    /// The inverse of `convert_to`.
    pub(super) fn convert_back(&self, version: Option<&Kind>, object: Value) -> Value {
        match version.filter(|_| self.is_object_body()) {
            Some(version) => convert_via_storage(&object, version, self.kind),
            None => object,
        }
    }

    /// Returns the kind of the body when the object is presented as `kind`.
    pub(super) fn body_kind<'k>(&self, kind: &'k Kind) -> BodyKind<'k> {
        match self.subresource.filter(|_| !self.is_object_body()) {
            Some(subresource) => BodyKind::of_subresource(subresource),
            None => BodyKind::of_kind(kind),
        }
    }

    /// Whether the body is the object itself, and not another kind such as Scale or Eviction.
    pub(super) fn is_object_body(&self) -> bool {
        self.subresource.is_none_or(|it| matches!(it.access, SubresourceAccess::Object(_)))
    }

    /// Applies the webhook's patch and returns the object in the request's version.
    async fn apply_webhook_patch(
        &self,
        matched: &MatchedWebhook,
        versioned: Option<&Value>,
        result: &WebhookResult,
    ) -> Result<Option<Value>, Status> {
        if result.patch.is_empty() {
            return Ok(None);
        }
        let internal = |cause: String| Status::internal(&cause);
        let patch: Value =
            serde_json::from_slice(&result.patch).map_err(|it| internal(it.to_string()))?;
        if patch.as_array().is_some_and(Vec::is_empty) {
            return Ok(None);
        }
        let versioned = versioned.ok_or_else(|| {
            internal(format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
                matched.webhook.name
            ))
        })?;
        // The patch can name the unset fields that the webhook was sent.
        let mut patched = json_patch(versioned, &patch)
            .or_else(|_| json_patch(&unset_fields::add_to_value(self.kind, versioned), &patch))
            .map_err(|it| internal(it.to_string()))?;
        let kind = matched.version.as_deref().unwrap_or(self.kind);
        let check_and_prune = |kind: &Kind, object: &mut Value| {
            fields::check_and_prune(self.body_kind(kind), object).map_err(|it| internal(it.message))
        };
        // Without a conversion webhook, the object has the fields of all versions until it is stored.
        let has_foreign_fields = matched.version.is_some()
            && kind.custom.is_some()
            && conversion_webhook(kind).is_none()
            && self.is_object_body();
        if has_foreign_fields {
            let mut checked = patched.clone();
            check_and_prune(kind, &mut checked)?;
            json::copy(&mut patched, &checked, "metadata");
        } else {
            check_and_prune(kind, &mut patched)?;
        }
        // The next webhook, and a conversion webhook, may rely on the defaults of what this one has added.
        if self.is_object_body() {
            nulls::keep(kind, &mut patched, |it| kind.apply_defaults(it));
        }
        if let Some(version) = matched.version.as_deref().filter(|_| self.is_object_body()) {
            patched = self.convert_version(&patched, version, self.kind).await?;
        }
        Ok(Some(patched))
    }
}

/// Converts an object between two versions through their storage form.
fn convert_via_storage(object: &Value, from: &Kind, to: &Kind) -> Value {
    let (Some(source), Some(target)) = (from.storage_info(), to.storage_info()) else {
        return object.clone();
    };
    let mut object = (target.from_storage)((source.to_storage)(object.clone()));
    json::set(&mut object, "apiVersion", to.api_version());
    json::set(&mut object, "kind", to.kind);
    object
}
