//! Tests of a control host whose state is behind the leader's: no result may come from that state alone.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use kactor_json::{Value, json};
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_store::{Command, CommandOutcome, Log, LogStatus, ReadError, SharedState, Store};

use super::custom_resources::{api_request, remove_crd, store_crd, widget_crd, widgets_resource};
use super::fixture::{ApiFixture, pod};
use super::webhooks::configure_webhook;
use crate::request::DryRun;
use crate::{Api, Operation, PatchType, Request, User};

/// A follower that learns of the leader's writes only when it contacts the leader.
struct LaggingLog {
    leader: Store,
    local: Arc<SharedState>,
    is_cut_off: Arc<AtomicBool>,
}

impl LaggingLog {
    fn catch_up(&self) -> u64 {
        let state = self.leader.shared_state().read().clone();
        let index = state.applied_index();
        self.local.install(state);
        index
    }
}

#[async_trait]
impl Log for LaggingLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let outcome = self.leader.submit(command, deadline).await;
        self.catch_up();
        outcome
    }

    async fn read_index(&self, _: Deadline) -> Result<u64, ReadError> {
        match self.is_cut_off.load(Ordering::Relaxed) {
            true => Err(ReadError::NoLeader { leader: None }),
            false => Ok(self.catch_up()),
        }
    }

    fn status(&self) -> LogStatus {
        self.leader.status()
    }
}

struct Hosts {
    leader: ApiFixture,
    follower: ApiFixture,
    is_cut_off: Arc<AtomicBool>,
}

fn value(it: &str) -> Value {
    json!({"data": {"v": it}})
}

/// The ConfigMap `switch` is `on` on the leader, and still `off` on the follower.
async fn hosts() -> Hosts {
    let leader = ApiFixture::new().await;
    for name in ["switch", "other"] {
        let body = json!({"metadata": {"name": name}, "data": {"v": "off"}});
        leader.create("configmaps", body).await.unwrap();
    }
    let (store, env) = (leader.api.store().clone(), leader.api.env().clone());
    let local = SharedState::new(store.shared_state().read().clone());
    let is_cut_off = Arc::new(AtomicBool::new(false));
    let log = LaggingLog { leader: store, local: local.clone(), is_cut_off: is_cut_off.clone() };
    let store = Store::new(env.clone(), local, Arc::new(log));
    let api = Api::new(store, env, leader.api.config().clone()).unwrap();
    let follower =
        ApiFixture { api, activity: leader.activity.clone(), egress: leader.egress.clone() };
    leader.send(patch(&leader, "switch", value("on"))).await.unwrap();
    Hosts { leader, follower, is_cut_off }
}

fn patch(fixture: &ApiFixture, name: &str, body: Value) -> Request {
    let resource = fixture.resource(&format!("configmaps/{name}"));
    fixture.request(&User::api_server(), Operation::Patch(PatchType::Merge), resource, Some(body))
}

#[tokio::test]
async fn write_that_equals_the_local_state_is_not_lost() {
    let Hosts { leader, follower, .. } = hosts().await;
    follower.send(patch(&follower, "switch", value("off"))).await.unwrap();
    assert_eq!(leader.get("configmaps/switch").await.unwrap()["data"]["v"], "off");
}

#[tokio::test]
async fn batched_write_that_equals_the_local_state_is_not_lost() {
    let Hosts { leader, follower, .. } = hosts().await;
    let batch = [patch(&follower, "other", value("on")), patch(&follower, "switch", value("off"))];
    assert!(follower.api.merge_patch_batch(&batch).await.iter().all(Result::is_ok));
    assert_eq!(leader.get("configmaps/switch").await.unwrap()["data"]["v"], "off");
}

#[tokio::test]
async fn dry_run_sees_the_latest_state() {
    let Hosts { follower, .. } = hosts().await;
    let mut request = patch(&follower, "switch", json!({"data": {"w": "1"}}));
    request.options.dry_run = DryRun::All;
    assert_eq!(follower.send(request).await.unwrap()["data"], json!({"v": "on", "w": "1"}));
}

#[tokio::test]
async fn host_that_is_cut_off_does_not_acknowledge_an_unchanged_write() {
    let Hosts { follower, is_cut_off, .. } = hosts().await;
    is_cut_off.store(true, Ordering::Relaxed);
    let request = patch(&follower, "switch", value("off"));
    assert_eq!(follower.send(request.clone()).await.unwrap_err().code, 503);
    let responses = follower.api.merge_patch_batch(&[request]).await;
    assert_eq!(responses[0].as_ref().err().map(|it| it.code), Some(503));
}

