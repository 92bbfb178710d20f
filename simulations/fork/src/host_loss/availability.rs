//! Counts the ready pods of each workload and Service after a host is lost, and records when they recover.
//!
//! The host's pods count as unavailable immediately, although the API shows them as ready until their node is marked
//! unreachable.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_store::Store;

use super::causes::{self, controller};
use super::outage::{Impact, Outage};
use crate::source::{SourceCluster, condition, is_ready, parse};

const SERVICE_PREFIX: &str = "service/";

/// The availability of one group of pods: those of a workload or a Service.
#[derive(Default)]
struct PodSetAvailability {
    /// The UIDs of the ready pods.
    ready: BTreeSet<String>,
    /// The number of ready pods before the loss.
    n_before: usize,
    /// The pods that were ready on the lost host, or were preempted later.
    lost: Vec<Value>,
    n_ready_min: usize,
    /// The seconds after the host's loss at which the first pod, and then all pods, were ready again.
    up_at: Option<u64>,
    recovered_at: Option<u64>,
    /// The second at which the group first lost a pod.
    lost_at: u64,
}

pub(super) struct Availability<'a> {
    source: &'a SourceCluster,
    host: &'a str,
    /// The name, namespace and selector of each Service.
    services: Vec<(String, String, LabelSelector)>,
    /// The Deployment of each ReplicaSet, both as `KIND/NAMESPACE/NAME`.
    deployments: BTreeMap<String, String>,
    groups: BTreeMap<String, PodSetAvailability>,
    /// The second at which the host's pods were marked as not ready.
    detected_at: Option<u64>,
}

fn object_name(kind: &str, namespace: &str, name: &str) -> String {
    format!("{}/{namespace}/{name}", kind.to_lowercase())
}

fn name_of(object: &Value) -> String {
    object_name(meta::kind(object), meta::namespace(object), meta::name(object))
}

fn controller_name(object: &Value) -> Option<String> {
    let owner = controller(object)?;
    Some(object_name(json::text(owner, "kind"), meta::namespace(object), json::text(owner, "name")))
}

impl<'a> Availability<'a> {
    pub fn new(source: &'a SourceCluster, host: &'a str) -> Self {
        let services = source.list("//services/");
        let services = services.iter().filter(|it| !json::is_empty(&it["spec"]["selector"]));
        let services = services.map(|it| {
            let selector = LabelSelector::from_map(&it["spec"]["selector"]);
            (name_of(it), meta::namespace(it).to_owned(), selector)
        });
        let replica_sets = source.list("/apps/replicasets/");
        let deployments =
            replica_sets.iter().filter_map(|it| Some((name_of(it), controller_name(it)?)));
        let mut availability = Self {
            source,
            host,
            services: services.collect(),
            deployments: deployments.collect(),
            groups: BTreeMap::new(),
            detected_at: None,
        };
        for pod in source.list("//pods/").iter().filter(|it| is_serving(it)) {
            for name in availability.groups_of(pod) {
                let group = availability.groups.entry(name).or_default();
                group.n_before += 1;
                match pod["spec"]["nodeName"] == host {
                    true => group.lost.push(pod.clone()),
                    false => drop(group.ready.insert(meta::uid(pod).to_owned())),
                }
            }
        }
        availability.groups.values_mut().for_each(|it| it.n_ready_min = it.ready.len());
        // During a rollout, a Deployment may have surge pods. It only has to recover `spec.replicas` pods.
        for deployment in source.list("/apps/deployments/") {
            let desired = json::integer(&deployment, "spec.replicas").unwrap_or(1);
            if let Some(group) = availability.groups.get_mut(&name_of(&deployment)) {
                group.n_before = group.n_before.min(usize::try_from(desired).unwrap_or(0));
                group.recovered_at = (!group.lost.is_empty() && group.is_complete()).then_some(0);
            }
        }
        availability
    }

    /// Returns `None` for DaemonSet pods and mirror pods, which are not needed once their node is gone.
    fn workload_of(&self, pod: &Value) -> Option<String> {
        let Some(owner) = controller_name(pod) else { return Some(name_of(pod)) };
        let belongs_to_node = owner.starts_with("daemonset/") || owner.starts_with("node/");
        (!belongs_to_node).then(|| self.deployments.get(&owner).cloned().unwrap_or(owner))
    }

    fn groups_of(&self, pod: &Value) -> Vec<String> {
        let services = self.services.iter().filter(|(_, namespace, selector)| {
            namespace == meta::namespace(pod) && selector.matches(meta::labels(pod))
        });
        self.workload_of(pod).into_iter().chain(services.map(|it| it.0.clone())).collect()
    }

