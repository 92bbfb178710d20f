//! Namespace controller: deletes the contents of a terminating Namespace, then removes its finalizer.
//!
//! Follows Kubernetes' pkg/controller/namespace. The Namespace is finalized only when the cache shows it empty. The API
//! rejects new objects in a terminating Namespace.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::watches::Watches;
use kactor_cache::{ClusterCache, Condition, Meta, Namespace, Object, ObjectChange};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::conditions::{self, WholeSeconds};
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner;
use crate::plan::{Plan, PlanOperation, PropagationPolicy, SendMode};

/// Limits of the batch of deletions in one reconcile. Observing them triggers the next reconcile.
const DELETE_BATCH_MIN: usize = 200;
const DELETE_BATCH_MAX: usize = 10_000;
const FINALIZER: &str = "kubernetes";
/// Conditions (type, reason, message) that clients expect but that are always false here: no discovery is needed, and
/// failed deletions are retried.
const NO_FAILURES: [(&str, &str, &str); 3] = [
    (
        "NamespaceDeletionDiscoveryFailure",
        "ResourcesDiscovered",
        "All resources successfully discovered",
    ),
    (
        "NamespaceDeletionGroupVersionParsingFailure",
        "ParsedGroupVersions",
        "All legacy kube types successfully parsed",
    ),
    (
        "NamespaceDeletionContentFailure",
        "ContentDeleted",
        "All content successfully deleted, may be waiting on finalization",
    ),
];

pub struct NamespaceController;

impl Controller for NamespaceController {
    const NAME: &'static str = "namespace-controller";
    /// A terminating namespace waits for all its objects.
    const WATCHES: Watches = Watches::All;
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        if let Some(Object::Namespace(namespace)) = change.object() {
            return vec![namespace.meta.key.clone()];
        }
        let key = match change.key.namespace() {
            "" => return Vec::new(),
            name => namespace_key(name),
        };
        let is_terminating =
            cache.namespaces().get(&key).is_some_and(|it| it.meta.is_terminating());
        if is_terminating { vec![key] } else { Vec::new() }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(namespace) = ctx.cache.namespaces().get(ctx.key) else {
            return plan;
        };
        if !namespace.meta.is_terminating() {
            return plan;
        }
        let contents: Vec<&Arc<Meta>> = ctx
            .cache
            .contents(namespace.meta.name())
            .filter(|it| !it.api_version.is_empty()) // the store's internal keys are not API objects
            .collect();
        plan.send_mode = SendMode::Concurrent;
        // Delete pods first, so that a running pod keeps its NetworkPolicies and configuration (KEP-5080).
        let is_pod = |it: &Arc<Meta>| it.key.resource() == "pods" && it.key.group().is_empty();
        let has_pods = contents.iter().any(|it| is_pod(it));
        let current_batch: Vec<&Arc<Meta>> =
            contents.iter().copied().filter(|it| !has_pods || is_pod(it)).collect();
        let to_delete = current_batch.iter().filter(|it| !it.is_terminating());
        // Each reconcile visits all contents, so batches of a fixed size would take quadratic time.
        let batch_len = (contents.len() / 10).clamp(DELETE_BATCH_MIN, DELETE_BATCH_MAX);
        for object in to_delete.take(batch_len) {
            plan.delete_with(object, Some(PropagationPolicy::Background), None);
        }
        sync_status(&mut plan, namespace, &current_batch, ctx);
        if contents.is_empty() {
            finalize(&mut plan, namespace);
        }
        plan
    }
}

pub(crate) fn namespace_key(name: &str) -> Key {
    Key::new("", "namespaces", "", name).expect("a stored namespace name is valid")
}

