//! Applies MutatingAdmissionPolicies sequentially.
//!
//! Reference, including the messages: Kubernetes apiserver pkg/admission/plugin/policy/mutating.

use std::borrow::Cow;
use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::match_conditions::MatchResult;
use kactor_objects::policy::{CompiledMutatingPolicy, MutationEvalError, PolicyPatch};
use kactor_objects::registry::Kind;
use kactor_objects::status::{Status, StatusCause, StatusReason};
use kactor_objects::{json, meta};
use kactor_schema::managed::{MergeConfigError, merge_config};
use kactor_schema::patch::{PatchError, json_patch};
use kactor_schema::{FieldProblem, Schema, strict_message};

use super::super::call::AdmissionAttributes;
use super::super::reinvocation::{MutatorId, ReinvocationTracker};
use super::super::webhook::FailurePolicy;
use super::matches::MatchedVersion;
use super::params::ParamError;
use super::request::{PolicyRequest, PolicyVariables};
use super::{AdmissionPolicy, BoundPolicies, PolicyBinding};
use crate::{fields, unset_fields};

/// A policy with one of its bindings and one parameter object.
struct PolicyInvocation<'p> {
    policy: &'p AdmissionPolicy<CompiledMutatingPolicy>,
    binding: &'p PolicyBinding,
    version: MatchedVersion,
    param: Option<Arc<Value>>,
}

impl PolicyInvocation<'_> {
    fn mutator_id(&self) -> MutatorId {
        let (namespace, name) = match self.param.as_deref() {
            Some(it) => (meta::namespace(it), meta::name(it)),
            None => ("", ""),
        };
        let (policy, binding) = (&self.policy.name, &self.binding.name);
        MutatorId::Policy(format!("{policy}/{binding}/{namespace}/{name}"))
    }
}

/// The errors of policies with `failurePolicy: Fail`.
#[derive(Default)]
struct PolicyDenials(Vec<(String, StatusReason)>);

impl PolicyDenials {
    /// Records a misconfigured policy or binding.
    fn add_config_error(
        &mut self,
        policy: &AdmissionPolicy<CompiledMutatingPolicy>,
        binding: Option<&PolicyBinding>,
        cause: &ParamError,
    ) {
        let subject = if binding.is_some() { "binding" } else { "policy" };
        let cause = format!("failed to configure {subject}: {cause}");
        self.add(policy, binding, &cause, StatusReason::Forbidden);
    }

    fn add(
        &mut self,
        policy: &AdmissionPolicy<CompiledMutatingPolicy>,
        binding: Option<&PolicyBinding>,
        cause: &str,
        reason: StatusReason,
    ) {
        if policy.failure_policy == FailurePolicy::Ignore {
            return;
        }
        let name = &policy.name;
        let subject = match binding {
            Some(binding) => format!("policy '{name}' with binding '{}'", binding.name),
            None => format!("policy {name:?}"),
        };
        self.0.push((format!("{subject} denied request: {cause}"), reason));
    }

    /// Returns the first denial as the error, with all denials as its causes. The code is always 403.
    fn into_result(self, kind: &Kind, name: &str) -> Result<(), Status> {
        let Some((message, reason)) = self.0.first().cloned() else { return Ok(()) };
        let causes = self
            .0
            .into_iter()
            .map(|(message, _)| StatusCause { message, ..StatusCause::default() });
        let mut status = Status::forbidden(kind, name, "").with_causes(causes.collect());
        (status.message, status.reason) = (message, reason);
        Err(status)
    }
}

impl AdmissionAttributes<'_> {
    /// Runs one round of mutating policies. Returns whether the object changed.
    pub(in crate::webhooks) fn apply_mutating_policies(
        &self,
        policies: &BoundPolicies,
        reinvocations: &mut ReinvocationTracker,
        object: &mut Option<Value>,
        old: Option<&Value>,
    ) -> Result<bool, Status> {
        let Some(object) = object else { return Ok(false) };
        let original = object.clone();
        let request = PolicyRequest::new(self, Some(&original), old);
        let mut denials = PolicyDenials::default();
        for invocation in matching_invocations(policies, &request, &mut denials) {
            let mutator = invocation.mutator_id();
            if !reinvocations.should_invoke(&mutator) {
                continue;
            }
            let Some(changed) = invoke(&invocation, &request, object, &mut denials) else {
                continue;
            };
            if changed != *object {
                *object = changed;
                reinvocations.record_change();
            }
            reinvocations.record_invocation(mutator, invocation.policy.reinvocation);
        }
        denials.into_result(self.kind, request.name)?;
        Ok(*object != original)
    }
}

/// Returns the invocations that match the object as it was before this round.
fn matching_invocations<'p>(
    policies: &'p BoundPolicies,
    request: &PolicyRequest<'_>,
    denials: &mut PolicyDenials,
) -> Vec<PolicyInvocation<'p>> {
    let mut invocations = Vec::new();
    for bound in policies.mutating.iter().filter(|it| it.applies_to(request.attributes.kind)) {
        let policy = &*bound.policy;
        let Some(version) = policy.match_constraints.matched_version(request) else { continue };
        let param_kind = match policy.resolve_param_kind(request.attributes.deps) {
            Ok(kind) => kind,
            Err(cause) => {
                denials.add_config_error(policy, None, &cause);
                continue;
            }
        };
        for binding in &bound.bindings {
            if binding.match_resources.matched_version(request).is_none() {
                continue;
            }
            match binding.params(param_kind.as_deref(), request) {
                Ok(params) => invocations.extend(params.into_iter().map(|param| {
                    PolicyInvocation { policy, binding, version: version.clone(), param }
                })),
                Err(cause) => denials.add_config_error(policy, Some(binding), &cause),
            }
        }
    }
    invocations
}

