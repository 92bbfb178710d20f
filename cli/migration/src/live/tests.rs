//! Tests of the live source against a scripted API server.

use std::cell::Cell;

use kactor_client::ApiResponse;
use kactor_json::json;

use super::requests::Transport;
use super::*;
use crate::inventory::ObjectId;

/// Returns a status code and a body to replace the usual response. It gets the path and the request's number.
type Fault = fn(&str, usize) -> Option<(u16, Value)>;

struct ScriptedServer {
    fault: Fault,
    n_requests: Cell<usize>,
}

fn page(token: &str, names: &[&str]) -> Value {
    let item = |name: &&str| json!({"metadata": {"name": *name, "uid": *name}});
    let items: Vec<Value> = names.iter().map(item).collect();
    json!({"metadata": {"resourceVersion": "70", "continue": token}, "items": items})
}

fn stored(name: &str, kind: &str) -> Value {
    json!({"name": name, "kind": kind, "verbs": ["create", "list"]})
}

fn usual_response(path: &str) -> Value {
    let (resource, query) = path.split_once('?').unwrap_or((path, ""));
    let group = |name: &str, first: &str, second: &str| json!({"name": name, "versions": [{"version": first}, {"version": second}]});
    match resource {
        "/version" => json!({"gitVersion": "v1.31.4"}),
        "/.well-known/openid-configuration" => json!({"issuer": "https://issuer.example"}),
        "/apis" => json!({"groups": [
            group("autoscaling", "v1", "v2"),
            group("example.com", "v2", "v1"),
            {"name": "broken.io", "versions": [{"version": "v1"}]},
        ]}),
        "/api/v1" => json!({"resources": [
            stored("secrets", "Secret"),
            stored("persistentvolumes", "PersistentVolume"),
            stored("events", "Event"),
            {"name": "componentstatuses", "kind": "ComponentStatus", "verbs": ["list"]},
        ]}),
        "/apis/autoscaling/v1" | "/apis/autoscaling/v2" => {
            json!({"resources": [stored("horizontalpodautoscalers", "HorizontalPodAutoscaler")]})
        }
        "/apis/apiregistration.k8s.io/v1/apiservices" => json!({"metadata": {}, "items": [
            {"spec": {"group": "broken.io", "version": "v1", "service": {"name": "gone"}}},
        ]}),
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions" => {
            json!({"metadata": {}, "items": [{
                "spec": {
                    "group": "example.com",
                    "names": {"plural": "widgets", "kind": "Widget"},
                    "versions": [{"name": "v2", "served": true}, {"name": "v1", "served": true, "storage": true}],
                },
                "status": {"conditions": [{"type": "Established", "status": "True"}]},
            }]})
        }
        "/api/v1/secrets" if query.ends_with("continue=a%2B") => page("", &["b"]),
        "/api/v1/secrets" => page("a+", &["a"]),
        "/api/v1/namespaces"
        | "/api/v1/persistentvolumes"
        | "/apis/autoscaling/v2/horizontalpodautoscalers"
        | "/apis/example.com/v1/widgets" => page("", &["a"]),
        _ => panic!("unexpected request for {path}"),
    }
}

#[async_trait(?Send)]
impl Transport for ScriptedServer {
    async fn get(&self, path: &str) -> anyhow::Result<ApiResponse> {
        self.n_requests.set(self.n_requests.get() + 1);
        let response = (self.fault)(path, self.n_requests.get());
        let (code, body) = response.unwrap_or_else(|| (200, usual_response(path)));
        Ok(ApiResponse { code, body: body.to_vec().into() })
    }
}

async fn read(fault: Fault) -> anyhow::Result<Inventory> {
    let server = Box::new(ScriptedServer { fault, n_requests: Cell::new(0) });
    let reader = ApiReader::new(&Env::host(), server);
    let mut source = LiveSource { url: "https://source".to_owned(), reader, issuer: None };
    let mut inventory = Inventory::default();
    source.read(&mut inventory, &mut ClusterSettings::default(), &mut |_| {}).await?;
    assert_eq!(source.token_issuer(), Some("https://issuer.example"));
    Ok(inventory)
}

fn failure(code: u16, message: &str) -> (u16, Value) {
    (code, json!({"message": message}))
}

#[tokio::test]
async fn reads_everything_despite_faults() {
    let faults: [(&str, Fault); 4] = [
        ("lists without the revision are refused", |path, _| {
            let is_pinned = path.contains("resourceVersion=70&resourceVersionMatch=Exact");
            (path.ends_with("limit=500") && !is_pinned).then(|| failure(500, "not pinned"))
        }),
        ("the first continue token expires", |path, n| {
            (path.contains("continue=") && n < 16).then(|| failure(410, "too old"))
        }),
        ("Secrets are in another etcd", |path, _| {
            (path.contains("secrets") && path.contains("Exact"))
                .then(|| failure(504, "Timeout: Too large resource version: 70, current: 3"))
        }),
        ("a full page takes too long", |path, _| {
            path.contains("secrets?limit=500").then(|| failure(504, "timeout"))
        }),
    ];
    for (name, fault) in faults {
        let inventory = read(fault).await.unwrap_or_else(|it| panic!("{name}: {it:#}"));
        let ids: Vec<String> = inventory.all_ids().iter().map(ToString::to_string).collect();
        let expected = [
            "persistentvolumes a",
            "secrets a",
            "secrets b",
            "horizontalpodautoscalers.autoscaling a",
            "widgets.example.com a",
        ];
        assert_eq!(ids, expected, "{name}");
        let widget = inventory.get(&ObjectId::new("example.com", "widgets", "", "a")).unwrap();
        assert_eq!((meta::api_version(&widget), meta::kind(&widget)), ("example.com/v1", "Widget"));
        assert!(inventory.entries().iter().any(|it| it.subjects == ["broken.io/v1"]), "{name}");
    }
}

#[tokio::test]
async fn never_leaves_a_gap() {
    let faults: [(&str, Fault); 5] = [
        ("may not read secrets, widgets.example.com", |path, _| {
            (path.contains("secrets") || path.contains("widgets")).then(|| failure(403, "no"))
        }),
        ("rejected the kubeconfig's credentials", |_, _| Some(failure(401, "Unauthorized"))),
        ("conversion webhook must be running", |path, _| {
            path.contains("widgets").then(|| failure(500, "conversion webhook for Widget failed"))
        }),
        ("upgrade it to 1.31", |_, _| Some((200, json!({"gitVersion": "v1.30.9+k3s1"})))),
        ("persistentvolumes changed while it was read", |path, n| {
            let item = json!({"metadata": {"name": "a", "resourceVersion": n.to_string()}});
            match path.contains("Exact") {
                true => Some(failure(400, "not supported")),
                false => path
                    .contains("volumes")
                    .then(|| (200, json!({"metadata": {}, "items": [item]}))),
            }
        }),
    ];
    for (expected, fault) in faults {
        let error = format!("{:#}", read(fault).await.err().unwrap());
        assert!(error.contains(expected), "{expected}: {error}");
    }
}
