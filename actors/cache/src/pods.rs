//! Pod projection. The fields that affect scheduling are in `PodSpec`.
//!
//! The cache parses only the fields of a pod that `actors/controllers/src/cached_fields.rs` selects.

use std::sync::Arc;

use kactor_protocol::Timestamp;
use kactor_rules::network_policy::{container_ports, protocol_of};
use serde_json::Value;

use crate::container_requests::ContainerRequests;
use crate::json;
use crate::meta::{Condition, Meta};
use crate::persistent_volume_claims;
use crate::quantity::Resources;
pub use crate::scheduling::PodSpec;
use crate::stateful_sets::ClaimTemplate;
use crate::table::{Projected, Table};
use crate::termination::PodTermination;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
    Unknown,
}

impl Phase {
    fn parse(text: &str) -> Self {
        match text {
            "Running" => Self::Running,
            "Succeeded" => Self::Succeeded,
            "Failed" => Self::Failed,
            "Unknown" => Self::Unknown,
            _ => Self::Pending,
        }
    }
}

/// A named port of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerPort {
    pub name: String,
    pub port: i64,
    pub protocol: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    pub meta: Arc<Meta>,
    pub spec: Arc<PodSpec>,
    /// `spec.nodeName`.
    pub node: Option<Arc<str>>,
    /// `status.nominatedNodeName`: the node on which pods are being preempted for this one.
    pub nominated: Option<Arc<str>>,
    pub hostname: String,
    pub subdomain: String,
    pub ports: Vec<ContainerPort>,
    pub phase: Phase,
    pub conditions: Vec<Condition>,
    pub ips: Vec<String>,
    /// `status.startTime`
    pub started: Option<Timestamp>,
    pub restarts: i64,
    #[doc(hidden)] // Read it with `termination`.
    pub ending: PodTermination,
    /// The PVC templates of the pod's generic ephemeral volumes.
    pub claim_templates: Vec<ClaimTemplate>,
    #[doc(hidden)] // Read it with `resource_claim_statuses`.
    pub made_claims: Vec<Value>,
    pub container_requests: Vec<ContainerRequests>,
    #[doc(hidden)] // Read it with `pod_level_requests`.
    pub own_requests: Resources,
}

