//! Table tests of a Service's endpoints and slice updates.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use kactor_cache::fixture::key_of;
use serde_json::{Value, json};

use super::EndpointSliceController;
use crate::controller::Controller;
use crate::plan::{Plan, PlanOperation};
use crate::testing::{self, FakeCluster};

fn plan(cluster: &str) -> Plan {
    testing::plan(&EndpointSliceController, cluster, 10)
}

fn created_bodies(plan: &Plan) -> Vec<&Value> {
    let is_create = |it: &'_ crate::plan::PlannedRequest| match &it.operation {
        PlanOperation::Create { .. } => true,
        other => panic!("not a create: {other:?}"),
    };
    plan.requests
        .iter()
        .filter(|it| is_create(it))
        .map(|it| match &it.operation {
            PlanOperation::Create { body } => body,
            _ => unreachable!(),
        })
        .collect()
}

#[test]
fn withholds_pods_of_suspected_hosts_unless_they_are_the_last() {
    let suspected = r#".status.nodeInfo={"kubeletVersion":"v1+kactor"} .metadata.annotations={"kactor.dev/suspected-down":""}"#;
    for (other, is_ready) in [
        ("ready node=n2 port=web:8080", false),
        ("ready node=n1 port=web:8080", true),
        ("phase=Running node=n2 port=web:8080", true),
        ("ready deleting=5 node=n2 port=web:8080", true),
        ("ready node=n2", true),
    ] {
        let plan = plan(&format!(
            "svc/web port=http:80:web <- subject\nnode/n1 {suspected}\n\
             pod/a app=web ip=10.0.0.1 ready node=n1 port=web:8080\npod/b app=web ip=10.0.0.2 {other}"
        ));
        let mut endpoints =
            created_bodies(&plan).into_iter().flat_map(|it| it["endpoints"].as_array().unwrap());
        let endpoint = endpoints.find(|it| it["targetRef"]["name"] == "a").unwrap();
        assert_eq!(endpoint["conditions"]["ready"], is_ready, "{other}");
        assert_eq!(endpoint["conditions"]["serving"], is_ready, "{other}");
    }
}

#[test]
fn creates_no_slice_for_a_service_that_is_being_deleted() {
    let pod = "pod/a app=web ip=10.0.0.1 ready node=n1 port=web:8080";
    for (deleting, n_slices) in [("", 1), ("deleting=5 finalizer=foregroundDeletion", 0)] {
        let plan = plan(&format!("svc/web port=http:80:web {deleting} <- subject\n{pod}"));
        assert_eq!(created_bodies(&plan).len(), n_slices, "{deleting}");
    }
}

#[test]
fn sets_ready_serving_and_terminating() {
    let plan = plan(
        "
svc/web  port=http:80:web        <- subject
node/n1  zone=z1
pod/a    app=web ip=10.0.0.1 ready node=n1 port=web:8080
pod/b    app=web ip=10.0.0.2 phase=Running port=web:8080
pod/c    app=web ip=10.0.0.3 ready deleting=5 port=web:8080
pod/d    app=web phase=Pending port=web:8080
pod/e    app=web ip=10.0.0.5 phase=Succeeded port=web:8080
",
    );
    let [slice] = created_bodies(&plan)[..] else { panic!("{plan}") };
    let actual: Vec<_> = slice["endpoints"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| {
            let flags = ["ready", "serving", "terminating"]
                .map(|condition| it["conditions"][condition] == true);
            (it["addresses"][0].as_str().unwrap(), flags)
        })
        .collect();
    assert_eq!(
        actual,
        [
            ("10.0.0.1", [true, true, false]),
            ("10.0.0.2", [false, false, false]),
            ("10.0.0.3", [false, true, true]),
        ]
    );
    assert_eq!(slice["ports"], json!([{"name": "http", "port": 8080, "protocol": "TCP"}]));
    assert_eq!(slice["endpoints"][0]["zone"], "z1");
    assert_eq!(slice["metadata"]["labels"]["kubernetes.io/service-name"], "web");
}

#[test]
fn sets_hints_for_traffic_distribution() {
    for (distribution, expected) in [
        ("PreferSameZone", json!({"forZones": [{"name": "z1"}]})),
        ("PreferSameNode", json!({"forZones": [{"name": "z1"}], "forNodes": [{"name": "n1"}]})),
        ("", Value::Null),
    ] {
        let plan = plan(&format!(
            "
svc/web  port=80 .spec.trafficDistribution=\"{distribution}\"  <- subject
node/n1  zone=z1
pod/a    app=web ip=10.0.0.1 ready node=n1
pod/b    app=web ip=10.0.0.2 phase=Running node=n1
"
        ));
        let [slice] = created_bodies(&plan)[..] else { panic!("{plan}") };
        assert_eq!(slice["endpoints"][0]["hints"], expected, "{distribution}");
        assert_eq!(slice["endpoints"][1]["hints"], Value::Null, "the endpoint is not ready");
    }
}

