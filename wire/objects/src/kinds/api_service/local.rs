//! Local APIServices, with the priorities that Kubernetes assigns.
//!
//! Built-in groups rank above all others. CRD groups share one priority and are ordered by name.

use kactor_json::{Value, json};

/// The label of APIServices that the API server manages: `onstart` for built-in groups, `true` for CRD groups.
pub const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";

/// The discovery priority. Higher values come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiscoveryPriority {
    pub group: i64,
    pub version: i64,
}

/// The priority of CRD groups.
const CRD_PRIORITY: DiscoveryPriority = DiscoveryPriority { group: 1000, version: 100 };
/// Built-in replacements for add-on servers use the priorities that those servers register with.
const ADDON_PRIORITIES: &[(&str, DiscoveryPriority)] =
    &[("metrics.k8s.io", DiscoveryPriority { group: 100, version: 100 })];
/// The priorities of built-in groups. apiregistration.k8s.io has no APIService: no other server can serve it, and it
/// precedes all groups that have an APIService.
const BUILT_IN_PRIORITIES: &[(&str, i64)] = &[
    ("apiregistration.k8s.io", 20_001),
    ("", 18_000),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("admissionregistration.k8s.io", 16_700),
    ("apiextensions.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("resource.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("storagemigration.k8s.io", 15_800),
];

/// The APIService name, such as `v1.apps`. For the core group it is `v1.`.
pub fn name_of(group: &str, version: &str) -> String {
    format!("{version}.{group}")
}

/// The priority of a group version that this API server serves.
pub fn priority(group: &str, version: &str) -> DiscoveryPriority {
    if let Some((_, priority)) = ADDON_PRIORITIES.iter().find(|it| it.0 == group) {
        return *priority;
    }
    let Some((_, group_priority)) = BUILT_IN_PRIORITIES.iter().find(|it| it.0 == group) else {
        return CRD_PRIORITY;
    };
    let version = match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("flowcontrol.apiserver.k8s.io" | "resource.k8s.io", "v1") => 21,
        _ => 15,
    };
    DiscoveryPriority { group: *group_priority, version }
}

/// Builds the APIService for a group version that this API server serves.
pub fn local_api_service(group: &str, version: &str) -> Value {
    let priority = priority(group, version);
    let automanaged = if priority == CRD_PRIORITY { "true" } else { "onstart" };
    let metadata =
        json!({"name": name_of(group, version), "labels": {AUTOMANAGED_LABEL: automanaged}});
    let mut spec = json!({
        "version": version,
        "groupPriorityMinimum": priority.group,
        "versionPriority": priority.version,
    });
    if !group.is_empty() {
        spec["group"] = json!(group);
    }
    json!({
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": metadata,
        "spec": spec,
    })
}

/// The `Available` condition of a local APIService, which is always true.
pub(super) fn available_condition(transition_time: &Value) -> Value {
    json!({
        "type": super::AVAILABLE,
        "status": "True",
        "reason": "Local",
        "message": "Local APIServices are always available",
        "lastTransitionTime": transition_time,
    })
}
