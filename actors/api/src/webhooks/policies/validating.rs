//! Evaluates ValidatingAdmissionPolicies and applies their bindings' actions: Deny, Warn and Audit.
//!
//! Reference, including the messages: Kubernetes apiserver pkg/admission/plugin/policy/validating/dispatcher.go.

use std::collections::BTreeMap;

use kactor_json::{Value, json};
use kactor_objects::policy::{CompiledValidatingPolicy, PolicyDenial, PolicyResult};
use kactor_objects::status::{Status, StatusCause, StatusReason};

use super::super::call::AdmissionAttributes;
use super::super::webhook::FailurePolicy;
use super::matches::MatchedVersion;
use super::params::ParamError;
use super::request::{PolicyRequest, PolicyVariables};
use super::{AdmissionPolicy, BoundPolicies, BoundPolicy, PolicyBinding};
use crate::admission_output::AdmissionOutput;

const FAILURES_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";
/// Maximum number of failures recorded for one request.
const FAILURES_MAX: usize = 50;
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// The accumulated result of all policies.
#[derive(Default)]
struct ValidationOutcome {
    /// The first denial, which is returned to the client.
    first_denial: Option<(String, StatusReason)>,
    /// The failures to record in the audit log.
    failures: Vec<Value>,
}

impl ValidationOutcome {
    fn deny(
        &mut self,
        admission_policy: &AdmissionPolicy<CompiledValidatingPolicy>,
        binding: Option<&PolicyBinding>,
        denial: &PolicyDenial,
    ) {
        let (policy, cause) = (&admission_policy.name, &denial.message);
        let binding_suffix =
            binding.map_or_else(String::new, |it| format!(" with binding '{}'", it.name));
        let message =
            format!("ValidatingAdmissionPolicy '{policy}'{binding_suffix} denied request: {cause}");
        self.first_denial.get_or_insert((message, denial.reason));
    }

    /// Records a misconfigured policy or binding.
    fn add_config_error(
        &mut self,
        admission_policy: &AdmissionPolicy<CompiledValidatingPolicy>,
        binding: Option<&PolicyBinding>,
        cause: &ParamError,
    ) {
        if admission_policy.failure_policy == FailurePolicy::Fail {
            let subject = if binding.is_some() { "binding" } else { "policy" };
            let message = format!("failed to configure {subject}: {cause}");
            self.deny(
                admission_policy,
                binding,
                &PolicyDenial { index: 0, message, reason: StatusReason::Invalid },
            );
        }
    }

    fn apply_actions(
        &mut self,
        admission_policy: &AdmissionPolicy<CompiledValidatingPolicy>,
        binding: &PolicyBinding,
        evaluation: &PolicyResult,
        output: &mut AdmissionOutput,
    ) {
        let (policy, name) = (&admission_policy.name, &binding.name);
        for denial in &evaluation.denials {
            for action in &binding.actions {
                let cause = &denial.message;
                match action.as_str() {
                    "Deny" => self.deny(admission_policy, Some(binding), denial),
                    "Warn" => output.warn(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{name}': {cause}"
                    )),
                    "Audit" => self.failures.push(json!({
                        "message": cause,
                        "policy": policy,
                        "binding": name,
                        "expressionIndex": denial.index,
                        "validationActions": binding.actions,
                    })),
                    _ => {}
                }
            }
        }
        for cause in &evaluation.annotation_errors {
            let denial =
                PolicyDenial { index: 0, message: cause.clone(), reason: StatusReason::Invalid };
            self.deny(admission_policy, Some(binding), &denial);
        }
    }
}

impl AdmissionAttributes<'_> {
    /// `object` is `None` for a deletion.
    pub(in crate::webhooks) fn evaluate_validating_policies(
        &self,
        policies: &BoundPolicies,
        object: Option<&Value>,
        old: Option<&Value>,
        output: &mut AdmissionOutput,
    ) -> Result<(), Status> {
        if policies.validating.is_empty() {
            return Ok(());
        }
        let request = PolicyRequest::new(self, object, old);
        let (mut outcome, mut requested_variables) = (ValidationOutcome::default(), None);
        for bound in policies.validating.iter().filter(|it| it.applies_to(self.kind)) {
            let Some(version) = bound.policy.match_constraints.matched_version(&request) else {
                continue;
            };
            let equivalent;
            let variables = match version {
                MatchedVersion::Requested => {
                    &*requested_variables.get_or_insert_with(|| request.variables(&version))
                }
                MatchedVersion::Equivalent(_) => {
                    equivalent = request.variables(&version);
                    &equivalent
                }
            };
            bound.evaluate(&request, variables, &mut outcome, output);
        }
        let ValidationOutcome { first_denial, mut failures } = outcome;
        if !failures.is_empty() {
            failures.truncate(FAILURES_MAX);
            output
                .annotations
                .insert(FAILURES_ANNOTATION.to_owned(), Value::Array(failures).to_string());
        }
        let Some((message, reason)) = first_denial else { return Ok(()) };
        let name = if request.name.is_empty() { "Unknown" } else { request.name };
        let mut status = Status::forbidden(self.kind, name, &message);
        (status.reason, status.code) = (reason, reason.code());
        Err(status.with_causes(vec![StatusCause { message, ..StatusCause::default() }]))
    }
}

impl BoundPolicy<CompiledValidatingPolicy> {
    /// Evaluates the policy for each binding that matches the request.
    fn evaluate(
        &self,
        request: &PolicyRequest<'_>,
        variables: &PolicyVariables<'_>,
        outcome: &mut ValidationOutcome,
        output: &mut AdmissionOutput,
    ) {
        let policy = &*self.policy;
        let param_kind = match policy.resolve_param_kind(request.attributes.deps) {
            Ok(kind) => kind,
            Err(cause) => return outcome.add_config_error(policy, None, &cause),
        };
        let authorizer = request.authorizer();
        let mut annotations: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for binding in &self.bindings {
            if binding.match_resources.matched_version(request).is_none() {
                continue;
            }
            let params = match binding.params(param_kind.as_deref(), request) {
                Ok(params) => params,
                Err(cause) => {
                    outcome.add_config_error(policy, Some(binding), &cause);
                    continue;
                }
            };
            for param in &params {
                let evaluation =
                    policy.program.evaluate(variables.with_params(param.as_deref(), &authorizer));
                outcome.apply_actions(policy, binding, &evaluation, output);
                for (key, value) in evaluation.annotations {
                    let values = annotations.entry(key).or_default();
                    if !values.contains(&value) {
                        values.push(value);
                    }
                }
            }
        }
        for (key, values) in annotations {
            let mut value = values.join(", ");
            value.truncate(value.floor_char_boundary(ANNOTATION_BYTES_MAX));
            output.annotations.insert(format!("{}/{key}", policy.name), value);
        }
    }
}
