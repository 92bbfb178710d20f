//! ServiceAccount controller: maintains the `default` ServiceAccount in every active Namespace.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange};
use kactor_protocol::store::Key;
use serde_json::json;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::namespace::{is_active, metadata, namespace_key};
use crate::plan::Plan;

const NAME: &str = "default";

pub struct ServiceAccountController;

impl Controller for ServiceAccountController {
    const NAME: &'static str = "service-account-controller";
    const WATCHES: Watches = Watches::Only(&[watches::NAMESPACES, watches::SERVICE_ACCOUNTS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::Namespace(namespace)) => vec![namespace.meta.key.clone()],
            Some(_) if change.key.resource() == "serviceaccounts" && change.key.name() == NAME => {
                vec![namespace_key(change.key.namespace())]
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(namespace) = ctx.cache.namespaces().get(ctx.key).filter(|it| is_active(it)) else {
            return plan;
        };
        let key = Key::new("", "serviceaccounts", namespace.meta.name(), NAME)
            .expect("built from a valid stored name");
        if ctx.cache.meta(&key).is_none() {
            let body = json!({
                "apiVersion": "v1",
                "kind": "ServiceAccount",
                "metadata": metadata(namespace, NAME),
            });
            plan.create(key, body);
        }
        plan
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, FakeCluster};
    use expect_test::expect;
    use kactor_cache::fixture::key_of;

    #[test]
    fn creates_and_recreates_default_account() {
        let mut fake = FakeCluster::new("ns/shop");
        fake.settle(&ServiceAccountController);
        assert!(fake.fixture.body(&key_of("sa/shop/default")).is_some());
        let deletion = fake.fixture.delete(&key_of("sa/shop/default"));
        let keys = crate::testing::affected_keys(
            &ServiceAccountController,
            &deletion,
            fake.fixture.cache(),
        );
        assert_eq!(keys, [namespace_key("shop")]);
        fake.settle(&ServiceAccountController);
        assert!(fake.fixture.body(&key_of("sa/shop/default")).is_some());
    }

    #[test]
    fn skips_terminating_namespace() {
        let plan = testing::plan(&ServiceAccountController, "ns/shop deleting=1 <- subject", 5);
        expect![""].assert_eq(&plan.to_string());
    }
}
