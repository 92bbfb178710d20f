//! The static policy: twelve processors, of which 0 and 6 are reserved.

use kactor_devices::pod_resources::{ResidentContainer, Roster};
use kactor_drivers::spec::NO_QUOTA;

use super::*;
use crate::agent_actor::residents::AgentRoster;
use crate::cpu_policy::Alignment;
use crate::cpu_policy::tests::{rules, set};

fn care() -> Care {
    Care { cpus: Some(rules(Alignment::BestEffort)), ..Care::default() }
}

fn guaranteed(name: &str, cpu: &str) -> Value {
    let amounts = json!({ "cpu": cpu, "memory": "1Mi" });
    pod(name, json!({ "resources": { "limits": amounts, "requests": amounts } }), json!({}))
}

async fn runs_on(node: &Node, pod: &str, cpus: &str) {
    let is_there = async || (node.running(pod).await?.cpus == Some(set(cpus))).then_some(());
    node.until(&format!("{pod} on {cpus}"), is_there).await;
}

#[test]
fn others_leave_a_pods_processors_and_come_back_when_it_has_ended() {
    with_driver(async |env, driver| {
        let mut node = Node::start(&env, &driver, care(), &[guaranteed("part", "500m")]).await;
        runs_on(&node, "part", "0-11").await;
        let mut big = guaranteed("big", "6");
        node.give(&big).await;
        big["status"] = node.reaches("big", "Running").await;
        let (own, shared) =
            (node.running("big").await.unwrap(), node.running("part").await.unwrap());
        assert_eq!((own.cpus, own.resources.cpu_quota_us), (Some(set("3-5,9-11")), Some(NO_QUOTA)));
        assert_eq!(
            (shared.cpus, shared.resources.cpu_quota_us),
            (Some(set("0-2,6-8")), Some(50_000))
        );
        assert_eq!(
            node.said("n", |it| it["allocatable"]["cpu"] == "10").unwrap().1["capacity"]["cpu"],
            "12"
        );

        node.give(&guaranteed("late", "5")).await;
        assert_eq!(node.reaches("late", "Failed").await["reason"], "UnexpectedAdmissionError");
        let mut smaller = guaranteed("big", "2");
        smaller["status"] = big["status"].clone();
        node.give(&smaller).await;
        let is_refused = |it: &Value| condition(it, "PodResizePending")["reason"] == "Infeasible";
        node.until("a refusal", async || node.said("big", is_refused)).await;
        assert_eq!(node.said("big", |it| !condition(it, "PodResizeInProgress").is_null()), None);

        big["metadata"]["deletionTimestamp"] = json!(env.wall().to_string());
        node.give(&big).await;
        big["status"] = node.reaches("big", "Failed").await;
        node.give(&big).await;
        runs_on(&node, "part", "0-11").await;
    });
}

#[test]
fn a_later_life_of_the_node_keeps_what_was_given_but_to_pods_that_are_gone() {
    with_driver(async |env, driver| {
        let mut node = Node::start(&env, &driver, care(), &[]).await;
        let mut pods =
            [guaranteed("gone", "4"), guaranteed("stays", "2"), guaranteed("part", "100m")];
        for it in &mut pods {
            node.give(it).await;
            it["status"] = node.reaches(it["metadata"]["name"].as_str().unwrap(), "Running").await;
        }
        runs_on(&node, "stays", "3,9").await;
        runs_on(&node, "part", "0,4-6,10-11").await;
        node.system.stop_all().await;

        // It comes first in the feed, and fits only with what `gone` had.
        pods[0] = guaranteed("new", "8");
        let node = Node::start(&env, &driver, care(), &pods).await;
        runs_on(&node, "new", "1-2,4-5,7-8,10-11").await;
        runs_on(&node, "part", "0,6").await;
        runs_on(&node, "stays", "3,9").await;
    });
}

#[test]
fn who_asks_for_pod_resources_hears_of_pods_that_live_with_their_processors() {
    with_driver(async |env, driver| {
        let asked = async |node: &Node| {
            let (system, agent) = (node.system.clone(), AGENT.to_owned());
            AgentRoster { system, agent, cpus: set("1") }.pods().await
        };
        let why = asked(&Node::unfed(&env, &driver, care())).await.unwrap_err();
        assert!(why.contains("has not got its pods"), "{why}");

        let (mut own, mut meshed) = (guaranteed("own", "2"), guaranteed("meshed", "100m"));
        meshed["spec"]["initContainers"] = json!([
            { "name": "init", "image": "i" },
            { "name": "proxy", "image": "i", "restartPolicy": "Always",
              "resources": { "claims": [{ "name": "nic" }] } },
        ]);
        let mut node = Node::start(&env, &driver, care(), &[own.clone(), meshed]).await;
        runs_on(&node, "own", "1,7").await;
        let pods = asked(&node).await.unwrap();
        let containers = pods.iter().flat_map(|pod| {
            let shown = |it: &ResidentContainer| {
                format!("{} {} [{}] {:?}", pod.name, it.name, it.cpus, it.claims)
            };
            pod.containers.iter().map(shown).collect::<Vec<_>>()
        });
        let expected = [r#"meshed proxy [] {"nic"}"#, "meshed main [] {}", "own main [1,7] {}"];
        assert_eq!(containers.collect::<Vec<_>>(), expected);
        own["status"] = json!({ "phase": "Failed" });
        node.give(&own).await;
        assert_eq!(asked(&node).await.unwrap(), pods[..1]);
    });
}