#[tokio::test]
async fn new_service_account_gets_a_token_and_is_authenticated_at_once() {
    let Hosts { leader, follower, .. } = hosts().await;
    let request_token = async |fixture: &ApiFixture, name: &str| {
        leader.create("serviceaccounts", json!({"metadata": {"name": name}})).await.unwrap();
        let path = format!("serviceaccounts/{name}/token");
        let response = fixture.create(&path, json!({"spec": {}})).await.unwrap();
        response["status"]["token"].as_str().unwrap().to_owned()
    };
    request_token(&follower, "first").await;
    let (token, api) = (request_token(&leader, "second").await, &follower.api);
    let verified = api.authenticate(&token, &api.config().audiences, follower.deadline()).await;
    assert_eq!(verified.unwrap().user.name, "system:serviceaccount:default:second");
}

#[tokio::test]
async fn eviction_respects_a_budget_that_only_the_leader_has() {
    let Hosts { leader, follower, .. } = hosts().await;
    let mut web = pod("web");
    web["metadata"]["labels"] = json!({"app": "web"});
    leader.create("pods", web).await.unwrap();
    let running = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    let (user, operation) = (User::api_server(), Operation::Patch(PatchType::Merge));
    follower.send_as(&user, operation, "pods/web/status", Some(running)).await.unwrap();
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}});
    leader
        .create("poddisruptionbudgets", json!({"metadata": {"name": "web"}, "spec": spec}))
        .await
        .unwrap();
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "web"}});
    assert_eq!(follower.create("pods/web/eviction", eviction).await.unwrap_err().code, 429);
}

#[tokio::test]
async fn custom_resource_is_not_created_after_the_deletion_of_its_crd() {
    for (is_removed, code) in [(false, 405), (true, 404)] {
        let Hosts { leader, follower, .. } = hosts().await;
        let mut crd = widget_crd();
        store_crd(&leader, &crd).await;
        follower.api.catch_up(follower.deadline()).await.unwrap();
        crd["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        store_crd(&leader, &crd).await;
        if is_removed {
            remove_crd(&leader, &crd).await;
        }
        let body = json!({"metadata": {"name": "a"}});
        let create = api_request(&follower, Operation::Create, widgets_resource("v1"), body);
        assert_eq!(follower.send(create).await.unwrap_err().code, code);
    }
}

#[tokio::test]
async fn custom_resource_is_not_created_in_the_scope_of_a_replaced_crd() {
    let Hosts { leader, follower, .. } = hosts().await;
    let mut crd = widget_crd();
    store_crd(&leader, &crd).await;
    follower.api.catch_up(follower.deadline()).await.unwrap();
    remove_crd(&leader, &crd).await;
    crd["spec"]["scope"] = json!("Cluster");
    store_crd(&leader, &crd).await;
    let body = json!({"metadata": {"name": "a"}});
    let create = api_request(&follower, Operation::Create, widgets_resource("v1"), body);
    assert_eq!(follower.send(create).await.unwrap_err().code, 404);
}

#[tokio::test]
async fn subresource_that_a_crd_has_just_gained_is_found() {
    let Hosts { leader, follower, .. } = hosts().await;
    let mut crd = widget_crd();
    store_crd(&leader, &crd).await;
    let body = json!({"metadata": {"name": "a"}});
    let create = api_request(&follower, Operation::Create, widgets_resource("v1"), body);
    follower.send(create).await.unwrap();
    for version in kactor_objects::json::each_mut(&mut crd, "spec.versions") {
        version["subresources"] = json!({"status": {}});
    }
    store_crd(&leader, &crd).await;
    let status = widgets_resource("v1").named("a").subresource("status");
    follower.send(api_request(&follower, Operation::Get, status, Value::Null)).await.unwrap();
}

#[tokio::test]
async fn webhook_denial_of_an_outdated_object_is_not_final() {
    let Hosts { leader, follower, .. } = hosts().await;
    let protect_off = |request: &Value| {
        let is_denied =
            request["operation"] == "DELETE" && request["oldObject"]["data"]["v"] == "off";
        let is_allowed = !is_denied;
        json!({"allowed": is_allowed})
    };
    configure_webhook(&leader, ("validating", "lock"), json!({}), protect_off).await;
    follower.api.catch_up(follower.deadline()).await.unwrap();
    leader.send(patch(&leader, "other", value("on"))).await.unwrap();
    follower.delete("configmaps/other", json!({})).await.unwrap();
}

#[tokio::test]
async fn port_that_was_just_released_can_be_allocated() {
    let Hosts { leader, follower, .. } = hosts().await;
    let spec = json!({
        "type": "LoadBalancer",
        "externalTrafficPolicy": "Local",
        "healthCheckNodePort": 30001,
        "ports": [{"port": 80}],
    });
    follower.create("services", json!({"metadata": {"name": "a"}, "spec": spec})).await.unwrap();
    leader.delete("services/a", json!({})).await.unwrap();
    follower.create("services", json!({"metadata": {"name": "b"}, "spec": spec})).await.unwrap();
}
