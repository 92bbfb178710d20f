//! Tests of IP family selection and IP allocation in a dual-stack cluster.

use kactor_json::{Value, json};
use kactor_objects::json;
use kactor_objects::status::Status;

use super::fixture::{ApiFixture, item_names};
use crate::PatchType;

const SERVICE_CIDRS: &str = "10.96.0.0/24,fd00:96::/64";
const PREFER: &str = "PreferDualStack";
const REQUIRE: &str = "RequireDualStack";

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Returns the policy, the families and the addresses' families (`PreferDualStack IPv4,IPv6 4,6`), or the error.
fn summary(outcome: &Result<Value, Status>) -> String {
    let spec = match outcome {
        Ok(it) => &it["spec"],
        Err(it) => return format!("{} {}", it.code, it.message),
    };
    assert_eq!(spec["clusterIP"], spec["clusterIPs"][0], "{spec}");
    let strings = |field| json::list(spec, field).iter().filter_map(Value::as_str);
    let family = |it| match it {
        "None" => "None",
        _ if str::starts_with(it, "fd00:96::") => "6",
        _ if str::starts_with(it, "10.96.0.") => "4",
        _ => it,
    };
    let addresses: Vec<&str> = strings("clusterIPs").map(family).collect();
    let families: Vec<&str> = strings("ipFamilies").collect();
    format!("{} {} {}", json::text(spec, "ipFamilyPolicy"), families.join(","), addresses.join(","))
}

#[track_caller]
fn assert_summary(outcome: &Result<Value, Status>, expected: &str) {
    let actual = summary(outcome);
    let is_expected_error = actual.starts_with("422 ") && actual.contains(expected);
    assert!(actual == expected || is_expected_error, "{actual}\nis not\n{expected}");
}

#[tokio::test]
async fn new_service_gets_families_by_policy() {
    let fixture = ApiFixture::with_service_cidr(SERVICE_CIDRS).await;
    let (both, app) = (json!(["IPv4", "IPv6"]), json!({"app": "a"}));
    let with_cluster_ips = |first: &str, second: &str, policy: &str| json!({"clusterIP": first, "clusterIPs": [first, second], "ipFamilyPolicy": policy});
    let cases = [
        (json!({}), "SingleStack IPv4 4"),
        (json!({"ipFamilies": ["IPv6"]}), "SingleStack IPv6 6"),
        (json!({"clusterIP": "fd00:96::5"}), "SingleStack IPv6 6"),
        (json!({"ipFamilyPolicy": PREFER}), "PreferDualStack IPv4,IPv6 4,6"),
        (
            json!({"ipFamilyPolicy": REQUIRE, "ipFamilies": ["IPv6"]}),
            "RequireDualStack IPv6,IPv4 6,4",
        ),
        (with_cluster_ips("fd00:96::6", "10.96.0.6", PREFER), "PreferDualStack IPv6,IPv4 6,4"),
        (json!({"clusterIP": "None", "selector": app}), "SingleStack IPv4 None"),
        (
            json!({"clusterIP": "None", "selector": app, "ipFamilyPolicy": PREFER}),
            "PreferDualStack IPv4,IPv6 None",
        ),
        (json!({"clusterIP": "None"}), "RequireDualStack IPv4,IPv6 None"),
        (json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), "RequireDualStack IPv6,IPv4 None"),
        (json!({"clusterIP": "None", "ipFamilyPolicy": "SingleStack"}), "SingleStack IPv4 None"),
        (json!({"ipFamilies": both}), "when multiple IP families are specified"),
        (
            with_cluster_ips("10.96.0.7", "fd00:96::7", "SingleStack"),
            "when multiple cluster IPs are specified",
        ),
        (
            with_cluster_ips("10.96.0.7", "10.96.0.8", REQUIRE),
            "no more than one IP for each IP family",
        ),
        (
            with_cluster_ips("10.96.0.7", "x", REQUIRE),
            "clusterIPs[1]: Invalid value: \"x\": must be a valid IP",
        ),
        (
            with_cluster_ips("10.96.0.7", "fd00:96:0::5", REQUIRE),
            "provided IP is already allocated",
        ),
        (
            with_cluster_ips("10.96.0.7", "fd00:97::5", REQUIRE),
            "The range of valid IPs is fd00:96::/64",
        ),
        (
            json!({"clusterIP": "10.96.0.7", "ipFamilies": ["IPv6"]}),
            "expected an IPv6 value as indicated by `ipFamilies[0]`",
        ),
        (with_cluster_ips("10.96.0.7", "fd00:96::7", REQUIRE), "RequireDualStack IPv4,IPv6 4,6"),
    ];
    for (nth, (spec, expected)) in cases.into_iter().enumerate() {
        assert_summary(
            &fixture.create("services", service(&format!("s{nth}"), spec)).await,
            expected,
        );
    }
}

