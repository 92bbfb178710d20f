//! Tests of deletion, namespaces, bindings and evictions.

use kactor_json::json;
use kactor_objects::status::StatusReason;
use kactor_protocol::store::{Guard, Key};

use super::fixture::{ApiFixture, config_map, item_names, pod};
use crate::{Operation, PatchType, User, allocation_key};

#[tokio::test]
async fn plain_object_is_deleted_immediately() {
    let fixture = ApiFixture::new().await;
    let created = fixture.create("configmaps", config_map("a")).await.unwrap();
    let response = fixture.delete("configmaps/a", json!({})).await.unwrap();
    assert_eq!((&response["kind"], &response["status"]), (&json!("Status"), &json!("Success")));
    assert_eq!(response["details"]["uid"], created["metadata"]["uid"]);
    assert_eq!(fixture.get("configmaps/a").await.unwrap_err().code, 404);
    assert_eq!(fixture.delete("configmaps/a", json!({})).await.unwrap_err().code, 404);
    let template = json!({"metadata": {"name": "a"}, "template": {"spec": pod("a")["spec"]}});
    fixture.create("podtemplates", template).await.unwrap();
    let response = fixture.delete("podtemplates/a", json!({})).await.unwrap();
    assert_eq!(
        (&response["kind"], &response["metadata"]["name"]),
        (&json!("PodTemplate"), &json!("a"))
    );
}

#[tokio::test]
async fn some_kinds_return_deleted_object() {
    let fixture = ApiFixture::new().await;
    let quota = json!({"metadata": {"name": "a"}, "spec": {"hard": {"pods": "1"}}});
    let class = json!({"metadata": {"name": "a"}, "provisioner": "example.com/a"});
    for (path, body, kind) in
        [("resourcequotas", quota, "ResourceQuota"), ("storageclasses", class, "StorageClass")]
    {
        let created = fixture.create(path, body).await.unwrap();
        let response = fixture.delete(&format!("{path}/a"), json!({})).await.unwrap();
        assert_eq!(
            (&response["kind"], &response["metadata"]["uid"]),
            (&json!(kind), &created["metadata"]["uid"])
        );
    }
}

#[tokio::test]
async fn delete_checks_preconditions() {
    let fixture = ApiFixture::new().await;
    let created = fixture.create("configmaps", config_map("a")).await.unwrap();
    for (preconditions, code) in [
        (json!({"uid": "other"}), 409),
        (json!({"resourceVersion": "1"}), 409),
        (
            json!({"uid": created["metadata"]["uid"], "resourceVersion": created["metadata"]["resourceVersion"]}),
            200,
        ),
    ] {
        let outcome = fixture.delete("configmaps/a", json!({"preconditions": preconditions})).await;
        assert_eq!(outcome.map_or_else(|it| it.code, |_| 200), code, "{preconditions}");
    }
}

#[tokio::test]
async fn finalizers_block_removal() {
    let fixture = ApiFixture::new().await;
    let mut body = config_map("a");
    body["metadata"]["finalizers"] = json!(["example.com/hold"]);
    fixture.create("configmaps", body).await.unwrap();
    let marked = fixture.delete("configmaps/a", json!({})).await.unwrap();
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    let revision = fixture.api.store().revision();
    fixture.delete("configmaps/a", json!({})).await.unwrap();
    assert_eq!(fixture.api.store().revision(), revision, "a second delete adds nothing");
    let mut change = fixture.get("configmaps/a").await.unwrap();
    change["metadata"]["finalizers"] = json!(["example.com/hold", "example.com/more"]);
    assert_eq!(
        fixture.update("configmaps/a", change.clone()).await.unwrap_err().reason,
        StatusReason::Invalid
    );
    change["metadata"]["finalizers"] = json!([]);
    fixture.update("configmaps/a", change).await.unwrap();
    assert_eq!(fixture.get("configmaps/a").await.unwrap_err().code, 404);
}

