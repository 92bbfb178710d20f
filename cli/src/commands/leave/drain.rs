//! Decides which pods `kactor leave` evicts and waits for, and whether the leaving host is still reachable.

use std::collections::BTreeSet;

use kactor_client::admin_api::status::HostStatus;
use kactor_json::Value;
use kactor_model::well_known::MIRROR_POD_ANNOTATION;
use kactor_objects::{json, meta};

/// The pods that were on the node when the drain started, as with `kubectl drain`.
///
/// Pods that arrive later tolerate the cordon or set `nodeName`. Evicting them would only cause replacements.
pub struct Drain {
    uids: BTreeSet<String>,
}

impl Drain {
    /// Excludes DaemonSet pods and mirror pods, which would be recreated on the same node.
    pub fn new(pods: &[Value]) -> Self {
        let is_daemon = |pod: &Value| {
            let owners = json::list(pod, "metadata.ownerReferences");
            owners.iter().any(|it| it["controller"] == true && it["kind"] == "DaemonSet")
        };
        let is_mirror = |pod: &Value| meta::annotation(pod, MIRROR_POD_ANNOTATION).is_some();
        let evictable = pods.iter().filter(|pod| !is_daemon(pod) && !is_mirror(pod));
        Self { uids: evictable.map(|pod| meta::uid(pod).to_owned()).collect() }
    }

    /// Returns the pods that have not terminated yet. Once the node has confirmed a deletion, only finalizers hold the
    /// pod.
    pub fn remaining<'a>(&self, pods: &'a [Value]) -> Vec<&'a Value> {
        let has_terminated = |pod: &Value| meta::deletion_grace_period_seconds(pod) == Some(0);
        pods.iter()
            .filter(|pod| self.uids.contains(meta::uid(pod)) && !has_terminated(pod))
            .collect()
    }
}

/// Whether the control host that reported this status is `host` or is connected to it.
pub fn can_reach(status: &HostStatus, host: &str) -> bool {
    status.host.node == host
        || status.links.connections.iter().any(|it| it.host == host && it.is_connected)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn waits_only_for_evictable_pods() {
        let pod = |uid: &str, mut metadata: Value| {
            metadata["uid"] = uid.into();
            json!({ "metadata": metadata })
        };
        let owned =
            |kind: &str| json!({ "ownerReferences": [{ "kind": kind, "controller": true }] });
        let mut pods = vec![
            pod("web", owned("ReplicaSet")),
            pod("terminating", json!({ "deletionGracePeriodSeconds": 30 })),
            pod("daemon", owned("DaemonSet")),
            pod("mirror", json!({ "annotations": { MIRROR_POD_ANNOTATION: "hash" } })),
            pod("finalizer", json!({ "deletionGracePeriodSeconds": 0 })),
        ];
        let drain = Drain::new(&pods);
        pods.push(pod("recreated", owned("ReplicaSet")));
        let remaining: Vec<&str> = drain.remaining(&pods).into_iter().map(meta::uid).collect();
        assert_eq!(remaining, ["web", "terminating"]);
    }

    #[test]
    fn host_is_reachable_from_itself_or_over_live_connection() {
        let links = json!([{ "host": "b", "live": true }, { "host": "c", "live": false }]);
        let status = json!({ "host": { "node": "a" }, "links": { "links": links } });
        let status = kactor_client::admin_api::parse(&status).unwrap();
        assert_eq!(
            ["a", "b", "c", "d"].map(|it| can_reach(&status, it)),
            [true, true, false, false]
        );
    }
}
