//! Follows owner references down from a custom resource, because an operator often reports a cause only on an object
//! that it created.

use std::cmp::Reverse;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code::{self, Confidence};
use crate::finding::{Finding, HealthVerdict};
use crate::object::{ObjectRef, group_of, is_custom_group, title};
use crate::selection::is_owned_by;
use crate::{conditions, controllers, jobs, pod, storage, workloads};

const DEPTH_MAX: usize = 5;
const CHILDREN_MAX: usize = 8;
const CUSTOM_GROUPS_MAX: usize = 10;
const CUSTOM_KINDS_MAX: usize = 30;
const BUILT_IN: [ApiResourceType; 7] = [
    ApiResourceType::new("apps/v1", "deployments"),
    ApiResourceType::STATEFUL_SETS,
    ApiResourceType::new("apps/v1", "daemonsets"),
    ApiResourceType::new("apps/v1", "replicasets"),
    ApiResourceType::JOBS,
    ApiResourceType::PODS,
    ApiResourceType::CLAIMS,
];

/// Lists the objects that have an owner and that an object of this namespace can own. Custom resources count if
/// `group` is given, those of the groups most like it first.
pub(crate) async fn list_dependents(
    cluster: &Cluster<'_>,
    namespace: &str,
    group: Option<&str>,
) -> Vec<Value> {
    let mut kinds: Vec<(String, String)> =
        BUILT_IN.iter().map(|it| (it.api_version.to_owned(), it.plural.to_owned())).collect();
    if let Some(own) = group {
        let discovery = cluster.read("/apis").await.found().unwrap_or_default();
        let mut groups = Vec::from_iter(json::list(&discovery, "groups"));
        groups.retain(|it| is_custom_group(json::text(it, "name")));
        groups.sort_by_key(|it| {
            let labels = json::text(it, "name").rsplit('.').zip(own.rsplit('.'));
            (it["name"] != own, Reverse(labels.take_while(|(a, b)| a == b).count()))
        });
        for group in groups.into_iter().take(CUSTOM_GROUPS_MAX) {
            let version = json::text(group, "preferredVersion.groupVersion");
            let list = cluster.read(&format!("/apis/{version}")).await.found().unwrap_or_default();
            for resource in json::list(&list, "resources") {
                let plural = json::text(resource, "name");
                let is_in_scope = json::is_true(resource, "namespaced") || namespace.is_empty();
                if is_in_scope && !plural.contains('/') {
                    kinds.push((version.to_owned(), plural.to_owned()));
                }
            }
        }
    }
    let mut objects = Vec::new();
    for (version, plural) in kinds.iter().take(BUILT_IN.len() + CUSTOM_KINDS_MAX) {
        objects.extend(cluster.all(ApiResourceType::new(version, plural), namespace).await);
    }
    objects.retain(|it| !json::list(it, "metadata.ownerReferences").is_empty());
    objects.sort_by_key(|it| Reverse(meta::creation_timestamp(it)));
    objects
}

async fn explain_built_in(cluster: &Cluster<'_>, object: &Value) -> Option<Finding> {
    Some(match meta::kind(object) {
        _ if is_custom_group(group_of(object)) => return None,
        "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet" => {
            workloads::explain_replicas(cluster, object).await
        }
        "Job" => jobs::explain_job(cluster, object).await,
        "Pod" => pod::explain(cluster, object).await,
        "PersistentVolumeClaim" => storage::explain_claim(cluster, object).await,
        _ => return None,
    })
}

/// Explains a custom resource by the deepest object below it that reports something wrong.
pub(crate) async fn explain(cluster: &Cluster<'_>, target: &ObjectRef, object: &Value) -> Finding {
    let own = conditions::explain(object);
    let is_healthy = own.verdict == HealthVerdict::Healthy;
    let mut objects =
        list_dependents(cluster, meta::namespace(object), (!is_healthy).then_some(&target.group))
            .await;
    // The failed Jobs and pods of a healthy owner are left over from earlier attempts.
    objects.retain(|it| !is_healthy || !matches!(meta::kind(it), "Job" | "Pod"));
    let mut path = vec![object];
    let mut deepest = None;
    while let Some(owner) = path.last().filter(|_| path.len() <= DEPTH_MAX) {
        let is_child = |it: &&Value| {
            is_owned_by(it, owner) && !path.iter().any(|seen| meta::uid(seen) == meta::uid(it))
        };
        let children: Vec<&Value> = objects.iter().filter(is_child).take(CHILDREN_MAX).collect();
        let mut worst: Option<(Finding, &Value, bool)> = None;
        for child in children {
            let built_in = explain_built_in(cluster, child).await;
            let is_leaf = built_in.is_some();
            let finding = built_in.unwrap_or_else(|| conditions::explain(child));
            if finding.verdict > worst.as_ref().map_or(HealthVerdict::Healthy, |it| it.0.verdict) {
                worst = Some((finding, child, is_leaf));
            }
        }
        let Some((finding, child, is_leaf)) = worst else { break };
        // A child that merely waits says less than an owner that has failed, unless it says what it waits for.
        let is_telling = finding.is_problem()
            || finding.verdict == HealthVerdict::Waiting
                && (!own.is_problem() || conditions::status_text(child).is_some());
        if is_telling {
            deepest = Some((finding, child, path.len()));
        }
        if is_leaf {
            break;
        }
        path.push(child);
    }
    let Some((mut finding, child, depth)) = deepest else {
        let is_untouched =
            json::is_empty(&object["status"]) && !objects.iter().any(|it| is_owned_by(it, object));
        return match is_untouched {
            true => explain_untouched(cluster, target, object).await,
            false => controllers::confirm(cluster, target, object, own).await,
        };
    };
    if finding.chain.is_empty() {
        finding = finding.with_link(child, "not ready");
    }
    for owner in path[..depth].iter().rev() {
        let state = conditions::explain(owner).chain.pop().map(|it| it.state);
        finding = finding.with_link(owner, state.unwrap_or("owns the next object".to_owned()));
    }
    if own.is_problem() { finding.into_problem() } else { finding }.with_evidence(own.cause)
}

/// Explains a custom resource without a status by the state of its operator.
async fn explain_untouched(cluster: &Cluster<'_>, target: &ObjectRef, object: &Value) -> Finding {
    let (this, group) = (title(object), &target.group);
    let cause = format!(
        "No controller has written a status to {this}, and no object that it owns was found."
    );
    let operators = controllers::find(cluster, target).await.unwrap_or_default();
    let Some(operator) = operators.first() else {
        return code::CONTROLLER_GONE
            .unknown(format!("{cause} Its operator is probably not running, unless this kind has no status."))
            .with_fix(format!("A CRD alone does nothing. Install or start the operator for {group}, and check that it watches this namespace."));
    };
    let (name, namespace) = (title(operator), meta::namespace(operator));
    let cause = format!("{cause} Its operator is probably {name} in the namespace {namespace}.");
    let finding = workloads::explain_replicas(cluster, operator).await;
    if finding.is_problem() || operator["spec"]["replicas"] == 0 {
        let finding =
            Finding { code: code::CONTROLLER_GONE, confidence: Confidence::Likely, ..finding };
        return finding.after(&cause).into_problem().with_link(object, "has no status");
    }
    let fix = "Read the operator's log, and check that it watches this namespace.";
    code::NOT_CHECKED.unknown(cause).with_fix(fix)
}
