//! The part of a Pod's spec that decides where it may run. Pods of equal fingerprints are the same to others.

use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::devices::{self, DeviceClaim};
use crate::disks::{self, Disk};
use crate::json;
use crate::meta::Labels;
use crate::nodes::{Taint, TaintEffect, image_fingerprint};
use crate::persistent_volume_claims::{self, PodClaim};
use crate::quantity::Resources;
use crate::selector::{Requirement, Selector};

/// Requests that every container makes in the eyes of the scorers alone (scheduler util, DefaultMilliCPURequest).
const SCORED_CPU_DEFAULT: i64 = 100;
const SCORED_MEMORY_DEFAULT: i64 = 200 * 1024 * 1024;

/// The label that says a node's own name.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
pub const ZONE: &str = "topology.kubernetes.io/zone";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Toleration {
    pub key: String,
    /// `false`: equal values only.
    pub is_exists: bool,
    pub value: String,
    pub effect: Option<TaintEffect>,
    pub seconds: Option<i64>,
}

impl Toleration {
    /// Core v1, `Toleration.ToleratesTaint`: an empty key with `Exists` tolerates all, an absent effect all effects.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        if self.effect.is_some_and(|it| it != taint.effect) {
            return false;
        }
        if self.key.is_empty() {
            return self.is_exists;
        }
        self.key == taint.key && (self.is_exists || self.value == taint.value)
    }
}

/// One term of a node selector: labels and `metadata.name`, all must hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTerm {
    pub weight: i64,
    labels: Vec<Requirement>,
    fields: Vec<Requirement>,
}

impl NodeTerm {
    pub(crate) fn parse(term: &Value, weight: i64) -> Self {
        let all = |at| json::list(term, at).iter().map(Requirement::parse).collect();
        Self { weight, labels: all("/matchExpressions"), fields: all("/matchFields") }
    }

    /// A term without requirements matches nothing.
    pub fn matches(&self, node_name: &str, labels: &Labels) -> bool {
        let is_empty = self.labels.is_empty() && self.fields.is_empty();
        !is_empty
            && self.labels.iter().all(|it| it.matches(labels))
            && self
                .fields
                .iter()
                .all(|it| it.key() == "metadata.name" && it.accepts(Some(node_name)))
    }

    /// Whether it may tell nodes apart that differ in nothing but their names.
    pub fn reads_names(&self) -> bool {
        !self.fields.is_empty() || self.labels.iter().any(|it| it.key() == HOSTNAME)
    }

    fn named_node(&self) -> Option<&str> {
        let mut of_names = self.fields.iter().filter(|it| it.key() == "metadata.name");
        of_names.find_map(Requirement::only_value)
    }
}

/// Where this Pod must or should (not) be with respect to other Pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTerm {
    pub weight: i64,
    pub topology_key: String,
    selector: Selector,
    /// Both count: these by name, and those whose labels the selector matches.
    namespaces: Vec<String>,
    namespace_selector: Selector,
}

impl PodTerm {
    fn parse(term: &Value, weight: i64, namespace: &str) -> Self {
        let mut namespaces = json::texts(term, "/namespaces");
        let by_selector = term.get("namespaceSelector").filter(|it| it.is_object());
        if namespaces.is_empty() && by_selector.is_none() {
            namespaces.push(namespace.to_owned());
        }
        Self {
            weight,
            topology_key: json::text(term, "/topologyKey").to_owned(),
            selector: Selector::parse(term.get("labelSelector")),
            namespaces,
            namespace_selector: Selector::parse(by_selector),
        }
    }