#[tokio::test]
async fn propagation_policy_adds_finalizer() {
    let fixture = ApiFixture::new().await;
    for (policy, finalizer) in [("Orphan", "orphan"), ("Foreground", "foregroundDeletion")] {
        fixture.create("configmaps", config_map("a")).await.unwrap();
        fixture.delete("configmaps/a", json!({"propagationPolicy": policy})).await.unwrap();
        let mut it = fixture.get("configmaps/a").await.unwrap();
        assert_eq!(it["metadata"]["finalizers"], json!([finalizer]));
        it["metadata"].as_object_mut().unwrap().remove("finalizers");
        fixture.update("configmaps/a", it).await.unwrap();
    }
    fixture.create("configmaps", config_map("a")).await.unwrap();
    assert_eq!(
        fixture
            .delete("configmaps/a", json!({"propagationPolicy": "Maybe"}))
            .await
            .unwrap_err()
            .code,
        422
    );
    fixture.delete("configmaps/a", json!({"propagationPolicy": "Background"})).await.unwrap();
    assert_eq!(fixture.get("configmaps/a").await.unwrap_err().code, 404);
}

/// Creates a pod and binds it to `n1`.
async fn create_bound_pod(fixture: &ApiFixture, name: &str) {
    fixture.create("pods", pod(name)).await.unwrap();
    let binding = json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": "n1"}});
    fixture.create(&format!("pods/{name}/binding"), binding).await.unwrap();
}

#[tokio::test]
async fn bound_pod_is_deleted_gracefully() {
    let fixture = ApiFixture::new().await;
    create_bound_pod(&fixture, "a").await;
    let marked = fixture.delete("pods/a", json!({})).await.unwrap();
    assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 30);
    let longer = fixture.delete("pods/a", json!({"gracePeriodSeconds": 60})).await.unwrap();
    assert_eq!(
        longer["metadata"]["deletionGracePeriodSeconds"], 30,
        "the grace period is never extended"
    );
    let shorter = fixture.delete("pods/a", json!({"gracePeriodSeconds": 5})).await.unwrap();
    assert_eq!(shorter["metadata"]["deletionGracePeriodSeconds"], 5);
    fixture.delete("pods/a", json!({"gracePeriodSeconds": 0})).await.unwrap();
    assert_eq!(fixture.get("pods/a").await.unwrap_err().code, 404);
}

#[tokio::test]
async fn unscheduled_pod_is_deleted_immediately() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", pod("a")).await.unwrap();
    fixture.delete("pods/a", json!({})).await.unwrap();
    assert_eq!(fixture.get("pods/a").await.unwrap_err().code, 404);
}

