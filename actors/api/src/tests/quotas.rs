//! Tests of ResourceQuota enforcement, including concurrent writes.

use kactor_json::{Value, json};
use kactor_objects::status::Status;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};

use super::fixture::{ApiFixture, config_map, pod};

/// Requests a recount, as the quota controller does.
async fn recount(fixture: &ApiFixture) -> Value {
    let mut it = fixture.get("resourcequotas/q").await.unwrap();
    it["status"] = Value::Null;
    it["metadata"]["resourceVersion"] = Value::Null;
    fixture.update("resourcequotas/q/status", it).await.unwrap()
}

async fn create_quota(fixture: &ApiFixture, hard: Value) -> Value {
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    fixture.create("resourcequotas", quota).await.unwrap();
    recount(fixture).await
}

async fn quota_used(fixture: &ApiFixture) -> Value {
    fixture.get("resourcequotas/q").await.unwrap()["status"]["used"].clone()
}

#[track_caller]
fn assert_forbidden(outcome: Result<Value, Status>, expected: &str) {
    let status = outcome.unwrap_err();
    assert_eq!(status.code, 403, "{status}");
    assert!(status.message.ends_with(&format!(" is forbidden: {expected}")), "{status}");
}

#[tokio::test]
async fn concurrent_creates_fill_quota_exactly() {
    let fixture = ApiFixture::new().await;
    fixture.create("pods", pod("before")).await.unwrap();
    let quota = create_quota(&fixture, json!({"pods": "30", "count/pods": "100"})).await;
    assert_eq!(quota["status"]["used"], json!({"count/pods": "1", "pods": "1"}));

    let names: Vec<String> = (0..40).map(|it| format!("p{it}")).collect();
    let creates = names.iter().map(|it| fixture.create("pods", pod(it)));
    let outcomes = futures::future::join_all(creates).await;
    assert_eq!(outcomes.iter().filter(|it| it.is_ok()).count(), 29);
    let expected = "exceeded quota: q, requested: pods=1, used: pods=30, limited: pods=30";
    outcomes.into_iter().filter(Result::is_err).for_each(|it| assert_forbidden(it, expected));
    assert_eq!(quota_used(&fixture).await, json!({"count/pods": "30", "pods": "30"}));

    let mut succeeded = fixture.get("pods/before").await.unwrap();
    succeeded["status"]["phase"] = json!("Succeeded");
    fixture.update("pods/before/status", succeeded).await.unwrap();
    assert_eq!(quota_used(&fixture).await, json!({"count/pods": "30", "pods": "29"}));
    fixture.delete("pods/before", json!({})).await.unwrap();
    assert_eq!(quota_used(&fixture).await, json!({"count/pods": "29", "pods": "29"}));
    fixture.create("pods", pod("after")).await.unwrap();
    assert_eq!(
        recount(&fixture).await["status"]["used"],
        json!({"count/pods": "30", "pods": "30"})
    );
}

#[tokio::test]
async fn resources_in_pod_status_are_charged_but_never_rejected() {
    let fixture = ApiFixture::new().await;
    create_quota(&fixture, json!({"requests.cpu": "1"})).await;
    let mut it = pod("p");
    it["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    fixture.create("pods", it).await.unwrap();
    for cpu in ["2", "1"] {
        let mut it = fixture.get("pods/p").await.unwrap();
        it["status"]["containerStatuses"] =
            json!([{"name": "main", "resources": {"requests": {"cpu": cpu}}}]);
        fixture.update("pods/p/status", it).await.unwrap();
        assert_eq!(quota_used(&fixture).await, json!({"requests.cpu": cpu}));
        assert_eq!(recount(&fixture).await["status"]["used"], json!({"requests.cpu": cpu}));
    }
}

#[tokio::test]
async fn requires_limited_resources_and_charges_updates() {
    let fixture = ApiFixture::new().await;
    let hard = json!({"limits.memory": "1Gi", "requests.cpu": "1", "services.nodeports": "1"});
    create_quota(&fixture, hard).await;
    assert_forbidden(
        fixture.create("pods", pod("no-resources")).await,
        "failed quota: q: must specify limits.memory for: main; requests.cpu for: main",
    );
    let mut big = pod("big");
    big["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "1500m"}, "limits": {"memory": "2Gi"}});
    assert_forbidden(
        fixture.create("pods", big).await,
        "exceeded quota: q, requested: limits.memory=2Gi,requests.cpu=1500m, used: limits.memory=0,requests.cpu=0, \
         limited: limits.memory=1Gi,requests.cpu=1",
    );
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [
        {"name": "a", "port": 80}, {"name": "b", "port": 81}]}});
    let mut service = fixture.create("services", service).await.unwrap();
    service["spec"]["type"] = json!("NodePort");
    assert_forbidden(
        fixture.update("services/web", service.clone()).await,
        "exceeded quota: q, requested: services.nodeports=2, used: services.nodeports=0, limited: \
         services.nodeports=1",
    );
    service["spec"]["ports"] = json!([{"name": "a", "port": 80}]);
    fixture.update("services/web", service).await.unwrap();
    assert_eq!(quota_used(&fixture).await["services.nodeports"], "1");
}

