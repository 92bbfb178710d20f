//! Services and the objects of cluster DNS.

use kactor_api::{Operation, Status};
use kactor_protocol::node::SERVES_DNS_LABEL;
use serde_json::{Value, json};

use crate::fixture::{block_on, items};

#[test]
fn creates_and_recreates_cluster_dns_objects() {
    block_on(async |cluster| {
        cluster.start_all();
        let has_address = |it: &Result<Value, Status>| {
            it.as_ref().is_ok_and(|it| it["spec"]["clusterIP"] == "10.96.0.10")
        };
        let path = "services/kube-system/kube-dns";
        let uid = cluster.wait_until(path, has_address).await["metadata"]["uid"].clone();
        let slice = "endpointslices/kube-system/kube-dns";
        cluster.wait_until(slice, Result::is_ok).await;
        cluster.wait_until("endpoints/kube-system/kube-dns", Result::is_ok).await;
        cluster.request(Operation::Delete, path, None).await.unwrap();
        let is_new = |it: &Result<Value, Status>| {
            has_address(it) && it.as_ref().is_ok_and(|it| it["metadata"]["uid"] != uid)
        };
        cluster.wait_until(path, is_new).await;
        cluster.request(Operation::Delete, slice, None).await.unwrap();
        let created = cluster.wait_until(slice, Result::is_ok).await;
        assert_eq!(created["endpoints"], json!([]), "no node serves DNS yet");
        let labels = json!({SERVES_DNS_LABEL: "true"});
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": labels}});
        cluster.create("nodes", node).await;
        let has_endpoint = |it: &Result<Value, Status>| {
            let address = |it: &Value| it["endpoints"][0]["addresses"] == json!(["10.96.0.10"]);
            it.as_ref().is_ok_and(address)
        };
        cluster.wait_until(slice, has_endpoint).await;
    });
}

#[test]
fn rejects_service_with_unavailable_ip_family() {
    block_on(async |cluster| {
        let both_families = json!(["IPv4", "IPv6"]);
        for (index, (mut spec, failure)) in [
            (json!({"ipFamilyPolicy": "PreferDualStack"}), None),
            (json!({"clusterIP": "None", "ipFamilies": both_families}), None),
            (json!({"ipFamilyPolicy": "RequireDualStack"}), Some("not configured for dual-stack")),
            (json!({"ipFamilies": ["IPv6"]}), Some(r#"ipFamilies[0]: Invalid value: "IPv6""#)),
            (
                json!({"clusterIP": "None", "selector": {"a": "b"}, "ipFamilies": both_families}),
                Some("ipFamilies[1]"),
            ),
        ]
        .into_iter()
        .enumerate()
        {
            spec["ports"] = json!([{"port": 80}]);
            let body = json!({"metadata": {"name": format!("s{index}")}, "spec": spec});
            let created = cluster.request(Operation::Create, "services/default", Some(body)).await;
            match (created, failure) {
                (Ok(_), None) => {}
                (Err(it), Some(message)) if it.code == 422 && it.to_string().contains(message) => {}
                other => panic!("{index}: {other:?}"),
            }
        }
        let path = "services/default/s0";
        let mut stored = cluster.request(Operation::Get, path, None).await.unwrap();
        stored["spec"]["ipFamilyPolicy"] = json!("RequireDualStack");
        assert_eq!(
            cluster.request(Operation::Update, path, Some(stored)).await.unwrap_err().code,
            422
        );
    });
}

#[test]
fn valid_kube_dns_config_reaches_service() {
    block_on(async |cluster| {
        cluster.start_all();
        let (service, map) = ("services/kube-system/kube-dns", "configmaps/kube-system/kube-dns");
        let body =
            |it: &str| json!({"metadata": {"name": "kube-dns"}, "data": {"stubDomains": it}});
        let wait_for_annotation = async |text: Option<&str>| {
            let has_annotation =
                |it: &Value| it["metadata"]["annotations"]["kactor.dev/nameservers"] == json!(text);
            cluster.wait_until(service, |it| it.as_ref().is_ok_and(has_annotation)).await
        };
        let change =
            async |it| cluster.request(Operation::Update, map, Some(body(it))).await.unwrap();
        cluster.create("configmaps/kube-system", body(r#"{"a.example": ["192.0.2.1"]}"#)).await;
        wait_for_annotation(Some(r#"{"a.example":["192.0.2.1:53"]}"#)).await;
        change(r#"{"b.example": ["192.0.2.2"]}"#).await;
        let second = Some(r#"{"b.example":["192.0.2.2:53"]}"#);
        wait_for_annotation(second).await;
        cluster.request(Operation::Delete, service, None).await.unwrap();
        wait_for_annotation(second).await;
        change(r#"{"c.example": ["invalid"]}"#).await;
        let is_reported = |it: &Value| {
            it["involvedObject"]["kind"] == "ConfigMap" && it["reason"] == "InvalidConfiguration"
        };
        cluster.wait_until("events/kube-system", |it| items(it).iter().any(is_reported)).await;
        wait_for_annotation(second).await;
        cluster.request(Operation::Delete, map, None).await.unwrap();
        wait_for_annotation(None).await;
    });
}
