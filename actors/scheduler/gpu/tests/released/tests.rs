//! Which node a Pod gets of those with GPUs, and in which words it is refused.

use kactor_scheduler::cycle::{Choice, Evaluations, choose};
use kactor_scheduler::{Configuration, Registry};
use kactor_view::{Changed, fixture};
use serde_json::json;

use super::*;

const NODES: &str = r#"
node/plain
node/a  label=gpu:a100 .status.allocatable={"cpu":"64","memory":"64Gi","pods":"99","nvidia.com/gpu":"4"}
node/b  label=gpu:a100 .status.allocatable={"cpu":"64","memory":"64Gi","pods":"99","nvidia.com/gpu":"4"}
node/t  label=gpu:t4   .status.allocatable={"cpu":"64","memory":"64Gi","pods":"99","nvidia.com/gpu":"1"}
pod/x   node=a .spec.containers.0.resources={"requests":{"nvidia.com/gpu":"2"}}
"#;

/// The node, or why there is none, for a Pod that asks for so many GPUs.
fn chosen(count: i64, words: &str) -> String {
    let asks =
        format!(r#".spec.containers.0.resources={{"requests":{{"nvidia.com/gpu":"{count}"}}}}"#);
    let world = fixture::parse(&format!("{NODES}\npod/p {asks} {words} <- subject"));
    let mut registry = Registry::default();
    registry.register(Arc::new(Gpu::default()));
    let document = json!({"profiles": [{
        "plugins": {
            "multiPoint": {"enabled": [{"name": "Gpu"}]},
            "score": {"enabled": [{"name": "Gpu"}], "disabled": [{"name": "*"}]},
        },
        "pluginConfig": [{"name": "Gpu", "args": {"nodeLabel": "gpu"}}],
    }]});
    let no_files = |_: &str| -> Result<String, String> { Err("there are no files".to_owned()) };
    let configuration = Configuration::read(&document, &registry, &no_files).unwrap();
    let mut nodes = Columns::default();
    for object in world.view().objects() {
        nodes.apply(&Changed::appeared(object.clone()));
    }
    let mut pod = Seeker::new(world.view().pods().get(world.subject()).unwrap(), Vec::new());
    let profile = &configuration.profiles[0];
    profile.complete(&mut pod);
    match choose(profile, &pod, &mut nodes, &mut Evaluations::default(), 7) {
        Choice::Node { node, .. } => nodes.name(node).to_string(),
        Choice::Nowhere(refusals) => refusals.to_string(),
    }
}

#[test]
fn pods_get_gpus_of_their_type_where_the_fewest_stay_free() {
    for (count, words, expected) in [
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
        assert_eq!(chosen(count, words), expected, "{count} {words}");
    }
}
