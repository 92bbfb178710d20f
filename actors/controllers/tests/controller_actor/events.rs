//! Events are left out of the cache, but are still garbage collected and deleted with their namespace.

use kactor_api::Operation;
use kactor_controllers::start;
use serde_json::{Value, json};

use crate::fixture::{block_on, items};

fn event(namespace: &str, metadata: &Value) -> Value {
    json!({"metadata": metadata, "involvedObject": {"kind": "Pod", "namespace": namespace, "name": "a"}})
}

#[test]
fn caches_events_only_in_terminating_namespace() {
    block_on(async |cluster| {
        cluster.create("namespaces", json!({"metadata": {"name": "shop"}})).await;
        for namespace in ["default", "shop"] {
            cluster
                .create(&format!("events/{namespace}"), event(namespace, &json!({"name": "a"})))
                .await;
        }
        let assert_cached = async |n_events: usize| {
            let relisted = start::start_cache(&cluster.system, &cluster.api);
            for cache in [&cluster.cache, &relisted] {
                cache.wait_for_revision(cluster.api.store().revision()).await;
                assert_eq!(cache.snapshot().of_resource("", "events").count(), n_events);
            }
        };
        assert_cached(0).await;
        cluster.request(Operation::Delete, "namespaces//shop", None).await.unwrap();
        assert_cached(1).await;
        cluster.start_all();
        cluster.wait_until("namespaces//shop", Result::is_err).await;
        assert!(cluster.request(Operation::Get, "events/shop/a", None).await.is_err());
    });
}

#[test]
fn collects_event_whose_owner_is_gone() {
    block_on(async |cluster| {
        cluster.start_all();
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "gone"});
        let metadata = json!({"name": "b", "ownerReferences": [owner]});
        cluster.create("events/default", event("default", &metadata)).await;
        cluster.wait_until("events/default", |it| items(it).is_empty()).await;
    });
}
