//! Tests that an RBAC rule with `resourceNames` never lets a user create, change or act on another object.

use kactor_json::{Value, json};

use super::fixture::{ApiFixture, config_map, deployment, item_names, pod};
use crate::{Operation, PatchType, User};

/// Returns a user with all verbs on objects named `mine`, and none on others.
async fn user_limited_to_one_name(fixture: &ApiFixture) -> User {
    let rules = json!([
        {"apiGroups": ["", "apps", "coordination.k8s.io"],
         "resources": ["configmaps", "pods", "pods/binding", "pods/eviction", "deployments/scale", "leases",
                       "serviceaccounts/token"],
         "resourceNames": ["mine"], "verbs": ["*"]}]);
    let role = json!({"metadata": {"name": "mine"}, "rules": rules});
    fixture.create("roles", role).await.unwrap();
    let group = "rbac.authorization.k8s.io";
    let binding = json!({
        "metadata": {"name": "mine"},
        "roleRef": {"apiGroup": group, "kind": "Role", "name": "mine"},
        "subjects": [{"kind": "User", "apiGroup": group, "name": "jane"}],
    });
    fixture.create("rolebindings", binding).await.unwrap();
    User::authenticated("jane", &[])
}

fn applied(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "new"}})
}

const NAME_MISMATCH: &str =
    "the name of the object (other) does not match the name on the URL (mine)";

#[tokio::test]
async fn rejects_body_with_other_name_for_every_verb() {
    let fixture = ApiFixture::new().await;
    let jane = user_limited_to_one_name(&fixture).await;
    let other = config_map("other");
    let rename = json!([{"op": "replace", "path": "/metadata/name", "value": "other"}]);
    let apply = Operation::Patch(PatchType::Apply);
    let send = async |operation, path: &str, body: &Value| {
        let mut request =
            fixture.request(&jane, operation, fixture.resource(path), Some(body.clone()));
        request.caller.field_manager = Some("test".to_owned());
        let status = fixture.send(request).await.unwrap_err();
        (status.code, status.message)
    };
    let error = send(Operation::Create, "configmaps", &other).await;
    assert!(error.0 == 403, "a rule with resourceNames does not allow create: {error:?}");
    assert_eq!(send(Operation::Create, "configmaps/mine", &other).await.0, 405);
    assert_eq!(send(Operation::Create, "configmaps/mine", &config_map("mine")).await.0, 405);
    assert_eq!(
        send(apply, "configmaps/mine", &applied("other")).await,
        (400, NAME_MISMATCH.to_owned())
    );
    assert_eq!(
        send(Operation::Update, "configmaps/mine", &other).await,
        (400, NAME_MISMATCH.to_owned())
    );

    fixture.create("configmaps", config_map("mine")).await.unwrap();
    for (operation, body) in [
        (Operation::Update, &other),
        (apply, &applied("other")),
        (Operation::Patch(PatchType::Merge), &json!({"metadata": {"name": "other"}})),
        (Operation::Patch(PatchType::Strategic), &json!({"metadata": {"name": "other"}})),
        (Operation::Patch(PatchType::Json), &rename),
    ] {
        assert_eq!(send(operation, "configmaps/mine", body).await, (400, NAME_MISMATCH.to_owned()));
    }
    let other_namespace = json!({"metadata": {"name": "mine", "namespace": "kube-system"}});
    let (code, message) = send(Operation::Update, "configmaps/mine", &other_namespace).await;
    assert!(
        code == 400 && message.starts_with("the namespace of the provided object"),
        "{message}"
    );
    assert_eq!(fixture.get("configmaps/other").await.unwrap_err().code, 404);
    assert_eq!(fixture.get("configmaps/mine").await.unwrap()["data"]["k"], "v", "nothing changed");
}

#[tokio::test]
async fn subresource_body_must_match_url() {
    let fixture = ApiFixture::new().await;
    let jane = user_limited_to_one_name(&fixture).await;
    for name in ["mine", "other"] {
        fixture.create("pods", pod(name)).await.unwrap();
        fixture.create("deployments", deployment(name)).await.unwrap();
        fixture.create("serviceaccounts", json!({"metadata": {"name": name}})).await.unwrap();
    }
    let send = async |operation, path: &str, body: Value| {
        let outcome = fixture.send_as(&jane, operation, path, Some(body)).await;
        outcome.map_or_else(|it| (it.code, it.message), |_| (200, String::new()))
    };
    let binding = json!({"metadata": {"name": "other"}, "target": {"name": "n1"}});
    let (code, message) = send(Operation::Create, "pods/mine/binding", binding).await;
    assert_eq!((code, &*message), (400, "name in URL does not match name in Binding object"));
    for metadata in [json!({"name": "other"}), json!({})] {
        let eviction = json!({"metadata": metadata});
        let (code, message) = send(Operation::Create, "pods/mine/eviction", eviction).await;
        assert_eq!((code, &*message), (400, "name in URL does not match name in Eviction object"));
    }
    let scale = json!({"metadata": {"name": "other"}, "spec": {"replicas": 9}});
    let scaled = send(Operation::Update, "deployments/mine/scale", scale).await;
    assert_eq!(scaled, (400, NAME_MISMATCH.to_owned()));
    let token = json!({"metadata": {"name": "other"}, "spec": {}});
    let (code, message) = send(Operation::Create, "serviceaccounts/mine/token", token).await;
    assert!(code == 422 && message.contains("must match the service account name"), "{message}");
    let token = json!({"metadata": {"name": "mine"}, "spec": {}});
    assert_eq!(send(Operation::Create, "serviceaccounts/mine/token", token).await.0, 200);
    assert_eq!(fixture.get("pods/other").await.unwrap()["spec"].get("nodeName"), None);
}

