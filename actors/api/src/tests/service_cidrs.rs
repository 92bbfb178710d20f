//! Tests of IP allocation from additional ServiceCIDRs.

use kactor_json::{Value, json};

use super::fixture::ApiFixture;
use crate::PatchType;

fn service(name: &str, address: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": address, "ports": [{"port": 80}]}})
}

#[tokio::test]
async fn additional_range_is_used_when_full_or_requested() {
    let fixture = ApiFixture::new().await;
    for n in 0..13 {
        fixture.create("services", service(&format!("s{n}"), "")).await.unwrap();
    }
    assert_eq!(fixture.create("services", service("a", "")).await.unwrap_err().code, 500);
    assert_eq!(fixture.create("services", service("a", "10.97.0.1")).await.unwrap_err().code, 422);
    for (name, cidr) in
        [("extra", "10.97.0.0/30"), ("empty", "10.98.0.0/32"), ("ipv6", "fd00::/120")]
    {
        let metadata = json!({"name": name, "finalizers": ["example.com/hold"]});
        let range = json!({"metadata": metadata, "spec": {"cidrs": [cidr]}});
        fixture.create("servicecidrs", range).await.unwrap();
    }
    fixture.create("services", service("a", "10.97.0.2")).await.unwrap();
    let allocated = fixture.create("services", service("b", "")).await.unwrap();
    assert_eq!(allocated["spec"]["clusterIP"], "10.97.0.1");
    assert_eq!(fixture.create("services", service("c", "")).await.unwrap_err().code, 500);

    fixture.delete("servicecidrs/extra", json!({})).await.unwrap();
    fixture.delete("services/b", json!({})).await.unwrap();
    assert_eq!(fixture.create("services", service("c", "")).await.unwrap_err().code, 500);
    let patch = json!({"spec": {"selector": {"a": "b"}}});
    let patched = fixture.patch("services/a", PatchType::Merge, patch).await.unwrap();
    assert_eq!(patched["spec"]["clusterIP"], "10.97.0.2");
}