    /// Whether it speaks of Pods with these labels in the namespace, which has labels of its own.
    pub fn matches(&self, (namespace, its): (&str, &Labels), labels: &Labels) -> bool {
        let named = self.namespaces.iter().any(|it| it == namespace);
        (named || self.namespace_selector.matches(its)) && self.selector.matches(labels)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsatisfiable {
    DoNotSchedule,
    ScheduleAnyway,
}

/// One entry of `topologySpreadConstraints`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpreadConstraint {
    pub max_skew: i64,
    pub topology_key: String,
    pub when_unsatisfiable: Unsatisfiable,
    pub selector: Selector,
    pub min_domains: i64,
    pub honors_affinity: bool,
    pub honors_taints: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub ip: String,
    pub port: i64,
    pub protocol: String,
}

impl HostPort {
    pub fn conflicts(&self, other: &HostPort) -> bool {
        let any = |it: &HostPort| it.ip == "0.0.0.0";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || any(self) || any(other))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodSpec {
    pub scheduler_name: String,
    pub service_account: String,
    pub is_host_network: bool,
    pub has_gates: bool,
    pub priority: i64,
    /// `preemptionPolicy: Never`: nobody makes room for it.
    pub never_preempts: bool,
    /// Fingerprints of the containers' images.
    pub images: Vec<u64>,
    pub node_selector: Labels,
    /// Any one must match; empty with `demands_affinity` matches nothing.
    pub required_nodes: Vec<NodeTerm>,
    pub demands_affinity: bool,
    pub preferred_nodes: Vec<NodeTerm>,
    pub required_affinity: Vec<PodTerm>,
    pub required_anti_affinity: Vec<PodTerm>,
    pub preferred_affinity: Vec<PodTerm>,
    pub preferred_anti_affinity: Vec<PodTerm>,
    pub tolerations: Vec<Toleration>,
    pub spread: Vec<SpreadConstraint>,
    pub requests: Resources,
    /// What the scorers count: requests with a default for containers that ask for nothing.
    pub scored: Resources,
    pub host_ports: Vec<HostPort>,
    /// Pods of one fingerprint may have claims of their own.
    pub claims: Vec<PodClaim>,
    pub device_claims: Vec<DeviceClaim>,
    pub disks: Vec<Disk>,
    /// What its node must declare.
    pub features: Vec<&'static str>,
    /// Pods of one namespace that have the same labels and affinities to Pods have one fingerprint.
    pub fingerprint: u128,
}

impl PodSpec {
    pub fn parse(namespace: &str, labels: &Labels, body: &Value) -> Self {
        let required = json::find(
            body,
            "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution",
        );
        let pods = |kind: &str, when: &str| pod_terms(body, namespace, kind, when);
        let is_host_network = json::is_true(body, "/spec/hostNetwork");
        Self {
            scheduler_name: json::opt_text(body, "/spec/schedulerName")
                .unwrap_or("default-scheduler")
                .to_owned(),
            service_account: json::text(body, "/spec/serviceAccountName").to_owned(),
            is_host_network,
            has_gates: !json::list(body, "/spec/schedulingGates").is_empty(),
            priority: json::int(body, "/spec/priority").unwrap_or(0),
            never_preempts: json::text(body, "/spec/preemptionPolicy") == "Never",
            images: images(body),
            node_selector: json::text_map(body, "/spec/nodeSelector"),
            required_nodes: required
                .map(|it| json::list(it, "/nodeSelectorTerms"))
                .unwrap_or_default()
                .iter()
                .map(|it| NodeTerm::parse(it, 0))
                .collect(),
            demands_affinity: required.is_some(),
            preferred_nodes: preferred_nodes(body),
            required_affinity: pods("podAffinity", "required"),
            required_anti_affinity: pods("podAntiAffinity", "required"),
            preferred_affinity: pods("podAffinity", "preferred"),
            preferred_anti_affinity: pods("podAntiAffinity", "preferred"),
            tolerations: json::list(body, "/spec/tolerations").iter().map(toleration).collect(),
            spread: spread_constraints(labels, body),
            requests: requests(body, &Resources::default()),
            scored: requests(body, &scored_defaults()),
            host_ports: host_ports(body, is_host_network),
            claims: persistent_volume_claims::of_pod(body),
            device_claims: devices::of_pod(body),
            disks: disks::of_pod(body),
            features: features(body),
            fingerprint: fingerprint(namespace, labels, body),
        }
    }

    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|it| it.tolerates(taint))
    }

    /// `nodeSelector` and the required node affinity.
    pub fn accepts_node(&self, name: &str, labels: &Labels) -> bool {
        self.node_selector.iter().all(|(key, value)| labels.get(key) == Some(value))
            && (!self.demands_affinity
                || self.required_nodes.iter().any(|it| it.matches(name, labels)))
    }

    /// Whether `accepts_node` may tell nodes apart that differ in nothing but their names.
    pub fn reads_names(&self) -> bool {
        self.node_selector.contains_key(HOSTNAME)
            || self.required_nodes.iter().any(NodeTerm::reads_names)
    }

    /// All terms about other Pods, required and preferred.
    pub fn pod_terms(&self) -> impl Iterator<Item = &PodTerm> {
        let required = self.required_affinity.iter().chain(&self.required_anti_affinity);
        required.chain(&self.preferred_affinity).chain(&self.preferred_anti_affinity)
    }

    /// The one node that its required affinity names: a DaemonSet binds its Pods so.
    pub fn named_node(&self) -> Option<&str> {
        self.required_nodes.iter().find_map(NodeTerm::named_node)
    }
}

fn images(body: &Value) -> Vec<u64> {
    let init = json::list(body, "/spec/initContainers").iter();
    let all = init.chain(json::list(body, "/spec/containers"));
    all.map(|it| image_fingerprint(json::text(it, "/image"))).collect()
}

