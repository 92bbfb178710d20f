//! Root CA publisher: maintains the `kube-root-ca.crt` ConfigMap, with which pods verify the API server, in every
//! active Namespace.

use std::sync::Arc;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Meta, Object, ObjectChange, json};
use kactor_protocol::store::Key;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::namespace::{is_active, metadata, namespace_key};
use crate::owner;
use crate::plan::{Plan, PlanOperation};

pub(crate) const NAME: &str = "kube-root-ca.crt";
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
     endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across \
     distributions of Kubernetes clusters.";

/// The PEM bundle of the CAs that sign the API server's certificate. Clones share it.
#[derive(Clone)]
pub struct RootCaBundle(Arc<Mutex<String>>);

impl RootCaBundle {
    /// Replaces the bundle. It is published in all namespaces once the ConfigMap in kube-system changes.
    pub fn set(&self, pem: &str) {
        pem.clone_into(&mut self.0.lock());
    }

    pub(crate) fn get(&self) -> String {
        self.0.lock().clone()
    }
}

impl From<&str> for RootCaBundle {
    fn from(pem: &str) -> Self {
        Self(Arc::new(Mutex::new(pem.to_owned())))
    }
}

pub struct RootCaPublisher {
    pub bundle: RootCaBundle,
}

impl Controller for RootCaPublisher {
    const NAME: &'static str = "root-ca-cert-publisher";
    const WATCHES: Watches = Watches::Only(&[watches::NAMESPACES, watches::CONFIG_MAPS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        // `content` is a hash of the ConfigMap's `data`.
        if let (Some(Object::ConfigMap(before)), Some(Object::ConfigMap(after))) =
            (&change.before, &change.after)
            && (after.meta.namespace(), after.meta.name()) == ("kube-system", NAME)
            && before.content != after.content
        {
            return cache.namespaces().iter().map(|it| it.meta.key.clone()).collect();
        }
        match change.object() {
            Some(Object::Namespace(namespace)) => vec![namespace.meta.key.clone()],
            Some(Object::ConfigMap(map)) if map.meta.name() == NAME => {
                vec![namespace_key(map.meta.namespace())]
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(namespace) = ctx.cache.namespaces().get(ctx.key).filter(|it| is_active(it)) else {
            return plan;
        };
        let key = Key::new("", "configmaps", namespace.meta.name(), NAME)
            .expect("built from a valid stored name");
        let data = json!({"ca.crt": self.bundle.get()});
        match ctx.cache.config_maps().get(&key) {
            None => {
                let mut metadata = metadata(namespace, NAME);
                metadata["annotations"] = json!({"kubernetes.io/description": DESCRIPTION});
                let body = json!({
                    "apiVersion": "v1",
                    "kind": "ConfigMap",
                    "metadata": metadata,
                    "data": data,
                });
                plan.create(key, body);
            }
            Some(map) if map.content != json::fingerprint(&json::canonical(&data)) => {
                // Use an update, because a merge patch would keep keys that other clients added to `data`.
                let body = with_data(&map.meta, &data);
                plan.add(key, PlanOperation::Update { subresource: "", body });
            }
            Some(_) => {}
        }
        plan
    }
}

fn with_data(map: &Meta, data: &Value) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {
            "name": map.name(),
            "namespace": map.namespace(),
            "uid": map.uid.as_str(),
            "resourceVersion": map.revision.to_string(),
            "labels": map.labels,
            "annotations": map.annotations,
            "finalizers": map.finalizers,
            "ownerReferences": map.owners.iter().map(owner::to_value).collect::<Vec<_>>(),
        },
        "data": data,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeCluster;
    use kactor_cache::fixture::key_of;

    #[test]
    fn publishes_and_restores_bundle() {
        let publisher = RootCaPublisher { bundle: "PEM".into() };
        let mut fake = FakeCluster::new(
            "ns/shop\nns/old\ncm/old/kube-root-ca.crt .data={\"ca.crt\":\"OLD\",\"more\":\"x\"}",
        );
        fake.settle(&publisher);
        for key in ["cm/shop/kube-root-ca.crt", "cm/old/kube-root-ca.crt"] {
            assert_eq!(fake.fixture.body(&key_of(key)).unwrap()["data"], json!({"ca.crt": "PEM"}));
        }
    }
}
