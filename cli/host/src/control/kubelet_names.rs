//! Keeps a joining host from taking the name of a running kubelet, as `kubeadm join` does.
//!
//! The host would lock that kubelet out and start its pods a second time. The name of a stopped kubelet may be taken,
//! because that is how a node moves to kactor.

use std::time::Duration;

use kactor_cluster::records::ClusterRecords;
use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_model::json;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use crate::join::NAME_OF_A_KUBELET;

/// A kubelet renews its Lease every ten seconds.
const SILENCE_MIN: Duration = Duration::from_secs(25);

/// Returns the reason for rejecting a new host of this name.
pub(super) fn conflict(records: &ClusterRecords, name: &str, now: Timestamp) -> Option<String> {
    let read = |group: &str, resource: &str, namespace: &str| -> Option<Value> {
        let stored = records.store().get(&Key::new(group, resource, namespace, name).ok()?)?;
        serde_json::from_slice(&stored.value.body).ok()
    };
    let node = read("", "nodes", "")?;
    let lease = read("coordination.k8s.io", "leases", "kube-node-lease")?;
    has_running_kubelet(&node, &lease, now).then(|| {
        format!(
            "the name {name} {NAME_OF_A_KUBELET}; stop it and join again \
             after {} seconds, or choose another name with --node-name",
            SILENCE_MIN.as_secs()
        )
    })
}

fn has_running_kubelet(node: &Value, lease: &Value, now: Timestamp) -> bool {
    let renewed_at = json::time(lease, "spec.renewTime");
    !is_kactor_host(node) && renewed_at.is_some_and(|it| now.since(it) < SILENCE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_kubelet_with_a_recent_lease_keeps_its_name() {
        let now: Timestamp = "2027-01-01T00:01:00Z".parse().unwrap();
        for (version, renewed_at, expected) in [
            ("v1.34.3", "2027-01-01T00:00:50.123456Z", true),
            ("v1.34.3", "2027-01-01T00:01:05.000000Z", true),
            ("v1.34.3", "2027-01-01T00:00:30.000000Z", false),
            ("v1.34.3", "", false),
            ("v1.37.0+kactor-0.2.0", "2027-01-01T00:00:59.000000Z", false),
        ] {
            let node = kactor_json::json!({"status": {"nodeInfo": {"kubeletVersion": version}}});
            let lease = kactor_json::json!({"spec": {"renewTime": renewed_at}});
            assert_eq!(has_running_kubelet(&node, &lease, now), expected, "{version} {renewed_at}");
        }
    }
}
