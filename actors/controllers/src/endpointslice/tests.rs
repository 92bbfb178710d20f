//! Tables: which endpoints a Service has, and which slices change for one Pod.

use kactor_view::fixture::key_of;
use serde_json::{Value, json};

use super::EndpointSliceController;
use crate::controller::Controller;
use crate::plan::{Plan, Request};
use crate::testing::{self, Life};

fn plan(cluster: &str) -> Plan {
    testing::plan(&EndpointSliceController, cluster, 10)
}

fn created(plan: &Plan) -> Vec<&Value> {
    let body = |it: &'_ crate::plan::Effect| match &it.request {
        Request::Create { .. } => true,
        other => panic!("not a create: {other:?}"),
    };
    plan.effects
        .iter()
        .filter(|it| body(it))
        .map(|it| match &it.request {
            Request::Create { body } => body,
            _ => unreachable!(),
        })
        .collect()
}

#[test]
fn endpoints_say_ready_serving_and_terminating() {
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
    let [slice] = created(&plan)[..] else { panic!("{plan}") };
    let seen: Vec<_> = slice["endpoints"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| {
            let told = ["ready", "serving", "terminating"].map(|at| it["conditions"][at] == true);
            (it["addresses"][0].as_str().unwrap(), told)
        })
        .collect();
    assert_eq!(
        seen,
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
fn endpoints_are_meant_for_their_surroundings_where_the_service_prefers_those() {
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
        let [slice] = created(&plan)[..] else { panic!("{plan}") };
        assert_eq!(slice["endpoints"][0]["hints"], expected, "{distribution}");
        assert_eq!(slice["endpoints"][1]["hints"], Value::Null, "it is not ready");
    }
}

/// Nodes `n0`, `n1`, … in these words, a ready pod on each node that is named, and a Service that wants zones.
fn by_zones(nodes: &[&str], pods: &[usize]) -> Life {
    let mut text = "svc/web port=80 .spec.trafficDistribution=\"PreferSameNode\"\n".to_owned();
    text.extend(nodes.iter().enumerate().map(|(nth, it)| format!("node/n{nth} ready=True {it}\n")));
    let pod = |(nth, node)| format!("pod/p{nth} app=web ip=10.0.0.{nth} ready node=n{node}\n");
    text.extend(pods.iter().enumerate().map(pod));
    let mut life = Life::new(&text);
    let mut service = life.world.body(&key_of("svc/web")).unwrap().clone();
    service["metadata"]["annotations"] = json!({"service.kubernetes.io/topology-mode": "Auto"});
    life.world.put(&key_of("svc/web"), service);
    life
}

#[test]
fn each_zone_gets_endpoints_by_its_processors_or_none_does() {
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
        (&[a, b, control], &[0, 2], "an endpoint is in no zone"),
    ] {
        let (life, key, facts) = (by_zones(nodes, pods), key_of("svc/web"), Default::default());
        let now = kactor_protocol::Timestamp::from_seconds(10);
        let pass =
            crate::controller::Pass { view: life.world.view(), key: &key, facts: &facts, now };
        let plan = EndpointSliceController.reconcile(&pass, &mut Default::default());
        let mut endpoints = created(&plan)[0]["endpoints"].as_array().unwrap().clone();
        endpoints.sort_by_key(|it| it["targetRef"]["name"].to_string());
        let zones = endpoints.iter().filter_map(|it| it["hints"]["forZones"][0]["name"].as_str());
        let zones: String = zones.collect();
        match plan.notes.first() {
            None => assert_eq!(zones, expected),
            Some(note) => assert!(zones.is_empty() && note.message.contains(expected), "{plan}"),
        }
    }
}

#[test]
fn a_node_wakes_services_that_want_zones_only_when_it_counts_otherwise() {
    let mut life = by_zones(&["zone=a", "zone=b"], &[0, 1]);
    let mut woken = |pointer: &str, value: &str| {
        let mut node = life.world.body(&key_of("node/n1")).unwrap().clone();
        *node.pointer_mut(pointer).unwrap() = value.into();
        let changed = life.world.put(&key_of("node/n1"), node);
        EndpointSliceController.wakes(&changed, life.world.view())
    };
    assert_eq!(woken("/status/conditions/0/lastHeartbeatTime", "1970-01-01T00:01:00Z"), []);
    assert_eq!(woken("/status/allocatable/cpu", "8"), [key_of("svc/web")]);
    assert_eq!(woken("/status/conditions/0/status", "False"), [key_of("svc/web")]);
}

