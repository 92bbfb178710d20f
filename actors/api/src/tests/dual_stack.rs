//! Services of a cluster with IPv4 and IPv6: which families they get, and that each address is given out once.

use kactor_objects::status::Status;
use kactor_objects::tree;
use serde_json::{Value, json};

use super::world::{World, names};
use crate::PatchType;

const NETWORKS: &str = "10.96.0.0/24,fd00:96::/64";
const PREFER: &str = "PreferDualStack";
const REQUIRE: &str = "RequireDualStack";

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

/// `PreferDualStack IPv4,IPv6 4,6`: policy, families, and those of the addresses. Or the refusal.
fn shown(outcome: &Result<Value, Status>) -> String {
    let spec = match outcome {
        Ok(it) => &it["spec"],
        Err(it) => return format!("{} {}", it.code, it.message),
    };
    assert_eq!(spec["clusterIP"], spec["clusterIPs"][0], "{spec}");
    let texts = |field| tree::list(spec, field).iter().filter_map(Value::as_str);
    let family = |it| match it {
        "None" => "None",
        _ if str::starts_with(it, "fd00:96::") => "6",
        _ if str::starts_with(it, "10.96.0.") => "4",
        _ => it,
    };
    let addresses: Vec<&str> = texts("clusterIPs").map(family).collect();
    let families: Vec<&str> = texts("ipFamilies").collect();
    format!("{} {} {}", tree::text(spec, "ipFamilyPolicy"), families.join(","), addresses.join(","))
}

#[track_caller]
fn check(outcome: &Result<Value, Status>, expected: &str) {
    let shown = shown(outcome);
    let is_refused_so = shown.starts_with("422 ") && shown.contains(expected);
    assert!(shown == expected || is_refused_so, "{shown}\nis not\n{expected}");
}

#[tokio::test]
async fn a_new_service_gets_the_families_of_its_policy_in_its_order() {
    let world = World::with_services(NETWORKS).await;
    let (both, app) = (json!(["IPv4", "IPv6"]), json!({"app": "a"}));
    let named = |first: &str, second: &str, policy: &str| json!({"clusterIP": first, "clusterIPs": [first, second], "ipFamilyPolicy": policy});
    let cases = [
        (json!({}), "SingleStack IPv4 4"),
        (json!({"ipFamilies": ["IPv6"]}), "SingleStack IPv6 6"),
        (json!({"clusterIP": "fd00:96::5"}), "SingleStack IPv6 6"),
        (json!({"ipFamilyPolicy": PREFER}), "PreferDualStack IPv4,IPv6 4,6"),
        (
            json!({"ipFamilyPolicy": REQUIRE, "ipFamilies": ["IPv6"]}),
            "RequireDualStack IPv6,IPv4 6,4",
        ),
        (named("fd00:96::6", "10.96.0.6", PREFER), "PreferDualStack IPv6,IPv4 6,4"),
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
            named("10.96.0.7", "fd00:96::7", "SingleStack"),
            "when multiple cluster IPs are specified",
        ),
        (named("10.96.0.7", "10.96.0.8", REQUIRE), "no more than one IP for each IP family"),
        (
            named("10.96.0.7", "x", REQUIRE),
            "clusterIPs[1]: Invalid value: \"x\": must be a valid IP",
        ),
        (named("10.96.0.7", "fd00:96:0::5", REQUIRE), "provided IP is already allocated"),
        (named("10.96.0.7", "fd00:97::5", REQUIRE), "The range of valid IPs is fd00:96::/64"),
        (
            json!({"clusterIP": "10.96.0.7", "ipFamilies": ["IPv6"]}),
            "expected an IPv6 value as indicated by `ipFamilies[0]`",
        ),
        (named("10.96.0.7", "fd00:96::7", REQUIRE), "RequireDualStack IPv4,IPv6 4,6"),
    ];
    for (nth, (spec, expected)) in cases.into_iter().enumerate() {
        check(&world.create("services", service(&format!("s{nth}"), spec)).await, expected);
    }
}

#[tokio::test]
async fn the_second_address_comes_and_goes_with_the_policy_and_the_first_stays() {
    let world = World::with_services(NETWORKS).await;
    let range = world.get("servicecidrs/kubernetes").await.unwrap();
    assert_eq!(range["spec"]["cidrs"], json!(["10.96.0.0/24", "fd00:96::/64"]));
    assert_eq!(range["status"]["conditions"][0]["status"], "True");
    world.create("services", service("a", json!({"clusterIP": "10.96.0.9"}))).await.unwrap();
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
        check(&world.patch("services/a", PatchType::Merge, json!({"spec": spec})).await, expected);
        let stored = world.get("services/a").await.unwrap();
        let mut has = vec!["10.96.0.1"];
        has.extend(tree::list(&stored, "spec.clusterIPs").iter().filter_map(Value::as_str));
        has.sort_unstable();
        assert_eq!(names(&world.list("ipaddresses", |_| {}).await.unwrap()), has, "{spec}");
    }
    let before = world.get("services/a").await.unwrap();
    let replaced = world.update("services/a", service("a", json!({}))).await.unwrap();
    assert_eq!(replaced["spec"], before["spec"], "what is left out stays");
    let address = format!("ipaddresses/{}", tree::text(&before, "spec.clusterIP"));
    let labels = world.get(&address).await.unwrap()["metadata"]["labels"].clone();
    assert_eq!(labels["ipaddress.kubernetes.io/ip-family"], "IPv6");
    world.delete("services/a", json!({})).await.unwrap();
    world.create("services", service("b", before["spec"].clone())).await.expect("both are free");
}

#[tokio::test]
async fn a_service_that_finds_one_family_full_takes_nothing_of_the_other() {
    let world = World::with_services("10.96.0.0/24,fd00:96::/124").await;
    let make = async |nth: usize| {
        let body = service(&format!("s{nth}"), json!({"ipFamilyPolicy": REQUIRE}));
        world.create("services", body).await
    };
    // Of 15 addresses the first is given only to who names it.
    for nth in 0..14 {
        make(nth).await.unwrap();
    }
    let before = world.api.store().revision();
    let full = make(14).await.unwrap_err();
    assert!(full.message.contains("range fd00:96::/124 is full"), "{full}");
    assert_eq!(world.api.store().revision(), before);
}

#[tokio::test]
async fn a_service_that_an_early_release_stored_with_ipv6_first_keeps_its_one_address() {
    let world = World::new().await;
    let mut old = world.create("services", service("early", json!({}))).await.unwrap();
    tree::put(&mut old, "spec.ipFamilyPolicy", PREFER);
    tree::put(&mut old, "spec.ipFamilies", vec!["IPv6", "IPv4"]);
    let kind = world.api.kind_of(&world.resource("services"), world.deadline()).await.unwrap();
    let mut new = old.clone();
    crate::allocate::service(&world.api, &kind, Some(&old), &mut new).unwrap();
    assert_eq!(new, old);
}