/// Of the features that nodes declare, those that a Pod can ask for with Kubernetes' default feature gates.
fn features(body: &Value) -> Vec<&'static str> {
    let all =
        json::list(body, "/spec/initContainers").iter().chain(json::list(body, "/spec/containers"));
    let mut rules = all.flat_map(|it| json::list(it, "/restartPolicyRules"));
    let restarts_all = rules.any(|it| json::text(it, "/action") == "RestartAllContainers");
    restarts_all.then_some("RestartAllContainersOnContainerExits").into_iter().collect()
}

fn preferred_nodes(body: &Value) -> Vec<NodeTerm> {
    let at = "/spec/affinity/nodeAffinity/preferredDuringSchedulingIgnoredDuringExecution";
    json::list(body, at)
        .iter()
        .filter_map(|it| {
            let weight = json::int(it, "/weight").unwrap_or(0);
            Some(NodeTerm::parse(it.get("preference")?, weight))
        })
        .collect()
}

fn pod_terms(body: &Value, namespace: &str, kind: &str, when: &str) -> Vec<PodTerm> {
    let at = format!("/spec/affinity/{kind}/{when}DuringSchedulingIgnoredDuringExecution");
    let term = |it: &Value| match it.get("podAffinityTerm") {
        Some(inner) => PodTerm::parse(inner, json::int(it, "/weight").unwrap_or(0), namespace),
        None => PodTerm::parse(it, 0, namespace),
    };
    json::list(body, &at).iter().map(term).collect()
}

fn toleration(entry: &Value) -> Toleration {
    Toleration {
        key: json::text(entry, "/key").to_owned(),
        is_exists: json::text(entry, "/operator") == "Exists",
        value: json::text(entry, "/value").to_owned(),
        effect: TaintEffect::parse(json::text(entry, "/effect")),
        seconds: json::int(entry, "/tolerationSeconds"),
    }
}

fn spread_constraints(labels: &Labels, body: &Value) -> Vec<SpreadConstraint> {
    let constraint = |it: &Value| {
        let same: Labels = json::texts(it, "/matchLabelKeys")
            .into_iter()
            .filter_map(|key| labels.get(&key).map(|value| (key.clone(), value.clone())))
            .collect();
        SpreadConstraint {
            max_skew: json::int(it, "/maxSkew").unwrap_or(1),
            topology_key: json::text(it, "/topologyKey").to_owned(),
            when_unsatisfiable: match json::text(it, "/whenUnsatisfiable") {
                "ScheduleAnyway" => Unsatisfiable::ScheduleAnyway,
                _ => Unsatisfiable::DoNotSchedule,
            },
            selector: Selector::parse(it.get("labelSelector")).and_equal(&same),
            min_domains: json::int(it, "/minDomains").unwrap_or(1),
            honors_affinity: json::text(it, "/nodeAffinityPolicy") != "Ignore",
            honors_taints: json::text(it, "/nodeTaintsPolicy") == "Honor",
        }
    };
    json::list(body, "/spec/topologySpreadConstraints").iter().map(constraint).collect()
}

fn scored_defaults() -> Resources {
    let mut defaults = Resources::default();
    defaults.set("cpu", SCORED_CPU_DEFAULT);
    defaults.set("memory", SCORED_MEMORY_DEFAULT);
    defaults
}

/// Core's PodRequests: containers and sidecars add up, init containers peak, overhead is added, pod-level requests win.
fn requests(body: &Value, defaults: &Resources) -> Resources {
    let mut sum = Resources::default();
    for container in json::list(body, "/spec/containers") {
        sum.add(&container_requests(container, body, "/status/containerStatuses", defaults));
    }
    let mut sidecars = Resources::default();
    let mut peak = Resources::default();
    for init in json::list(body, "/spec/initContainers") {
        let mut now = container_requests(init, body, "/status/initContainerStatuses", defaults);
        if json::text(init, "/restartPolicy") == "Always" {
            sidecars.add(&now);
            sum.add(&now);
            now = sidecars.clone();
        } else {
            now.add(&sidecars);
        }
        peak.at_least(&now);
    }
    sum.at_least(&peak);
    for (name, amount) in Resources::parse(json::find(body, "/spec/resources/requests")).iter() {
        sum.set(name, amount);
    }
    sum.add(&Resources::parse(json::find(body, "/spec/overhead")));
    sum
}

