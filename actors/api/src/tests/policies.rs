//! Admission policies: what they refuse, warn of, note and change, as their bindings and parameters say.

use kactor_objects::status::Reason;
use serde_json::{Value, json};

use super::custom::{define, widgets};
use super::world::{World, config_map, deployment};
use crate::{Operation, User};

/// An object with these fields in its `spec`.
fn with(name: &str, fields: [&Value; 2]) -> Value {
    let mut object = json!({"metadata": {"name": name}, "spec": {}});
    for (field, value) in fields.into_iter().flat_map(|it| it.as_object().unwrap()) {
        object["spec"][field] = value.clone();
    }
    object
}

fn about(group: &str, resource: &str) -> Value {
    let rule = json!({
        "operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": [resource],
    });
    json!({"resourceRules": [rule]})
}

/// Makes a validating policy of this name, for ConfigMaps unless it says otherwise, and binds it.
async fn judge(world: &World, name: &str, spec: Value, binding: Value) {
    let usual = json!({"matchConstraints": about("", "configmaps")});
    world.create("validatingadmissionpolicies", with(name, [&usual, &spec])).await.unwrap();
    let usual = json!({"policyName": name, "validationActions": ["Deny"]});
    world
        .create("validatingadmissionpolicybindings", with(name, [&usual, &binding]))
        .await
        .unwrap();
}

/// The same with a mutating one, of one mutation.
async fn change(world: &World, name: &str, mutation: (&str, &str), spec: Value) {
    let (patch_type, expression) = mutation;
    let field = if patch_type == "JSONPatch" { "jsonPatch" } else { "applyConfiguration" };
    let usual = json!({
        "matchConstraints": about("", "configmaps"),
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": patch_type, field: {"expression": expression}}],
    });
    world.create("mutatingadmissionpolicies", with(name, [&usual, &spec])).await.unwrap();
    let usual = json!({"policyName": name});
    world
        .create("mutatingadmissionpolicybindings", with(name, [&usual, &json!({})]))
        .await
        .unwrap();
}

/// Why a create is refused, without who refuses it; empty when it is not.
async fn refusal(world: &World, resource: &str, object: Value) -> String {
    match world.create(resource, object).await {
        Ok(_) => String::new(),
        Err(status) => match status.message.split_once("denied request: ") {
            Some((_, why)) => why.to_owned(),
            None => status.message,
        },
    }
}

#[tokio::test]
async fn a_policy_refuses_in_its_own_words_while_it_is_bound() {
    let world = World::new().await;
    let validations = json!([
        {"expression": "variables.replicas > 2", "messageExpression": "'wants more than 2, got ' + string(variables.replicas)"},
        {"expression": "namespaceObject.metadata.name == 'default'"},
    ]);
    let spec = json!({
        "matchConstraints": about("apps", "deployments"),
        "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
        "validations": validations,
    });
    judge(&world, "p", spec, json!({})).await;
    let denied = world.create("deployments", deployment("web")).await.unwrap_err();
    assert_eq!((denied.code, denied.reason), (422, Reason::Invalid));
    assert_eq!(
        denied.message,
        "deployments.apps \"web\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'p' denied request: wants more than 2, got 2"
    );
    let mut large = deployment("large");
    large["spec"]["replicas"] = json!(3);
    world.create("deployments", large).await.unwrap();

    world.delete("validatingadmissionpolicybindings/p", json!({})).await.unwrap();
    world.create("deployments", deployment("web")).await.unwrap();
}

