//! StatefulSet projection, and the naming of its pods and PVCs.

use std::ops::Range;
use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::selector::Selector;
use crate::table::Projected;
use crate::workloads::{IntOrPercent, PodTemplate};

/// A value of `persistentVolumeClaimRetentionPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Retain,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatefulUpdate {
    OnDelete,
    /// Pods below `partition`, counted from the first ordinal, are not updated.
    RollingUpdate {
        partition: i64,
        max_unavailable: IntOrPercent,
    },
}

/// An entry of `volumeClaimTemplates`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimTemplate {
    pub name: String,
    pub body: Value,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatefulSetStatus {
    pub observed_generation: i64,
    pub replicas: i64,
    pub ready: i64,
    pub available: i64,
    /// Number of pods at `current_revision`.
    pub current: i64,
    /// Number of pods at `update_revision`.
    pub updated: i64,
    pub current_revision: String,
    pub update_revision: String,
    pub collision_count: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatefulSet {
    pub meta: Arc<Meta>,
    pub replicas: i64,
    pub first_ordinal: i64,
    pub selector: Selector,
    pub service_name: String,
    pub template: PodTemplate,
    pub claim_templates: Vec<ClaimTemplate>,
    /// Whether `podManagementPolicy` is `Parallel`.
    pub is_parallel: bool,
    pub update: StatefulUpdate,
    pub min_ready_seconds: i64,
    pub revision_history_limit: i64,
    pub when_deleted: Retention,
    pub when_scaled: Retention,
    pub status: StatefulSetStatus,
}

impl StatefulSet {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let retention = |pointer| match json::text(body, pointer) {
            "Delete" => Retention::Delete,
            _ => Retention::Retain,
        };
        Self {
            meta,
            replicas: json::int(body, "/spec/replicas").unwrap_or(1),
            first_ordinal: json::int(body, "/spec/ordinals/start").unwrap_or(0),
            selector: Selector::parse(json::find(body, "/spec/selector")),
            service_name: json::text(body, "/spec/serviceName").to_owned(),
            template: PodTemplate::parse(json::find(body, "/spec/template")),
            claim_templates: json::list(body, "/spec/volumeClaimTemplates")
                .iter()
                .map(|it| ClaimTemplate {
                    name: json::text(it, "/metadata/name").to_owned(),
                    body: it.clone(),
                })
                .collect(),
            is_parallel: json::text(body, "/spec/podManagementPolicy") == "Parallel",
            update: parse_update_strategy(body),
            min_ready_seconds: json::int(body, "/spec/minReadySeconds").unwrap_or(0),
            revision_history_limit: json::int(body, "/spec/revisionHistoryLimit").unwrap_or(10),
            when_deleted: retention("/spec/persistentVolumeClaimRetentionPolicy/whenDeleted"),
            when_scaled: retention("/spec/persistentVolumeClaimRetentionPolicy/whenScaled"),
            status: parse_status(body),
        }
    }

    /// The ordinals that should have a pod.
    pub fn ordinals(&self) -> Range<i64> {
        self.first_ordinal..self.first_ordinal.saturating_add(self.replicas.max(0))
    }

    pub fn pod_name(&self, ordinal: i64) -> String {
        format!("{}-{ordinal}", self.meta.name())
    }

    /// Returns the ordinal in a pod name, if the name belongs to this StatefulSet.
    pub fn ordinal_of(&self, pod: &str) -> Option<i64> {
        let ordinal = pod.strip_prefix(self.meta.name())?.strip_prefix('-')?;
        let number: u32 = ordinal.parse().ok()?;
        (number.to_string() == ordinal).then_some(i64::from(number))
    }

    /// The name of the PVC for this template and ordinal.
    pub fn claim_name(&self, template: &ClaimTemplate, ordinal: i64) -> String {
        format!("{}-{}", template.name, self.pod_name(ordinal))
    }

    /// Whether the PVC name belongs to this StatefulSet.
    pub fn owns_claim_name(&self, claim: &str) -> bool {
        self.claim_templates.iter().any(|it| {
            let pod = claim.strip_prefix(it.name.as_str()).and_then(|it| it.strip_prefix('-'));
            pod.is_some_and(|it| self.ordinal_of(it).is_some())
        })
    }
}

fn parse_update_strategy(body: &Value) -> StatefulUpdate {
    if json::text(body, "/spec/updateStrategy/type") == "OnDelete" {
        return StatefulUpdate::OnDelete;
    }
    let max_unavailable = json::find(body, "/spec/updateStrategy/rollingUpdate/maxUnavailable");
    StatefulUpdate::RollingUpdate {
        partition: json::int(body, "/spec/updateStrategy/rollingUpdate/partition").unwrap_or(0),
        max_unavailable: IntOrPercent::parse(max_unavailable).unwrap_or(IntOrPercent::Int(1)),
    }
}

fn parse_status(body: &Value) -> StatefulSetStatus {
    let count = |pointer| json::int(body, pointer).unwrap_or(0);
    StatefulSetStatus {
        observed_generation: count("/status/observedGeneration"),
        replicas: count("/status/replicas"),
        ready: count("/status/readyReplicas"),
        available: count("/status/availableReplicas"),
        current: count("/status/currentReplicas"),
        updated: count("/status/updatedReplicas"),
        current_revision: json::text(body, "/status/currentRevision").to_owned(),
        update_revision: json::text(body, "/status/updateRevision").to_owned(),
        collision_count: count("/status/collisionCount"),
    }
}

impl Projected for StatefulSet {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[cfg(test)]
mod tests {
    use crate::fixture::{self, key_of};

    #[test]
    fn recognizes_own_pod_and_pvc_names() {
        let fixture = fixture::parse("sts/web start=2 replicas=3 claim=data");
        let set = fixture.cache().stateful_sets().get(&key_of("sts/web")).unwrap();
        assert_eq!(set.ordinals(), 2..5);
        assert_eq!(set.ordinal_of(&set.pod_name(4)), Some(4));
        assert_eq!(set.claim_name(&set.claim_templates[0], 4), "data-web-4");
        for foreign in ["web", "web-", "web-x", "web-04", "web-+4", "web-a-4", "db-4"] {
            assert_eq!(set.ordinal_of(foreign), None, "{foreign}");
        }
        assert!(set.owns_claim_name("data-web-4"));
        assert!(!set.owns_claim_name("data-db-4") && !set.owns_claim_name("logs-web-4"));
    }
}
