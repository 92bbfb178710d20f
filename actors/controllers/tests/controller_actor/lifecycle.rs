//! The controller actor itself: leadership changes, per-key state and panics.
//!
//! In the actor's JSON state, `reign` is the leader epoch, `passes` is the number of reconciles, and `remembered` is
//! the number of keys with in-memory state.

use std::sync::Arc;

use kactor_api::{Operation, PatchType, Status};
use kactor_cache::reflector::{ChangeBatch, WakeFilter};
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_controllers::controller::{Controller, ReconcileContext};
use kactor_controllers::garbage_collector::GarbageCollector;
use kactor_controllers::plan::Plan;
use kactor_controllers::start::{self, ControllerContext};
use kactor_controllers::taint_eviction::TaintEvictionController;
use kactor_protocol::store::Key;
use kactor_store::LeadershipState;
use serde_json::{Value, json};

use crate::fixture::{block_on, deployment, items};

#[test]
fn controllers_pause_without_leadership_and_resume_in_same_epoch() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        let leadership = cluster.api.store().leadership().current();
        let name = "controller/deployment";
        let epoch = leadership.local_epoch.unwrap().0;
        let is_leading = |state: &Value| state["reign"] == epoch;
        cluster.wait_for_state(name, is_leading).await;
        // As if the leader had received no response from a quorum for an election timeout.
        cluster
            .log
            .shared_state()
            .set_leadership(LeadershipState { local_epoch: None, ..leadership });
        let paused = cluster.wait_for_state(name, |it| it["reign"].is_null()).await;
        cluster.create("deployments/default", deployment(1, "v1")).await;
        cluster.cache.wait_for_revision(cluster.api.store().revision()).await;
        assert_eq!(
            cluster.wait_for_state(name, |_| true).await["passes"],
            paused["passes"],
            "a paused controller does not reconcile"
        );
        assert!(
            cluster
                .request(Operation::List, "replicasets/default", None)
                .await
                .is_ok_and(|it| it["items"] == json!([]))
        );
        cluster.log.shared_state().set_leadership(leadership);
        cluster.wait_for_state(name, is_leading).await;
        cluster.wait_until("pods/default", |it| items(it).len() == 1).await;
    });
}

#[test]
fn drops_state_of_deleted_objects() {
    block_on(async |cluster| {
        cluster.start_all();
        cluster.wait_until("serviceaccounts/default/default", Result::is_ok).await;
        let wait_for_key_states = async |n_pods: u64| {
            cluster.wait_for_state("controller/pod-gc", |it| it["remembered"] == n_pods).await;
        };
        // The pod garbage collector only reconciles this pod because its node is missing.
        let spec = json!({"nodeName": "gone", "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "main", "image": "v1"}]});
        cluster.create("pods/default", json!({"metadata": {"name": "a"}, "spec": spec})).await;
        wait_for_key_states(1).await;
        cluster.request(Operation::Delete, "pods/default/a", None).await.unwrap();
        wait_for_key_states(0).await;
    });
}

/// Annotates every ConfigMap, and panics on the one named `bad` until it has the label `fixed`.
struct PanickingController;

impl Controller for PanickingController {
    const NAME: &'static str = "generic-garbage-collector"; // a service account that may patch ConfigMaps
    const WATCHES: Watches = Watches::Only(&[watches::CONFIG_MAPS]);

    type KeyState = ();

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        let is_config_map = change.key.resource() == "configmaps";
        if is_config_map { vec![change.key.clone()] } else { Vec::new() }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, (): &mut ()) -> Plan {
        let mut plan = Plan::new();
        let Some(map) = ctx.cache.config_maps().get(ctx.key) else { return plan };
        assert!(
            map.meta.name() != "bad" || map.meta.labels.contains_key("fixed"),
            "injected panic"
        );
        if map.meta.annotation("seen").is_none() {
            plan.patch(&map.meta, json!({"metadata": {"annotations": {"seen": "yes"}}}));
        }
        plan
    }
}

#[test]
fn panic_retries_key_and_does_not_affect_others() {
    block_on(async |cluster| {
        let context = ControllerContext::new(&cluster.system, &cluster.api, &cluster.cache, None);
        start::start(&context, "controller/panicking", PanickingController).unwrap();
        for name in ["bad", "good"] {
            cluster.create("configmaps/default", json!({"metadata": {"name": name}})).await;
        }
        let is_seen = |it: &Result<Value, Status>| {
            it.as_ref().is_ok_and(|it| it["metadata"]["annotations"]["seen"] == "yes")
        };
        cluster.wait_until("configmaps/default/good", is_seen).await;
        let was_retried = |it: &Value| it["panics"].as_u64().is_some_and(|it| it > 1);
        let state = cluster.wait_for_state("controller/panicking", was_retried).await;
        assert!(state["lastPanic"].as_str().unwrap().contains("injected"), "{state}");
        let fix = json!({"metadata": {"labels": {"fixed": "yes"}}});
        let merge = Operation::Patch(PatchType::Merge);
        cluster.request(merge, "configmaps/default/bad", Some(fix)).await.unwrap();
        cluster.wait_until("configmaps/default/bad", is_seen).await;
    });
}

#[test]
fn pod_with_healthy_node_and_owner_is_not_reconciled() {
    let fixture = kactor_cache::fixture::parse("node/n\nrs/web\npod/a owner=rs/web node=n");
    let (cache, key) = (fixture.cache(), kactor_cache::fixture::key_of("pod/a"));
    let change = ObjectChange::added(cache.object(&key).unwrap().clone());
    assert_eq!(GarbageCollector.affected_keys(&change, cache), []);
    assert_eq!(TaintEvictionController.affected_keys(&change, cache), []);
}

#[test]
fn idle_subscriber_does_not_receive_filtered_changes() {
    block_on(async |cluster| {
        cluster.cache.wait_for_revision(cluster.api.store().revision()).await;
        let filter: WakeFilter = Arc::new(|change, _| change.key.name() == "b");
        let subscription = cluster.cache.subscribe_filtered(Watches::All, Some(filter));
        assert!(matches!(subscription.next().await, ChangeBatch::Resync));
        for name in ["a", "b"] {
            cluster.create("configmaps/default", json!({"metadata": {"name": name}})).await;
        }
        let batch = subscription.next().await;
        assert!(matches!(batch, ChangeBatch::Changes(it) if it[0].key.name() == "b"));
    });
}