#[test]
fn unready_addresses_are_published_on_demand() {
    let plan = plan("svc/web headless notready port=80 <- subject\npod/a app=web ip=10.0.0.1");
    let [slice] = created(&plan)[..] else { panic!("{plan}") };
    assert_eq!(slice["endpoints"][0]["conditions"]["ready"], true);
    assert_eq!(slice["metadata"]["labels"]["service.kubernetes.io/headless"], "");
}

#[test]
fn pods_with_other_numbers_for_a_named_port_get_slices_of_their_own() {
    let plan = plan(
        "
svc/web  port=http:80:web        <- subject
pod/a    app=web ip=10.0.0.1 ready port=web:8080
pod/b    app=web ip=10.0.0.2 ready port=web:9090
",
    );
    assert_eq!(created(&plan).len(), 2);
}

#[test]
fn services_without_a_selector_are_left_alone() {
    assert!(plan("svc/web bare port=80 <- subject").is_empty());
}

#[test]
fn a_service_nobody_serves_has_one_empty_slice() {
    let mut life = Life::new("svc/web port=80");
    life.settle(&EndpointSliceController);
    let slices = life.field("endpointslices", "/endpoints");
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0].1, json!([]));
}

#[test]
fn many_pods_fill_slices_and_one_change_touches_one() {
    let mut life = Life::new("svc/web port=80");
    for n in 0..230 {
        life.world.line(&format!("pod/p{n} app=web ip=10.0.{}.{} ready", n / 200, n % 200));
    }
    life.settle(&EndpointSliceController);
    let sizes = |life: &Life| {
        let all = life.field("endpointslices", "/endpoints");
        let mut sizes: Vec<_> = all.iter().map(|it| it.1.as_array().unwrap().len()).collect();
        sizes.sort_unstable();
        sizes
    };
    assert_eq!(sizes(&life), [30, 100, 100]);
    life.log.clear();
    life.world.delete(&key_of("pod/p7"));
    life.pass(&EndpointSliceController, &key_of("svc/web"));
    assert_eq!(sizes(&life), [30, 99, 100]);
    assert_eq!(life.log.len(), 1);
    assert_eq!(life.log[0].lines().count(), 1, "{}", life.log[0]);
}

#[test]
fn a_pod_wakes_the_services_that_select_it() {
    let mut world = kactor_view::fixture::parse("svc/web\nsvc/db");
    let changed = world.line("pod/a app=web");
    assert_eq!(EndpointSliceController.wakes(&changed, world.view()), [key_of("svc/web")]);
}

#[test]
fn each_family_of_a_service_has_its_slice_and_endpoints_have_the_first() {
    let mut life = Life::new(
        r#"
svc/web  port=80 .spec.ipFamilies=["IPv6","IPv4"]
pod/a    app=web ready ip=10.0.0.1 .status.podIPs=[{"ip":"10.0.0.1"},{"ip":"fd00::1"}]
pod/b    app=web ready ip=10.0.0.2
"#,
    );
    let slices = |life: &mut Life| {
        life.settle(&EndpointSliceController);
        let all = life.world.view().endpoint_slices().iter().map(|it| {
            let ips = it.endpoints.iter().filter_map(|it| it["addresses"][0].as_str());
            format!("{} {}", it.address_type, ips.collect::<Vec<_>>().join(" "))
        });
        let mut all: Vec<String> = all.collect();
        all.sort();
        all
    };
    assert_eq!(slices(&mut life), ["IPv4 10.0.0.1 10.0.0.2", "IPv6 fd00::1"]);
    life.settle(&crate::endpoints::EndpointsController);
    let addresses = &life.field("endpoints", "/subsets/0/addresses")[0].1;
    assert!(addresses[0]["ip"] == "fd00::1" && addresses[1].is_null(), "{addresses}");
    life.change(&key_of("svc/web"), "/spec/ipFamilies", json!(["IPv6"]));
    assert_eq!(slices(&mut life), ["IPv6 fd00::1"]);
}