fn finalize(plan: &mut Plan, namespace: &Namespace) {
    let meta = &namespace.meta;
    if namespace.spec_finalizers.is_empty() {
        // Finalization is done. Delete the Namespace again, because the first deletion only marked it as terminating.
        if meta.finalizers.is_empty() {
            plan.delete(meta);
        }
        return;
    }
    let remaining: Vec<&String> =
        namespace.spec_finalizers.iter().filter(|it| *it != FINALIZER).collect();
    if remaining.len() == namespace.spec_finalizers.len() {
        plan.explain(
            &meta.key,
            "FinalizersRemain",
            format!("waiting for other controllers to remove {remaining:?}"),
        );
        return;
    }
    let mut metadata = owner::metadata_for_update(meta);
    metadata["creationTimestamp"] = meta.created.to_string().into();
    metadata["deletionTimestamp"] = json!(meta.deleting.map(|it| it.to_string()));
    let body = json!({
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": metadata,
        "spec": {"finalizers": remaining},
        "status": {"phase": "Terminating"},
    });
    // Drop this plan's status patch, which would invalidate the revision that the update requires.
    plan.requests.retain(|it| it.key != meta.key);
    plan.add(meta.key.clone(), PlanOperation::Update { subresource: "finalize", body });
}

/// Updates the phase and the conditions that show the remaining `contents`: the pods while there are any, then all
/// other objects.
fn sync_status(
    plan: &mut Plan,
    namespace: &Namespace,
    contents: &[&Arc<Meta>],
    ctx: &ReconcileContext<'_>,
) {
    let mut by_resource: BTreeMap<String, usize> = BTreeMap::new();
    let mut by_finalizer: BTreeMap<&str, usize> = BTreeMap::new();
    fn resource_of(object: &Meta) -> [&str; 2] {
        [object.key.resource(), object.key.group()]
    }
    for objects in contents.chunk_by(|a, b| resource_of(a) == resource_of(b)) {
        by_resource.insert(resource_of(objects[0]).join("."), objects.len());
    }
    for object in contents {
        for finalizer in &object.finalizers {
            *by_finalizer.entry(finalizer).or_insert(0) += 1;
        }
    }
    let remaining_resources: Vec<String> = by_resource
        .iter()
        .map(|(resource, n)| format!("{resource} has {n} resource instances"))
        .collect();
    let remaining_finalizers: Vec<String> = by_finalizer
        .iter()
        .map(|(finalizer, n)| format!("{finalizer} in {n} resource instances"))
        .collect();
    let remaining = [
        condition(
            "NamespaceContentRemaining",
            ("SomeResourcesRemain", "ContentRemoved"),
            ("Some resources are remaining", "All content successfully removed"),
            &remaining_resources,
        ),
        condition(
            "NamespaceFinalizersRemaining",
            ("SomeFinalizersRemain", "ContentHasNoFinalizers"),
            (
                "Some content in the namespace has finalizers remaining",
                "All content-preserving finalizers finished",
            ),
            &remaining_finalizers,
        ),
    ];
    let mut new_conditions: Vec<Condition> = namespace.conditions.clone();
    let no_failures = NO_FAILURES
        .map(|(kind, reason, message)| condition(kind, ("", reason), ("", message), &[]));
    for mut desired in no_failures.into_iter().chain(remaining) {
        let current = Condition::find(&new_conditions, &desired.kind);
        if current.is_some_and(|it| it.status == desired.status && it.message == desired.message) {
            continue;
        }
        let since =
            current.filter(|it| it.status == desired.status).and_then(|it| it.last_transition);
        desired.last_transition = since.or(Some(ctx.now.whole_seconds()));
        new_conditions.retain(|it| it.kind != desired.kind);
        new_conditions.push(desired);
    }
    if new_conditions != namespace.conditions || namespace.phase != "Terminating" {
        let status =
            json!({"phase": "Terminating", "conditions": conditions::values(&new_conditions)});
        plan.patch_status(&namespace.meta, status);
    }
}

/// Builds a condition that is true, with the first reason and message, while `remaining` is not empty, and false with
/// the second reason and message otherwise.
fn condition(
    kind: &str,
    reasons: (&str, &str),
    messages: (&str, &str),
    remaining: &[String],
) -> Condition {
    let (status, reason, message) = if remaining.is_empty() {
        ("False", reasons.1, messages.1.to_owned())
    } else {
        ("True", reasons.0, format!("{}: {}", messages.0, remaining.join(", ")))
    };
    Condition {
        kind: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        last_transition: None,
        last_update: None,
        last_heartbeat: None,
        observed_generation: None,
    }
}

/// Whether the Namespace is not terminating.
pub(crate) fn is_active(namespace: &Namespace) -> bool {
    !namespace.meta.is_terminating() && namespace.phase != "Terminating"
}