/// Builds nodes `n0`, `n1`, … with these attributes, a ready pod on each listed node, and a topology-aware Service.
fn topology_aware_cluster(nodes: &[&str], pods: &[usize]) -> FakeCluster {
    let mut text = "svc/web port=80 .spec.trafficDistribution=\"PreferSameNode\"\n".to_owned();
    text.extend(
        nodes.iter().enumerate().map(|(index, it)| format!("node/n{index} ready=True {it}\n")),
    );
    let pod =
        |(index, node)| format!("pod/p{index} app=web ip=10.0.0.{index} ready node=n{node}\n");
    text.extend(pods.iter().enumerate().map(pod));
    let mut fake = FakeCluster::new(&text);
    let mut service = fake.fixture.body(&key_of("svc/web")).unwrap().clone();
    service["metadata"]["annotations"] = json!({"service.kubernetes.io/topology-mode": "Auto"});
    fake.fixture.put(&key_of("svc/web"), service);
    fake
}

#[test]
fn allocates_zone_hints_by_cpu_or_disables_them() {
    let (a, b) = ("zone=a cpu=4", "zone=b cpu=4");
    let control = "label=node-role.kubernetes.io/control-plane:true";
    for (nodes, pods, expected) in [
        (&[a, b][..], &[0, 1][..], "ab"),
        (&[a, b], &[0, 0, 0, 1], "aabb"),
        (&[a, b], &[0, 0, 0, 0, 1, 1, 1], "aaaabbb"),
        (&[a, b], &[0, 0, 0, 1, 1, 1, 1], "aaabbbb"),
        (&["zone=a cpu=12", b], &[0, 0, 1, 1], "aaba"),
        (&[a, b, control], &[0, 1], "ab"),
        (&[a, b], &[0, 0, 1], "3 ready endpoints are too few"),
        (&[a, b], &[], "0 ready endpoints are too few"),
        (&[a, a], &[0, 1], "fewer than two zones"),
        (&[a, b, "cpu=4"], &[0, 1], "node n2 has no label"),
        (&[a, b, control], &[0, 2], "an endpoint has no zone"),
    ] {
        let (fake, key, observations) =
            (topology_aware_cluster(nodes, pods), key_of("svc/web"), Default::default());
        let now = kactor_protocol::Timestamp::from_seconds(10);
        let ctx = crate::controller::ReconcileContext {
            cache: fake.fixture.cache(),
            key: &key,
            observations: &observations,
            now,
        };
        let plan = EndpointSliceController.reconcile(&ctx, &mut Default::default());
        let mut endpoints = created_bodies(&plan)[0]["endpoints"].as_array().unwrap().clone();
        endpoints.sort_by_key(|it| it["targetRef"]["name"].to_string());
        let zones = endpoints.iter().filter_map(|it| it["hints"]["forZones"][0]["name"].as_str());
        let zones: String = zones.collect();
        match plan.events.first() {
            None => assert_eq!(zones, expected),
            Some(event) => assert!(zones.is_empty() && event.message.contains(expected), "{plan}"),
        }
    }
}

#[test]
fn only_relevant_node_changes_requeue_topology_aware_services() {
    let mut fake = topology_aware_cluster(&["zone=a", "zone=b"], &[0, 1]);
    let mut keys = |pointer: &str, value: &str| {
        let mut node = fake.fixture.body(&key_of("node/n1")).unwrap().clone();
        *node.pointer_mut(pointer).unwrap() = value.into();
        let change = fake.fixture.put(&key_of("node/n1"), node);
        crate::testing::affected_keys(&EndpointSliceController, &change, fake.fixture.cache())
    };
    assert_eq!(keys("/status/conditions/0/lastHeartbeatTime", "1970-01-01T00:01:00Z"), []);
    assert_eq!(keys("/status/allocatable/cpu", "8"), [key_of("svc/web")]);
    assert_eq!(keys("/status/conditions/0/status", "False"), [key_of("svc/web")]);
}

#[test]
fn honors_publish_not_ready_addresses() {
    let plan =
        plan("svc/web headless publish-not-ready port=80 <- subject\npod/a app=web ip=10.0.0.1");
    let [slice] = created_bodies(&plan)[..] else { panic!("{plan}") };
    assert_eq!(slice["endpoints"][0]["conditions"]["ready"], true);
    assert_eq!(slice["metadata"]["labels"]["service.kubernetes.io/headless"], "");
}

#[test]
fn different_named_port_numbers_get_separate_slices() {
    let plan = plan(
        "
svc/web  port=http:80:web        <- subject
pod/a    app=web ip=10.0.0.1 ready port=web:8080
pod/b    app=web ip=10.0.0.2 ready port=web:9090
",
    );
    assert_eq!(created_bodies(&plan).len(), 2);
}

#[test]
fn ignores_services_without_selector() {
    assert!(plan("svc/web no-selector port=80 <- subject").is_empty());
}

