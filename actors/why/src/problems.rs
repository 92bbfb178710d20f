//! Examines all objects of a cluster, a namespace or a kind with the rules of `explain`, and groups them by root cause.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::pin::Pin;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiReader, ApiResourceType, Cluster, LIMIT_REACHED};
use crate::explain::explain_object;
use crate::finding::{Finding, HealthVerdict};
use crate::foreign_text::{finish, mark_value, unmark};
use crate::object::{self, ObjectRef, condition, group_of, join_truncated, plural_of};
use crate::{intent, pod};

mod cache;
mod list;

use cache::CachingReader;
pub use list::{ProblemGroup, ProblemList};

const OBJECTS_MAX: usize = 5000;
const ITEMS_PER_KIND_MAX: usize = 10_000;
/// For `find_workload_problems`. The pods of a workload are then requested by its selector.
const QUICK_ITEMS_PER_KIND_MAX: usize = 1000;
/// Reads of output, listening ports, denied requests and history.
const EVIDENCE_READS_MAX: usize = 300;
const UNREADABLE_MAX: usize = 10;

/// A group and a resource.
type Resource<'a> = (&'a str, &'a str);

const WORKLOADS: [Resource<'_>; 8] = [
    ("apps", "deployments"),
    ("apps", "statefulsets"),
    ("apps", "daemonsets"),
    ("apps", "replicasets"),
    ("", "replicationcontrollers"),
    ("batch", "cronjobs"),
    ("batch", "jobs"),
    ("", "pods"),
];
const OTHER_NAMESPACED: [Resource<'_>; 11] = [
    ("", "persistentvolumeclaims"),
    ("", "services"),
    ("networking.k8s.io", "ingresses"),
    ("gateway.networking.k8s.io", "gateways"),
    ("gateway.networking.k8s.io", "httproutes"),
    ("gateway.networking.k8s.io", "grpcroutes"),
    ("gateway.networking.k8s.io", "tlsroutes"),
    ("gateway.networking.k8s.io", "tcproutes"),
    ("gateway.networking.k8s.io", "udproutes"),
    ("autoscaling", "horizontalpodautoscalers"),
    ("policy", "poddisruptionbudgets"),
];
const CLUSTER_SCOPED: [Resource<'_>; 3] =
    [("", "nodes"), ("", "namespaces"), ("", "persistentvolumes")];

/// Boxed so that it is compiled once, and not in each crate that awaits it.
type ProblemsFuture<'a> = Pin<Box<dyn Future<Output = ProblemList> + Send + 'a>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Selection<'a> {
    Everything,
    UnreadyWorkloads,
    Kind(Resource<'a>),
}

/// In the order of examination, so that the limits leave out the objects that are least likely to have a problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Unready,
    /// The object's own status does not tell, as with a Service.
    Unstated,
    Ready,
}

/// Examines the workloads and what exposes, scales and protects them. Without a namespace, also the nodes.
pub fn find_problems<'a>(
    reader: &'a dyn ApiReader,
    namespace: Option<&'a str>,
) -> ProblemsFuture<'a> {
    Box::pin(examine(reader, namespace.unwrap_or_default(), Selection::Everything))
}

/// Examines all objects of the target's kind in its namespace, or in all if that is empty. The name is ignored.
pub fn find_problems_of_kind<'a>(
    reader: &'a dyn ApiReader,
    kind: &'a ObjectRef,
) -> ProblemsFuture<'a> {
    Box::pin(examine(reader, &kind.namespace, Selection::Kind((&kind.group, &kind.resource))))
}

/// A quick check that examines only the workloads that are not ready, and reads no evidence.
pub fn find_workload_problems(reader: &dyn ApiReader) -> ProblemsFuture<'_> {
    Box::pin(examine(reader, "", Selection::UnreadyWorkloads))
}

