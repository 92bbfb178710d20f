//! Takes an object of every kind through each deletion policy, a replacement of its labels and annotations, and a
//! restore from its own YAML. State that kactor keeps where other programs act on it breaks one of these.

use std::collections::{BTreeMap, BTreeSet};

use kactor_tests::harness::kubectl::{Kubectl, newest_kubectl};
use kactor_tests::harness::{NodeRuntime, TestCluster, wait_until};
use serde_json::{Value, json};

/// Only a node can make such a request.
const LEFT_OUT: &str = "PodCertificateRequest";
const WIDGETS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";
/// The field that shows that the controllers have done their work on an object, and its JSON text if that matters.
const SETTLED: [(&str, &str, &str); 13] = [
    ("CustomResourceDefinition/gadgets.example.com", "/status/acceptedNames/kind", "\"Gadget\""),
    ("DaemonSet/it", "/status/numberReady", "1"),
    ("Deployment/it", "/status/availableReplicas", "1"),
    ("Job/it", "/status/ready", "1"),
    ("PersistentVolume/it", "/status/phase", "\"Bound\""),
    ("PersistentVolumeClaim/it", "/status/phase", "\"Bound\""),
    ("Pod/it", "/status/phase", "\"Running\""),
    ("PodDisruptionBudget/it", "/status/currentHealthy", "1"),
    ("ReplicaSet/it", "/status/readyReplicas", "1"),
    ("ReplicationController/it", "/status/readyReplicas", "1"),
    ("ResourceQuota/it", "/status/used/secrets", "\"1\""),
    ("Service/load-balancer", "/status/loadBalancer/ingress/0/ip", ""),
    ("StatefulSet/it", "/status/readyReplicas", "1"),
];

/// Objects by `KIND/NAME`.
type Objects = BTreeMap<String, Value>;

fn by_id(objects: impl IntoIterator<Item = Value>) -> Objects {
    let id = |it: &Value| {
        format!("{}/{}", it["kind"].as_str().unwrap(), it["metadata"]["name"].as_str().unwrap())
    };
    objects.into_iter().map(|it| (id(&it), it)).collect()
}

fn list(objects: &Objects) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": objects.values().collect::<Vec<_>>()})
        .to_string()
}

fn with_table(test: impl FnOnce(&Kubectl, &Objects)) {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.apply(WIDGETS);
    kubectl.wait_for(&["get", "widgets"], |_| true);
    let ca = ["get", "configmap", "kube-root-ca.crt", "-o", r"jsonpath={.data.ca\.crt}"];
    let ca = kubectl.wait_for(&ca, |it| !it.is_empty());
    let namespace = kubectl.field("configmap/kube-root-ca.crt", ".metadata.namespace");
    let mut objects: Vec<Value> = serde_saphyr::from_str(include_str!("every_kind.yaml")).unwrap();
    for object in &mut objects {
        object["apiVersion"] = object["apiVersion"].as_str().unwrap_or("v1").into();
        object["metadata"] = json!({"name": object["metadata"]["name"].as_str().unwrap_or("it")});
        match object["kind"].as_str().unwrap() {
            "ClusterTrustBundle" => object["spec"]["trustBundle"] = ca.as_str().into(),
            "Event" => object["involvedObject"]["namespace"] = namespace.as_str().into(),
            _ => {}
        }
    }
    test(&kubectl, &by_id(objects));
}

/// Those of the objects that exist, as they are stored.
fn read(kubectl: &Kubectl, objects: &Objects) -> Objects {
    let args = ["get", "-f", "-", "--ignore-not-found", "-o", "json"];
    let found: Value = match kubectl.ok_with_stdin(&args, &list(objects)).trim() {
        "" => json!({"items": []}),
        text => serde_json::from_str(text).unwrap(),
    };
    by_id(found["items"].as_array().cloned().unwrap_or_else(|| vec![found.clone()]))
}

fn wait_until_settled(kubectl: &Kubectl, table: &Objects) -> Objects {
    wait_until("the controllers have done their work", || {
        let stored = read(kubectl, table);
        assert_eq!(stored.keys().collect::<Vec<_>>(), table.keys().collect::<Vec<_>>());
        let pending = SETTLED.iter().find(|(id, pointer, text)| {
            let value = stored[*id].pointer(pointer).map(Value::to_string);
            value.is_none_or(|it| !text.is_empty() && it != *text)
        });
        match pending {
            Some((id, ..)) => Err(format!("{id} has the status {}", stored[*id]["status"])),
            None => Ok(stored),
        }
    })
}

