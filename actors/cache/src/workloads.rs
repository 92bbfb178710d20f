//! Projections of Deployment and ReplicaSet. Pod templates stay raw JSON, because controllers only copy them into pods.

use std::sync::Arc;

use bytes::Bytes;
pub use kactor_model::well_known::POD_TEMPLATE_HASH_LABEL as POD_TEMPLATE_HASH;
use kactor_protocol::Timestamp;
use kactor_schema::Schema;
use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Labels, Meta};
use crate::selector::Selector;
use crate::table::Projected;

/// `spec.template`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodTemplate {
    /// The template's labels, including `pod-template-hash` if present.
    pub labels: Labels,
    /// Canonical JSON of `{metadata, spec}` without the `pod-template-hash` label, so that templates can be compared as
    /// bytes.
    pub json: Bytes,
}

impl PodTemplate {
    pub fn parse(template: Option<&Value>) -> Self {
        let mut template = kactor_json::Value::from(template);
        let labels = kactor_model::json::text_map(&template, "/metadata/labels");
        if let Some(kactor_json::Value::Object(map)) = template.pointer_mut("/metadata/labels") {
            map.remove(POD_TEMPLATE_HASH);
        }
        // Older releases stored the zero values that some clients send. A Deployment's template loses them when it is
        // rewritten, but its ReplicaSets' templates do not, so drop them before comparing.
        if let Some(fields) = Schema::of("", "v1", "PodTemplate").and_then(|it| it.at("template")) {
            kactor_schema::drop_zeros(fields, &mut template);
        }
        // Only some clients send `creationTimestamp: null`; it must not affect the comparison.
        if let Some(kactor_json::Value::Object(metadata)) = template.pointer_mut("/metadata") {
            metadata.remove("creationTimestamp");
        }
        Self { labels, json: template.to_vec().into() }
    }

    /// Returns the template as JSON, for building a pod or ReplicaSet.
    pub fn to_value(&self) -> Value {
        serde_json::from_slice(&self.json).expect("the template was serialized from valid JSON")
    }
}

/// A count, or a percentage of the replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IntOrPercent {
    Int(i64),
    Percent(i64),
}

impl IntOrPercent {
    pub fn parse(value: Option<&Value>) -> Option<Self> {
        match value? {
            Value::Number(number) => number.as_i64().map(Self::Int),
            Value::String(text) => match text.strip_suffix('%') {
                Some(percent) => percent.parse().ok().map(Self::Percent),
                None => text.parse().ok().map(Self::Int),
            },
            _ => None,
        }
    }

    pub fn round_up(self, total: i64) -> i64 {
        match self {
            Self::Int(count) => count,
            Self::Percent(percent) => {
                percent.saturating_mul(total).saturating_add(99).div_euclid(100)
            }
        }
    }

