//! Chooses the nodes to which a control host relays a tarball.

use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_model::json;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Receivers<'a> {
    pub nodes: Vec<&'a str>,
    /// The name of each node that does not get the image, and why.
    pub left_out: Vec<(&'a str, &'static str)>,
}

pub(super) fn choose(nodes: &[Value]) -> Receivers<'_> {
    let mut out = Receivers::default();
    for node in nodes {
        let name = json::text(node, "metadata.name");
        let mut conditions = json::list(node, "status.conditions").iter();
        if !is_kactor_host(node) {
            out.left_out.push((name, "it is no kactor host"));
        } else if conditions.any(|it| it["type"] == "Ready" && it["status"] == "Unknown") {
            out.left_out.push((name, "it has stopped reporting"));
        } else if !is_simulated(node) {
            out.nodes.push(name);
        }
    }
    out
}

/// Such a node runs any image without having it.
fn is_simulated(node: &Value) -> bool {
    json::text(node, "status.nodeInfo.containerRuntimeVersion").starts_with("hollow://")
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn hosts_that_report_and_run_containers_get_the_image() {
        let nodes = [
            ("ready", "v1.37.0+kactor", "kactor://1", "True"),
            ("unready", "v1.37.0+kactor", "docker://1", "False"),
            ("off", "v1.37.0+kactor", "kactor://1", "Unknown"),
            ("simulated", "v1.37.0+kactor", "hollow://1", "True"),
            ("kubelet", "v1.37.0", "containerd://1", "True"),
        ];
        let nodes = nodes.map(|(name, version, runtime, ready)| {
            let info = json!({ "kubeletVersion": version, "containerRuntimeVersion": runtime });
            let conditions = json!([{ "type": "Ready", "status": ready }]);
            json!({ "metadata": { "name": name }, "status": { "nodeInfo": info, "conditions": conditions } })
        });
        let left_out =
            vec![("off", "it has stopped reporting"), ("kubelet", "it is no kactor host")];
        assert_eq!(choose(&nodes), Receivers { nodes: vec!["ready", "unready"], left_out });
    }
}