fn create(kubectl: &Kubectl, objects: &Objects) -> Objects {
    // Admission needs the quota's usage before it admits what the quota counts, so the quota comes last.
    let (quota, others) = objects.clone().into_iter().partition(|it| it.0 == "ResourceQuota/it");
    for objects in [others, quota] {
        kubectl.ok_with_stdin(&["create", "--validate=false", "-f", "-"], &list(&objects));
    }
    wait_until_settled(kubectl, objects)
}

/// Gives each object a dependent, deletes the objects, and checks that they go and what becomes of the dependents.
fn delete(kubectl: &Kubectl, stored: &Objects, policy: &str) {
    // The API refuses an Event as an owner.
    let dependents = by_id(stored.iter().filter(|it| it.0 != "Event/it").map(|(id, it)| {
        let owner = json!({
            "apiVersion": it["apiVersion"], "kind": it["kind"], "name": it["metadata"]["name"],
            "uid": it["metadata"]["uid"], "blockOwnerDeletion": true,
        });
        let name = format!("of-{}", id.to_lowercase().replace('/', "-"));
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "ownerReferences": [owner]}})
    }));
    kubectl.ok_with_stdin(&["create", "--validate=false", "-f", "-"], &list(&dependents));
    let cascade = format!("--cascade={policy}");
    kubectl.ok_with_stdin(&["delete", "--wait=false", &cascade, "-f", "-"], &list(stored));
    let wait_until_gone = |objects: &Objects| {
        wait_until(&format!("the objects are deleted with {cascade}"), || {
            let left = read(kubectl, objects);
            if left.is_empty() { Ok(()) } else { Err(format!("{:?} are left", left.keys())) }
        });
    };
    wait_until_gone(stored);
    if policy != "orphan" {
        wait_until_gone(&dependents);
        let made =
            ["get", "pods,replicasets,endpointslices,endpoints,controllerrevisions", "-o", "name"];
        kubectl.wait_for(&made, str::is_empty);
        return;
    }
    let orphans = read(kubectl, &dependents);
    // As on Kubernetes, the deletion of a CRD ignores the policy.
    for id in dependents.keys().filter(|it| !it.contains("of-customresourcedefinition-")) {
        let owners = orphans.get(id).map(|it| &it["metadata"]["ownerReferences"]);
        assert_eq!(owners, Some(&Value::Null), "{id}");
    }
}

fn assert_no_private_metadata(stored: &Objects) {
    for (id, object) in stored {
        let maps = ["labels", "annotations"].map(|it| object["metadata"][it].as_object());
        let mut keys = maps.into_iter().flatten().flat_map(|it| it.keys());
        assert_eq!(keys.find(|it| it.contains("kactor")), None, "{id}");
    }
}

#[test]
fn every_kind_is_deleted_under_each_policy() {
    with_table(|kubectl, table| {
        let served = kubectl.ok(&["api-resources", "--verbs=create,delete", "--no-headers"]);
        let served: BTreeSet<&str> =
            served.lines().filter_map(|it| it.rsplit(' ').next()).collect();
        let listed = table.values().map(|it| it["kind"].as_str().unwrap()).chain([LEFT_OUT]);
        assert_eq!(served, listed.collect(), "every_kind.yaml must have each kind");
        for policy in ["foreground", "background", "orphan"] {
            delete(kubectl, &create(kubectl, table), policy);
        }
    });
}

#[test]
fn every_kind_survives_new_metadata_and_a_restore_from_its_yaml() {
    with_table(|kubectl, table| {
        let mut saved = create(kubectl, table);
        assert_no_private_metadata(&saved);

        let replace = |field: &str| json!({"op": "add", "path": format!("/metadata/{field}"), "value": {"a": "b"}});
        let patch = json!([replace("labels"), replace("annotations")]).to_string();
        kubectl.ok_with_stdin(&["patch", "--type=json", "-p", &patch, "-f", "-"], &list(table));
        let replaced = wait_until_settled(kubectl, table);
        assert_no_private_metadata(&replaced);
        let addresses = |it: &Objects| it["Service/load-balancer"]["status"].clone();
        assert_eq!(addresses(&replaced), addresses(&saved));
        delete(kubectl, &replaced, "foreground");

        // As on Kubernetes, a PV would wait for the claim with the old UID. Backup tools remove that too.
        let claim = &mut saved.get_mut("PersistentVolume/it").unwrap()["spec"]["claimRef"];
        claim.as_object_mut().unwrap().retain(|field, _| field == "name" || field == "namespace");
        let restored = create(kubectl, &saved);
        for (id, object) in &restored {
            assert_ne!(object["metadata"]["uid"], saved[id]["metadata"]["uid"], "{id}");
            assert_eq!(object["spec"]["clusterIP"], saved[id]["spec"]["clusterIP"], "{id}");
        }
        delete(kubectl, &restored, "foreground");
    });
}