/// While it is resized it takes the most of what it wants, was granted and has; but not what its node can never give.
fn container_requests(
    container: &Value,
    pod: &Value,
    statuses: &str,
    defaults: &Resources,
) -> Resources {
    let mut stated = Resources::parse(json::find(container, "/resources/requests"));
    let status = json::list(pod, statuses).iter().find(|it| it["name"] == container["name"]);
    if let Some(status) = status.filter(|it| it["resources"].is_object()) {
        let is_infeasible =
            |it: &Value| it["type"] == "PodResizePending" && it["reason"] == "Infeasible";
        if json::list(pod, "/status/conditions").iter().any(is_infeasible) {
            stated = Resources::default();
        }
        for at in ["/resources/requests", "/allocatedResources"] {
            stated.at_least(&Resources::parse(json::find(status, at)));
        }
    }
    let mut all = defaults.clone();
    for (name, amount) in stated.iter() {
        all.set(name, amount);
    }
    all
}

fn host_ports(body: &Value, is_host_network: bool) -> Vec<HostPort> {
    let port = |entry: &Value| {
        let stated = json::int(entry, "/hostPort").filter(|it| *it > 0);
        let implied = if is_host_network { json::int(entry, "/containerPort") } else { None };
        Some(HostPort {
            ip: json::opt_text(entry, "/hostIP").unwrap_or("0.0.0.0").to_owned(),
            port: stated.or(implied)?,
            protocol: json::opt_text(entry, "/protocol").unwrap_or("TCP").to_owned(),
        })
    };
    let init = json::list(body, "/spec/initContainers").iter();
    let sidecars = init.filter(|it| json::text(it, "/restartPolicy") == "Always");
    json::list(body, "/spec/containers")
        .iter()
        .chain(sidecars)
        .flat_map(|it| json::list(it, "/ports"))
        .filter_map(port)
        .collect()
}

/// Of what other Pods may ask, and of what it asks of them. Nobody can make a Pod that is taken for one of another tenant.
fn fingerprint(namespace: &str, labels: &Labels, body: &Value) -> u128 {
    let mut hash = Sha256::new();
    add_text(&mut hash, namespace);
    for (label, value) in labels {
        add_text(&mut hash, label);
        add_text(&mut hash, value);
    }
    for at in ["/spec/affinity/podAffinity", "/spec/affinity/podAntiAffinity"] {
        add_tree(&mut hash, json::find(body, at).unwrap_or(&Value::Null));
    }
    let digest: [u8; 32] = hash.finalize().into();
    digest[..16].iter().fold(0_u128, |all, byte| (all << 8) | u128::from(*byte))
}

/// No text holds the byte that ends it, so different texts never run into each other.
fn add_text(hash: &mut Sha256, text: &str) {
    hash.update(text.as_bytes());
    hash.update([0xff_u8]);
}

fn add_tree(hash: &mut Sha256, tree: &Value) {
    match tree {
        Value::Null => hash.update([0xf8_u8]),
        Value::Bool(it) => hash.update([0xf9_u8 + u8::from(*it)]),
        Value::Number(it) => {
            hash.update([0xfb_u8]);
            add_text(hash, &it.to_string());
        }
        Value::String(it) => {
            hash.update([0xfc_u8]);
            add_text(hash, it);
        }
        Value::Array(list) => {
            hash.update([0xfd_u8]);
            list.iter().for_each(|it| add_tree(hash, it));
            hash.update([0xfe_u8]);
        }
        Value::Object(map) => {
            hash.update([0xfd_u8]);
            for (field, value) in map {
                add_text(hash, field);
                add_tree(hash, value);
            }
            hash.update([0xfe_u8]);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_that_are_the_same_to_others_have_one_fingerprint() {
        let of = |spec: &Value| fingerprint("default", &Labels::new(), &json!({ "spec": spec }));
        let plain = of(&json!({"affinity": {"podAffinity": {"x": ["a", "b"]}}}));
        for (spec, is_same) in [
            // As a DaemonSet's Pods, each of which names its node.
            (
                json!({"affinity": {"podAffinity": {"x": ["a", "b"]}, "nodeAffinity": {"y": 1}}}),
                true,
            ),
            (json!({"affinity": {"podAffinity": {"x": ["a", "b"]}}, "nodeName": "n"}), true),
            (json!({"affinity": {"podAffinity": {"x": ["ab"]}}}), false),
            (json!({"affinity": {"podAntiAffinity": {"x": ["a", "b"]}}}), false),
            (json!({}), false),
        ] {
            assert_eq!(of(&spec) == plain, is_same, "{spec}");
        }
        let labels = Labels::from([("a".to_owned(), "b".to_owned())]);
        assert_ne!(
            fingerprint("x", &labels, &Value::Null),
            fingerprint("x", &Labels::new(), &Value::Null)
        );
        // Two texts that have one FNV-1a of 64 bits.
        assert_ne!(
            fingerprint("8yn0iYCKYHlIj4-BwPqk", &labels, &Value::Null),
            fingerprint("GReLUrM4wMqfg9yzV3KQ", &labels, &Value::Null)
        );
    }
}
