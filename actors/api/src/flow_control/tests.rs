//! Tests of request classification.

use kactor_json::json;

use super::*;
use crate::request::{Resource, User};

fn defaults() -> StoredFlowConfig {
    let mut config = StoredFlowConfig::default();
    for object in defaults::default_objects() {
        let is_schema = object["kind"] == "FlowSchema";
        config.put(if is_schema { defaults::FLOW_SCHEMAS } else { "levels" }, "u", &object);
    }
    config
}

/// Returns `schema level distinguisher` for a request to `group/resource/subresource` or to a path.
fn classify(
    flow_control: &FlowControlConfig,
    user: &User,
    verb: &str,
    namespace: &str,
    target_path: &str,
) -> String {
    let mut segments = target_path.split('/').filter(|it| !it.is_empty());
    let mut resource = Resource::new("", "v1", "");
    let target = if target_path.starts_with('/') {
        DigestTarget::Path(target_path)
    } else {
        let group = segments.next().unwrap();
        resource.group = if group == "core" { String::new() } else { group.to_owned() };
        resource.resource = segments.next().unwrap().to_owned();
        resource.subresource = segments.next().map(str::to_owned);
        resource.namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
        DigestTarget::Resource(&resource)
    };
    let request = RequestDigest { user, verb, target };
    let FlowClassification { schema, level } = flow_control.classify(&request);
    format!("{} {} {}", schema.name, level.name, schema.distinguisher(&request))
}

#[test]
fn default_schemas_classify_like_kubernetes() {
    let flow_control = defaults().snapshot(1);
    let (node, admin, anonymous) = (User::node("n1"), User::api_server(), User::anonymous());
    let jane = User::authenticated("jane", &["dev"]);
    let manager = User::authenticated("system:kube-controller-manager", &[]);
    let (dns, app) = (User::service_account("kube-system", "dns"), User::service_account("a", "b"));
    for (user, verb, namespace, target_path, expected) in [
        (&admin, "list", "", "core/pods", "exempt exempt "),
        (&anonymous, "get", "", "/readyz", "probes exempt "),
        (&anonymous, "get", "", "/readyz/ping", "global-default global-default system:anonymous"),
        (
            &node,
            "update",
            "kube-node-lease",
            "coordination.k8s.io/leases",
            "system-node-high node-high system:node:n1",
        ),
        (&node, "patch", "", "core/nodes/status", "system-node-high node-high system:node:n1"),
        (&node, "get", "", "core/nodes/proxy", "system-nodes system system:node:n1"),
        (&node, "list", "", "core/pods", "system-nodes system system:node:n1"),
        (
            &manager,
            "get",
            "a",
            "core/endpoints",
            "endpoint-controller workload-high system:kube-controller-manager",
        ),
        (&manager, "delete", "a", "core/endpoints", "kube-controller-manager workload-high a"),
        (
            &dns,
            "update",
            "a",
            "coordination.k8s.io/leases",
            "system-leader-election leader-election system:serviceaccount:kube-system:dns",
        ),
        (
            &dns,
            "update",
            "a",
            "core/configmaps",
            "workload-leader-election leader-election system:serviceaccount:kube-system:dns",
        ),
        (&dns, "list", "", "core/pods", "kube-system-service-accounts workload-high "),
        (&app, "list", "", "core/pods", "service-accounts workload-low system:serviceaccount:a:b"),
        (&jane, "list", "", "core/pods", "global-default global-default jane"),
    ] {
        assert_eq!(
            classify(&flow_control, user, verb, namespace, target_path),
            expected,
            "{} {verb} {target_path}",
            user.name
        );
    }
}

#[test]
fn schema_matches_its_rules_and_requires_its_level() {
    let mut config = defaults();
    let subjects = json!([{"kind": "User", "user": {"name": "jane"}}]);
    let rules = json!([{
        "subjects": subjects,
        "resourceRules": [
            {"verbs": ["list"], "apiGroups": ["apps"], "resources": ["deployments"], "namespaces": ["a"]},
            {"verbs": ["*"], "apiGroups": [""], "resources": ["pods/log"], "clusterScope": true},
        ],
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version", "/open*"]}],
    }]);
    let schema = json!({"metadata": {"name": "custom"}, "spec": {"matchingPrecedence": 5,
        "priorityLevelConfiguration": {"name": "custom"}, "rules": rules}});
    config.put(defaults::FLOW_SCHEMAS, "u", &schema);
    let jane = User::authenticated("jane", &[]);
    let matches =
        |flow_control: &FlowControlConfig, verb: &str, namespace: &str, target_path: &str| {
            classify(flow_control, &jane, verb, namespace, target_path).starts_with("custom ")
        };
    assert!(!matches(&config.snapshot(1), "get", "", "/version"), "its priority level is missing");
    let level = json!({"metadata": {"name": "custom"}, "spec": {"type": "Limited", "limited": {}}});
    config.put("levels", "u", &level);
    let flow_control = config.snapshot(2);
    for (verb, namespace, target_path, expected) in [
        ("list", "a", "apps/deployments", true),
        ("get", "a", "apps/deployments", false),
        ("list", "b", "apps/deployments", false),
        ("list", "", "apps/deployments", false),
        ("list", "a", "apps/deployments/scale", false),
        ("list", "a", "core/deployments", false),
        ("get", "", "core/pods/log", true),
        ("get", "a", "core/pods/log", false),
        ("get", "", "/version", true),
        ("get", "", "/version/x", false),
        ("get", "", "/openapi/v3", true),
        ("post", "", "/version", false),
    ] {
        assert_eq!(
            matches(&flow_control, verb, namespace, target_path),
            expected,
            "{verb} {namespace} {target_path}"
        );
    }
}

#[test]
fn mandatory_schemas_override_stored_ones() {
    let mut config = StoredFlowConfig::default();
    let mut modified = defaults::default_objects().pop().unwrap();
    assert_eq!(modified["metadata"]["name"], "catch-all");
    modified["spec"]["rules"] = json!([]);
    config.put(defaults::FLOW_SCHEMAS, "stored", &modified);
    let flow_control = config.snapshot(1);
    let jane = User::authenticated("jane", &[]);
    assert_eq!(classify(&flow_control, &jane, "list", "", "core/pods"), "catch-all catch-all jane");
    assert_eq!(
        classify(&flow_control, &User::api_server(), "list", "", "core/pods"),
        "exempt exempt "
    );
    let request = RequestDigest { user: &jane, verb: "get", target: DigestTarget::Path("/") };
    assert_eq!(flow_control.classify(&request).schema.uid, "stored");
}
