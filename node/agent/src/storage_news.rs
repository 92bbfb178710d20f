//! Says which storage drivers this node has, and which volumes must not be detached from it: its CSINode, its labels, its status.
//!
//! Upstream: pkg/volume/csi/nodeinfomanager, and the kubelet's `volumesInUse`.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_csi::{About, Shown};
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::watch;
use serde_json::{Value, json};

use crate::perform::{Host, read, refusal};

/// First and longest wait after something that the API did not take.
const AGAIN_FIRST: Duration = Duration::from_secs(1);
const AGAIN_MAX: Duration = Duration::from_secs(60);
/// Somebody may have changed what was said.
const SAY_AGAIN: Duration = Duration::from_secs(300);

/// Tells of every change, for as long as the node lives.
pub async fn tell(host: Host, mut shown: watch::Receiver<Shown>) {
    let mut wait = AGAIN_FIRST;
    loop {
        let now = shown.borrow_and_update().clone();
        let again = match say(&host, &now).await {
            Ok(()) => {
                wait = AGAIN_FIRST;
                SAY_AGAIN
            }
            Err(why) => {
                tracing::debug!(why, "the node's storage could not be told of; tried again");
                let again = wait;
                wait = (wait * 2).min(AGAIN_MAX);
                again
            }
        };
        // Pods wait for their volumes to be told of, whatever else could not be.
        tokio::select! {
            biased;
            changed = shown.changed() => if changed.is_err() { return },
            () = host.env.sleep(again) => {}
        }
    }
}

/// Pods that have volumes of drivers or iSCSI targets and do not live any more. Those that begin from now on are not among them.
pub(crate) fn left(host: &Host, live: &BTreeSet<String>) -> Vec<String> {
    let mut all = host.volumes.storage().map(|it| it.pods()).unwrap_or_default();
    all.extend(host.volumes.logged_in());
    all.difference(live).cloned().collect()
}

/// Takes back what such pods had.
pub(crate) async fn take_back(host: &Host, pods: Vec<String>) {
    for uid in pods {
        if let Err(error) = host.volumes.unmount(&uid).await {
            tracing::warn!(uid, %error, "volumes of a pod that is gone stay; tried again with the next complete feed");
        }
    }
}

async fn say(host: &Host, now: &Shown) -> Result<(), String> {
    let name = &host.config.node_name;
    let node = read(host, target("", "nodes", name)).await?;
    let node = node.ok_or("the node is not registered yet")?;
    if let Some(status) = in_use(&node, now) {
        let of = ApiTarget { subresource: Some("status".to_owned()), ..target("", "nodes", name) };
        send(host, ApiVerb::MergePatch, of, &json!({ "status": status })).await?;
    }
    let (drivers, labels) = near(&node, &now.drivers);
    if !labels.is_null() {
        let patch = json!({ "metadata": { "labels": labels } });
        send(host, ApiVerb::MergePatch, target("", "nodes", name), &patch).await?;
    }
    let csi_node = target("storage.k8s.io", "csinodes", name);
    let Some(known) = read(host, csi_node.clone()).await? else {
        let all = ApiTarget { name: None, ..csi_node };
        return send(host, ApiVerb::Create, all, &new_csi_node(&node, &drivers)).await;
    };
    for drivers in steps(&known["spec"]["drivers"], drivers) {
        let uid = &known["metadata"]["uid"];
        let patch = json!({ "metadata": { "uid": uid }, "spec": { "drivers": drivers } });
        send(host, ApiVerb::MergePatch, csi_node.clone(), &patch).await?;
    }
    match is_of_another(&known, &node) {
        true => Err("the CSINode goes with the Node before this one".to_owned()),
        false => Ok(()),
    }
}

