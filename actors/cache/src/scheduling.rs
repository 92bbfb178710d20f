//! The fields of a pod's spec that affect scheduling.

use kactor_model::node_affinity;
use kactor_model::pod_resources::{self, ResourceSource};
use kactor_model::well_known::{
    POD_CERTIFICATE_FEATURE, RESTART_ALL_FEATURE, TRUST_BUNDLE_FEATURE,
};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::devices::{self, DeviceClaim};
use crate::disks::{self, InlineDisk};
use crate::json;
use crate::meta::Labels;
use crate::nodes::{Taint, image_fingerprint};
use crate::persistent_volume_claims::{self, PodClaim};
use crate::quantity::Resources;
use crate::selector::Selector;

pub use kactor_model::Toleration;
pub use kactor_model::node_affinity::NodeTerm;
pub use kactor_model::well_known::{HOSTNAME_LABEL as HOSTNAME, ZONE_LABEL as ZONE};

/// The CPU and memory that scoring (but not filtering) assumes for a container that requests none (kube-scheduler's
/// DefaultMilliCPURequest and DefaultMemoryRequest).
const SCORING_CPU_DEFAULT: i64 = 100;
const SCORING_MEMORY_DEFAULT: i64 = 200 * 1024 * 1024;

/// A pod affinity or anti-affinity term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTerm {
    pub weight: i64,
    pub topology_key: String,
    selector: Selector,
    /// The term applies to these namespaces and to those that `namespace_selector` matches.
    namespaces: Vec<String>,
    namespace_selector: Selector,
}

impl PodTerm {
    fn parse(term: &Value, weight: i64, namespace: &str) -> Self {
        let mut namespaces = json::texts(term, "/namespaces");
        let namespace_selector_json = term.get("namespaceSelector").filter(|it| it.is_object());
        if namespaces.is_empty() && namespace_selector_json.is_none() {
            namespaces.push(namespace.to_owned());
        }
        Self {
            weight,
            topology_key: json::text(term, "/topologyKey").to_owned(),
            selector: Selector::parse(term.get("labelSelector")),
            namespaces,
            namespace_selector: Selector::parse(namespace_selector_json),
        }
    }

    /// Whether the term matches a pod with `labels` in the given namespace (name and labels).
    pub fn matches(&self, (namespace, namespace_labels): (&str, &Labels), labels: &Labels) -> bool {
        let is_listed = self.namespaces.iter().any(|it| it == namespace);
        (is_listed || self.namespace_selector.matches(namespace_labels))
            && self.selector.matches(labels)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsatisfiableAction {
    DoNotSchedule,
    ScheduleAnyway,
}

/// One entry of `topologySpreadConstraints`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpreadConstraint {
    pub max_skew: i64,
    pub topology_key: String,
    pub when_unsatisfiable: UnsatisfiableAction,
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
        let is_wildcard = |it: &HostPort| it.ip == "0.0.0.0";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || is_wildcard(self) || is_wildcard(other))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodSpec {
    pub scheduler_name: String,
    pub service_account: String,
    pub is_host_network: bool,
    /// Whether `spec.schedulingGates` is not empty.
    pub has_gates: bool,
    pub priority: i64,
    /// Whether `preemptionPolicy` is `Never`.
    pub never_preempts: bool,
    /// Hashes of the containers' image names.
    pub images: Vec<u64>,
    pub node_selector: Labels,
    /// Required node affinity terms, of which one must match. If `demands_affinity` is set, an empty list matches no
    /// node.
    pub required_nodes: Vec<NodeTerm>,
    #[doc(hidden)] // Read it with `has_required_node_affinity`.
    pub demands_affinity: bool,
    pub preferred_nodes: Vec<NodeTerm>,
    pub required_affinity: Vec<PodTerm>,
    pub required_anti_affinity: Vec<PodTerm>,
    pub preferred_affinity: Vec<PodTerm>,
    pub preferred_anti_affinity: Vec<PodTerm>,
    pub tolerations: Vec<Toleration>,
    pub spread: Vec<SpreadConstraint>,
    pub requests: Resources,
    /// The requests used for scoring, with defaults for containers that request nothing.
    pub scored: Resources,
    pub host_ports: Vec<HostPort>,
    /// The pod's PVCs. They can differ between pods with the same `fingerprint`.
    pub claims: Vec<PodClaim>,
    pub device_claims: Vec<DeviceClaim>,
    pub disks: Vec<InlineDisk>,
    /// Features that the node must list in `status.declaredFeatures`.
    pub features: Vec<&'static str>,
    /// Hash of the namespace, labels and inter-pod affinity. Pods with the same fingerprint affect other pods'
    /// scheduling in the same way.
    pub fingerprint: u128,
}

impl PodSpec {
    pub fn parse(namespace: &str, labels: &Labels, body: &Value) -> Self {
        Self::parse_converted(namespace, labels, body, &kactor_json::Value::from(body))
    }

