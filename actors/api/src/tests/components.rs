//! Tests of ComponentStatuses, with a healthy scheduler and unhealthy controllers.

use std::sync::Arc;

use futures::future::BoxFuture;
use kactor_json::{Value, json};

use super::fixture::{ApiFixture, item_names};
use crate::{
    ApiOptions, ComponentError, ComponentHealth, IncludeObject, Operation, Options, Resource,
    ResponseFormat, User,
};

struct OnlySchedulerHealthy;

impl ComponentHealth for OnlySchedulerHealthy {
    fn check(&self, prefix: &'static str) -> BoxFuture<'_, Result<(), ComponentError>> {
        Box::pin(async move {
            match prefix {
                "scheduler" => Ok(()),
                _ => Err(ComponentError::NotRunning {
                    actor: "controller/job".to_owned(),
                    status: "BackingOff".to_owned(),
                }),
            }
        })
    }
}

async fn read(fixture: &ApiFixture, name: Option<&str>, format: ResponseFormat) -> Value {
    let statuses = Resource::new("", "v1", "componentstatuses");
    let (operation, target) = match name {
        Some(name) => (Operation::Get, statuses.named(name)),
        None => (Operation::List, statuses),
    };
    let mut request = fixture.request(&User::api_server(), operation, target, None);
    request.options = Options { format, ..Options::default() };
    fixture.send(request).await.unwrap_or_else(|it| json!(it.message))
}

#[tokio::test]
async fn reports_component_health() {
    let fixture = ApiFixture::new().await;
    let unknown = read(&fixture, Some("scheduler"), ResponseFormat::Object).await;
    assert_eq!(unknown["conditions"][0]["status"], "Unknown");

    let fixture = fixture.with_options(ApiOptions {
        component_health: Some(Arc::new(OnlySchedulerHealthy)),
        ..ApiOptions::default()
    });
    let list = read(&fixture, None, ResponseFormat::Object).await;
    assert_eq!(list["kind"], "ComponentStatusList");
    assert_eq!(item_names(&list), ["scheduler", "controller-manager", "etcd-0"]);
    let table = read(&fixture, None, ResponseFormat::Table(IncludeObject::None)).await;
    let cells: Vec<&Value> =
        table["rows"].as_array().unwrap().iter().map(|it| &it["cells"]).collect();
    assert_eq!(cells[0], &json!(["scheduler", "Healthy", "ok", ""]));
    let message = "controller/job is BackingOff";
    assert_eq!(cells[1], &json!(["controller-manager", "Unhealthy", message, ""]));
    assert_eq!(cells[2], &json!(["etcd-0", "Healthy", "ok", ""]));
    let store = read(&fixture, Some("etcd-0"), ResponseFormat::Object).await;
    assert_eq!((&store["kind"], &store["apiVersion"]), (&json!("ComponentStatus"), &json!("v1")));
    let not_found = read(&fixture, Some("etcd-1"), ResponseFormat::Object).await;
    assert_eq!(not_found, r#"componentstatuses "etcd-1" not found"#);
}