/// Whether it belongs to a Node of the same name that is gone: the garbage collector is about to remove it.
fn is_of_another(csi_node: &Value, node: &Value) -> bool {
    let owners = csi_node["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let mut nodes = owners.filter(|it| it["kind"] == "Node").peekable();
    nodes.peek().is_some() && nodes.all(|it| it["uid"] != node["metadata"]["uid"])
}

async fn send(host: &Host, verb: ApiVerb, target: ApiTarget, body: &Value) -> Result<(), String> {
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    match reply.code {
        200..300 => Ok(()),
        code => Err(refusal(code, &reply.body)),
    }
}

fn target(group: &str, resource: &str, name: &str) -> ApiTarget {
    ApiTarget {
        group: group.to_owned(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    }
}

/// What the node's status must say of volumes, if it does not yet.
fn in_use(node: &Value, now: &Shown) -> Option<Value> {
    let known = node["status"]["volumesInUse"].as_array().into_iter().flatten();
    if known.filter_map(Value::as_str).eq(now.in_use.iter().map(String::as_str)) {
        return None;
    }
    let list = if now.in_use.is_empty() { Value::Null } else { json!(now.in_use) };
    Some(json!({ "volumesInUse": list }))
}

/// The drivers as a CSINode has them, and the labels that the node lacks for them. A driver that contradicts a label is left out: its
/// volumes would be looked for elsewhere.
fn near(node: &Value, drivers: &[About]) -> (Vec<Value>, Value) {
    let (mut out, mut labels) = (Vec::new(), Value::Null);
    for driver in drivers {
        let known = |key: &str| {
            let label = &node["metadata"]["labels"][key];
            if label.is_null() { labels[key].as_str() } else { label.as_str() }
        };
        let wrong = driver
            .topology
            .iter()
            .find(|(key, value)| known(key).is_some_and(|it| it != value.as_str()));
        if let Some((key, value)) = wrong {
            let driver = &driver.name;
            tracing::warn!(
                driver,
                "detected topology value collision: driver reported {key:?}:{value:?} but the node has another label"
            );
            continue;
        }
        for (key, value) in &driver.topology {
            if node["metadata"]["labels"][key].is_null() {
                labels[key] = json!(value);
            }
        }
        let mut entry = json!({ "name": driver.name, "nodeID": driver.node_id });
        if !driver.topology.is_empty() {
            entry["topologyKeys"] = driver.topology.keys().cloned().collect();
        }
        if let Some(count) = driver.volumes_max {
            entry["allocatable"] = json!({ "count": count });
        }
        out.push(entry);
    }
    (out, labels)
}

fn new_csi_node(node: &Value, drivers: &[Value]) -> Value {
    let meta = &node["metadata"];
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "CSINode",
        "metadata": {
            "name": meta["name"],
            "ownerReferences": [
                { "apiVersion": "v1", "kind": "Node", "name": meta["name"], "uid": meta["uid"] },
            ],
        },
        "spec": { "drivers": drivers },
    })
}

/// Which lists a CSINode gets one after the other: a driver that calls the node something else now must go first.
fn steps(known: &Value, wanted: Vec<Value>) -> Vec<Vec<Value>> {
    let none = Vec::new();
    let known = known.as_array().unwrap_or(&none);
    if *known == wanted {
        return Vec::new();
    }
    let is_another = |it: &&Value| {
        let before = known.iter().find(|known| known["name"] == it["name"]);
        before.is_some_and(|before| {
            ["nodeID", "topologyKeys"].iter().any(|field| before[*field] != it[*field])
        })
    };
    let kept: Vec<Value> = wanted.iter().filter(|it| !is_another(it)).cloned().collect();
    if kept.len() == wanted.len() { vec![wanted] } else { vec![kept, wanted] }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn about(name: &str, zone: &str) -> About {
        About {
            name: name.to_owned(),
            node_id: "i-1".to_owned(),
            volumes_max: Some(9),
            topology: [("zone".to_owned(), zone.to_owned())].into(),
            skills: Default::default(),
        }
    }

    #[test]
    fn drivers_label_their_node_and_never_against_what_it_says() {
        let entry = |name: &str| {
            json!({"name": name, "nodeID": "i-1", "topologyKeys": ["zone"],
                "allocatable": {"count": 9}})
        };
        let drivers = [about("a", "1"), about("b", "2")];
        for (labels, expected, set) in [
            (json!({}), vec![entry("a")], json!({"zone": "1"})),
            (json!({"zone": "2"}), vec![entry("b")], Value::Null),
            (json!({"zone": "3"}), vec![], Value::Null),
        ] {
            let node = json!({"metadata": {"labels": labels}});
            assert_eq!(near(&node, &drivers), (expected, set), "{node}");
        }
    }

    #[test]
    fn a_driver_that_calls_the_node_something_else_goes_first() {
        let entry = |name: &str, id: &str| json!({"name": name, "nodeID": id});
        let (a, b, other) = (entry("a", "1"), entry("b", "1"), entry("b", "2"));
        let known = json!([a, b]);
        for (wanted, expected) in [
            (vec![a.clone(), b.clone()], vec![]),
            (vec![a.clone()], vec![vec![a.clone()]]),
            (vec![a.clone(), other.clone()], vec![vec![a.clone()], vec![a.clone(), other]]),
        ] {
            assert_eq!(steps(&known, wanted), expected);
        }
        assert_eq!(steps(&Value::Null, vec![a.clone()]), [vec![a]]);
    }

    #[test]
    fn the_csi_node_of_a_node_before_is_not_the_last_word() {
        let node = |uid: &str| json!({"metadata": {"name": "n", "uid": uid}});
        let csi_node = new_csi_node(&node("old"), &[]);
        assert!(is_of_another(&csi_node, &node("new")));
        assert!(!is_of_another(&csi_node, &node("old")));
        assert!(!is_of_another(&json!({"metadata": {}}), &node("new")), "it belongs to nobody");
    }

    #[test]
    fn volumes_in_use_are_said_when_they_change() {
        let now = |names: &[&str]| Shown {
            in_use: names.iter().map(|it| (*it).to_owned()).collect(),
            ..Shown::default()
        };
        let node = json!({"status": {"volumesInUse": ["a"]}});
        assert_eq!(in_use(&node, &now(&["a"])), None);
        assert_eq!(in_use(&node, &now(&["a", "b"])), Some(json!({"volumesInUse": ["a", "b"]})));
        assert_eq!(in_use(&node, &now(&[])), Some(json!({"volumesInUse": null})));
        assert_eq!(in_use(&json!({}), &now(&[])), None);
    }
}