#[tokio::test]
async fn a_changed_policy_counts_for_the_next_request() {
    let world = World::new().await;
    let spec =
        json!({"validations": [{"expression": "false", "message": "no", "reason": "Forbidden"}]});
    judge(&world, "p", spec, json!({})).await;
    let denied = world.create("configmaps", config_map("m")).await.unwrap_err();
    assert_eq!((denied.code, denied.reason), (403, Reason::Forbidden));
    let mut policy = world.get("validatingadmissionpolicies/p").await.unwrap();
    assert_eq!(policy["metadata"]["generation"], 1);
    assert_eq!(policy["status"], json!({"observedGeneration": 1, "typeChecking": {}}));
    policy["spec"]["validations"][0]["expression"] = json!("true");
    let policy = world.update("validatingadmissionpolicies/p", policy).await.unwrap();
    assert_eq!(policy["metadata"]["generation"], 2);
    assert_eq!(policy["status"], json!({"observedGeneration": 2, "typeChecking": {}}));
    world.create("configmaps", config_map("m")).await.unwrap();
}

#[tokio::test]
async fn expressions_see_the_request_and_its_surroundings() {
    let world = World::new().await;
    for expression in [
        "object.data.k == 'v' && oldObject == null && params == null",
        "request.operation == 'CREATE' && request.resource.resource == 'configmaps' && request.namespace == 'default'",
        "namespaceObject.metadata.labels['kubernetes.io/metadata.name'] == 'default'",
        "authorizer.requestResource.check('create').allowed()",
        "!authorizer.serviceAccount('default', 'default').group('').resource('configmaps').namespace('default').check('create').allowed()",
    ] {
        let spec = json!({
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "validations": [{"expression": expression}],
        });
        judge(&world, "p", spec, json!({})).await;
        assert_eq!(refusal(&world, "configmaps", config_map("m")).await, "", "{expression}");
        for it in
            ["validatingadmissionpolicies/p", "validatingadmissionpolicybindings/p", "configmaps/m"]
        {
            world.delete(it, json!({})).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_policy_judges_only_what_it_and_its_binding_are_about() {
    let labels = |key: &str, value: &str| json!({"matchLabels": {key: value}});
    let constraints = |field: &str, value: Value| {
        let mut matches = about("", "configmaps");
        matches[field] = value;
        json!({"matchConstraints": matches})
    };
    let condition = |text: &str| json!({"matchConditions": [{"name": "c", "expression": text}]});
    let mut named = about("", "configmaps");
    named["resourceRules"][0]["resourceNames"] = json!(["other"]);
    let here = "kubernetes.io/metadata.name";
    for (spec, binding, is_judged) in [
        (json!({}), json!({}), true),
        (json!({"matchConstraints": about("", "secrets")}), json!({}), false),
        (json!({"matchConstraints": named}), json!({}), false),
        (
            constraints("excludeResourceRules", about("*", "*")["resourceRules"].clone()),
            json!({}),
            false,
        ),
        (constraints("namespaceSelector", labels(here, "default")), json!({}), true),
        (constraints("namespaceSelector", labels(here, "other")), json!({}), false),
        (constraints("objectSelector", labels("app", "web")), json!({}), true),
        (constraints("objectSelector", labels("app", "other")), json!({}), false),
        (condition("object.data.k == 'v'"), json!({}), true),
        (condition("request.operation == 'DELETE'"), json!({}), false),
        (json!({}), json!({"matchResources": about("", "configmaps")}), true),
        (json!({}), json!({"matchResources": about("apps", "*")}), false),
        (json!({}), json!({"matchResources": {"objectSelector": labels("app", "other")}}), false),
    ] {
        let world = World::new().await;
        let mut whole = json!({"validations": [{"expression": "false", "message": "no"}]});
        for (field, value) in spec.as_object().unwrap() {
            whole[field] = value.clone();
        }
        judge(&world, "p", whole, binding.clone()).await;
        let mut object = config_map("m");
        object["metadata"]["labels"] = json!({"app": "web"});
        let expected = if is_judged { "no" } else { "" };
        assert_eq!(refusal(&world, "configmaps", object).await, expected, "{spec} {binding}");
    }
}

#[tokio::test]
async fn a_binding_may_warn_and_note_in_place_of_refusing() {
    let world = World::new().await;
    let spec = json!({
        "validations": [{"expression": "true"}, {"expression": "false", "message": "mind the gap"}],
        "auditAnnotations": [{"key": "k", "valueExpression": "'is ' + object.data.k"}],
    });
    judge(&world, "p", spec, json!({"validationActions": ["Warn", "Audit"]})).await;
    let (create, body) = (Operation::Create, config_map("m"));
    let request = world.request(&User::api(), create, world.resource("configmaps"), Some(body));
    let response = world.api.handle(request).await.unwrap();
    assert_eq!(
        response.warnings,
        ["Validation failed for ValidatingAdmissionPolicy 'p' with binding 'p': mind the gap"]
    );
    assert_eq!(response.annotations["p/k"], "is v");
    let failures = &response.annotations["validation.policy.admission.k8s.io/validation_failure"];
    let failures: Value = serde_json::from_str(failures).unwrap();
    assert_eq!(
        failures,
        json!([{
            "message": "mind the gap", "policy": "p", "binding": "p",
            "expressionIndex": 1, "validationActions": ["Warn", "Audit"],
        }])
    );
}

#[tokio::test]
async fn a_policy_runs_with_each_object_that_its_binding_refers_to() {
    let team = json!({"matchLabels": {"team": "a"}});
    let absent = "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    for (reference, secret, expected) in [
        (json!({"name": "one"}), "x", "one bans it"),
        (json!({"name": "one"}), "y", ""),
        (json!({"selector": team}), "y", "two bans it"),
        (json!({"selector": team}), "z", ""),
        (json!({"name": "none"}), "z", absent),
        (json!({"name": "one", "namespace": "kube-system"}), "z", absent),
        (json!({"name": "none", "parameterNotFoundAction": "Allow"}), "x", ""),
    ] {
        let world = World::new().await;
        for (name, banned) in [("one", "x"), ("two", "y")] {
            let metadata = json!({"name": name, "labels": {"team": "a"}});
            let params = json!({"metadata": metadata, "data": {"banned": banned}});
            world.create("configmaps", params).await.unwrap();
        }
        let validation = json!({
            "expression": "object.metadata.name != params.data.banned",
            "messageExpression": "params.metadata.name + ' bans it'",
        });
        let spec = json!({
            "matchConstraints": about("", "secrets"),
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "validations": [validation],
        });
        let mut whole = json!({"parameterNotFoundAction": "Deny"});
        for (field, value) in reference.as_object().unwrap() {
            whole[field] = value.clone();
        }
        judge(&world, "p", spec, json!({"paramRef": whole})).await;
        let found = refusal(&world, "secrets", json!({"metadata": {"name": secret}})).await;
        assert_eq!(found, expected, "{reference} {secret}");
    }
}

#[tokio::test]
async fn what_cannot_be_judged_is_refused_unless_failures_are_ignored() {
    let nobody = json!({"apiVersion": "example.com/v1", "kind": "Widget"});
    let missing = "failed to configure policy: failed to find resource referenced by paramKind: 'example.com/v1, Kind=Widget'";
    let broken = "expression 'object.spec.x == 1' resulted in error: no such key: spec";
    for (spec, why) in [
        (json!({"paramKind": nobody, "validations": [{"expression": "true"}]}), missing),
        (json!({"validations": [{"expression": "object.spec.x == 1"}]}), broken),
    ] {
        for (policy, expected) in [("Fail", why), ("Ignore", "")] {
            let world = World::new().await;
            let mut spec = spec.clone();
            spec["failurePolicy"] = json!(policy);
            judge(&world, "p", spec.clone(), json!({})).await;
            assert_eq!(refusal(&world, "configmaps", config_map("m")).await, expected, "{spec}");
        }
    }
}

#[tokio::test]
async fn a_deletion_can_be_refused_and_policies_never_guard_themselves() {
    let world = World::new().await;
    world.create("configmaps", config_map("m")).await.unwrap();
    let spec = json!({
        "matchConstraints": about("*", "*"),
        "validations": [{"expression": "oldObject == null", "message": "it stays"}],
    });
    judge(&world, "p", spec, json!({})).await;
    let denied = world.delete("configmaps/m", json!({})).await.unwrap_err();
    assert!(denied.message.ends_with("denied request: it stays"), "{}", denied.message);
    world.delete("validatingadmissionpolicies/p", json!({})).await.unwrap();
    world.delete("configmaps/m", json!({})).await.unwrap();
}

#[tokio::test]
async fn mutations_patch_and_merge_what_is_written() {
    let world = World::new().await;
    let spec = json!({"matchConstraints": about("apps", "deployments")});
    let text = "Object{metadata: Object.metadata{labels: {'by': request.userInfo.username.split(':')[1]}}, \
        spec: Object.spec{replicas: object.spec.replicas + 3}}";
    change(&world, "deployments", ("ApplyConfiguration", text), spec).await;
    let made = world.create("deployments", deployment("web")).await.unwrap();
    assert_eq!(made["spec"]["replicas"], 5);
    assert_eq!(made["metadata"]["labels"], json!({"by": "apiserver"}));
    assert_eq!(made["spec"]["selector"], deployment("web")["spec"]["selector"]);
    assert_eq!(world.get("deployments/web").await.unwrap(), made, "what was answered stands");

    let text = "[JSONPatch{op: 'test', path: '/data/k', value: 'v'}, \
        JSONPatch{op: 'add', path: '/data/' + jsonpatch.escapeKey('a/b'), value: object.metadata.name}]";
    change(&world, "maps", ("JSONPatch", text), json!({})).await;
    let denied = world.create("configmaps", config_map("m")).await.unwrap_err();
    assert!(denied.message.contains("Invalid value: \"a/b\""), "the key was added: {denied}");
    let mut other = config_map("m");
    other["data"]["k"] = json!("other");
    let made = world.create("configmaps", other).await.unwrap();
    assert_eq!(made["data"], json!({"k": "other"}), "the test says no");
}

#[tokio::test]
async fn a_policy_that_wants_to_know_of_later_changes_runs_once_more() {
    let world = World::new().await;
    let copy = |to: &str| {
        format!(
            "has(object.data.word) ? [JSONPatch{{op: 'add', path: '/data/{to}', value: object.data.word}}] : []"
        )
    };
    let if_needed = json!({"reinvocationPolicy": "IfNeeded"});
    change(&world, "a", ("JSONPatch", &copy("a")), if_needed).await;
    change(&world, "b", ("JSONPatch", &copy("b")), json!({})).await;
    let word = "[JSONPatch{op: 'add', path: '/data/word', value: 'w'}]";
    change(&world, "c", ("JSONPatch", word), json!({})).await;
    let made = world.create("configmaps", config_map("m")).await.unwrap();
    assert_eq!(made["data"], json!({"k": "v", "word": "w", "a": "w"}));
}

#[tokio::test]
async fn a_mutation_that_fails_refuses_the_request() {
    let selector =
        "Object{spec: Object.spec{selector: Object.spec.selector{matchLabels: {'a': 'b'}}}}";
    let unknown = "Object{spec: Object.spec{odd: 1}}";
    for (text, why) in [
        (
            selector,
            "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.selector",
        ),
        (
            unknown,
            "error applying patch: failed to convert patch object to typed object: strict decoding error: unknown field \"spec.odd\"",
        ),
    ] {
        let world = World::new().await;
        let spec = json!({"matchConstraints": about("apps", "deployments")});
        change(&world, "p", ("ApplyConfiguration", text), spec).await;
        let denied = world.create("deployments", deployment("web")).await.unwrap_err();
        assert_eq!((denied.code, denied.reason), (403, Reason::Invalid));
        assert_eq!(denied.message, format!("policy 'p' with binding 'p' denied request: {why}"));
    }
}

#[tokio::test]
async fn who_writes_a_policy_may_read_its_parameters() {
    let world = World::new().await;
    let group = "rbac.authorization.k8s.io";
    let rules = json!([{"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["*"]}]);
    let role = json!({"metadata": {"name": "policies"}, "rules": rules});
    world.create("clusterroles", role).await.unwrap();
    let binding = json!({
        "metadata": {"name": "policies"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "policies"},
        "subjects": [{"kind": "User", "apiGroup": group, "name": "jane"}],
    });
    world.create("clusterrolebindings", binding).await.unwrap();
    let jane = User::authenticated("jane", &[]);
    let spec = json!({
        "matchConstraints": about("", "configmaps"),
        "validations": [{"expression": "true"}],
    });
    let create = async |resource: &str, object: Value| {
        let made = world.as_user(&jane, Operation::Create, resource, Some(object)).await;
        made.map_err(|status| status.message).err().unwrap_or_default()
    };
    let plain = with("plain", [&spec, &json!({})]);
    assert_eq!(create("validatingadmissionpolicies", plain).await, "");
    let secrets = json!({"paramKind": {"apiVersion": "v1", "kind": "Secret"}});
    let nosy = with("nosy", [&spec, &secrets]);
    let jane_is = "user &{jane  [system:authenticated] map[]}";
    assert_eq!(
        create("validatingadmissionpolicies", nosy.clone()).await,
        format!(
            "ValidatingAdmissionPolicy.admissionregistration.k8s.io \"nosy\" is invalid: spec.paramKind: Forbidden: {jane_is} must have \"get\" permission on all objects of the referenced paramKind (kind=Secret, apiVersion=v1)"
        )
    );
    world.create("validatingadmissionpolicies", nosy).await.unwrap();
    let reference = json!({"selector": {}, "parameterNotFoundAction": "Allow"});
    let bound = json!({"policyName": "nosy", "validationActions": ["Deny"], "paramRef": reference});
    assert_eq!(
        create("validatingadmissionpolicybindings", with("b", [&bound, &json!({})])).await,
        format!(
            "ValidatingAdmissionPolicyBinding.admissionregistration.k8s.io \"b\" is invalid: spec.paramRef: Forbidden: {jane_is} does not have \"list\" permission on the object referenced by paramRef"
        )
    );
}

#[tokio::test]
async fn the_status_of_a_policy_tells_what_does_not_fit_its_kinds() {
    let world = World::new().await;
    define(&world, &widgets()).await;
    let mut widgets = about("example.com", "widgets");
    widgets["resourceRules"][0]["apiVersions"] = json!(["v1"]);
    let spec = json!({
        "matchConstraints": widgets,
        "paramKind": {"apiVersion": "example.com/v1beta1", "kind": "Widget"},
        "validations": [
            {"expression": "object.metadata.labels.color == params.spec.color"},
            {"expression": "object.spec.size < params.spec.wheels"},
        ],
    });
    let path = "validatingadmissionpolicies/p";
    let mut policy =
        world.create("validatingadmissionpolicies", with("p", [&spec, &json!({})])).await.unwrap();
    let warning = "example.com/v1, Kind=Widget: ERROR: <input>:1:31: undefined field 'wheels'\n \
        | object.spec.size < params.spec.wheels\n | ..............................^\n";
    let found = json!([{"fieldRef": "spec.validations[1].expression", "warning": warning}]);
    assert_eq!(policy["status"]["typeChecking"]["expressionWarnings"], found);

    policy["metadata"]["labels"] = json!({"a": "b"});
    let mut policy = world.update(path, policy).await.unwrap();
    assert_eq!(policy["status"]["typeChecking"]["expressionWarnings"], found);
    policy["spec"]["validations"][1]["expression"] = json!("object.spec.size < params.spec.size");
    world.update(path, policy).await.unwrap();
    let status = json!({"observedGeneration": 2, "typeChecking": {}});
    assert_eq!(world.get(path).await.unwrap()["status"], status);
}