#[tokio::test]
async fn create_before_first_usage_count_bumps_quota_revision() {
    let fixture = ApiFixture::new().await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"configmaps": "1"}}});
    let quota = fixture.create("resourcequotas", quota).await.unwrap();
    fixture.create("secrets", json!({"metadata": {"name": "s"}})).await.unwrap();
    let revision = |it: &Value| it["metadata"]["resourceVersion"].clone();
    let after_secret = fixture.get("resourcequotas/q").await.unwrap();
    assert_eq!(revision(&after_secret), revision(&quota), "the quota does not limit Secrets");
    fixture.create("configmaps", config_map("a")).await.unwrap();
    let touched = fixture.get("resourcequotas/q").await.unwrap();
    assert_ne!(revision(&touched), revision(&quota));
    assert_eq!(
        recount(&fixture).await["status"],
        json!({"hard": {"configmaps": "1"}, "used": {"configmaps": "1"}})
    );
    let expected =
        "exceeded quota: q, requested: configmaps=1, used: configmaps=1, limited: configmaps=1";
    assert_forbidden(fixture.create("configmaps", config_map("b")).await, expected);
}

#[tokio::test]
async fn overdue_pod_releases_quota_once() {
    let fixture = ApiFixture::new().await;
    let mut overdue = pod("overdue");
    overdue["spec"]["nodeName"] = json!("overdue");
    fixture.create("pods", overdue).await.unwrap();
    let key = Key::new("", "pods", "default", "overdue").unwrap();
    let stored = fixture.api.store().get(&key).unwrap();
    let mut body = kactor_json::parse(&stored.value.body).unwrap();
    body["metadata"]["deletionTimestamp"] = json!("2020-01-01T00:00:00Z");
    body["metadata"]["deletionGracePeriodSeconds"] = json!(30);
    let value = StoreValue { body: body.to_string().into(), ..stored.value };
    let write = Write::Put { key, precondition: Precondition::None, value, expires_at: None };
    fixture.api.store().propose(Propose::single_write(write), fixture.deadline()).await.unwrap();

    assert_eq!(create_quota(&fixture, json!({"pods": "1"})).await["status"]["used"]["pods"], "0");
    fixture.create("pods", pod("next")).await.unwrap();
    fixture.delete("pods/overdue", json!({"gracePeriodSeconds": 0})).await.unwrap();
    assert_eq!(quota_used(&fixture).await["pods"], "1", "the pod's quota was already released");
    let counted = recount(&fixture).await;
    assert_eq!(counted["status"]["used"]["pods"], "1");
    assert!(counted["metadata"]["annotations"].is_null(), "no pods are excluded: {counted}");
}

#[tokio::test]
async fn pod_level_resources_replace_container_resources() {
    let fixture = ApiFixture::new().await;
    create_quota(&fixture, json!({"requests.cpu": "3", "limits.memory": "1Gi"})).await;
    let limits = json!([{"type": "Pod", "max": {"cpu": "2"}}]);
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": limits}});
    fixture.create("limitranges", range).await.unwrap();
    let pod_with_cpu = |name: &str, cpu: &str| {
        let mut it = pod(name);
        let amounts = json!({"cpu": cpu, "memory": "256Mi"});
        it["spec"]["resources"] = json!({"requests": amounts, "limits": amounts});
        it
    };
    assert_forbidden(
        fixture.create("pods", pod_with_cpu("a", "3")).await,
        "maximum cpu usage per Pod is 2, but limit is 3",
    );
    fixture.create("pods", pod_with_cpu("a", "2")).await.unwrap();
    assert_eq!(quota_used(&fixture).await, json!({"requests.cpu": "2", "limits.memory": "256Mi"}));
    assert_forbidden(
        fixture.create("pods", pod_with_cpu("b", "2")).await,
        "exceeded quota: q, requested: requests.cpu=2, used: requests.cpu=2, limited: requests.cpu=3",
    );

    let resize = |cpu: &str| {
        let resources = json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
        let patch = json!({"spec": {"resources": resources}});
        fixture.patch("pods/a/resize", crate::PatchType::Strategic, patch)
    };
    resize("1").await.unwrap();
    fixture.create("pods", pod_with_cpu("b", "2")).await.unwrap();
    assert_forbidden(resize("3").await, "maximum cpu usage per Pod is 2, but limit is 3");
    assert_forbidden(
        resize("2").await,
        "exceeded quota: q, requested: requests.cpu=1, used: requests.cpu=3, limited: requests.cpu=3",
    );
}