async fn examine(reader: &dyn ApiReader, namespace: &str, selection: Selection<'_>) -> ProblemList {
    let cache = match selection {
        Selection::UnreadyWorkloads => {
            CachingReader::new(reader, namespace, QUICK_ITEMS_PER_KIND_MAX, 0)
        }
        _ => CachingReader::new(reader, namespace, ITEMS_PER_KIND_MAX, EVIDENCE_READS_MAX),
    };
    let mut list = ProblemList::default();
    let mut objects = collect(&cache, namespace, selection, &mut list).await;
    objects.sort_by_cached_key(|(_, object)| readiness(object));
    if objects.len() > OBJECTS_MAX {
        list.truncated = true;
        let left_out = objects.drain(OBJECTS_MAX..).len();
        list.unreadable.push(format!("{left_out} more objects; name a namespace or a kind"));
    }
    list.is_complete = list.unreadable.is_empty();
    let (mut group_indexes, mut partly_checked) = (BTreeMap::new(), Vec::new());
    let mut failed_reads = Vec::new();
    for ((group, resource), object) in &objects {
        let (namespace, name) = (meta::namespace(object), meta::name(object));
        let target = ObjectRef::from_key(&format!("/{group}/{resource}/{namespace}/{name}"));
        let (cluster, skipped_before) = (Cluster::new(&cache), cache.skipped_reads());
        let finding = explain_object(&cluster, &target, object).await;
        let (finding, notes) = intent::apply(&cluster, object, finding).await;
        // An object that only lacks evidence is not listed; the list of what was not checked covers it.
        let verdict = cluster.qualify(object, finding.clone()).verdict;
        let failed = cluster.into_failed_reads();
        let (path, is_partial) =
            (unmark(&object::path(object)), cache.skipped_reads() > skipped_before);
        let is_listed = match finding.verdict {
            HealthVerdict::Healthy => false,
            HealthVerdict::Problem => true,
            _ if crate::service::selector::is_built_in(object) => false,
            // Pods stop all the time during a rollout.
            _ if meta::is_terminating(object) => !has_controller(object),
            // The list of what was not checked already covers these.
            HealthVerdict::Unknown if is_partial => readiness(object) == Readiness::Unready,
            HealthVerdict::Unknown | HealthVerdict::Waiting => true,
        };
        for message in failed.into_iter().filter(|it| !it.ends_with(LIMIT_REACHED)) {
            if !failed_reads.contains(&message) && failed_reads.len() <= UNREADABLE_MAX {
                failed_reads.push(message);
            }
        }
        list.verdicts.insert(path.clone(), verdict);
        partly_checked.extend(is_partial.then(|| path.clone()));
        for finding in is_listed.then_some(finding).into_iter().chain(notes) {
            add_to_group(&mut list.groups, &mut group_indexes, path.clone(), finding);
        }
    }
    if let Some(last) = failed_reads.get_mut(UNREADABLE_MAX) {
        *last = "more reads failed".to_owned();
    }
    failed_reads.retain(|it| !list.unreadable.contains(it));
    list.unreadable.extend(failed_reads);
    if !partly_checked.is_empty() {
        list.truncated = true;
        list.unreadable.push(format!(
            "the output, ports or other details of {}: {LIMIT_REACHED}; name a namespace or an object",
            join_truncated(partly_checked)
        ));
    }
    list.unreadable.iter_mut().for_each(finish);
    list.checked = objects.len();
    list.groups.sort_by_key(|it| Reverse((it.verdict, !it.is_note(), it.objects.len())));
    list
}