    /// Like `parse`, for a caller that has already converted `body` to `pod`.
    pub(crate) fn parse_converted(
        namespace: &str,
        labels: &Labels,
        body: &Value,
        pod: &kactor_json::Value,
    ) -> Self {
        let required = node_affinity::required_terms(pod);
        let has_affinity = json::find(body, "/spec/affinity").is_some();
        let parse_terms = |kind: &str, requirement: &str| match has_affinity {
            true => pod_terms(body, namespace, kind, requirement),
            false => Vec::new(),
        };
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
            demands_affinity: required.is_some(),
            required_nodes: required.unwrap_or_default(),
            preferred_nodes: preferred_nodes(body),
            required_affinity: parse_terms("podAffinity", "required"),
            required_anti_affinity: parse_terms("podAntiAffinity", "required"),
            preferred_affinity: parse_terms("podAffinity", "preferred"),
            preferred_anti_affinity: parse_terms("podAntiAffinity", "preferred"),
            tolerations: kactor_model::json::list(pod, "spec.tolerations")
                .iter()
                .map(Toleration::parse)
                .collect(),
            spread: spread_constraints(labels, body),
            requests: pod_resources::pod_requests(pod, ResourceSource::SpecAndStatus),
            scored: pod_resources::pod_requests_with_defaults(
                pod,
                ResourceSource::SpecAndStatus,
                &scoring_defaults(),
            ),
            host_ports: host_ports(body, is_host_network),
            claims: persistent_volume_claims::parse_pod_claims(body),
            device_claims: devices::parse_pod_claims(body),
            disks: disks::parse_pod_disks(body),
            features: features(body),
            fingerprint: fingerprint(namespace, labels, body),
        }
    }

    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|it| it.tolerates(taint))
    }

    /// Whether the node matches `nodeSelector` and the required node affinity.
    pub fn accepts_node(&self, name: &str, labels: &Labels) -> bool {
        let required = self.has_required_node_affinity().then_some(self.required_nodes.as_slice());
        node_affinity::matches_node(&self.node_selector, required, name, labels)
    }

    /// Whether `accepts_node` can distinguish nodes that differ only in their names.
    pub fn depends_on_node_name(&self) -> bool {
        self.node_selector.contains_key(HOSTNAME)
            || self.required_nodes.iter().any(NodeTerm::depends_on_node_name)
    }

    /// All pod affinity and anti-affinity terms, required and preferred.
    pub fn pod_terms(&self) -> impl Iterator<Item = &PodTerm> {
        let required = self.required_affinity.iter().chain(&self.required_anti_affinity);
        required.chain(&self.preferred_affinity).chain(&self.preferred_anti_affinity)
    }

    /// The single node that the required node affinity names. DaemonSets pin their pods this way.
    pub fn named_node(&self) -> Option<&str> {
        self.required_nodes.iter().find_map(NodeTerm::named_node)
    }

    /// Whether the pod has a required node affinity.
    pub fn has_required_node_affinity(&self) -> bool {
        self.demands_affinity
    }
}

