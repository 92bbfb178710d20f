//! Which hosts a ListenerSet may get a certificate for.

use kactor_json::json;

use super::*;
use crate::routes::RouteBuilder;

#[test]
fn listener_set_needs_the_host_or_the_address_of_its_own_namespace() {
    let key = Key::new(GATEWAY_GROUP, "listenersets", "shop", "web").unwrap();
    for (home, gateway, expected) in [
        ("shop", "dedicated", "OwnAddress"),
        ("infra", "dedicated", "another namespace"),
        ("infra", "shared", "does not own it"),
    ] {
        let set = json!({
            "metadata": {"namespace": "shop", "name": "web"},
            "spec": {"parentRef": {"namespace": home, "name": gateway}},
        });
        let mut objects = RoutingObjects::default();
        RouteBuilder::default().set_object(&mut objects, &key, Some(set));
        let inputs = AcmeInputs {
            cache: &ClusterCache::default(),
            objects: &objects,
            served: &BTreeSet::new(),
            owners: &HostOwners::default(),
            is_dedicated: &|it: &Key| it.name() == "dedicated",
        };
        let result = format!("{:?}", check_host(&inputs, &key, "a.test"));
        assert!(result.contains(expected), "{home}/{gateway}: {result}");
    }
}
