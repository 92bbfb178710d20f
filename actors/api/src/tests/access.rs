//! Tests of RBAC, escalation, impersonation, node permissions, tokens and Secret encryption.

use kactor_json::{Value, json};
use kactor_protocol::store::Key;

use super::fixture::{ApiFixture, item_names, pod};
use crate::{Attributes, Operation, PatchType, Resource, User};

fn role(verbs: &[&str], resources: &[&str]) -> Value {
    json!({"metadata": {"name": "r"}, "rules": [{"verbs": verbs, "apiGroups": [""], "resources": resources}]})
}

fn binding(role: &str, user: &str) -> Value {
    json!({"metadata": {"name": format!("{role}-{user}")},
           "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": role},
           "subjects": [{"kind": "User", "apiGroup": "rbac.authorization.k8s.io", "name": user}]})
}

#[tokio::test]
async fn forbidden_until_role_is_bound() {
    let fixture = ApiFixture::new().await;
    let jane = User::authenticated("jane", &[]);
    let status = fixture.send_as(&jane, Operation::List, "pods", None).await.unwrap_err();
    assert_eq!(
        (status.code, status.message.as_str()),
        (
            403,
            r#"pods is forbidden: User "jane" cannot list resource "pods" in API group "" in the namespace "default""#
        )
    );
    fixture.create("roles", role(&["list"], &["pods"])).await.unwrap();
    fixture.create("rolebindings", binding("r", "jane")).await.unwrap();
    assert_eq!(
        item_names(&fixture.send_as(&jane, Operation::List, "pods", None).await.unwrap()),
        [""; 0]
    );
    assert_eq!(fixture.send_as(&jane, Operation::Get, "pods/a", None).await.unwrap_err().code, 403);
    fixture.delete("rolebindings/r-jane", json!({})).await.unwrap();
    assert_eq!(fixture.send_as(&jane, Operation::List, "pods", None).await.unwrap_err().code, 403);
}

#[tokio::test]
async fn default_roles_allow_discovery_and_namespace_admin() {
    let fixture = ApiFixture::new().await;
    let jane = User::authenticated("jane", &[]);
    let path =
        |path: &str| fixture.api.authorize(&Attributes::path(&jane, "get", path)).is_allowed();
    assert!(path("/api") && path("/apis/apps/v1") && !path("/metrics"));
    let mut admin = binding("admin", "jane");
    admin["roleRef"]["kind"] = json!("ClusterRole");
    fixture.create("rolebindings", admin).await.unwrap();
    for (verb, group, resource, namespace, expected) in [
        ("create", "apps", "deployments", "default", true),
        ("get", "", "secrets", "default", true),
        ("create", "apps", "deployments", "kube-system", false),
        ("delete", "", "nodes", "", false),
    ] {
        let mut target = Resource::new(group, "v1", resource);
        target.namespace = Some(namespace.to_owned());
        let decision = fixture.api.authorize(&Attributes::new(&jane, verb, &target));
        assert_eq!(decision.is_allowed(), expected, "{verb} {resource} {namespace}");
    }
}

