//! Tests of the static CPU manager policy with twelve CPUs, of which 0 and 6 are reserved.

use kactor_devices::pod_resources::{ActiveContainer, PodsProvider};
use kactor_drivers::spec::NO_QUOTA;

use super::*;
use crate::agent_actor::pod_resources::AgentPodsProvider;
use crate::resources::cpu_policy::CpuTopologyPolicy;
use crate::resources::cpu_policy::tests::{cpu_set, test_config};

fn static_policy_config() -> KubeletConfig {
    KubeletConfig {
        cpus: Some(test_config(CpuTopologyPolicy::BestEffort)),
        ..KubeletConfig::default()
    }
}

fn guaranteed_pod(name: &str, cpu: &str) -> Value {
    let amounts = json!({ "cpu": cpu, "memory": "1Mi" });
    pod(name, json!({ "resources": { "limits": amounts, "requests": amounts } }), json!({}))
}

async fn wait_for_cpuset(node: &TestNode, pod: &str, cpus: &str) {
    let has_cpuset =
        async || (node.running_container(pod).await?.cpus == Some(cpu_set(cpus))).then_some(());
    node.wait_until(&format!("{pod} on {cpus}"), has_cpuset).await;
}

#[test]
fn shared_pool_excludes_exclusive_cpus_until_pod_terminates() {
    with_hollow_runtime(async |env, runtime| {
        let mut node = TestNode::start(
            &env,
            &runtime,
            static_policy_config(),
            &[guaranteed_pod("fractional", "500m")],
        )
        .await;
        wait_for_cpuset(&node, "fractional", "0-11").await;
        let mut big = guaranteed_pod("big", "6");
        node.send_pod(&big).await;
        big["status"] = node.wait_for_phase("big", "Running").await;
        // The shared pool shrinks before the pod with exclusive CPUs starts.
        let (exclusive, shared) = (
            node.running_container("big").await.unwrap(),
            node.running_container("fractional").await.unwrap(),
        );
        assert_eq!(
            (exclusive.cpus, exclusive.resources.cpu_quota_us),
            (Some(cpu_set("3-5,9-11")), Some(NO_QUOTA))
        );
        assert_eq!(
            (shared.cpus, shared.resources.cpu_quota_us),
            (Some(cpu_set("0-2,6-8")), Some(50_000))
        );
        let find_node_status =
            async || node.find_status("n", |it| it["allocatable"]["cpu"] == "10");
        let (_, status) = node.wait_until("10 allocatable CPUs", find_node_status).await;
        assert_eq!(status["capacity"]["cpu"], "12");

        node.send_pod(&guaranteed_pod("late", "5")).await;
        assert_eq!(
            node.wait_for_phase("late", "Failed").await["reason"],
            "UnexpectedAdmissionError"
        );
        let mut smaller = guaranteed_pod("big", "2");
        smaller["status"] = big["status"].clone();
        node.send_pod(&smaller).await;
        let is_infeasible =
            |it: &Value| condition(it, "PodResizePending")["reason"] == "Infeasible";
        node.wait_until("an infeasible resize", async || node.find_status("big", is_infeasible))
            .await;
        assert_eq!(
            node.find_status("big", |it| !condition(it, "PodResizeInProgress").is_null()),
            None
        );

        big["metadata"]["deletionTimestamp"] = json!(env.wall().to_string());
        node.send_pod(&big).await;
        big["status"] = node.wait_for_phase("big", "Failed").await;
        node.send_pod(&big).await;
        wait_for_cpuset(&node, "fractional", "0-11").await;
    });
}

#[test]
fn restart_keeps_assignments_of_existing_pods_only() {
    with_hollow_runtime(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, static_policy_config(), &[]).await;
        let mut pods = [
            guaranteed_pod("deleted", "4"),
            guaranteed_pod("retained", "2"),
            guaranteed_pod("fractional", "100m"),
        ];
        for it in &mut pods {
            node.send_pod(it).await;
            it["status"] =
                node.wait_for_phase(it["metadata"]["name"].as_str().unwrap(), "Running").await;
        }
        wait_for_cpuset(&node, "retained", "3,9").await;
        wait_for_cpuset(&node, "fractional", "0,4-6,10-11").await;
        node.system.stop_all().await;

        // This pod comes first in the pod list and fits only with the CPUs that the pod `deleted` had.
        pods[0] = guaranteed_pod("new", "8");
        let node = TestNode::start(&env, &runtime, static_policy_config(), &pods).await;
        wait_for_cpuset(&node, "new", "1-2,4-5,7-8,10-11").await;
        wait_for_cpuset(&node, "fractional", "0,6").await;
        wait_for_cpuset(&node, "retained", "3,9").await;
    });
}

#[test]
fn pod_resources_lists_active_pods_with_their_cpus() {
    with_hollow_runtime(async |env, runtime| {
        let list_pods = async |node: &TestNode| {
            let (system, agent) = (node.system.clone(), AGENT.to_owned());
            AgentPodsProvider { system, agent, cpus: cpu_set("1") }.pods().await
        };
        let error = list_pods(&TestNode::start_unsynced(&env, &runtime, static_policy_config()))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("has not synced its pods"), "{error}");

        let (mut pinned, mut with_sidecar) =
            (guaranteed_pod("pinned", "2"), guaranteed_pod("has-sidecar", "100m"));
        with_sidecar["spec"]["initContainers"] = json!([
            { "name": "init", "image": "i" },
            { "name": "proxy", "image": "i", "restartPolicy": "Always",
              "resources": { "claims": [{ "name": "nic" }] } },
        ]);
        let mut node = TestNode::start(
            &env,
            &runtime,
            static_policy_config(),
            &[pinned.clone(), with_sidecar],
        )
        .await;
        wait_for_cpuset(&node, "pinned", "1,7").await;
        let pods = list_pods(&node).await.unwrap();
        let containers = pods.iter().flat_map(|pod| {
            let format_container = |it: &ActiveContainer| {
                format!("{} {} [{}] {:?}", pod.name, it.name, it.cpus, it.claims)
            };
            pod.containers.iter().map(format_container).collect::<Vec<_>>()
        });
        let expected =
            [r#"has-sidecar proxy [] {"nic"}"#, "has-sidecar main [] {}", "pinned main [1,7] {}"];
        assert_eq!(containers.collect::<Vec<_>>(), expected);
        pinned["status"] = json!({ "phase": "Failed" });
        node.send_pod(&pinned).await;
        assert_eq!(list_pods(&node).await.unwrap(), pods[..1]);
    });
}
