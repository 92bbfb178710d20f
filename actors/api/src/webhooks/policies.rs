//! CEL admission policies and their bindings.
//!
//! `matches.rs` matches requests, `params.rs` resolves a binding's parameters, `request.rs` builds the input of
//! expressions, and `validating.rs` and `mutating.rs` evaluate them. The programs come from the `policy` module of
//! kactor-objects and are compiled when a policy changes. No external server is called.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::kinds::webhook_configuration::GROUP;
use kactor_objects::policy::{CompiledMutatingPolicy, CompiledValidatingPolicy};
use kactor_objects::registry::Kind;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;

use super::call::{AdmissionAttributes, AdmissionOperation};
use super::webhook::{FailurePolicy, ReinvocationPolicy};
use crate::admission::deps::AdmissionDeps;

mod matches;
mod mutating;
mod params;
mod request;
mod validating;

use matches::MatchResources;
use params::{ParamError, ParamKind, ParamObjects, ParamRef};
use request::PolicyRequest;

/// All stored policies and bindings, by name.
#[derive(Default)]
pub(super) struct AdmissionPolicyCache {
    validating: PolicySet<CompiledValidatingPolicy>,
    mutating: PolicySet<CompiledMutatingPolicy>,
}

/// Policies of one kind and their bindings.
struct PolicySet<P> {
    policies: BTreeMap<String, Arc<AdmissionPolicy<P>>>,
    bindings: BTreeMap<String, Arc<PolicyBinding>>,
}

/// The policies that have a binding. The others have no effect.
#[derive(Default)]
pub(super) struct BoundPolicies {
    validating: Vec<BoundPolicy<CompiledValidatingPolicy>>,
    mutating: Vec<BoundPolicy<CompiledMutatingPolicy>>,
}

struct BoundPolicy<P> {
    policy: Arc<AdmissionPolicy<P>>,
    bindings: Vec<Arc<PolicyBinding>>,
    /// Whether the policy comes from a file.
    is_static: bool,
}

struct AdmissionPolicy<P> {
    name: String,
    /// The UID and the generation identify the compiled spec, so a status update does not cause a recompile.
    uid: String,
    generation: i64,
    match_constraints: MatchResources,
    param_kind: Option<ParamKind>,
    failure_policy: FailurePolicy,
    reinvocation: ReinvocationPolicy,
    program: P,
}

struct PolicyBinding {
    name: String,
    policy: String,
    match_resources: MatchResources,
    param_ref: Option<ParamRef>,
    /// `validationActions`. Empty for a mutating policy.
    actions: Vec<String>,
}

impl AdmissionPolicyCache {
    pub fn put(&mut self, key: &Key, body: &[u8]) {
        self.put_object(key.resource(), key.name(), &kactor_json::parse(body).unwrap_or_default());
    }

    /// Ignores resources other than policies and bindings.
    pub fn put_object(&mut self, resource: &str, name: &str, object: &Value) {
        match resource {
            "validatingadmissionpolicies" => {
                self.validating.put(name, object, CompiledValidatingPolicy::parse);
            }
            "mutatingadmissionpolicies" => {
                self.mutating.put(name, object, CompiledMutatingPolicy::parse);
            }
            "validatingadmissionpolicybindings" => self.validating.put_binding(name, object),
            "mutatingadmissionpolicybindings" => self.mutating.put_binding(name, object),
            _ => {}
        }
    }

    pub fn remove(&mut self, key: &Key) {
        match key.resource() {
            "validatingadmissionpolicies" => drop(self.validating.policies.remove(key.name())),
            "mutatingadmissionpolicies" => drop(self.mutating.policies.remove(key.name())),
            "validatingadmissionpolicybindings" => {
                drop(self.validating.bindings.remove(key.name()));
            }
            "mutatingadmissionpolicybindings" => drop(self.mutating.bindings.remove(key.name())),
            _ => {}
        }
    }

    pub fn bound(&self) -> BoundPolicies {
        BoundPolicies { validating: self.validating.bound(), mutating: self.mutating.bound() }
    }
}

impl<P> Default for PolicySet<P> {
    fn default() -> Self {
        Self { policies: BTreeMap::new(), bindings: BTreeMap::new() }
    }
}

