//! Tests with load balancers and nodes that are not kactor's.

use super::*;

fn finalizers(fake: &FakeCluster) -> Value {
    fake.field("services", "/metadata/finalizers")[0].1.clone()
}

#[test]
fn leaves_another_controllers_load_balancer_on_a_node_address_alone() {
    let service = format!(
        r#"svc/a .spec.type=LoadBalancer .metadata.finalizers=["{LOAD_BALANCER_FINALIZER}"] .status.loadBalancer={{"ingress":[{{"ip":"192.0.2.1"}}]}}"#
    );
    let copied = json!({OWNER_ANNOTATION: "other-uid/192.0.2.1"});
    for service in [format!("{service} .metadata.annotations={copied}"), service] {
        let fake = settled_cluster(EXTERNAL_CONTROLLER, &service);
        assert_eq!(assignments(&fake), "a 192.0.2.1");
        assert_eq!(finalizers(&fake), json!([LOAD_BALANCER_FINALIZER]));
    }
}

#[test]
fn gives_up_a_service_whose_status_another_controller_has_written() {
    let mut fake = settled_cluster("192.0.2.65", "svc/a .spec.type=LoadBalancer");
    let annotations = json!({POOL_ANNOTATION: EXTERNAL_CONTROLLER});
    fake.set_field(&singleton_key(), "/metadata/annotations", annotations);
    let status = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.7"}]}});
    fake.set_field(&key_of("svc/a"), "/status", status);
    fake.settle(&LoadBalancerController);
    assert_eq!(assignments(&fake), "a 198.51.100.7", "no node announces the other address");
    assert_eq!(finalizers(&fake), json!([LOAD_BALANCER_FINALIZER]));
}

/// A Service on the nodes' addresses, as 0.3.0 stores it.
fn released_service() -> String {
    let ingress = ["192.0.2.1", "192.0.2.2"].map(|it| json!({"ip": it, "ipMode": "VIP"}));
    format!(
        r#"svc/a .spec.type=LoadBalancer port=80 .metadata.finalizers=["{LOAD_BALANCER_FINALIZER}"] .metadata.annotations={} .status={}"#,
        json!({"kactor.dev/load-balancer-assigned": "uid-svc-a/192.0.2.1,192.0.2.2", "own": "1"}),
        json!({"loadBalancer": {"ingress": ingress}, "conditions": [{"type": "Other", "status": "True"}]}),
    )
}

#[test]
fn moves_the_record_of_0_3_into_the_status_and_keeps_the_addresses() {
    let fake = settled_cluster("", &released_service());
    assert_eq!(assignments(&fake), "a 192.0.2.1+192.0.2.2");
    assert_eq!(fake.field("services", "/metadata/annotations")[0].1, json!({"own": "1"}));
    let mut conditions = fake.field("services", "/status/conditions")[0].1.clone();
    assert!(conditions[1].as_object_mut().unwrap().remove("lastTransitionTime").is_some());
    // Later versions must read this form.
    let record = json!({
        "type": "kactor.dev/LoadBalancerAssigned", "status": "True", "reason": "Assigned",
        "message": "kactor assigned 192.0.2.1, 192.0.2.2",
    });
    assert_eq!(conditions, json!([{"type": "Other", "status": "True"}, record]));
}

#[test]
fn hands_over_a_load_balancer_with_either_form_of_the_record() {
    for first_pool in ["", EXTERNAL_CONTROLLER] {
        let mut fake = settled_cluster(first_pool, &released_service());
        let annotations = json!({POOL_ANNOTATION: EXTERNAL_CONTROLLER});
        fake.set_field(&singleton_key(), "/metadata/annotations", annotations);
        fake.settle(&LoadBalancerController);
        assert_eq!(assignments(&fake), "a -");
        let conditions = &fake.field("services", "/status/conditions")[0].1;
        assert_eq!(*conditions, json!([{"type": "Other", "status": "True"}]));
    }
}

#[test]
fn removes_the_condition_that_0_3_left_on_a_service_of_another_type() {
    let conditions = json!([{"type": OWNER_CONDITION, "status": "True"}]);
    let fake = settled_cluster("", &format!("svc/a .status.conditions={conditions}"));
    assert!(fake.fixture.cache().service_conditions(&key_of("svc/a")).is_empty());
}

#[test]
fn only_kactor_hosts_serve_load_balancers() {
    const OTHER: &str = r#"node/a-virtual ready=True .status.nodeInfo.kubeletVersion=v1.34.3 .status.addresses=[{"type":"InternalIP","address":"192.0.2.9"}]"#;
    let announced = json!({ANNOUNCED_BY_ANNOTATION: "a-virtual"});
    let service = format!("svc/a .spec.type=LoadBalancer .metadata.annotations={announced}");
    for (pool, policy, expected) in [
        ("192.0.2.65", "Cluster", "a 192.0.2.65 by n1"),
        ("192.0.2.65", "Local", "a 192.0.2.65"),
        ("", "Cluster", "a 192.0.2.1+192.0.2.2"),
    ] {
        let objects = format!("{OTHER}\n{service} .spec.externalTrafficPolicy={policy}");
        assert_eq!(assignments(&settled_cluster(pool, &objects)), expected);
    }
}