#[test]
fn service_without_pods_has_one_empty_slice() {
    let mut fake = FakeCluster::new("svc/web port=80");
    fake.settle(&EndpointSliceController);
    let slices = fake.field("endpointslices", "/endpoints");
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0].1, json!([]));
}

#[test]
fn fills_slices_and_updates_only_one_per_change() {
    let mut fake = FakeCluster::new("svc/web port=80");
    for n in 0..230 {
        fake.fixture.apply_line(&format!("pod/p{n} app=web ip=10.0.{}.{} ready", n / 200, n % 200));
    }
    fake.settle(&EndpointSliceController);
    let sizes = |fake: &FakeCluster| {
        let slices = fake.field("endpointslices", "/endpoints");
        let mut sizes: Vec<_> = slices.iter().map(|it| it.1.as_array().unwrap().len()).collect();
        sizes.sort_unstable();
        sizes
    };
    assert_eq!(sizes(&fake), [30, 100, 100]);
    fake.log.clear();
    fake.fixture.delete(&key_of("pod/p7"));
    fake.reconcile(&EndpointSliceController, &key_of("svc/web"));
    assert_eq!(sizes(&fake), [30, 99, 100]);
    assert_eq!(fake.log.len(), 1);
    assert_eq!(fake.log[0].lines().count(), 1, "{}", fake.log[0]);
}

#[test]
fn pod_change_requeues_selecting_services_if_it_affects_endpoints() {
    let mut fixture = kactor_cache::fixture::parse("svc/web\nsvc/db");
    let mut line = "pod/a app=web".to_owned();
    for (attribute, is_relevant) in [
        ("node=n1", false),
        ("ip=10.0.0.1", true),
        ("phase=Running restarts=1", false),
        ("ready", true),
        ("node=n2", true),
        (".spec.hostname=a", true),
        (".spec.subdomain=web", true),
        ("port=http:80", true),
        ("uid=other", true),
        ("deleting=5", true),
        ("phase=Failed", true),
        ("phase=Running", true),
        ("labels=app:other", true),
    ] {
        line = format!("{line} {attribute}");
        let change = fixture.apply_line(&line);
        let keys = testing::affected_keys(&EndpointSliceController, &change, fixture.cache());
        assert_eq!(keys, Vec::from_iter(is_relevant.then(|| key_of("svc/web"))), "{attribute}");
    }
}

#[test]
fn dual_stack_service_has_slice_per_family() {
    let mut fake = FakeCluster::new(
        r#"
svc/web  port=80 .spec.ipFamilies=["IPv6","IPv4"]
pod/a    app=web ready ip=10.0.0.1 .status.podIPs=[{"ip":"10.0.0.1"},{"ip":"fd00::1"}]
pod/b    app=web ready ip=10.0.0.2
"#,
    );
    let slices = |fake: &mut FakeCluster| {
        fake.settle(&EndpointSliceController);
        let lines = fake.fixture.cache().endpoint_slices().iter().map(|it| {
            let ips = it.endpoints.iter().filter_map(|it| it["addresses"][0].as_str());
            format!("{} {}", it.address_type, ips.collect::<Vec<_>>().join(" "))
        });
        let mut lines: Vec<String> = lines.collect();
        lines.sort();
        lines
    };
    assert_eq!(slices(&mut fake), ["IPv4 10.0.0.1 10.0.0.2", "IPv6 fd00::1"]);
    fake.settle(&crate::endpoints::EndpointsController);
    let addresses = &fake.field("endpoints", "/subsets/0/addresses")[0].1;
    assert!(addresses[0]["ip"] == "fd00::1" && addresses[1].is_null(), "{addresses}");
    fake.set_field(&key_of("svc/web"), "/spec/ipFamilies", json!(["IPv6"]));
    assert_eq!(slices(&mut fake), ["IPv6 fd00::1"]);
}

#[test]
fn replaces_slices_that_the_service_does_not_own() {
    let mut fake = FakeCluster::new("svc/web port=80\npod/a app=web ready ip=10.0.0.1");
    fake.settle(&EndpointSliceController);
    fake.set_field(&key_of("svc/web"), "/metadata/uid", json!("recreated"));
    fake.settle(&EndpointSliceController);
    let owners = fake.field("endpointslices", "/metadata/ownerReferences/0/uid");
    assert_eq!(owners.into_iter().map(|it| it.1).collect::<Vec<_>>(), ["recreated"]);

    let slice = fake.fixture.cache().endpoint_slices().iter().next().unwrap().meta.key.clone();
    fake.set_field(&slice, "/metadata/ownerReferences", json!([]));
    let mut service = fake.fixture.body(&key_of("svc/web")).unwrap().clone();
    service["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:05Z");
    fake.fixture.put(&key_of("svc/web"), service);
    fake.settle(&EndpointSliceController);
    assert!(fake.fixture.body(&slice).is_some(), "an orphaned slice stays");
}