impl Pod {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let converted = kactor_json::Value::from(body);
        let ports = container_ports(&converted).map(parse_container_port).collect();
        Self {
            spec: Arc::new(PodSpec::parse_converted(
                meta.namespace(),
                &meta.labels,
                body,
                &converted,
            )),
            meta,
            node: json::opt_text(body, "/spec/nodeName").map(Arc::from),
            nominated: json::opt_text(body, "/status/nominatedNodeName").map(Arc::from),
            hostname: json::text(body, "/spec/hostname").to_owned(),
            subdomain: json::text(body, "/spec/subdomain").to_owned(),
            ports,
            phase: Phase::parse(json::text(body, "/status/phase")),
            conditions: Condition::parse_all(body, "/status/conditions"),
            ips: pod_ips(body),
            started: json::time(body, "/status/startTime"),
            restarts: json::list(body, "/status/containerStatuses")
                .iter()
                .filter_map(|it| json::int(it, "/restartCount"))
                .max()
                .unwrap_or(0),
            ending: PodTermination::parse(body),
            claim_templates: persistent_volume_claims::parse_ephemeral_templates(body),
            made_claims: json::list(body, "/status/resourceClaimStatuses").to_vec(),
            container_requests: ContainerRequests::of_spec(&converted["spec"]),
            own_requests: Resources::parse(json::find(body, "/spec/resources/requests")),
        }
    }

    /// Reuses the `spec` of the pod's previous version, or of another replica, if it is equal.
    pub(crate) fn share_spec(&mut self, pods: &Table<Pod>) {
        // Replicas have adjacent names. Several are tried, because their zone labels and so their fingerprints differ.
        const CANDIDATES_MAX: usize = 8;
        let is_equal =
            |it: &&Arc<Pod>| it.spec.fingerprint == self.spec.fingerprint && it.spec == self.spec;
        if let Some(other) =
            pods.descending_from(&self.meta.key).take(CANDIDATES_MAX).find(is_equal)
        {
            self.spec = other.spec.clone();
        }
    }

    pub fn name(&self) -> &str {
        self.meta.name()
    }

    pub fn is_terminal(&self) -> bool {
        matches!(self.phase, Phase::Succeeded | Phase::Failed)
    }

    /// Whether the pod is neither terminal nor terminating.
    pub fn is_active(&self) -> bool {
        !self.is_terminal() && !self.meta.is_terminating()
    }

    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        Condition::find(&self.conditions, kind)
    }

    pub fn is_ready(&self) -> bool {
        self.condition("Ready").is_some_and(Condition::is_true)
    }

    /// When the pod became ready, or `None` if it is not ready.
    pub fn ready_since(&self) -> Option<Timestamp> {
        self.condition("Ready").filter(|it| it.is_true())?.last_transition
    }

    /// Whether the pod has been ready for `min_ready_seconds` at `now`.
    pub fn is_available(&self, min_ready_seconds: i64, now: Timestamp) -> bool {
        self.is_ready() && self.available_at(min_ready_seconds).is_some_and(|it| it <= now)
    }

    /// When the pod becomes available, provided that it stays ready.
    pub fn available_at(&self, min_ready_seconds: i64) -> Option<Timestamp> {
        if !self.is_ready() {
            return None;
        }
        let Ok(seconds @ 1..) = u64::try_from(min_ready_seconds) else {
            return Some(Timestamp::EPOCH);
        };
        self.ready_since().map(|it| it.plus(std::time::Duration::from_secs(seconds)))
    }

    /// How the pod's containers terminated.
    pub fn termination(&self) -> &PodTermination {
        &self.ending
    }

    /// `status.resourceClaimStatuses`: the ResourceClaims generated for this pod.
    pub fn resource_claim_statuses(&self) -> &[Value] {
        &self.made_claims
    }

    /// The pod-level `spec.resources.requests`.
    pub fn pod_level_requests(&self) -> &Resources {
        &self.own_requests
    }
}

fn parse_container_port(entry: &kactor_json::Value) -> ContainerPort {
    ContainerPort {
        name: entry["name"].as_str().unwrap_or_default().to_owned(),
        port: entry["containerPort"].as_i64().unwrap_or(0),
        protocol: protocol_of(entry).to_owned(),
    }
}

fn pod_ips(body: &Value) -> Vec<String> {
    let entries = json::list(body, "/status/podIPs");
    let mut ips = Vec::with_capacity(entries.len()); // `collect` would reserve space for four.
    ips.extend(entries.iter().filter_map(|it| json::opt_text(it, "/ip")).map(str::to_owned));
    if let (true, Some(ip)) = (ips.is_empty(), json::opt_text(body, "/status/podIP")) {
        ips.push(ip.to_owned());
    }
    ips
}

impl Projected for Pod {
    const INDEXES_LABELS: bool = true;

    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    fn has_ended(&self) -> bool {
        self.is_terminal()
    }

    /// Indexes the pod by the names of its PVCs and ResourceClaimTemplates.
    fn uses(&self) -> Vec<&str> {
        let claims = self.spec.claims.iter().map(|it| it.name.as_str());
        let templates = self.spec.device_claims.iter().filter_map(|it| it.template.as_deref());
        claims.chain(templates).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_a_typical_pod_have_no_spare_capacity() {
        let pod = serde_json::json!({
            "spec": { "containers": [{ "name": "app" }] },
            "status": { "podIPs": [{ "ip": "10.0.0.1" }] },
        });
        assert_eq!(ContainerRequests::parse_all(&pod).capacity(), 1);
        assert_eq!(pod_ips(&pod).capacity(), 1);
    }
}