#[tokio::test]
async fn resource_names_rule_does_not_allow_delete_collection() {
    let fixture = ApiFixture::new().await;
    let jane = user_limited_to_one_name(&fixture).await;
    fixture.create("configmaps", config_map("mine")).await.unwrap();
    let mut request =
        fixture.request(&jane, Operation::DeleteCollection, fixture.resource("configmaps"), None);
    request.options.field_selector = Some("metadata.name=mine".to_owned());
    assert_eq!(fixture.send(request.clone()).await.unwrap_err().code, 403);
    request.operation = Operation::List;
    fixture.send(request).await.expect("a list by name is authorized for that name");
}

#[tokio::test]
async fn apply_creates_object_named_in_url() {
    let fixture = ApiFixture::new().await;
    let operation = Operation::Patch(PatchType::Apply);
    let apply = async |body: Value| {
        let resource = fixture.resource("configmaps/mine");
        let mut request = fixture.request(&User::api_server(), operation, resource, Some(body));
        request.caller.field_manager = Some("test".to_owned());
        fixture.api.handle(request).await
    };
    let mut nameless = applied("mine");
    nameless["metadata"] = json!({"labels": {"a": "b"}});
    let status = apply(nameless.clone()).await.unwrap_err();
    assert!(status.code == 400 && status.message.contains("undeterminable"), "{status}");
    assert_eq!(apply(applied("mine")).await.unwrap().code, 201);
    let changed = apply(nameless).await.unwrap();
    assert_eq!(
        changed.object.to_json()["metadata"]["labels"]["a"],
        "b",
        "the URL identifies the existing object"
    );
}

#[tokio::test]
async fn selector_cannot_reach_other_namespace() {
    let fixture = ApiFixture::new().await;
    let mut hidden = fixture.resource("configmaps");
    hidden.namespace = Some("kube-system".to_owned());
    let body = Some(config_map("hidden"));
    fixture
        .send(fixture.request(&User::api_server(), Operation::Create, hidden.clone(), body))
        .await
        .unwrap();
    fixture.create("configmaps", config_map("seen")).await.unwrap();
    for selector in [
        "metadata.namespace=kube-system",
        "metadata.namespace=kube-system,metadata.name=hidden",
        "metadata.namespace=kube-system,metadata.name=seen",
        "metadata.namespace!=default",
    ] {
        let narrow = |it: &mut crate::Options| it.field_selector = Some(selector.to_owned());
        let list = fixture.list("configmaps", narrow).await.unwrap();
        assert_eq!(item_names(&list), [""; 0], "{selector}");
        let mut request = fixture.request(
            &User::api_server(),
            Operation::DeleteCollection,
            fixture.resource("configmaps"),
            None,
        );
        narrow(&mut request.options);
        assert_eq!(item_names(&fixture.send(request).await.unwrap()), [""; 0], "{selector}");
    }
    let mut watch = fixture.watch_request("configmaps");
    watch.field_selector = Some("metadata.namespace=kube-system".to_owned());
    watch.timeout_seconds = Some(1);
    assert!(fixture.api.watch(watch).await.unwrap().next().await.is_none());
    let get_hidden =
        fixture.request(&User::api_server(), Operation::Get, hidden.named("hidden"), None);
    fixture.send(get_hidden).await.expect("the object was not deleted either");
}

#[tokio::test]
async fn cluster_scoped_resource_is_not_found_in_namespace() {
    let fixture = ApiFixture::new().await;
    let mut nodes = fixture.watch_request("nodes");
    nodes.resource.namespace = Some("default".to_owned());
    let status = fixture.api.watch(nodes).await.map(drop).unwrap_err();
    assert_eq!(status.code, 404, "namespace permissions do not expose nodes: {status}");
    let mut request =
        fixture.request(&User::api_server(), Operation::List, fixture.resource("nodes"), None);
    request.resource.namespace = Some("default".to_owned());
    assert_eq!(fixture.send(request).await.unwrap_err().code, 404);
}