#[tokio::test]
async fn rejects_pod_that_needs_too_many_limit_range_checks() {
    let fixture = ApiFixture::new().await;
    let defaults: kactor_json::Map =
        (0..200).map(|it| (format!("example.com/r{it}"), json!("1"))).collect();
    let limits = json!([{"type": "Container", "default": defaults}]);
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": limits}});
    fixture.create("limitranges", range).await.unwrap();
    let mut many = pod("a");
    many["spec"]["containers"] =
        (0..600).map(|it| json!({"name": format!("c{it}"), "image": "x"})).collect();
    assert_forbidden(
        fixture.create("pods", many).await,
        "too many LimitRange checks: 600 containers multiplied by 400 values in the namespace's \
             LimitRanges exceeds 100000; use fewer containers or LimitRange values",
    );
}

#[tokio::test]
async fn pvc_status_is_charged_to_its_volume_attributes_class() {
    let fixture = ApiFixture::new().await;
    let scope = json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": ["gold"]});
    let quota = json!({"metadata": {"name": "q"}, "spec": {
        "hard": {"persistentvolumeclaims": "1"}, "scopeSelector": {"matchExpressions": [scope]}}});
    fixture.create("resourcequotas", quota).await.unwrap();
    recount(&fixture).await;
    for name in ["a", "b"] {
        let claim = json!({"metadata": {"name": name}, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        fixture.create("persistentvolumeclaims", claim).await.unwrap();
    }
    let set_class = async |name: &str, class: &str| {
        let path = format!("persistentvolumeclaims/{name}");
        let mut claim = fixture.get(&path).await.unwrap();
        claim["status"]["currentVolumeAttributesClassName"] = json!(class);
        fixture.update(&format!("{path}/status"), claim).await
    };
    set_class("a", "gold").await.unwrap();
    assert_eq!(quota_used(&fixture).await, json!({"persistentvolumeclaims": "1"}));
    let expected = "exceeded quota: q, requested: persistentvolumeclaims=1, \
                    used: persistentvolumeclaims=1, limited: persistentvolumeclaims=1";
    assert_forbidden(set_class("b", "gold").await, expected);
    set_class("a", "silver").await.unwrap();
    assert_eq!(quota_used(&fixture).await, json!({"persistentvolumeclaims": "0"}));
}

#[tokio::test]
async fn claims_and_pods_share_the_quota_of_an_extended_resource() {
    const EXPLICIT: &str = "requests.example.com/gpu";
    const IMPLICIT: &str = "requests.deviceclass.resource.kubernetes.io/gpu";
    async fn assert_used(fixture: &ApiFixture, explicit: &str, implicit: &str) {
        let expected = json!({EXPLICIT: explicit, IMPLICIT: implicit});
        assert_eq!(quota_used(fixture).await, expected);
        assert_eq!(recount(fixture).await["status"]["used"], expected);
    }
    let fixture = ApiFixture::new().await;
    let class =
        json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}});
    fixture.create("deviceclasses", class).await.unwrap();
    create_quota(&fixture, json!({EXPLICIT: "3", IMPLICIT: "9"})).await;
    let mut gpu_pod = pod("p");
    gpu_pod["spec"]["containers"][0]["resources"] = json!({"limits": {"example.com/gpu": "2"}});
    let gpu_pod = fixture.create("pods", gpu_pod).await.unwrap();
    assert_used(&fixture, "2", "0").await;

    let claim = |name: &str, count: i64| {
        let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "count": count}});
        json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}})
    };
    let pod_claim = |name: &str| {
        let mut it = claim(name, 2);
        it["metadata"]["annotations"] =
            json!({"resource.kubernetes.io/extended-resource-claim": "true"});
        it["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Pod", "name": "p",
            "uid": gpu_pod["metadata"]["uid"], "controller": true}]);
        it
    };
    fixture.create("resourceclaims", pod_claim("first")).await.unwrap();
    assert_used(&fixture, "2", "2").await;
    let exceeded = format!(
        "exceeded quota: q, requested: {EXPLICIT}=2, used: {EXPLICIT}=2, limited: {EXPLICIT}=3"
    );
    assert_forbidden(fixture.create("resourceclaims", pod_claim("second")).await, &exceeded);
    fixture.create("resourceclaims", claim("plain", 1)).await.unwrap();
    assert_used(&fixture, "3", "3").await;

    // The devices stay charged until both the pod and its claim are gone.
    fixture.delete("pods/p", json!({})).await.unwrap();
    assert_used(&fixture, "3", "3").await;
    fixture.delete("resourceclaims/first", json!({})).await.unwrap();
    assert_used(&fixture, "1", "1").await;
}
