//! Tests of the list of all problems: what it examines, how it groups, its limits, and what it cannot read.

use futures::executor::block_on;
use kactor_json::{Value, json};
use parking_lot::Mutex;

use super::FakeApi;
use crate::{
    ApiReadError, ApiReader, HealthVerdict, ObjectRef, find_problems, find_problems_of_kind,
    find_workload_problems,
};

const OBJECTS: &str = "
- {kind: Deployment, name: web, spec: {replicas: 1, selector: {matchLabels: {app: web}}}, status: {replicas: 1}}
- kind: Pod
  metadata: {name: web-1, labels: {app: web, pod-template-hash: a},
    ownerReferences: [{kind: ReplicaSet, name: web-a, controller: true}]}
  spec: {nodeName: gone}
- {kind: Service, name: web, spec: {selector: {app: web}, ports: [{port: 80}]}}
- {kind: Pod, metadata: {name: bare, namespace: shop}, spec: {nodeName: lost}}
- {kind: Pod, name: done, status: {phase: Succeeded}}";

#[test]
fn groups_top_level_objects_by_root_cause() {
    let api = FakeApi::new(OBJECTS);
    let list = block_on(find_problems(&api, None));
    let objects: Vec<String> = list.groups.iter().map(|it| it.objects.join(" ")).collect();
    assert_eq!(objects, ["deployment/default/web service/default/web", "pod/shop/bare"]);
    assert_eq!(list.groups[0].cause, api.why("/apps/deployments/default/web").finding.cause);
    assert_eq!(list.verdicts["pod/default/done"], HealthVerdict::Healthy);
    assert_eq!(list.lines("here")[0], "Found 2 problems in 3 of 4 objects checked here.");

    assert_eq!(block_on(find_problems(&api, Some("shop"))).checked, 1);
    assert_eq!(block_on(find_workload_problems(&api)).broken(), 2);
    let pods = block_on(find_problems_of_kind(&api, &ObjectRef::from_key("//pods/default/")));
    assert_eq!((pods.checked, pods.groups[0].objects[0].as_str()), (2, "pod/default/web-1"));
}

#[test]
fn an_unreadable_list_is_not_free_of_problems() {
    let list = block_on(find_problems(&FakeApi::new(""), None));
    assert_eq!(list.lines("here"), ["There is nothing to check here."]);
    assert_eq!(list.verdict(), HealthVerdict::Unknown);
    let list = block_on(find_problems(&FakeApi { forbidden: "jobs", ..FakeApi::new("") }, None));
    assert_eq!(list.verdict(), HealthVerdict::Unknown);
    let lines = list.lines("here");
    assert!(lines[0].starts_with("The check is incomplete"), "{lines:?}");
    assert_eq!(lines[2], "Not checked: jobs is forbidden");
}

/// Serves 1,000 ready pods in two pages, and a crashing one last.
struct LargeCluster {
    rest: FakeApi,
    requests: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl ApiReader for LargeCluster {
    async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError> {
        self.requests.lock().push(path.to_owned());
        let Some(query) = path.strip_prefix("/api/v1/pods?limit=500") else {
            return self.rest.get(path).await;
        };
        let pod = |index: usize| {
            let (ready, state) = match index {
                999 => ("False", json!({ "waiting": { "reason": "CrashLoopBackOff" } })),
                _ => ("True", json!({ "running": {} })),
            };
            json!({
                "metadata": { "name": format!("p{index:03}"), "namespace": "default" },
                "spec": { "nodeName": "n1", "containers": [{ "name": "c" }] },
                "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": ready }],
                    "containerStatuses": [{ "name": "c", "ready": ready == "True", "state": state,
                        "lastState": { "terminated": { "exitCode": i32::from(index == 999) } } }] },
            })
        };
        let (range, next) = if query.is_empty() { (0..500, "a/b") } else { (500..1000, "") };
        let items: Vec<Value> = range.map(pod).collect();
        Ok(Some(json!({ "kind": "PodList", "metadata": { "continue": next }, "items": items })))
    }

    async fn get_text(&self, path: &str) -> Result<Option<String>, ApiReadError> {
        self.requests.lock().push(path.to_owned());
        self.rest.get_text(path).await
    }
}

#[test]
fn reads_a_large_cluster_with_few_requests() {
    let node = "- {kind: Node, name: n1, status: {conditions: [{type: Ready, status: 'True'}]}}";
    let cluster = LargeCluster { rest: FakeApi::new(node), requests: Mutex::default() };
    let list = block_on(find_problems(&cluster, None));
    assert_eq!((list.checked, list.groups.len()), (1001, 1), "{:?}", list.groups.last());
    assert_eq!(list.groups[0].objects, ["pod/default/p999"]);
    let requests = cluster.requests.into_inner();
    assert!(requests.len() < 350, "{requests:?}");
    assert!(requests.contains(&"/api/v1/pods?limit=500&continue=a%2Fb".to_owned()));
    let first_log = requests.iter().find(|it| it.contains("/log?")).expect("a log is read");
    assert!(first_log.contains("/p999/"), "unready pods come first: {first_log}");
    assert!(list.truncated);
    assert!(
        list.unreadable.iter().any(|it| it.contains("limit of reads")),
        "{:?}",
        list.unreadable
    );
}