    pub fn round_down(self, total: i64) -> i64 {
        match self {
            Self::Int(count) => count,
            Self::Percent(percent) => percent.saturating_mul(total).div_euclid(100),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeploymentStrategy {
    Recreate,
    RollingUpdate { max_surge: IntOrPercent, max_unavailable: IntOrPercent },
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeploymentStatus {
    pub observed_generation: i64,
    pub replicas: i64,
    pub updated: i64,
    pub ready: i64,
    pub available: i64,
    pub unavailable: i64,
    pub terminating: Option<i64>,
    pub collision_count: Option<i64>,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deployment {
    pub meta: Arc<Meta>,
    pub replicas: i64,
    pub selector: Selector,
    pub template: PodTemplate,
    pub strategy: DeploymentStrategy,
    pub min_ready_seconds: i64,
    /// `spec.progressDeadlineSeconds`; `None` means no deadline.
    pub progress_deadline_seconds: Option<i64>,
    pub revision_history_limit: Option<i64>,
    pub is_paused: bool,
    pub status: DeploymentStatus,
    /// The raw `spec.selector`, which is copied into new ReplicaSets.
    pub selector_json: Value,
}

impl Deployment {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            replicas: json::int(body, "/spec/replicas").unwrap_or(1),
            selector: Selector::parse(json::find(body, "/spec/selector")),
            template: PodTemplate::parse(json::find(body, "/spec/template")),
            strategy: strategy(body),
            min_ready_seconds: json::int(body, "/spec/minReadySeconds").unwrap_or(0),
            progress_deadline_seconds: json::int(body, "/spec/progressDeadlineSeconds"),
            revision_history_limit: json::int(body, "/spec/revisionHistoryLimit"),
            is_paused: json::is_true(body, "/spec/paused"),
            status: parse_deployment_status(body),
            selector_json: json::find(body, "/spec/selector").cloned().unwrap_or_default(),
        }
    }
}

fn strategy(body: &Value) -> DeploymentStrategy {
    if json::text(body, "/spec/strategy/type") == "Recreate" {
        return DeploymentStrategy::Recreate;
    }
    let default_limit = IntOrPercent::Percent(25);
    let parse_field =
        |pointer| IntOrPercent::parse(json::find(body, pointer)).unwrap_or(default_limit);
    DeploymentStrategy::RollingUpdate {
        max_surge: parse_field("/spec/strategy/rollingUpdate/maxSurge"),
        max_unavailable: parse_field("/spec/strategy/rollingUpdate/maxUnavailable"),
    }
}

fn parse_deployment_status(body: &Value) -> DeploymentStatus {
    let count = |pointer| json::int(body, pointer).unwrap_or(0);
    DeploymentStatus {
        observed_generation: count("/status/observedGeneration"),
        replicas: count("/status/replicas"),
        updated: count("/status/updatedReplicas"),
        ready: count("/status/readyReplicas"),
        available: count("/status/availableReplicas"),
        unavailable: count("/status/unavailableReplicas"),
        terminating: json::int(body, "/status/terminatingReplicas"),
        collision_count: json::int(body, "/status/collisionCount"),
        conditions: Condition::parse_all(body, "/status/conditions"),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaSetStatus {
    pub observed_generation: i64,
    pub replicas: i64,
    pub fully_labeled: i64,
    pub ready: i64,
    pub available: i64,
    pub terminating: Option<i64>,
    pub conditions: Vec<Condition>,
}

/// A ReplicationController has the same projection as a ReplicaSet; only the selector syntax differs.
pub type ReplicationController = ReplicaSet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaSet {
    pub meta: Arc<Meta>,
    pub replicas: i64,
    pub selector: Selector,
    pub template: PodTemplate,
    pub min_ready_seconds: i64,
    pub status: ReplicaSetStatus,
}

impl ReplicaSet {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let count = |pointer| json::int(body, pointer).unwrap_or(0);
        let selector = match meta.key.resource() {
            "replicationcontrollers" => Selector::from_map(json::text_map(body, "/spec/selector")),
            _ => Selector::parse(json::find(body, "/spec/selector")),
        };
        Self {
            meta,
            replicas: json::int(body, "/spec/replicas").unwrap_or(1),
            selector,
            template: PodTemplate::parse(json::find(body, "/spec/template")),
            min_ready_seconds: count("/spec/minReadySeconds"),
            status: ReplicaSetStatus {
                observed_generation: count("/status/observedGeneration"),
                replicas: count("/status/replicas"),
                fully_labeled: count("/status/fullyLabeledReplicas"),
                ready: count("/status/readyReplicas"),
                available: count("/status/availableReplicas"),
                terminating: json::int(body, "/status/terminatingReplicas"),
                conditions: Condition::parse_all(body, "/status/conditions"),
            },
        }
    }

    /// Sort key for a Deployment's ReplicaSets: creation time, then name.
    pub fn age_order(&self) -> (Timestamp, &str) {
        (self.meta.created, self.meta.name())
    }
}

impl Projected for Deployment {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

impl Projected for ReplicaSet {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
