//! Tests the scheduler against the real API, an in-memory store and a fake extender.

use std::time::Duration;

use kactor_api::{
    ApiConfig, Body, Caller, MockEgress, Operation, Options, Request, Resource, User,
};
use kactor_json::{Value, json};
use kactor_protocol::{Deadline, HostId, Incarnation, TraceId};
use kactor_runtime::LocalDelivery;
use kactor_runtime::env::HostRuntime;
use kactor_scheduler::{Extender, SchedulerConfiguration};
use kactor_store::{InMemoryLog, Store};

use super::*;

/// Longer than any passing test needs.
const TIMEOUT: Duration = Duration::from_secs(20);

fn api(env: &Env, egress: MockEgress) -> Api {
    let config = ApiConfig { egress: Arc::new(egress), ..kactor_test_support::api::config() };
    let log = Arc::new(InMemoryLog::new(env.clone()));
    Api::new(Store::new(env.clone(), log.shared_state().clone(), log), env.clone(), config).unwrap()
}

async fn create(api: &Api, resource: Resource, body: Value) {
    let request = Request {
        caller: Caller::internal(User::api_server(), "test/1.0", TraceId(7)),
        resource,
        operation: Operation::Create,
        options: Options::default(),
        body: Some(Body::Json(body)),
        deadline: Deadline::after(api.env().monotonic(), TIMEOUT),
    };
    api.handle(request).await.unwrap();
}

/// Fills nodes `a` and `b` with Pods of the same names, and adds a pending Pod `p` with a higher priority than both.
async fn create_full_nodes(api: &Api) {
    let in_default = |resource: &str| Resource::new("", "v1", resource).in_namespace("default");
    create(api, in_default("serviceaccounts"), json!({"metadata": {"name": "test"}})).await;
    for (name, value) in [("low", 1), ("middle", 2), ("high", 3)] {
        let classes = Resource::new("scheduling.k8s.io", "v1", "priorityclasses");
        create(api, classes, json!({"metadata": {"name": name}, "value": value})).await;
    }
    for name in ["a", "b"] {
        let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"pods": "1"}}});
        create(api, Resource::new("", "v1", "nodes"), node).await;
    }
    for (name, node, class) in [("a", "a", "low"), ("b", "b", "middle"), ("p", "", "high")] {
        let spec = json!({"nodeName": node, "priorityClassName": class, "serviceAccountName": "test",
            "tolerations": [{"operator": "Exists"}], "containers": [{"name": "main", "image": "v1"}]});
        create(api, in_default("pods"), json!({"metadata": {"name": name}, "spec": spec})).await;
    }
}

fn extender(url: &str, is_ignorable: bool) -> Arc<Extender> {
    Arc::new(Extender {
        url: url.to_owned(),
        filter: String::new(),
        prioritize: String::new(),
        preempt: "preempt".to_owned(),
        bind: String::new(),
        weight: 0,
        timeout: TIMEOUT,
        knows_nodes: false, // `nodeCacheCapable`
        is_ignorable,
        resources: Vec::new(),
        ca_bundle: Vec::new(),
    })
}

#[test]
fn preempts_victim_approved_by_extender_and_records_metrics() {
    let egress = MockEgress::default();
    let accept_only_b = |request: &Value| {
        let uid = &request["NodeNameToVictims"]["b"]["Pods"][0]["metadata"]["uid"];
        Some(Ok(json!({"NodeNameToMetaVictims": {"b": {"Pods": [{"UID": uid}]}}})))
    };
    egress.register("http://filter.test/preempt", Arc::new(accept_only_b));
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let host = HostId::new("n1").unwrap();
    let system = ActorSystem::new(env.clone(), host, Incarnation(1), LocalDelivery::Serialized);
    let api = api(&env, egress);
    let test = async move {
        let deadline = env.monotonic() + TIMEOUT;
        api.bootstrap(Deadline::after(env.monotonic(), TIMEOUT)).await.unwrap();
        create_full_nodes(&api).await;
        let cache = kactor_controllers::start::start_cache(&system, &api);
        let extenders =
            vec![extender("http://unreachable.test", true), extender("http://filter.test", false)];
        let configuration =
            SchedulerConfiguration { extenders, ..SchedulerConfiguration::default() };
        let metrics = kactor_scheduler::start(&system, &api, &cache, configuration).unwrap();
        let terminating = || -> Vec<String> {
            let cache = cache.snapshot();
            let terminating = cache.pods().iter().filter(|it| it.meta.is_terminating());
            terminating.map(|it| it.name().to_owned()).collect()
        };
        while terminating().is_empty() {
            assert!(env.monotonic() < deadline, "{:#?}", cache.snapshot().pods());
            env.sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(
            terminating(),
            ["b"],
            "without the extender, the lower-priority pod would be the victim"
        );
        let text = metrics.render(&cache.snapshot());
        assert!(text.contains("\nscheduler_preemption_victims_sum 1\n"), "{text}");
    };
    runtime.block_on(test).unwrap();
}