#[tokio::test]
async fn prevents_privilege_escalation() {
    let fixture = ApiFixture::new().await;
    let eve = User::authenticated("eve", &[]);
    let mut rbac_editor = role(&["list"], &["pods"]);
    rbac_editor["rules"].as_array_mut().unwrap().push(json!({
        "verbs": ["create", "update"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "rolebindings"],
    }));
    fixture.create("roles", rbac_editor).await.unwrap();
    fixture.create("rolebindings", binding("r", "eve")).await.unwrap();
    let mut stronger_role = role(&["list", "delete"], &["pods"]);
    stronger_role["metadata"]["name"] = json!("stronger");
    let status = fixture
        .send_as(&eve, Operation::Create, "roles", Some(stronger_role.clone()))
        .await
        .unwrap_err();
    assert_eq!(status.code, 403);
    assert!(status.message.contains(r#"user "eve" (groups=["system:authenticated"]) is attempting to grant RBAC permissions not currently held:"#), "{status}");
    assert!(
        status.message.contains(r#"{APIGroups:[""], Resources:["pods"], Verbs:["delete"]}"#),
        "{status}"
    );
    let mut equal_role = role(&["list"], &["pods"]);
    equal_role["metadata"]["name"] = json!("same");
    fixture.send_as(&eve, Operation::Create, "roles", Some(equal_role)).await.unwrap();
    fixture.create("roles", stronger_role).await.unwrap();
    let grant = fixture
        .send_as(&eve, Operation::Create, "rolebindings", Some(binding("stronger", "eve")))
        .await;
    assert_eq!(
        grant.unwrap_err().code,
        403,
        "binding a role with more permissions is also escalation"
    );
}

#[tokio::test]
async fn adding_aggregation_label_counts_as_escalation() {
    let fixture = ApiFixture::new().await;
    let group = "rbac.authorization.k8s.io";
    let rules = json!([{"verbs": ["patch"], "apiGroups": [group], "resources": ["clusterroles"]}]);
    let patcher = json!({"metadata": {"name": "patcher"}, "rules": rules});
    fixture.create("clusterroles", patcher).await.unwrap();
    let mut patcher_binding = binding("patcher", "eve");
    patcher_binding["roleRef"]["kind"] = json!("ClusterRole");
    fixture.create("clusterrolebindings", patcher_binding).await.unwrap();
    fixture.create("clusterroles", role(&["get"], &["secrets"])).await.unwrap();
    let eve = User::authenticated("eve", &[]);
    let aggregating = json!({"labels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}});
    for (metadata, code) in
        [(aggregating, Some(403)), (json!({"finalizers": ["example.com/x"]}), None)]
    {
        let patch = Some(json!({ "metadata": metadata }));
        let merge = Operation::Patch(PatchType::Merge);
        let patched = fixture.send_as(&eve, merge, "clusterroles/r", patch).await;
        assert_eq!(patched.err().map(|it| it.code), code);
    }
}

#[tokio::test]
async fn bind_verb_can_be_limited_to_one_namespace() {
    let fixture = ApiFixture::new().await;
    let group = "rbac.authorization.k8s.io";
    let rules = json!([
        {"verbs": ["create"], "apiGroups": [group], "resources": ["rolebindings"]},
        {"verbs": ["bind"], "apiGroups": [group], "resources": ["clusterroles"], "resourceNames": ["view"]},
    ]);
    let binder = json!({"metadata": {"name": "binder"}, "rules": rules});
    fixture.create("roles", binder).await.unwrap();
    fixture.create("rolebindings", binding("binder", "eve")).await.unwrap();
    let eve = User::authenticated("eve", &[]);
    for (role, code) in [("view", None), ("edit", Some(403))] {
        let mut grant = binding(role, "bob");
        grant["roleRef"]["kind"] = json!("ClusterRole");
        let created = fixture.send_as(&eve, Operation::Create, "rolebindings", Some(grant)).await;
        assert_eq!(created.err().map(|it| it.code), code, "{role}");
    }
}

#[tokio::test]
async fn impersonation_requires_permission() {
    let fixture = ApiFixture::new().await;
    let impersonated = User { name: "jane".into(), groups: vec!["devs".into()], ..User::default() };
    let status =
        fixture.api.impersonate(&User::authenticated("eve", &[]), &impersonated).unwrap_err();
    assert!(
        status.message.contains(r#"User "eve" cannot impersonate resource "users""#),
        "{status}"
    );
    let effective = fixture.api.impersonate(&User::api_server(), &impersonated).unwrap();
    assert_eq!(effective.groups, ["devs", "system:authenticated"]);
    let unauthenticated = User { groups: vec!["system:unauthenticated".into()], ..impersonated };
    let effective = fixture.api.impersonate(&User::api_server(), &unauthenticated).unwrap();
    assert_eq!(effective.groups, ["system:unauthenticated"]);
}

#[tokio::test]
async fn access_reviews_match_authorizer() {
    let fixture = ApiFixture::new().await;
    let review = json!({"spec": {"resourceAttributes": {"verb": "list", "resource": "pods", "namespace": "default"}}});
    let is_allowed = |user: User| {
        let review = review.clone();
        let fixture = &fixture;
        async move {
            let it = fixture
                .send_as(&user, Operation::Create, "selfsubjectaccessreviews", Some(review))
                .await
                .unwrap();
            it["status"]["allowed"].clone()
        }
    };
    assert_eq!(is_allowed(User::api_server()).await, true);
    assert_eq!(is_allowed(User::authenticated("jane", &[])).await, false);
    let rules = fixture
        .create("selfsubjectrulesreviews", json!({"spec": {"namespace": "default"}}))
        .await
        .unwrap();
    let rules = rules["status"]["resourceRules"].as_array().unwrap();
    let everything = rules.iter().filter(|it| it["resources"] == json!(["*"]));
    assert_eq!(everything.count(), 1, "{rules:?}");
    let self_review = fixture.create("selfsubjectreviews", json!({})).await.unwrap();
    assert_eq!(self_review["status"]["userInfo"]["username"], "system:apiserver");
}

#[tokio::test]
async fn node_accesses_only_its_own_objects() {
    let fixture = ApiFixture::new().await;
    let node = User::node("n1");
    for name in ["own", "other"] {
        fixture
            .create("secrets", json!({"metadata": {"name": name}, "stringData": {"k": "v"}}))
            .await
            .unwrap();
    }
    let mut body = pod("a");
    body["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "own"}}]);
    fixture.create("pods", body).await.unwrap();
    assert_eq!(
        fixture.send_as(&node, Operation::Get, "secrets/own", None).await.unwrap_err().code,
        403
    );
    fixture
        .create("pods/a/binding", json!({"metadata": {"name": "a"}, "target": {"name": "n1"}}))
        .await
        .unwrap();
    fixture.send_as(&node, Operation::Get, "secrets/own", None).await.unwrap();
    assert_eq!(
        fixture.send_as(&node, Operation::Get, "secrets/other", None).await.unwrap_err().code,
        403
    );
    assert_eq!(
        fixture.send_as(&node, Operation::List, "secrets", None).await.unwrap_err().code,
        403
    );
    let own_node = json!({"metadata": {"name": "n1"}});
    fixture.send_as(&node, Operation::Create, "nodes", Some(own_node)).await.unwrap();
    let other_node = json!({"metadata": {"name": "n2"}});
    assert_eq!(
        fixture
            .send_as(&node, Operation::Create, "nodes", Some(other_node))
            .await
            .unwrap_err()
            .code,
        403
    );
    let mut status = fixture.get("pods/a").await.unwrap();
    status["status"]["phase"] = json!("Running");
    fixture.send_as(&node, Operation::Update, "pods/a/status", Some(status.clone())).await.unwrap();
    status["metadata"]["resourceVersion"] = json!("");
    let other =
        fixture.send_as(&User::node("n2"), Operation::Update, "pods/a/status", Some(status)).await;
    assert_eq!(other.unwrap_err().code, 403);
}

#[tokio::test]
async fn node_cannot_set_reserved_labels_taints_or_owners() {
    let fixture = ApiFixture::new().await;
    let node = User::node("n1");
    let node_with_labels = |labels: Value| json!({"metadata": {"name": "n1", "labels": labels}});
    let reserved =
        json!({"x.k8s.io/a": "", "a.node-restriction.kubernetes.io/b": "", "example.com/c": ""});
    let created =
        fixture.send_as(&node, Operation::Create, "nodes", Some(node_with_labels(reserved))).await;
    let message = created.unwrap_err().message;
    let labels = "a.node-restriction.kubernetes.io/b, x.k8s.io/a";
    assert!(message.ends_with(&format!("to set the following labels: {labels}")), "{message}");
    let allowed =
        json!({"kubernetes.io/hostname": "h", "node.kubernetes.io/a": "", "example.com/c": ""});
    fixture
        .send_as(&node, Operation::Create, "nodes", Some(node_with_labels(allowed)))
        .await
        .unwrap();

    let merge = Operation::Patch(PatchType::Merge);
    let role = |value: Value| json!({"metadata": {"labels": {"node-role.kubernetes.io/a": value}}});
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "deleted", "uid": "deleted"});
    for (patch, expected) in [
        (role(json!("")), "modify labels: node-role.kubernetes.io/a"),
        (json!({"metadata": {"ownerReferences": [owner]}}), "modify ownerReferences"),
        (json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}), "modify taints"),
        (json!({"metadata": {"labels": {"example.com/c": null}}}), ""),
    ] {
        let patched = fixture.send_as(&node, merge, "nodes/n1", Some(patch)).await;
        let message = patched.err().map(|it| it.message).unwrap_or_default();
        assert!(
            message.ends_with(expected) && message.is_empty() == expected.is_empty(),
            "{expected}: {message}"
        );
    }
    fixture.patch("nodes/n1", PatchType::Merge, role(json!(""))).await.unwrap();
    let removed = fixture.send_as(&node, merge, "nodes/n1", Some(role(Value::Null))).await;
    assert_eq!(removed.unwrap_err().code, 403);
}

#[tokio::test]
async fn node_manages_only_its_own_csi_node_and_slices() {
    let fixture = ApiFixture::new().await;
    let send = |user: User, operation, resource, body| {
        fixture.send(fixture.request(&user, operation, resource, body))
    };
    let csi_nodes = || Resource::new("storage.k8s.io", "v1", "csinodes");
    for (name, code) in [("n1", None), ("n2", Some(403))] {
        let body = json!({"metadata": {"name": name}, "spec": {"drivers": []}});
        let created = send(User::node("n1"), Operation::Create, csi_nodes(), Some(body)).await;
        assert_eq!(created.err().map(|it| it.code), code, "{name}");
    }
    for (node, code) in [("n1", None), ("n2", Some(403))] {
        let read = send(User::node(node), Operation::Get, csi_nodes().named("n1"), None).await;
        assert_eq!(read.err().map(|it| it.code), code, "{node}");
    }
    let slices = || Resource::new("resource.k8s.io", "v1", "resourceslices");
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "d.example.com", "nodeName": "n2", "pool": pool});
    let slice = json!({"metadata": {"name": "s"}, "spec": spec});
    send(User::api_server(), Operation::Create, slices(), Some(slice)).await.unwrap();
    let delete_collection = Operation::DeleteCollection;
    assert_eq!(
        send(User::node("n1"), delete_collection, slices(), None).await.unwrap_err().code,
        403
    );
    let mut own_slices = fixture.request(&User::node("n2"), delete_collection, slices(), None);
    own_slices.options.field_selector = Some("spec.nodeName=n2".to_owned());
    assert_eq!(item_names(&fixture.send(own_slices).await.unwrap()), ["s"]);
}

#[tokio::test]
async fn mirror_pod_cannot_reference_api_objects() {
    let fixture = ApiFixture::new().await;
    let node = User::node("n1");
    let owner = fixture.register_node("n1").await;
    for (field, value, expected_error) in [
        ("volumes", json!([{"name": "v", "csi": {"driver": "d"}}]), "csidrivers (via CSI volumes)"),
        (
            "volumes",
            json!([{"name": "v", "flexVolume": {"driver": "d", "secretRef": {"name": "s"}}}]),
            "secrets",
        ),
        ("volumes", json!([{"name": "v", "secret": {"secretName": "s"}}]), "secrets"),
        ("volumes", json!([{"name": "v", "configMap": {"name": "m"}}]), "configmaps"),
        ("serviceAccountName", json!("default"), "a service account"),
        ("priority", json!(0), ""),
    ] {
        let mut mirror = pod("static");
        mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
        mirror["metadata"]["ownerReferences"] = json!([owner]);
        mirror["spec"]["nodeName"] = json!("n1");
        mirror["spec"][field] = value;
        let created = fixture.send_as(&node, Operation::Create, "pods", Some(mirror)).await;
        let message = created.err().map(|it| it.message).unwrap_or_default();
        assert_eq!(message.is_empty(), expected_error.is_empty(), "{field}: {message}");
        assert!(message.ends_with(expected_error), "{field}: {message}");
    }
}

#[tokio::test]
async fn node_cannot_change_resource_claim_statuses() {
    let fixture = ApiFixture::new().await;
    let mut bound_pod = pod("a");
    bound_pod["spec"]["nodeName"] = json!("n1");
    bound_pod["spec"]["resourceClaims"] = json!([{"name": "c", "resourceClaimTemplateName": "t"}]);
    fixture.create("pods", bound_pod).await.unwrap();
    let claims = json!([{"name": "c", "resourceClaimName": "others"}]);
    let patch = Operation::Patch(PatchType::Strategic);
    for (status, code) in [
        (json!({"phase": "Running"}), None),
        (json!({"phase": "Running", "resourceClaimStatuses": claims}), Some(403)),
    ] {
        let body = json!({"status": status});
        let patched = fixture.send_as(&User::node("n1"), patch, "pods/a/status", Some(body)).await;
        assert_eq!(patched.err().map(|it| it.code), code);
    }
}

#[tokio::test]
async fn pod_bound_token_is_invalid_after_pod_deletion() {
    let fixture = ApiFixture::new().await;
    let pod = fixture.create("pods", pod("a")).await.unwrap();
    let bound = json!({"spec": {"audiences": [], "boundObjectRef": {
        "kind": "Pod", "apiVersion": "v1", "name": "a", "uid": pod["metadata"]["uid"]}}});
    let response = fixture.create("serviceaccounts/default/token", bound).await.unwrap();
    let token = response["status"]["token"].as_str().unwrap().to_owned();
    let audiences = fixture.api.config().audiences.clone();
    let verified = fixture.api.verify_token(&token, &audiences).unwrap();
    assert_eq!(verified.user.name, "system:serviceaccount:default:default");
    assert_eq!(verified.user.extra["authentication.kubernetes.io/pod-name"], ["a"]);
    assert!(fixture.api.verify_token(&token, &["other".to_owned()]).is_err());
    let review = fixture.create("tokenreviews", json!({"spec": {"token": token}})).await.unwrap();
    assert_eq!(review["status"]["authenticated"], true);
    fixture.delete("pods/a", json!({})).await.unwrap();
    assert!(fixture.api.verify_token(&token, &audiences).is_err(), "the pod is gone");
    let too_short = json!({"spec": {"expirationSeconds": 5}});
    assert_eq!(
        fixture.create("serviceaccounts/default/token", too_short).await.unwrap_err().code,
        422
    );
}

#[tokio::test]
async fn node_bound_token_is_invalid_after_node_deletion() {
    let fixture = ApiFixture::new().await;
    fixture.create("nodes", json!({"metadata": {"name": "n1"}})).await.unwrap();
    let bound =
        json!({"spec": {"boundObjectRef": {"kind": "Node", "apiVersion": "v1", "name": "n1"}}});
    let response = fixture.create("serviceaccounts/default/token", bound).await.unwrap();
    let token = response["status"]["token"].as_str().unwrap();
    let audiences = &fixture.api.config().audiences;
    fixture.api.verify_token(token, audiences).unwrap();
    fixture.delete("nodes/n1", json!({})).await.unwrap();
    assert!(fixture.api.verify_token(token, audiences).is_err());
}

#[tokio::test]
async fn secret_is_encrypted_at_rest() {
    let fixture = ApiFixture::new().await;
    let created = fixture
        .create(
            "secrets",
            json!({"metadata": {"name": "s"}, "stringData": {"password": "hunter2-hunter2"}}),
        )
        .await
        .unwrap();
    let key = Key::new("", "secrets", "default", "s").unwrap();
    let stored = fixture.api.store().get(&key).unwrap();
    let body = String::from_utf8_lossy(&stored.value.body).into_owned();
    for plaintext in ["hunter2", "aHVudGVyMi1odW50ZXIy", "password", "metadata"] {
        assert!(!body.contains(plaintext), "{plaintext} is stored in plaintext");
    }
    assert_ne!(stored.value.flags, 0);
    assert_eq!(created["data"]["password"], "aHVudGVyMi1odW50ZXIy");
    assert_eq!(fixture.get("secrets/s").await.unwrap(), created);
    let list = fixture.list("secrets", |it| it.label_selector = Some("!x".into())).await.unwrap();
    assert_eq!(item_names(&list), ["s"]);
}

#[tokio::test]
async fn new_pod_gets_token_volume_tolerations_and_priority() {
    let fixture = ApiFixture::new().await;
    let it = fixture.create("pods", pod("a")).await.unwrap();
    assert_eq!(it["spec"]["serviceAccountName"], "default");
    assert_eq!(it["spec"]["priority"], 0);
    assert_eq!(it["spec"]["tolerations"].as_array().unwrap().len(), 2);
    let mount = &it["spec"]["containers"][0]["volumeMounts"][0]["mountPath"];
    assert_eq!(mount, "/var/run/secrets/kubernetes.io/serviceaccount");
    let mut other = pod("b");
    other["spec"]["serviceAccountName"] = json!("nobody");
    let status = fixture.create("pods", other).await.unwrap_err();
    assert!(
        status.code == 403 && status.message.contains(r#"serviceaccount "nobody" not found"#),
        "{status}"
    );
}