fn images(body: &Value) -> Vec<u64> {
    let init = json::list(body, "/spec/initContainers").iter();
    let containers = init.chain(json::list(body, "/spec/containers"));
    containers.map(|it| image_fingerprint(json::text(it, "/image"))).collect()
}

/// Returns the declared node features that the pod requires. Unlike in Kubernetes, they include two volume
/// sources: a node of kactor 0.1 rejects them, and would otherwise get each replacement pod too.
fn features(body: &Value) -> Vec<&'static str> {
    let containers =
        json::list(body, "/spec/initContainers").iter().chain(json::list(body, "/spec/containers"));
    let mut rules = containers.flat_map(|it| json::list(it, "/restartPolicyRules"));
    let restarts_all = rules.any(|it| json::text(it, "/action") == "RestartAllContainers");
    let has_source = |kind: &str| {
        let volumes = json::list(body, "/spec/volumes").iter();
        volumes.flat_map(|it| json::list(it, "/projected/sources")).any(|it| it[kind].is_object())
    };
    let features = [
        (RESTART_ALL_FEATURE, restarts_all),
        (TRUST_BUNDLE_FEATURE, has_source("clusterTrustBundle")),
        (POD_CERTIFICATE_FEATURE, has_source("podCertificate")),
    ];
    features.into_iter().filter_map(|(name, is_used)| is_used.then_some(name)).collect()
}

fn preferred_nodes(body: &Value) -> Vec<NodeTerm> {
    let pointer = "/spec/affinity/nodeAffinity/preferredDuringSchedulingIgnoredDuringExecution";
    json::list(body, pointer)
        .iter()
        .filter_map(|it| {
            let weight = json::int(it, "/weight").unwrap_or(0);
            Some(NodeTerm::parse(&it.get("preference")?.into(), weight))
        })
        .collect()
}

fn pod_terms(body: &Value, namespace: &str, kind: &str, requirement: &str) -> Vec<PodTerm> {
    let pointer =
        format!("/spec/affinity/{kind}/{requirement}DuringSchedulingIgnoredDuringExecution");
    let term = |it: &Value| match it.get("podAffinityTerm") {
        Some(inner) => PodTerm::parse(inner, json::int(it, "/weight").unwrap_or(0), namespace),
        None => PodTerm::parse(it, 0, namespace),
    };
    json::list(body, &pointer).iter().map(term).collect()
}

fn spread_constraints(labels: &Labels, body: &Value) -> Vec<SpreadConstraint> {
    let constraint = |it: &Value| {
        let match_labels: Labels = json::texts(it, "/matchLabelKeys")
            .into_iter()
            .filter_map(|key| labels.get(&key).map(|value| (key.clone(), value.clone())))
            .collect();
        SpreadConstraint {
            max_skew: json::int(it, "/maxSkew").unwrap_or(1),
            topology_key: json::text(it, "/topologyKey").to_owned(),
            when_unsatisfiable: match json::text(it, "/whenUnsatisfiable") {
                "ScheduleAnyway" => UnsatisfiableAction::ScheduleAnyway,
                _ => UnsatisfiableAction::DoNotSchedule,
            },
            selector: Selector::parse(it.get("labelSelector")).and_equal(&match_labels),
            min_domains: json::int(it, "/minDomains").unwrap_or(1),
            honors_affinity: json::text(it, "/nodeAffinityPolicy") != "Ignore",
            honors_taints: json::text(it, "/nodeTaintsPolicy") == "Honor",
        }
    };
    json::list(body, "/spec/topologySpreadConstraints").iter().map(constraint).collect()
}

fn scoring_defaults() -> Resources {
    let mut defaults = Resources::default();
    defaults.set("cpu", SCORING_CPU_DEFAULT);
    defaults.set("memory", SCORING_MEMORY_DEFAULT);
    defaults
}

