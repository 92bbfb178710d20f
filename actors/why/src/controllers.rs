//! Finds the workloads that maintain an object's status, because a status outlives the controller that wrote it.
//!
//! No object names its controller. But a controller needs a role that names the API group, and its pods run with the
//! ServiceAccount of that role. A role for all groups does not count, or any administrator's tool would pass for one.

use kactor_json::Value;
use kactor_model::well_known::INGRESS_CONTROLLER;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::{Finding, HealthVerdict};
use crate::object::{group_of, is_custom_group, title};

const RBAC: &str = "rbac.authorization.k8s.io/v1";
/// The field manager of the statuses that the built-in ingress controller writes.
const BUILT_IN_MANAGER: &str = "ingress-controller";

pub(crate) fn has_status_from_kactor(object: &Value) -> bool {
    let mut edits = json::list(object, "metadata.managedFields").iter();
    edits.any(|it| it["subresource"] == "status" && it["manager"] == BUILT_IN_MANAGER)
}

pub(crate) async fn is_foreign_gateway(cluster: &Cluster<'_>, gateway: &Value) -> bool {
    let classes = ApiResourceType::new("gateway.networking.k8s.io/v1", "gatewayclasses");
    let class = cluster.get(classes, "", json::text(gateway, "spec.gatewayClassName")).await;
    class.found().is_some_and(|it| it["spec"]["controllerName"] != INGRESS_CONTROLLER)
}

/// Keeps a healthy finding that rests on the object's status only if its controller runs.
pub(crate) async fn confirm(cluster: &Cluster<'_>, object: &Value, finding: Finding) -> Finding {
    if finding.verdict != HealthVerdict::Healthy {
        return finding;
    }
    let Some(controllers) = find(cluster, object).await else {
        cluster.add_gap("the pods of its controller");
        return finding;
    };
    let (seen, fix) = match controllers.first() {
        Some(it) if has_ready_pod(it) => {
            let (name, namespace) = (title(it), meta::namespace(it));
            let seen = format!(
                "Its controller is probably {name} in the namespace {namespace}, which runs."
            );
            return finding.with_evidence(seen);
        }
        Some(it) => (
            format!("its controller, probably {}, has no ready pod", title(it)),
            format!("Run `kactor why {}`.", crate::object::path(it)),
        ),
        None => (
            format!("no workload has a role for {}", group_of(object)),
            "Install its controller, unless that runs outside the cluster or as cluster-admin."
                .to_owned(),
        ),
    };
    let cause = format!("The status of {} may be left over: {seen}.", title(object));
    code::CONTROLLER_GONE.unknown(cause).with_fix(fix).with_evidence(finding.cause)
}

/// Returns the workloads that may write the object's status, the running ones first. `None` if that cannot be read.
pub(crate) async fn find(cluster: &Cluster<'_>, object: &Value) -> Option<Vec<Value>> {
    let mut roles = list_all(cluster, RBAC, &["clusterroles", "roles"]).await?;
    roles.retain(|it| json::list(it, "rules").iter().any(|rule| writes_status(rule, object)));
    let mut bindings = list_all(cluster, RBAC, &["clusterrolebindings", "rolebindings"]).await?;
    bindings.retain(|binding| {
        ["", meta::namespace(object)].contains(&meta::namespace(binding))
            && roles.iter().any(|role| {
                binding["roleRef"]["kind"] == meta::kind(role)
                    && binding["roleRef"]["name"] == meta::name(role)
                    && ["", meta::namespace(binding)].contains(&meta::namespace(role))
            })
    });
    let mut workloads =
        list_all(cluster, "apps/v1", &["deployments", "statefulsets", "daemonsets"]).await?;
    workloads.retain(|workload| bindings.iter().any(|it| binds(it, workload)));
    workloads.sort_by_key(|it| !has_ready_pod(it));
    Some(workloads)
}

async fn list_all(cluster: &Cluster<'_>, version: &str, plurals: &[&str]) -> Option<Vec<Value>> {
    let mut objects = Vec::new();
    for plural in plurals {
        objects.extend(cluster.list(ApiResourceType::new(version, plural), "").await?);
    }
    Some(objects)
}

fn writes_status(rule: &Value, object: &Value) -> bool {
    let group = group_of(object);
    // The start of the plural, which may be `policies`.
    let stem = meta::kind(object).to_lowercase();
    let is_resource = |it: &String| {
        // A CRD need not have the status subresource.
        (it.starts_with(stem.trim_end_matches('y')) || it.starts_with('*'))
            && (it.ends_with("/status") || it == "*" || is_custom_group(group))
    };
    json::texts(rule, "apiGroups").iter().any(|it| it == group)
        && json::texts(rule, "resources").iter().any(is_resource)
        && json::texts(rule, "verbs")
            .iter()
            .any(|it| ["update", "patch", "*"].contains(&it.as_str()))
}

fn binds(binding: &Value, workload: &Value) -> bool {
    let account = json::opt_text(workload, "spec.template.spec.serviceAccountName");
    json::list(binding, "subjects").iter().any(|it| {
        it["kind"] == "ServiceAccount"
            && it["name"] == account.unwrap_or("default")
            && json::opt_text(it, "namespace").unwrap_or(meta::namespace(binding))
                == meta::namespace(workload)
    })
}

fn has_ready_pod(workload: &Value) -> bool {
    let fields = ["status.readyReplicas", "status.numberReady"];
    fields.iter().any(|it| json::integer(workload, it) > Some(0))
}
