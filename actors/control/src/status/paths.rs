//! Finds the pairs of hosts without a test result for the path between their pods, and Nodes with one address.
//!
//! Pure. A host reports a path that fails its test, but cannot report one that it never tested. The rules are in
//! `kactor_model::path_pairs`, because `kactor why` shares them.

use kactor_cache::Node;
use kactor_client::admin_api::problems::{ProblemKind, Problems};
use kactor_cluster::host::{Hosts, NO_PORT};
use kactor_model::path_pairs::{self, HOST_NETWORK_CONDITION, PathNode, ReadyNode};
use kactor_protocol::{HostId, Timestamp};

pub(super) fn push_problems<'a>(
    problems: &mut Problems,
    nodes: impl Iterator<Item = &'a Node>,
    hosts: &Hosts,
    now: Timestamp,
) {
    let nodes: Vec<PathNode> = nodes.filter_map(|it| describe(it, hosts, now)).collect();
    let shared = path_pairs::shared_addresses(&nodes);
    problems.push(ProblemKind::NodeAddress, shared.iter().map(ToString::to_string));
    let missing = path_pairs::missing_results(&nodes, path_pairs::result_grace(nodes.len()));
    problems.push(ProblemKind::PodPath, missing.iter().map(ToString::to_string));
}

/// Returns `None` for a Node that is down or leaving.
fn describe(node: &Node, hosts: &Hosts, now: Timestamp) -> Option<PathNode> {
    let ready = node.ready().filter(|it| it.is_true() && !node.is_suspected())?;
    let record = HostId::new(node.name()).ok().and_then(|it| hosts.get(&it));
    if record.is_some_and(|it| it.leaving) {
        return None;
    }
    // These times come from the host's clock. One that is far ahead must not hide the host for long.
    let starts = ready.last_transition.into_iter().chain(record.map(|it| it.started_at));
    let started_at = starts.filter(|it| it.since(now) <= path_pairs::result_grace(0)).max();
    let mut described = PathNode::new(&ReadyNode {
        name: node.name(),
        is_kactor_host: node.is_kactor_host(),
        has_host_network_condition: node
            .conditions
            .iter()
            .any(|it| it.kind == HOST_NETWORK_CONDITION),
        features: &node.features,
        annotation: &|key| node.meta.annotation(key),
        pod_cidr: node.pod_cidr.as_deref(),
        addresses: &node.addresses,
        uptime: now.since(started_at.unwrap_or(node.meta.created)),
    });
    described.is_behind_nat |= record.is_some_and(|it| it.address.port() == NO_PORT);
    Some(described)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kactor_cache::Meta;
    use kactor_model::well_known::{
        NAT_ANNOTATION, PATH_KEY_ANNOTATION, PATH_PROBES_FEATURE, PATH_RESULTS_ANNOTATION,
        PATH_RESULTS_FEATURE, POD_KEY_ANNOTATION,
    };
    use kactor_protocol::store::Key;
    use kactor_protocol::{Revision, Uid};
    use serde_json::{Value, json};

    use super::*;

    const NOW: Timestamp = Timestamp(3_600_000);
    const ALL: &str = r#"{"tested":[["10.244.0.0","10.244.255.255"]]}"#;

    /// A host that has run for an hour, and has no results.
    fn host(index: u8) -> Value {
        let since = Timestamp(0).rfc3339();
        json!({
            "metadata": {"annotations": {PATH_KEY_ANNOTATION: "key"}},
            "spec": {"podCIDR": format!("10.244.{index}.0/24")},
            "status": {
                "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{index}")}],
                "conditions": [
                    {"type": "Ready", "status": "True", "lastTransitionTime": since},
                    {"type": HOST_NETWORK_CONDITION, "status": "False"},
                ],
                "declaredFeatures": [PATH_PROBES_FEATURE, PATH_RESULTS_FEATURE],
                "nodeInfo": {"kubeletVersion": "v1+kactor"},
            },
        })
    }

    fn annotate(node: &mut Value, key: &str, value: &str) {
        node["metadata"]["annotations"][key] = json!(value);
    }

    fn downgrade(node: &mut Value) {
        node["status"]["declaredFeatures"] = json!([PATH_PROBES_FEATURE]);
    }

    fn use_cni(node: &mut Value) {
        downgrade(node);
        node["metadata"]["annotations"] = json!({});
    }

    fn simulate(node: &mut Value) {
        downgrade(node);
        node["status"]["conditions"][1]["type"] = json!("DiskPressure");
    }

    fn run_kubelet(node: &mut Value) {
        node["status"]["nodeInfo"]["kubeletVersion"] = json!("v1.34.0");
    }

    fn set_ready(node: &mut Value, status: &str, since_ms: u64) {
        let since = Timestamp(since_ms).rfc3339();
        node["status"]["conditions"][0] =
            json!({"type": "Ready", "status": status, "lastTransitionTime": since});
    }

    fn share_machine(node: &mut Value) {
        annotate(node, PATH_RESULTS_ANNOTATION, r#"{"local":[["10.244.1.0","10.244.1.255"]]}"#);
    }

    /// The Nodes are named `a` and `b`.
    fn find(kind: &ProblemKind, bodies: [Value; 2]) -> Vec<String> {
        let nodes = ["a", "b"].into_iter().zip(bodies).map(|(name, body)| {
            let key = Key::new("", "nodes", "", name).unwrap();
            Node::parse(Arc::new(Meta::parse(key, Uid("uid".into()), Revision(1), &body)), &body)
        });
        let mut problems = Problems::default();
        push_problems(&mut problems, nodes.collect::<Vec<_>>().iter(), &Hosts::new(), NOW);
        problems.into_vec().into_iter().filter(|it| it.kind == *kind).map(|it| it.message).collect()
    }

    /// A name, a change of the Node `b`, and what is expected.
    type Case<T> = (&'static str, fn(&mut Value), T);

    #[test]
    fn only_a_pair_that_should_have_a_result_is_reported() {
        let cases: [Case<&str>; 12] = [
            ("no results", |_| (), "ab"),
            ("one end has a result", |it| annotate(it, PATH_RESULTS_ANNOTATION, ALL), "a"),
            ("invalid annotation", |it| annotate(it, PATH_RESULTS_ANNOTATION, "all"), "ab"),
            ("0.3 answers, but does not report", downgrade, "a"),
            ("clock far ahead", |it| set_ready(it, "True", 2 * NOW.0), "ab"),
            ("just started", |it| set_ready(it, "True", NOW.0 - 50_000), ""),
            ("down", |it| set_ready(it, "Unknown", 0), ""),
            ("differs in encryption", |it| annotate(it, POD_KEY_ANNOTATION, "key"), ""),
            ("CNI plugins", use_cni, ""),
            ("simulated pods", simulate, ""),
            ("kubelet", run_kubelet, ""),
            ("same machine", share_machine, ""),
        ];
        for (case, change, expected) in cases {
            let mut second = host(2);
            change(&mut second);
            let found = find(&ProblemKind::PodPath, [host(1), second]);
            let hosts: String = found.iter().filter_map(|it| it.split(' ').nth(1)).collect();
            assert_eq!(hosts, expected, "{case}: {found:?}");
        }
    }

    #[test]
    fn nodes_with_one_address_are_named() {
        let cases: [Case<bool>; 9] = [
            ("no results", |_| (), true),
            ("with results", |it| annotate(it, PATH_RESULTS_ANNOTATION, ALL), true),
            ("0.3", downgrade, true),
            ("CNI plugins", use_cni, true),
            ("kubelet", run_kubelet, true),
            ("simulated pods", simulate, false),
            ("replaced", |it| set_ready(it, "Unknown", 0), false),
            ("behind NAT", |it| annotate(it, NAT_ANNOTATION, "outbound"), false),
            ("same machine", share_machine, false),
        ];
        for (case, change, is_reported) in cases {
            let mut second = host(2);
            second["status"]["addresses"] = host(1)["status"]["addresses"].clone();
            change(&mut second);
            let found = find(&ProblemKind::NodeAddress, [host(1), second]).concat();
            for text in ["a, b have the same address, 192.0.2.1", "--node-ip"] {
                assert_eq!(found.contains(text), is_reported, "{case}: {found}");
            }
        }
    }
}
