//! Tests of node selection and unschedulable messages for GPU pods.

use kactor_scheduler::cycle::{EvaluationState, NoFeasibleNode, ScheduleResult, schedule_pod};
use kactor_scheduler::{PluginRegistry, SchedulerConfiguration};
use kactor_view::{ObjectChange, fixture};
use serde_json::json;

use super::*;

const NODES: &str = r#"
node/plain
node/a  label=gpu:a100 .status.allocatable={"cpu":"64","memory":"64Gi","pods":"99","nvidia.com/gpu":"4"}
node/b  label=gpu:a100 .status.allocatable={"cpu":"64","memory":"64Gi","pods":"99","nvidia.com/gpu":"4"}
node/t  label=gpu:t4   .status.allocatable={"cpu":"64","memory":"64Gi","pods":"99","nvidia.com/gpu":"1"}
pod/x   node=a .spec.containers.0.resources={"requests":{"nvidia.com/gpu":"2"}}
"#;

/// Schedules a pod that requests `count` GPUs, and returns its node or the failure message.
fn schedule(count: i64, attributes: &str) -> String {
    let requests =
        format!(r#".spec.containers.0.resources={{"requests":{{"nvidia.com/gpu":"{count}"}}}}"#);
    let fixture = fixture::parse(&format!("{NODES}\npod/p {requests} {attributes} <- subject"));
    let mut registry = PluginRegistry::default();
    registry.register(Arc::new(Gpu::default()));
    let config_file = json!({"profiles": [{
        "plugins": {
            "multiPoint": {"enabled": [{"name": "Gpu"}]},
            "score": {"enabled": [{"name": "Gpu"}], "disabled": [{"name": "*"}]},
        },
        "pluginConfig": [{"name": "Gpu", "args": {"nodeLabel": "gpu"}}],
    }]});
    let no_files = |_: &str| -> Result<String, String> { Err("there are no files".to_owned()) };
    let configuration = SchedulerConfiguration::read(&config_file, &registry, &no_files).unwrap();
    let mut nodes = NodeInfoCache::default();
    for object in fixture.cache().objects() {
        nodes.apply(&ObjectChange::added(object.clone()));
    }
    let mut pod =
        PendingPod::new(fixture.cache().pods().get(fixture.subject()).unwrap(), Vec::new());
    let profile = &configuration.profiles[0];
    profile.apply_defaults(&mut pod);
    match schedule_pod(profile, &pod, &mut nodes, &mut EvaluationState::default(), 7) {
        ScheduleResult::Node { node, .. } => nodes.name(node).to_string(),
        NoFeasibleNode(fit_error) => fit_error.to_string(),
    }
}

#[test]
fn prefers_fullest_node_with_matching_gpu_type() {
    for (count, attributes, expected) in [
        (1, "", "t"),
        (1, "labels=gpu-type:a100", "a"),
        (2, "", "a"),
        (3, "", "b"),
        (
            1,
            "labels=gpu-type:h100",
            "0/4 nodes are available: 1 Insufficient nvidia.com/gpu, 3 node(s) had no GPU of type h100.",
        ),
    ] {
        assert_eq!(schedule(count, attributes), expected, "{count} {attributes}");
    }
}