    /// Applies a change of a pod that occurred `seconds` after the loss.
    pub fn update(&mut self, previous: Option<Value>, current: Option<Value>, seconds: u64) {
        let Some(pod) = current.as_ref().or(previous.as_ref()) else { return };
        if pod["spec"]["nodeName"] == self.host {
            if previous.as_ref().is_some_and(is_serving) && !is_serving(pod) {
                self.detected_at.get_or_insert(seconds);
            }
            return;
        }
        let is_preempted = condition(pod, "DisruptionTarget")["reason"] == "PreemptionByScheduler";
        // In the simulation, a Job's replacement pod succeeds immediately. That also counts as a recovery.
        let has_finished = pod["status"]["phase"] == "Succeeded" && !meta::is_terminating(pod);
        for name in self.groups_of(pod) {
            let Some(group) = self.groups.get_mut(&name) else { continue };
            if current.is_some() && (is_serving(pod) || (has_finished && name.starts_with("job/")))
            {
                group.ready.insert(meta::uid(pod).to_owned());
            } else if group.ready.remove(meta::uid(pod)) && is_preempted {
                if group.lost.is_empty() {
                    group.lost_at = seconds;
                }
                group.lost.push(pod.clone());
                group.n_ready_min = group.n_ready_min.min(group.ready.len());
                group.up_at = group.up_at.filter(|_| !group.ready.is_empty());
                group.recovered_at = None;
            }
            if !group.lost.is_empty() && !group.ready.is_empty() {
                group.up_at.get_or_insert(seconds);
                if group.is_complete() {
                    group.recovered_at.get_or_insert(seconds);
                }
            }
        }
    }

    /// Whether every outage has ended. A Service's outage ends once the Service has only working endpoints.
    pub fn has_recovered(&self) -> bool {
        let mut affected = self.groups.iter().filter(|it| !it.1.lost.is_empty());
        affected.all(|(name, it)| match name.starts_with(SERVICE_PREFIX) {
            true => self.detected_at.is_some() && !it.ready.is_empty(),
            false => it.recovered_at.is_some(),
        })
    }

    /// `store` holds the state at the end of the simulation. It is `None` if the API is down.
    pub fn outages(&self, store: Option<&Store>) -> Vec<Outage> {
        let pods = store.and_then(|it| it.range("//pods/", None, usize::MAX, None).ok());
        let pods = pods.map(|it| it.items).unwrap_or_default();
        let mut unscheduled = BTreeMap::<String, Value>::new();
        for pod in pods.iter().map(parse).filter(|it| json::text(it, "spec.nodeName").is_empty()) {
            unscheduled.extend(self.workload_of(&pod).map(|it| (it, pod)));
        }
        let mut outages = Vec::new();
        for (name, group) in &self.groups {
            let Some(lost_pod) = group.lost.first().filter(|_| group.recovered_at != Some(0))
            else {
                continue;
            };
            let is_service = name.starts_with(SERVICE_PREFIX);
            let mut push = |impact: Impact, ready: usize, ended_at: Option<u64>| {
                let cause = match (store, self.workload_of(lost_pod)) {
                    (None, _) => causes::NO_API.to_owned(),
                    _ if is_service && impact == Impact::Degraded => {
                        causes::STALE_ENDPOINTS.to_owned()
                    }
                    (_, Some(workload)) if is_service => {
                        format!("it has no ready pod; see {workload}")
                    }
                    (_, None) => "its only ready pod belongs to this node".to_owned(),
                    _ if ended_at.is_some() => {
                        causes::explain_delay(self.source, lost_pod, self.host, self.detected_at)
                    }
                    (Some(store), _) => causes::explain_missing_replacement(
                        self.source,
                        store,
                        lost_pod,
                        unscheduled.get(name),
                        self.host,
                    ),
                };
                let (object, ready_before) = (name.clone(), group.n_before);
                let seconds = ended_at.map(|it| it.saturating_sub(group.lost_at));
                outages.push(Outage { object, impact, ready, ready_before, seconds, cause });
            };
            if group.n_ready_min == 0 {
                push(Impact::Down, 0, group.up_at);
                if !is_service && group.up_at.is_some() && group.recovered_at.is_none() {
                    push(Impact::Degraded, group.ready.len(), None);
                }
            } else if !is_service {
                push(Impact::Degraded, group.n_ready_min, group.recovered_at);
            } else if lost_pod["spec"]["nodeName"] == self.host {
                push(Impact::Degraded, group.n_ready_min, self.detected_at);
            }
        }
        outages
    }
}

impl PodSetAvailability {
    fn is_complete(&self) -> bool {
        self.ready.len() >= self.n_before
    }
}

fn is_serving(pod: &Value) -> bool {
    is_ready(pod) && !meta::is_terminating(pod)
}
