//! HorizontalPodAutoscaler projection: scale target, replica limits and metrics.

use std::sync::Arc;

use kactor_protocol::Uid;
use serde_json::Value;

use crate::json;
use crate::meta::{Meta, OwnerRef};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HorizontalPodAutoscaler {
    pub meta: Arc<Meta>,
    /// `spec.scaleTargetRef`, as a reference without a UID.
    pub target: OwnerRef,
    pub min_replicas: i64,
    pub max_replicas: i64,
    /// The raw `spec.metrics`; their identifying fields are copied into the status.
    pub metrics: Vec<Value>,
    /// `spec.behavior`; null if unset.
    pub behavior: Value,
    pub status: Value,
}

impl HorizontalPodAutoscaler {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let text = |pointer| json::text(body, pointer).to_owned();
        Self {
            meta,
            target: OwnerRef {
                api_version: text("/spec/scaleTargetRef/apiVersion"),
                kind: text("/spec/scaleTargetRef/kind"),
                name: text("/spec/scaleTargetRef/name"),
                uid: Uid::from(""),
                is_controller: false,
                blocks_deletion: false,
            },
            min_replicas: json::int(body, "/spec/minReplicas").unwrap_or(1),
            max_replicas: json::int(body, "/spec/maxReplicas").unwrap_or(0),
            metrics: json::list(body, "/spec/metrics").to_vec(),
            behavior: json::find(body, "/spec/behavior").cloned().unwrap_or_default(),
            status: json::find(body, "/status").cloned().unwrap_or_default(),
        }
    }
}

impl Projected for HorizontalPodAutoscaler {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