fn host_ports(body: &Value, is_host_network: bool) -> Vec<HostPort> {
    let port = |entry: &Value| {
        let explicit = json::int(entry, "/hostPort").filter(|it| *it > 0);
        let implicit = if is_host_network { json::int(entry, "/containerPort") } else { None };
        Some(HostPort {
            ip: json::opt_text(entry, "/hostIP").unwrap_or("0.0.0.0").to_owned(),
            port: explicit.or(implicit)?,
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

/// Hashes the fields that affect other pods' scheduling. The hash is cryptographic, so a tenant cannot craft a pod that
/// collides with another tenant's.
fn fingerprint(namespace: &str, labels: &Labels, body: &Value) -> u128 {
    let mut hash = Sha256::new();
    hash_text(&mut hash, namespace);
    for (label, value) in labels {
        hash_text(&mut hash, label);
        hash_text(&mut hash, value);
    }
    for pointer in ["/spec/affinity/podAffinity", "/spec/affinity/podAntiAffinity"] {
        hash_json(&mut hash, json::find(body, pointer).unwrap_or(&Value::Null));
    }
    let digest: [u8; 32] = hash.finalize().into();
    digest[..16].iter().fold(0_u128, |value, byte| (value << 8) | u128::from(*byte))
}

/// Terminates the string with 0xff, which never occurs in UTF-8, so that concatenations are unambiguous.
fn hash_text(hash: &mut Sha256, text: &str) {
    hash.update(text.as_bytes());
    hash.update([0xff_u8]);
}

fn hash_json(hash: &mut Sha256, value: &Value) {
    match value {
        Value::Null => hash.update([0xf8_u8]),
        Value::Bool(it) => hash.update([0xf9_u8 + u8::from(*it)]),
        Value::Number(it) => {
            hash.update([0xfb_u8]);
            hash_text(hash, &it.to_string());
        }
        Value::String(it) => {
            hash.update([0xfc_u8]);
            hash_text(hash, it);
        }
        Value::Array(list) => {
            hash.update([0xfd_u8]);
            list.iter().for_each(|it| hash_json(hash, it));
            hash.update([0xfe_u8]);
        }
        Value::Object(map) => {
            hash.update([0xfd_u8]);
            for (field, value) in map {
                hash_text(hash, field);
                hash_json(hash, value);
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
    fn equivalent_pods_share_a_fingerprint() {
        let fingerprint_of =
            |spec: &Value| fingerprint("default", &Labels::new(), &json!({ "spec": spec }));
        let baseline = fingerprint_of(&json!({"affinity": {"podAffinity": {"x": ["a", "b"]}}}));
        for (spec, is_same) in [
            // Node affinity is ignored, so DaemonSet pods share a fingerprint although each names its own node.
            (
                json!({"affinity": {"podAffinity": {"x": ["a", "b"]}, "nodeAffinity": {"y": 1}}}),
                true,
            ),
            (json!({"affinity": {"podAffinity": {"x": ["a", "b"]}}, "nodeName": "n"}), true),
            (json!({"affinity": {"podAffinity": {"x": ["ab"]}}}), false),
            (json!({"affinity": {"podAntiAffinity": {"x": ["a", "b"]}}}), false),
            (json!({}), false),
        ] {
            assert_eq!(fingerprint_of(&spec) == baseline, is_same, "{spec}");
        }
        let labels = Labels::from([("a".to_owned(), "b".to_owned())]);
        assert_ne!(
            fingerprint("x", &labels, &Value::Null),
            fingerprint("x", &Labels::new(), &Value::Null)
        );
        // These two strings collide under 64-bit FNV-1a.
        assert_ne!(
            fingerprint("8yn0iYCKYHlIj4-BwPqk", &labels, &Value::Null),
            fingerprint("GReLUrM4wMqfg9yzV3KQ", &labels, &Value::Null)
        );
    }
}