/// The `metadata` of a new object in the Namespace.
pub(crate) fn metadata(namespace: &Namespace, name: &str) -> Value {
    json!({"name": name, "namespace": namespace.meta.name()})
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use expect_test::{Expect, expect};

    #[track_caller]
    fn check(cluster: &str, expect: Expect) {
        expect.assert_eq(&testing::plan(&NamespaceController, cluster, 50).to_string());
    }

    #[test]
    fn deletes_contents_once_and_waits() {
        check(
            "
ns/shop        deleting=10 phase=Terminating  <- subject
pod/shop/a     deleting=10 finalizer=example.com/hold
cm/shop/b
deploy/shop/c
cm/other/d
alloc/shop/x   .apiVersion=null
",
            expect![[r#"
                status ns/shop {"conditions":[{"lastTransitionTime":"1970-01-01T00:00:50Z","message":"All resources successfully discovered","reason":"ResourcesDiscovered","status":"False","type":"NamespaceDeletionDiscoveryFailure"},{"lastTransitionTime":"1970-01-01T00:00:50Z","message":"All legacy kube types successfully parsed","reason":"ParsedGroupVersions","status":"False","type":"NamespaceDeletionGroupVersionParsingFailure"},{"lastTransitionTime":"1970-01-01T00:00:50Z","message":"All content successfully deleted, may be waiting on finalization","reason":"ContentDeleted","status":"False","type":"NamespaceDeletionContentFailure"},{"lastTransitionTime":"1970-01-01T00:00:50Z","message":"Some resources are remaining: pods. has 1 resource instances","reason":"SomeResourcesRemain","status":"True","type":"NamespaceContentRemaining"},{"lastTransitionTime":"1970-01-01T00:00:50Z","message":"Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances","reason":"SomeFinalizersRemain","status":"True","type":"NamespaceFinalizersRemaining"}],"phase":"Terminating"}
            "#]],
        );
    }

    #[test]
    fn finalizes_empty_namespace_and_keeps_labels() {
        let cluster = "ns/shop deleting=10 phase=Terminating labels=team:a <- subject";
        let plan = testing::plan(&NamespaceController, cluster, 50);
        let [request] = &plan.requests[..] else { panic!("{plan}") };
        let PlanOperation::Update { subresource: "finalize", body } = &request.operation else {
            panic!("{plan}")
        };
        assert_eq!(body["spec"]["finalizers"], json!([]));
        assert_eq!(body["metadata"]["labels"]["team"], "a");
    }

    #[test]
    fn waits_for_other_finalizers() {
        let removed_conditions = [
            ("NamespaceContentRemaining", "", "All content successfully removed"),
            ("NamespaceFinalizersRemaining", "", "All content-preserving finalizers finished"),
        ];
        let conditions: Vec<Value> = NO_FAILURES
            .into_iter()
            .chain(removed_conditions)
            .map(|(kind, _, message)| json!({"type": kind, "status": "False", "message": message}))
            .collect();
        // Fixture attributes are separated by spaces.
        let conditions = json!(conditions).to_string().replace(' ', "\\u0020");
        check(
            &format!(
                r#"ns/shop deleting=10 phase=Terminating .spec.finalizers=["example.com/x"] .status.conditions={conditions} <- subject"#
            ),
            expect![[r#"
                note ns/shop FinalizersRemain: waiting for other controllers to remove ["example.com/x"]
            "#]],
        );
    }

    #[test]
    fn ignores_active_namespace() {
        check("ns/shop <- subject\npod/shop/a", expect![""]);
    }

    #[test]
    fn contents_requeue_only_terminating_namespace() {
        let mut fixture = kactor_cache::fixture::parse("ns/shop deleting=1\nns/open");
        let change = fixture.apply_line("pod/shop/a");
        assert_eq!(
            crate::testing::affected_keys(&NamespaceController, &change, fixture.cache()),
            [namespace_key("shop")]
        );
        let other = fixture.apply_line("pod/open/a");
        assert!(
            crate::testing::affected_keys(&NamespaceController, &other, fixture.cache()).is_empty()
        );
    }
}
