//! Tests of the default FlowSchemas and priority levels, and of the flow control cache.

use kactor_json::json;

use super::fixture::{ApiFixture, item_names};

#[tokio::test]
async fn restores_defaults_unless_auto_update_is_off() {
    let fixture = ApiFixture::new().await;
    let mut levels =
        item_names(&fixture.list("prioritylevelconfigurations", |_| {}).await.unwrap());
    levels.sort();
    let expected = [
        "catch-all",
        "exempt",
        "global-default",
        "leader-election",
        "node-high",
        "system",
        "workload-high",
        "workload-low",
    ];
    assert_eq!(levels, expected);
    assert_eq!(item_names(&fixture.list("flowschemas", |_| {}).await.unwrap()).len(), 13);

    let created = fixture.get("flowschemas/service-accounts").await.unwrap();
    let level = fixture.get("prioritylevelconfigurations/workload-low").await.unwrap();
    fixture.api.bootstrap(fixture.deadline()).await.unwrap();
    assert_eq!(
        fixture.get("flowschemas/service-accounts").await.unwrap(),
        created,
        "a second bootstrap changes nothing"
    );
    assert_eq!(fixture.get("prioritylevelconfigurations/workload-low").await.unwrap(), level);

    for (name, auto_update, expected) in [
        ("service-accounts", "true", 9000),
        ("global-default", "false", 7),
        ("catch-all", "false", 10_000),
    ] {
        let path = format!("flowschemas/{name}");
        let mut changed = fixture.get(&path).await.unwrap();
        changed["spec"]["matchingPrecedence"] = json!(7);
        changed["metadata"]["annotations"]["apf.kubernetes.io/autoupdate-spec"] =
            json!(auto_update);
        fixture.update(&path, changed).await.unwrap();
        fixture.api.bootstrap(fixture.deadline()).await.unwrap();
        let stored = fixture.get(&path).await.unwrap();
        assert_eq!(stored["spec"]["matchingPrecedence"], expected, "{name}");
    }
}

#[tokio::test]
async fn snapshot_is_cached_until_config_changes() {
    let fixture = ApiFixture::new().await;
    let before = fixture.api.flow_control();
    assert!(std::sync::Arc::ptr_eq(&before, &fixture.api.flow_control()));
    let spec = json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}});
    let level = json!({"metadata": {"name": "custom"}, "spec": spec});
    fixture.create("prioritylevelconfigurations", level).await.unwrap();
    let after = fixture.api.flow_control();
    assert!(after.generation > before.generation);
    let custom = after.levels.iter().find(|it| it.name == "custom").unwrap();
    let stored = fixture.get("prioritylevelconfigurations/custom").await.unwrap();
    assert_eq!(stored["metadata"]["uid"], custom.uid);
    let limit = custom.limit.unwrap();
    assert_eq!((limit.shares, limit.lendable_percent, limit.queuing), (30, 0, None));
}
