//! Reads the object that the user asked about and passes it to the module for its kind.

use std::pin::Pin;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiReader, ApiResourceType, Cluster, Lookup};
use crate::code;
use crate::explanation::Explanation;
use crate::finding::Finding;
use crate::foreign_text::mark;
use crate::history::with_deletion;
use crate::ingress::gateways;
use crate::near_miss::closest;
use crate::network_policy::review;
use crate::object::{ObjectRef, condition, is_custom_group, message};
use crate::selection::{restartable_workload, selector_of};
use crate::{
    admission, autoscalers, budgets, certificates, conditions, controllers, deletion, history,
    ingress, intent, jobs, node, owned, pod, proxy_errors, rbac, service, storage, volume_copies,
    workloads,
};

const WARNINGS_MAX: usize = 3;
/// Events of type Normal that a user should still know about.
const NOTABLE_REASONS: [&str; 1] = ["SizeNotEnforced"];

/// Explains the state of an object. `rejection` is the API's error for the last write to it, if that write failed.
/// The future is boxed so that it is compiled once, and not in each crate that awaits it.
pub fn explain<'a>(
    reader: &'a dyn ApiReader,
    target: &'a ObjectRef,
    rejection: Option<&'a str>,
) -> Pin<Box<dyn Future<Output = Explanation> + Send + 'a>> {
    let target = ObjectRef { name: mark(&target.name), ..target.clone() };
    Box::pin(examine(Cluster::new(reader), target, rejection.map(mark)))
}

async fn examine(cluster: Cluster<'_>, asked: ObjectRef, rejection: Option<String>) -> Explanation {
    let (target, rejection) = (&asked, rejection.as_deref());
    let (mut notes, mut recent, mut is_final) = (Vec::new(), Vec::new(), false);
    let finding = match find(&cluster, target).await {
        Lookup::Found(object) => {
            let mut finding = explain_object(&cluster, target, &object).await;
            // A workload that was paused, suspended or scaled to zero is no problem, but who did it matters.
            let is_stopped =
                !finding.advice.is_empty() && matches!(target.group.as_str(), "apps" | "batch");
            if finding.is_problem() || is_stopped || finding.is_note() {
                finding = history::add_changes(&cluster, target, finding).await;
            }
            // Once the cause and its fix are known, the Events would only repeat them.
            if !finding.is_problem() || finding.advice.is_empty() {
                recent = warnings(&cluster, &object, &finding).await;
            }
            recent.extend(rejection.map(|it| format!("the last write was rejected: {it}")));
            if has_replicas(target) && finding.output.is_empty() {
                workloads::note_deleted_crash(&cluster, &object).await;
            }
            is_final = finding.is_problem() && has_failed_for_good(target, &object);
            (finding, notes) = intent::apply(&cluster, &object, finding).await;
            cluster.qualify(&object, finding)
        }
        Lookup::Missing => {
            let finding = explain_missing(&cluster, target, rejection).await;
            is_final = [code::JOB_FAILED, code::JOB_RESULT_UNKNOWN].contains(&finding.code);
            finding
        }
        Lookup::Unreadable => Finding::unreadable(&target.to_string()),
    };
    Explanation { is_final, ..Explanation::new(cluster, finding, notes, recent) }
}

fn has_replicas(target: &ObjectRef) -> bool {
    target.group == "apps" && target.resource != "controllerrevisions"
}

/// A StatefulSet replaces a failed pod under the same name.
fn has_failed_for_good(target: &ObjectRef, object: &Value) -> bool {
    match (target.group.as_str(), target.resource.as_str()) {
        ("", "pods") => pod::has_finished(object) && restartable_workload(object).is_none(),
        ("batch", "jobs") => jobs::failure_of(object).is_some(),
        _ => false,
    }
}

/// Whether the API says that the object does not exist. A failed read is no such answer.
pub async fn is_missing(reader: &dyn ApiReader, target: &ObjectRef) -> bool {
    find(&Cluster::new(reader), target).await.is_missing()
}

pub(crate) async fn find(cluster: &Cluster<'_>, target: &ObjectRef) -> Lookup {
    let Some(versions) = cluster.api_versions(&target.group).await else {
        return Lookup::Unreadable;
    };
    for version in &versions {
        let resource = ApiResourceType::new(version, &target.resource);
        match cluster.get(resource, &target.namespace, &target.name).await {
            Lookup::Missing => {}
            lookup => return lookup,
        }
    }
    Lookup::Missing
}