/// Returns the object after all of a policy's mutations, or `None` if its match conditions are not met.
fn invoke(
    invocation: &PolicyInvocation<'_>,
    request: &PolicyRequest<'_>,
    object: &Value,
    denials: &mut PolicyDenials,
) -> Option<Value> {
    let (program, attributes) = (&invocation.policy.program, request.attributes);
    let equivalent_kind = invocation.version.equivalent_kind();
    let kind = equivalent_kind.unwrap_or(attributes.kind);
    let old = request.old.map(|it| attributes.convert_to(equivalent_kind, it));
    let (authorizer, param) = (request.authorizer(), invocation.param.as_deref());
    let mut deny = |cause: &str| {
        denials.add(invocation.policy, Some(invocation.binding), cause, StatusReason::Invalid)
    };
    let mut mutated = attributes.convert_to(equivalent_kind, object).into_owned();
    for index in 0..program.n_mutations() {
        let result = {
            let old = old.as_deref().map(Cow::Borrowed);
            let variables =
                PolicyVariables::new(attributes, kind, Some(Cow::Borrowed(&mutated)), old);
            let input = variables.with_params(param, &authorizer);
            let match_result =
                if index == 0 { program.matches(input) } else { MatchResult::Matched };
            match match_result {
                MatchResult::Matched => {}
                MatchResult::NotMatched => return None,
                MatchResult::Failed(cause) => {
                    deny(&cause);
                    return None;
                }
            }
            program
                .evaluate_mutation(index, input)
                .map_err(MutationError::Evaluate)
                .and_then(|it| apply_mutation(attributes, kind, &mutated, it))
        };
        match result {
            Ok(result) => mutated = result,
            Err(error) => deny(&error.to_string()),
        }
    }
    Some(attributes.convert_back(equivalent_kind, mutated))
}

#[derive(Debug, thiserror::Error)]
enum MutationError {
    #[error(transparent)]
    Evaluate(MutationEvalError),
    #[error("JSON Patch: {0}")]
    JsonPatch(#[from] PatchError),
    #[error("error applying patch: {0}")]
    ApplyConfiguration(#[from] ApplyConfigurationError),
    #[error(transparent)]
    InvalidResult(#[from] StrictCheckError),
}

#[derive(Debug, thiserror::Error)]
enum ApplyConfigurationError {
    #[error("failed to convert patch object to typed object: {0}")]
    Invalid(#[from] StrictCheckError),
    #[error("{kind} has no schema")]
    NoSchema { kind: &'static str },
    #[error(transparent)]
    Merge(#[from] MergeConfigError),
}

#[derive(Debug, thiserror::Error)]
enum StrictCheckError {
    #[error(transparent)]
    Decode(#[from] Status),
    #[error("{}", strict_message(.0))]
    Fields(Vec<FieldProblem>),
}

/// Returns the object with one mutation applied.
fn apply_mutation(
    attributes: &AdmissionAttributes<'_>,
    kind: &Kind,
    object: &Value,
    change: PolicyPatch,
) -> Result<Value, MutationError> {
    let mut result = match change {
        PolicyPatch::JsonPatch(operations) => match apply_json_patch(kind, object, &operations)? {
            Some(patched) => patched,
            None => return Ok(object.clone()),
        },
        PolicyPatch::ApplyConfiguration(config) => {
            apply_configuration(attributes, kind, object, config)?
        }
    };
    check_strict(attributes, kind, &mut result)?;
    if attributes.is_object_body() {
        kind.apply_defaults(&mut result);
    }
    Ok(result)
}

/// Rejects fields that are not in the kind's schema.
fn check_strict(
    attributes: &AdmissionAttributes<'_>,
    kind: &Kind,
    object: &mut Value,
) -> Result<(), StrictCheckError> {
    let problems = fields::check_and_prune(attributes.body_kind(kind), object)?;
    if problems.is_empty() { Ok(()) } else { Err(StrictCheckError::Fields(problems)) }
}

fn apply_configuration(
    attributes: &AdmissionAttributes<'_>,
    kind: &Kind,
    object: &Value,
    mut config: Value,
) -> Result<Value, ApplyConfigurationError> {
    for field in ["apiVersion", "kind"] {
        json::copy(&mut config, object, field);
    }
    check_strict(attributes, kind, &mut config)?;
    let schema = match attributes.subresource.filter(|_| !attributes.is_object_body()) {
        Some(subresource) => Schema::of(subresource.group, subresource.version, subresource.kind),
        None => kind.schema(),
    };
    let schema = schema.ok_or(ApplyConfigurationError::NoSchema { kind: kind.kind })?;
    Ok(merge_config(schema, object, &config)?)
}

/// Returns `None` if a `test` operation fails.
fn apply_json_patch(
    kind: &Kind,
    object: &Value,
    operations: &[Value],
) -> Result<Option<Value>, PatchError> {
    let patch = Value::Array(operations.to_vec());
    // The patch can name the unset fields that its expression saw.
    let outcome = json_patch(object, &patch)
        .or_else(|_| json_patch(&unset_fields::add_for_cel(kind, Cow::Borrowed(object)), &patch));
    match outcome {
        Ok(patched) => Ok(Some(patched)),
        Err(PatchError::TestFailed(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