#[tokio::test]
async fn policy_adds_and_removes_secondary_address() {
    let fixture = ApiFixture::with_service_cidr(SERVICE_CIDRS).await;
    let range = fixture.get("servicecidrs/kubernetes").await.unwrap();
    assert_eq!(range["spec"]["cidrs"], json!(["10.96.0.0/24", "fd00:96::/64"]));
    assert_eq!(range["status"]["conditions"][0]["status"], "True");
    fixture.create("services", service("a", json!({"clusterIP": "10.96.0.9"}))).await.unwrap();
    let both = json!(["10.96.0.9", "fd00:96::9"]);
    for (spec, expected) in [
        (json!({"ipFamilies": ["IPv4", "IPv6"]}), "when multiple IP families are specified"),
        (
            json!({"ipFamilies": ["IPv6", "IPv4"], "ipFamilyPolicy": PREFER}),
            "may not change once set",
        ),
        (json!({"ipFamilyPolicy": PREFER}), "PreferDualStack IPv4,IPv6 4,6"),
        (
            json!({"ipFamilies": ["IPv4"]}),
            "must be 'SingleStack' to release the secondary IP family",
        ),
        (json!({"clusterIPs": ["10.96.0.9"]}), "to release the secondary cluster IP"),
        (json!({"clusterIPs": both}), "may not change once set"),
        (json!({"ipFamilyPolicy": "SingleStack"}), "SingleStack IPv4 4"),
        (json!({"ipFamilyPolicy": REQUIRE, "clusterIPs": both}), "RequireDualStack IPv4,IPv6 4,6"),
        (json!({"type": "ExternalName", "externalName": "a.example"}), "  "),
        (
            json!({"type": "ClusterIP", "externalName": null, "ipFamilies": ["IPv6"]}),
            "SingleStack IPv6 6",
        ),
        (json!({"ipFamilyPolicy": PREFER}), "PreferDualStack IPv6,IPv4 6,4"),
    ] {
        assert_summary(
            &fixture.patch("services/a", PatchType::Merge, json!({"spec": spec})).await,
            expected,
        );
        let stored = fixture.get("services/a").await.unwrap();
        let mut expected_ips = vec!["10.96.0.1"];
        expected_ips
            .extend(json::list(&stored, "spec.clusterIPs").iter().filter_map(Value::as_str));
        expected_ips.sort_unstable();
        assert_eq!(
            item_names(&fixture.list("ipaddresses", |_| {}).await.unwrap()),
            expected_ips,
            "{spec}"
        );
    }
    let before = fixture.get("services/a").await.unwrap();
    let replaced = fixture.update("services/a", service("a", json!({}))).await.unwrap();
    assert_eq!(replaced["spec"], before["spec"], "omitted fields are preserved");
    let address = format!("ipaddresses/{}", json::text(&before, "spec.clusterIP"));
    let labels = fixture.get(&address).await.unwrap()["metadata"]["labels"].clone();
    assert_eq!(labels["ipaddress.kubernetes.io/ip-family"], "IPv6");
    fixture.delete("services/a", json!({})).await.unwrap();
    fixture
        .create("services", service("b", before["spec"].clone()))
        .await
        .expect("both addresses were released");
}

#[tokio::test]
async fn exhausted_ipv6_range_fails_without_allocating_ipv4() {
    let fixture = ApiFixture::with_service_cidr("10.96.0.0/24,fd00:96::/124").await;
    let create = async |nth: usize| {
        let body = service(&format!("s{nth}"), json!({"ipFamilyPolicy": REQUIRE}));
        fixture.create("services", body).await
    };
    // Of the 15 addresses, the first is allocated only on explicit request.
    for nth in 0..14 {
        create(nth).await.unwrap();
    }
    let before = fixture.api.store().revision();
    let full = create(14).await.unwrap_err();
    assert!(full.message.contains("range fd00:96::/124 is full"), "{full}");
    assert_eq!(fixture.api.store().revision(), before);
}

#[tokio::test]
async fn legacy_ipv6_first_service_keeps_single_address() {
    let fixture = ApiFixture::new().await;
    let mut old = fixture.create("services", service("early", json!({}))).await.unwrap();
    json::set(&mut old, "spec.ipFamilyPolicy", PREFER);
    json::set(&mut old, "spec.ipFamilies", vec!["IPv6", "IPv4"]);
    let kind =
        fixture.api.resolve_kind(&fixture.resource("services"), fixture.deadline()).await.unwrap();
    let mut new = old.clone();
    crate::allocate::allocate_service(
        &fixture.api.admission_deps().allocator,
        &kind,
        Some(&old),
        &mut new,
    )
    .unwrap();
    assert_eq!(new, old);
}