pub(crate) async fn explain_object(
    cluster: &Cluster<'_>,
    target: &ObjectRef,
    object: &Value,
) -> Finding {
    match (target.group.as_str(), target.resource.as_str()) {
        ("", "pods") => pod::explain(cluster, object).await,
        ("", "namespaces") if meta::is_terminating(object) => {
            deletion::explain_namespace(cluster, object).await
        }
        _ if meta::is_terminating(object) => deletion::explain(cluster, object).await,
        ("", "nodes") => {
            let finding = crate::node_pairs::add(cluster, object, node::explain(object)).await;
            volume_copies::explain_host(object).filter(|_| !finding.is_problem()).unwrap_or(finding)
        }
        ("", "services") => service::explain(cluster, object).await,
        ("", "persistentvolumeclaims") => storage::explain_claim_and_size(cluster, object).await,
        ("", "persistentvolumes") => storage::explain_volume(object),
        ("", "resourcequotas") => admission::explain_quota(object),
        ("", "replicationcontrollers")
        | ("apps", "deployments" | "replicasets" | "statefulsets" | "daemonsets") => {
            workloads::explain_replicas(cluster, object).await
        }
        ("batch", "jobs") => jobs::explain_job(cluster, object).await,
        ("batch", "cronjobs") => jobs::explain_cron_job(cluster, object).await,
        ("policy", "poddisruptionbudgets") => budgets::explain(cluster, object).await,
        ("autoscaling", "horizontalpodautoscalers") => autoscalers::explain(cluster, object).await,
        ("networking.k8s.io", "ingresses") => {
            proxy_errors::add(cluster, object, ingress::explain(cluster, object).await).await
        }
        ("networking.k8s.io", "networkpolicies") => review::explain(cluster, object).await,
        (
            "gateway.networking.k8s.io",
            "httproutes" | "grpcroutes" | "tlsroutes" | "tcproutes" | "udproutes",
        ) => {
            proxy_errors::add(cluster, object, gateways::explain_route(cluster, object).await).await
        }
        ("gateway.networking.k8s.io", "gateways" | "listenersets") => {
            if let Some(finding) = gateways::explain_class(cluster, object).await {
                return finding;
            }
            let finding = certificates::explain(cluster, object).await;
            let finding = finding.unwrap_or_else(|| conditions::explain(object));
            match controllers::is_foreign_gateway(cluster, object).await {
                true => controllers::confirm(cluster, target, object, finding).await,
                false => finding,
            }
        }
        ("apiregistration.k8s.io", "apiservices") => {
            service::explain_api_service(cluster, object).await
        }
        ("", "serviceaccounts") => rbac::explain_account(cluster, object).await,
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => {
            rbac::explain_binding(cluster, object).await
        }
        ("rbac.authorization.k8s.io", _) => rbac::explain_role(cluster, object).await,
        (
            "admissionregistration.k8s.io",
            "mutatingwebhookconfigurations" | "validatingwebhookconfigurations",
        ) => admission::explain_configuration(cluster, object).await,
        ("", "configmaps" | "secrets") => history::explain_stale_users(cluster, object)
            .await
            .unwrap_or_else(|| conditions::explain(object)),
        (group, _) if is_custom_group(group) => owned::explain(cluster, target, object).await,
        _ => conditions::explain(object),
    }
}

async fn explain_missing(
    cluster: &Cluster<'_>,
    target: &ObjectRef,
    rejection: Option<&str>,
) -> Finding {
    let namespace = &target.namespace;
    if !namespace.is_empty()
        && cluster.get(ApiResourceType::NAMESPACES, "", namespace).await.is_missing()
    {
        let cause =
            format!("Namespace {namespace} does not exist, so {target} does not exist either.");
        let fix = "Check the name with `kubectl get namespaces`, or create the namespace.";
        let finding = code::NOT_FOUND.proved(cause).with_fix(fix);
        let it = ObjectRef::from_key(&format!("//namespaces//{namespace}"));
        return with_deletion(&finding, &it, &cluster.changes(&it).await).unwrap_or(finding);
    }
    let cause = format!("{target} does not exist.");
    if let Some(error) = rejection {
        let finding = admission::explain_rejection(cluster, namespace, error).await.after(&cause);
        let mut finding = finding.with_stub(&Value::Null, "its creation was rejected");
        finding.chain[0].object = target.to_string();
        return finding;
    }
    let other = find_near_miss(cluster, target).await.map(|it| format!("; there is a {it}"));
    let fix = format!("Check its name and namespace{}.", other.unwrap_or_default());
    let finding = code::NOT_FOUND.proved(cause).with_fix(fix);
    let changes = cluster.changes(target).await;
    let mut finding = with_deletion(&finding, target, &changes).unwrap_or(finding);
    let (name, selector) = match (target.group.as_str(), target.resource.as_str()) {
        ("", "pods") => (target.name.as_str(), String::new()),
        ("batch", "jobs") => {
            finding = jobs::explain_removed(cluster, target, &changes).await.unwrap_or(finding);
            ("", format!("job-name={}", target.name))
        }
        _ if let Some(last) = changes.first().filter(|_| has_replicas(target))
            && let Some(workload) = cluster.object_at(target, last.at).await =>
        {
            ("", selector_of(&workload).to_string())
        }
        _ => return finding,
    };
    pod::add_crash(finding, cluster.crash_log(namespace, name, &selector).await)
}

/// Finds an object of the same kind with a similar name.
async fn find_near_miss(cluster: &Cluster<'_>, target: &ObjectRef) -> Option<ObjectRef> {
    let objects = cluster.list_in_group(&target.group, &target.resource, &target.namespace).await;
    let name = closest(&target.name, objects.iter().map(meta::name))?.to_owned();
    Some(ObjectRef { name, ..target.clone() })
}

/// Returns the newest warning for each reason, except those that the finding already quotes.
async fn warnings(cluster: &Cluster<'_>, object: &Value, finding: &Finding) -> Vec<String> {
    let events = cluster.events(object).await;
    let mut reasons = Vec::new();
    let mut warnings = Vec::new();
    for (index, event) in events.iter().enumerate() {
        let reason = json::text(event, "reason");
        if reasons.contains(&reason)
            || reason.contains("Metric") && condition(object, "ScalingActive", "True").is_some()
            || certificates::is_resolved(object, event, &events[..index])
            || !(event["type"] == "Warning" || NOTABLE_REASONS.contains(&reason))
        {
            continue;
        }
        reasons.push(reason);
        if !finding.cause.contains(message(event)) && warnings.len() < WARNINGS_MAX {
            let time = json::opt_text(event, "lastTimestamp").map(|it| format!(" at {it}"));
            warnings.push(format!("{reason}{}: {}", time.unwrap_or_default(), message(event)));
        }
    }
    warnings
}