/// Lists the objects to examine, and notes the lists that are incomplete.
async fn collect<'a>(
    cache: &CachingReader<'_>,
    namespace: &str,
    selection: Selection<'a>,
    list: &mut ProblemList,
) -> Vec<(Resource<'a>, Value)> {
    let resources = match selection {
        Selection::Kind(resource) => vec![resource],
        Selection::UnreadyWorkloads => WORKLOADS.to_vec(),
        Selection::Everything if namespace.is_empty() => {
            [&CLUSTER_SCOPED[..], &WORKLOADS, &OTHER_NAMESPACED].concat()
        }
        Selection::Everything => [&WORKLOADS[..], &OTHER_NAMESPACED].concat(),
    };
    let is_selected = |object: &&Value| match selection {
        Selection::Kind(_) => true,
        Selection::UnreadyWorkloads => {
            !has_controller(object) && readiness(object) != Readiness::Ready
        }
        Selection::Everything => {
            meta::is_terminating(object)
                || !(has_controller(object)
                    || matches!(meta::kind(object), "Namespace" | "PersistentVolume"))
        }
    };
    let (cluster, mut objects) = (Cluster::new(cache), Vec::new());
    for resource @ (group, plural) in resources {
        for version in cluster.api_versions(group).await.unwrap_or_default() {
            match cache.list(&ApiResourceType::new(&version, plural).path(namespace)).await {
                Ok(None) => continue,
                Ok(Some(found)) => {
                    let selected = found.items.iter().filter(is_selected);
                    objects.extend(selected.map(|it| (resource, mark_value(it.clone()))));
                    if !found.is_complete {
                        list.truncated = true;
                        let count = found.items.len();
                        list.unreadable.push(format!("the {plural} after the first {count}"));
                    }
                }
                Err(message) => list.unreadable.push(message),
            }
            break;
        }
    }
    list.unreadable.extend(cluster.into_failed_reads());
    objects
}

/// Whether the object is examined through a workload. Operators have kinds of the same names in their own groups.
fn has_controller(object: &Value) -> bool {
    let is_workload =
        |it: &Value| WORKLOADS.iter().any(|own| own.1 == plural_of(it)) && it["kind"] != "Pod";
    let mut owners = json::list(object, "metadata.ownerReferences").iter();
    matches!(meta::kind(object), "Pod" | "ReplicaSet" | "Job")
        && owners.any(|it| {
            json::is_true(it, "controller") && is_workload(it) && !group_of(it).contains('.')
        })
}

fn readiness(object: &Value) -> Readiness {
    let count = |path| object::count(object, path);
    let is_ready = match meta::kind(object) {
        _ if meta::is_terminating(object) => false,
        "Pod" => pod::is_ready(object) || object["status"]["phase"] == "Succeeded",
        "Job" => condition(object, "Complete", "True").is_some(),
        "DaemonSet" => count("status.numberReady") >= count("status.desiredNumberScheduled").max(1),
        "Deployment" | "StatefulSet" | "ReplicaSet" | "ReplicationController" => {
            // A stuck rollout has all its old pods ready, and a new one that is not or cannot be created.
            count("status.readyReplicas") >= count("spec.replicas").max(count("status.replicas"))
                && condition(object, "ReplicaFailure", "True").is_none()
                && condition(object, "Progressing", "False").is_none()
        }
        _ => return Readiness::Unstated,
    };
    if is_ready { Readiness::Ready } else { Readiness::Unready }
}

/// Objects share a group if their findings have one code and confidence, and their chains end at the same object, or at
/// pending pods of one namespace with the same fix. Running pods that fail alike may still fail for different reasons.
fn add_to_group(
    groups: &mut Vec<ProblemGroup>,
    indexes: &mut BTreeMap<(String, String), usize>,
    path: String,
    mut finding: Finding,
) {
    finding.finish();
    let mut roots = Vec::new();
    if let Some(root) = finding.chain.last() {
        roots.push(root.object.clone());
        if meta::kind(&root.body) == "Pod" && root.body["status"]["phase"] == "Pending" {
            let cause = finding.cause.replace(&object::title(&root.body), "");
            roots.push(format!("{}\n{cause}\n{:?}", meta::namespace(&root.body), finding.fix));
        }
    }
    let keys: Vec<_> = roots.into_iter().map(|it| (finding.headline(), it)).collect();
    let index = keys.iter().find_map(|it| indexes.get(it).copied()).unwrap_or_else(|| {
        let Finding { verdict, code, confidence, accepted, cause, fix, .. } = finding;
        let (commands, output, objects) = (finding.commands, finding.output, Vec::new());
        groups.push(ProblemGroup {
            verdict,
            code,
            confidence,
            accepted,
            cause,
            fix,
            commands,
            output,
            objects,
        });
        groups.len() - 1
    });
    groups[index].objects.push(path);
    indexes.extend(keys.into_iter().map(|it| (it, index)));
}