/// A node's allocation key is an internal store key whose revision is bumped when the node gains a pod.
#[tokio::test]
async fn binds_pod_once_and_touches_allocation_key() {
    let fixture = ApiFixture::new().await;
    create_bound_pod(&fixture, "a").await;
    let bound = fixture.get("pods/a").await.unwrap();
    assert_eq!(bound["spec"]["nodeName"], "n1");
    assert_eq!(bound["status"]["conditions"][0]["type"], "PodScheduled");
    let allocation_revision = |fixture: &ApiFixture| {
        fixture.api.store().get(&allocation_key("n1").unwrap()).unwrap().modified
    };
    let after_bind = allocation_revision(&fixture);
    let again = json!({"metadata": {"name": "a"}, "target": {"name": "n2"}});
    let status = fixture.create("pods/a/binding", again.clone()).await.unwrap_err();
    assert_eq!(status.code, 409);
    assert!(status.message.contains(r#"pod a is already assigned to node "n1""#), "{status}");
    fixture.create("pods", pod("b")).await.unwrap();
    let guard = Guard::Revision {
        key: allocation_key("n1").unwrap(),
        revision: kactor_protocol::Revision(1),
    };
    let binding = json!({"metadata": {"name": "b"}, "target": {"name": "n1"}});
    let mut request = fixture.request(
        &User::api_server(),
        Operation::Create,
        fixture.resource("pods/b/binding"),
        Some(binding),
    );
    request.options.guards = vec![guard];
    assert_eq!(
        fixture.send(request).await.unwrap_err().code,
        409,
        "the node's pods changed after the scheduling decision"
    );
    assert_eq!(fixture.get("pods/b").await.unwrap()["spec"].get("nodeName"), None);
    fixture.delete("pods/a", json!({"gracePeriodSeconds": 0})).await.unwrap();
    assert_eq!(allocation_revision(&fixture), after_bind, "deletions must not fail bindings");
}

#[tokio::test]
async fn eviction_deletes_with_its_options() {
    let fixture = ApiFixture::new().await;
    create_bound_pod(&fixture, "a").await;
    let before = fixture.get("pods/a").await.unwrap();
    let eviction = json!({"metadata": {"name": "a"}, "deleteOptions": {"gracePeriodSeconds": 7}});
    let response = fixture.create("pods/a/eviction", eviction).await.unwrap();
    assert_eq!(response["status"], "Success");
    let evicted = fixture.get("pods/a").await.unwrap();
    assert_eq!(evicted["metadata"]["deletionGracePeriodSeconds"], 7);
    let conditions = evicted["status"]["conditions"].as_array().unwrap();
    let target = conditions.iter().find(|it| it["type"] == "DisruptionTarget").unwrap();
    assert_eq!(
        (&target["status"], &target["reason"]),
        (&json!("True"), &json!("EvictionByEvictionAPI"))
    );
    assert_eq!(target["message"], "Eviction API: evicting");
    assert_eq!(target["observedGeneration"], before["metadata"]["generation"]);
    assert_ne!(evicted["metadata"]["generation"], before["metadata"]["generation"]);
    assert!(target["lastTransitionTime"].is_string());
}

#[tokio::test]
async fn dry_run_or_failed_precondition_evicts_nothing() {
    let fixture = ApiFixture::new().await;
    create_bound_pod(&fixture, "a").await;
    let before = fixture.get("pods/a").await.unwrap();
    for (options, code) in [
        (json!({"dryRun": ["All"]}), 200),
        (json!({"preconditions": {"uid": "other"}}), 409),
        (json!({"preconditions": {"resourceVersion": "1"}}), 409),
    ] {
        let eviction = json!({"metadata": {"name": "a"}, "deleteOptions": options});
        let outcome = fixture.create("pods/a/eviction", eviction).await;
        assert_eq!(outcome.map_or_else(|it| it.code, |_| 200), code, "{options}");
        assert_eq!(fixture.get("pods/a").await.unwrap(), before, "{options}");
    }
}

#[tokio::test]
async fn pod_gets_topology_labels_of_its_node() {
    let fixture = ApiFixture::new().await;
    let (zone, region) = ("topology.kubernetes.io/zone", "topology.kubernetes.io/region");
    let node =
        json!({"metadata": {"name": "n1", "labels": {zone: "z1", region: "r1", "other": "x"}}});
    fixture.create("nodes", node).await.unwrap();
    create_bound_pod(&fixture, "a").await;
    let labels = json!({"app": "a", zone: "z1", region: "r1"});
    assert_eq!(fixture.get("pods/a").await.unwrap()["metadata"]["labels"], labels);
    let mut preassigned = pod("b");
    preassigned["spec"]["nodeName"] = json!("n1");
    preassigned["metadata"]["labels"] = json!({zone: "custom"});
    let preassigned = fixture.create("pods", preassigned).await.unwrap();
    assert_eq!(preassigned["metadata"]["labels"], json!({zone: "custom", region: "r1"}));
}

#[tokio::test]
async fn rejects_create_in_missing_or_terminating_namespace() {
    let fixture = ApiFixture::new().await;
    let create = |body| {
        let resource = crate::Resource::new("", "v1", "configmaps").in_namespace("work");
        fixture.send(fixture.request(&User::api_server(), Operation::Create, resource, Some(body)))
    };
    let status = create(config_map("a")).await.unwrap_err();
    assert_eq!((status.code, status.message.as_str()), (404, r#"namespaces "work" not found"#));
    fixture.create("namespaces", json!({"metadata": {"name": "work"}})).await.unwrap();
    create(config_map("a")).await.unwrap();
    let terminating = fixture.delete("namespaces/work", json!({})).await.unwrap();
    assert_eq!(terminating["status"]["phase"], "Terminating");
    let status = create(config_map("b")).await.unwrap_err();
    assert_eq!((status.code, status.reason), (403, StatusReason::Forbidden));
    assert!(
        status.message.contains(
            "unable to create new content in namespace work because it is being terminated"
        )
    );
    let mut finalize = fixture.get("namespaces/work").await.unwrap();
    finalize["spec"]["finalizers"] = json!([]);
    fixture.update("namespaces/work/finalize", finalize).await.unwrap();
    assert_eq!(fixture.get("namespaces/work").await.unwrap_err().code, 404);
    assert_eq!(fixture.delete("namespaces/default", json!({})).await.unwrap_err().code, 403);
}

#[tokio::test]
async fn delete_collection_honors_selector() {
    let fixture = ApiFixture::new().await;
    for name in ["a", "b", "c"] {
        let mut body = config_map(name);
        body["metadata"]["labels"] = json!({"drop": if name == "b" { "no" } else { "yes" }});
        fixture.create("configmaps", body).await.unwrap();
    }
    let mut request = fixture.request(
        &User::api_server(),
        Operation::DeleteCollection,
        fixture.resource("configmaps"),
        None,
    );
    request.options.label_selector = Some("drop=yes".into());
    assert_eq!(item_names(&fixture.send(request).await.unwrap()), ["a", "c"]);
    assert_eq!(item_names(&fixture.list("configmaps", |_| {}).await.unwrap()), ["b"]);
}

#[tokio::test]
async fn delete_collection_honors_limit_and_continue() {
    let fixture = ApiFixture::new().await;
    for name in ["a", "b", "c", "d"] {
        fixture.create("configmaps", config_map(name)).await.unwrap();
    }
    let page = fixture.list("configmaps", |it| it.limit = 1).await.unwrap();
    let config_maps = fixture.resource("configmaps");
    let mut request =
        fixture.request(&User::api_server(), Operation::DeleteCollection, config_maps, None);
    request.options.limit = 2;
    request.options.continue_token = page["metadata"]["continue"].as_str().map(str::to_owned);
    assert_eq!(item_names(&fixture.send(request).await.unwrap()), ["b", "c"]);
    assert_eq!(item_names(&fixture.list("configmaps", |_| {}).await.unwrap()), ["a", "d"]);
}

#[tokio::test]
async fn events_have_ttl() {
    let fixture = ApiFixture::new().await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod", "name": "a", "namespace": "default"}});
    fixture.create("events", event).await.unwrap();
    let stored = fixture.api.store().get(&Key::new("", "events", "default", "e").unwrap()).unwrap();
    assert!(stored.expires_at.is_some_and(|it| it > fixture.api.env().wall()));
}

#[tokio::test]
async fn concurrent_evictions_respect_disruption_budget() {
    let fixture = ApiFixture::new().await;
    for name in ["a", "b", "c"] {
        let mut body = pod(name);
        body["metadata"]["labels"] = json!({"app": "web"});
        fixture.create("pods", body).await.unwrap();
        let binding = json!({"metadata": {"name": name}, "target": {"name": "n1"}});
        fixture.create(&format!("pods/{name}/binding"), binding).await.unwrap();
        let ready = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        fixture.patch(&format!("pods/{name}/status"), PatchType::Strategic, ready).await.unwrap();
    }
    let budget = json!({"metadata": {"name": "web"},
                        "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}}});
    fixture.create("poddisruptionbudgets", budget).await.unwrap();
    let evict = async |name: &str| {
        let eviction = json!({"metadata": {"name": name}});
        fixture.create(&format!("pods/{name}/eviction"), eviction).await
    };
    let outcomes = futures::future::join_all(["a", "b", "c"].map(evict)).await;
    let errors: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    assert_eq!(errors.len(), 2, "only one of three concurrent evictions may succeed: {errors:?}");
    let status = &errors[0];
    assert_eq!(
        (status.code, status.message.as_str()),
        (429, "Cannot evict pod as it would violate the pod's disruption budget.")
    );
    assert_eq!(
        status.details.as_ref().unwrap().causes[0].message,
        "The disruption budget web needs 2 healthy pods and has 2 currently"
    );
    assert_eq!(
        status.retry_after_seconds(),
        None,
        "no Retry-After, so that a drain reports the error"
    );
}

#[tokio::test]
async fn evicting_unhealthy_pods_follows_policy() {
    let fixture = ApiFixture::new().await;
    let budget = |policy| {
        json!({"metadata": {"name": "web"}, "spec": {
            "minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}, "unhealthyPodEvictionPolicy": policy}})
    };
    for (name, phase, ready, policy, code) in [
        ("pending", "Pending", "False", "IfHealthyBudget", 200),
        ("succeeded", "Succeeded", "False", "IfHealthyBudget", 200),
        ("starting", "Running", "False", "IfHealthyBudget", 429),
        ("stuck", "Running", "False", "AlwaysAllow", 200),
        ("serving", "Running", "True", "AlwaysAllow", 429),
    ] {
        fixture.create("poddisruptionbudgets", budget(policy)).await.unwrap();
        let mut body = pod(name);
        body["metadata"]["labels"] = json!({"app": "web"});
        fixture.create("pods", body).await.unwrap();
        let binding = json!({"metadata": {"name": name}, "target": {"name": "n1"}});
        fixture.create(&format!("pods/{name}/binding"), binding).await.unwrap();
        let status =
            json!({"status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        fixture.patch(&format!("pods/{name}/status"), PatchType::Strategic, status).await.unwrap();
        let eviction = json!({"metadata": {"name": name}});
        let outcome = fixture.create(&format!("pods/{name}/eviction"), eviction).await;
        assert_eq!(outcome.map_or_else(|it| it.code, |_| 200), code, "{name}");
        fixture.delete("poddisruptionbudgets/web", json!({})).await.unwrap();
        let _ = fixture.delete(&format!("pods/{name}"), json!({"gracePeriodSeconds": 0})).await;
    }
}

#[tokio::test]
async fn eviction_decrements_disruptions_allowed() {
    let fixture = ApiFixture::new().await;
    let budget = json!({"metadata": {"name": "all"}, "spec": {"minAvailable": 0, "selector": {}}});
    fixture.create("poddisruptionbudgets", budget).await.unwrap();
    let status_patch = json!({"status": {"disruptionsAllowed": 2}});
    fixture.patch("poddisruptionbudgets/all/status", PatchType::Merge, status_patch).await.unwrap();
    for (name, remaining) in [("a", 1), ("b", 0)] {
        create_bound_pod(&fixture, name).await;
        let running = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        fixture.patch(&format!("pods/{name}/status"), PatchType::Merge, running).await.unwrap();
        let eviction = json!({"metadata": {"name": name}});
        fixture.create(&format!("pods/{name}/eviction"), eviction).await.unwrap();
        let budget = fixture.get("poddisruptionbudgets/all").await.unwrap();
        assert_eq!(budget["status"]["disruptionsAllowed"], remaining, "after {name}");
    }
}

#[tokio::test]
async fn accepts_v1_and_v1beta1_evictions() {
    let fixture = ApiFixture::new().await;
    for (version, code) in [("policy/v1", None), ("policy/v1beta1", None), ("policy/v2", Some(400))]
    {
        fixture.create("pods", pod("a")).await.unwrap();
        let eviction =
            json!({"apiVersion": version, "kind": "Eviction", "metadata": {"name": "a"}});
        let evicted = fixture.create("pods/a/eviction", eviction).await;
        assert_eq!(evicted.err().map(|it| it.code), code, "{version}");
        assert_eq!(fixture.get("pods/a").await.is_ok(), code.is_some(), "{version}");
    }
    let response = fixture.delete("pods/a", json!({})).await.unwrap();
    assert_eq!(
        response["metadata"]["deletionGracePeriodSeconds"], 0,
        "marked for deletion, although removed immediately"
    );
    assert_eq!(response["metadata"]["generation"], 2);
}