impl<P> PolicySet<P> {
    fn put(&mut self, name: &str, policy: &Value, compile: fn(&Value) -> P) {
        let is_compiled = self.policies.get(name).is_some_and(|it| {
            it.uid == meta::uid(policy) && it.generation == meta::generation(policy)
        });
        if !is_compiled {
            let policy = AdmissionPolicy::parse(name, policy, compile);
            self.policies.insert(name.to_owned(), Arc::new(policy));
        }
    }

    fn put_binding(&mut self, name: &str, binding: &Value) {
        self.bindings.insert(name.to_owned(), Arc::new(PolicyBinding::parse(name, binding)));
    }

    fn bound(&self) -> Vec<BoundPolicy<P>> {
        let bound = self.policies.iter().map(|(name, policy)| {
            let bindings = self.bindings.values().filter(|it| it.policy == *name);
            BoundPolicy {
                policy: policy.clone(),
                bindings: bindings.cloned().collect(),
                is_static: false,
            }
        });
        bound.filter(|it| !it.bindings.is_empty()).collect()
    }
}

impl<P> AdmissionPolicy<P> {
    fn parse(name: &str, policy: &Value, compile: fn(&Value) -> P) -> Self {
        let spec = json::get(policy, "spec");
        Self {
            name: name.to_owned(),
            uid: meta::uid(policy).to_owned(),
            generation: meta::generation(policy),
            match_constraints: MatchResources::parse(json::get(spec, "matchConstraints")),
            param_kind: ParamKind::parse(json::get(spec, "paramKind")),
            failure_policy: match json::text(spec, "failurePolicy") {
                "Ignore" => FailurePolicy::Ignore,
                _ => FailurePolicy::Fail,
            },
            reinvocation: match json::text(spec, "reinvocationPolicy") {
                "IfNeeded" => ReinvocationPolicy::IfNeeded,
                _ => ReinvocationPolicy::Never,
            },
            program: compile(spec),
        }
    }

    /// Resolves the policy's `paramKind`, if it has one.
    fn resolve_param_kind(&self, deps: &AdmissionDeps) -> Result<Option<Arc<Kind>>, ParamError> {
        self.param_kind.as_ref().map(|it| it.resolve(deps)).transpose()
    }
}

impl PolicyBinding {
    fn parse(name: &str, binding: &Value) -> Self {
        let spec = json::get(binding, "spec");
        let actions = json::list(spec, "validationActions").iter().filter_map(Value::as_str);
        Self {
            name: name.to_owned(),
            policy: json::text(spec, "policyName").to_owned(),
            match_resources: MatchResources::parse(json::get(spec, "matchResources")),
            param_ref: ParamRef::parse(json::get(spec, "paramRef")),
            actions: actions.map(str::to_owned).collect(),
        }
    }

    /// Returns the parameter objects. The policy is evaluated once for each.
    fn params(
        &self,
        kind: Option<&Kind>,
        request: &PolicyRequest<'_>,
    ) -> Result<ParamObjects, ParamError> {
        match (kind, &self.param_ref) {
            (Some(kind), Some(param_ref)) => {
                param_ref.find(request.attributes.deps, kind, request.namespace())
            }
            _ => Ok(vec![None]),
        }
    }
}

impl BoundPolicies {
    pub fn is_empty(&self) -> bool {
        self.validating.is_empty() && self.mutating.is_empty()
    }

    /// Whether a mutating policy may apply. Deletions are never mutated.
    pub fn may_mutate(&self, attributes: &AdmissionAttributes<'_>) -> bool {
        attributes.operation != AdmissionOperation::Delete
            && self.mutating.iter().any(|it| it.applies_to(attributes.kind))
    }

    /// Inserts policies from files before the others.
    pub fn prepend_static(&mut self, from_files: &Self) {
        self.validating.splice(..0, from_files.validating.iter().map(BoundPolicy::to_static));
        self.mutating.splice(..0, from_files.mutating.iter().map(BoundPolicy::to_static));
    }
}

impl<P> BoundPolicy<P> {
    /// Policies and bindings are exempt from stored policies, since one that denies everything could otherwise never be
    /// removed.
    fn applies_to(&self, kind: &Kind) -> bool {
        self.is_static || kind.group != GROUP || !kind.resource.contains("admissionpolic")
    }

    fn to_static(&self) -> Self {
        Self { policy: self.policy.clone(), bindings: self.bindings.clone(), is_static: true }
    }
}
