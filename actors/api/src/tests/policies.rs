//! Tests of validating and mutating admission policies, their bindings and their parameters.

use kactor_json::{Value, json};
use kactor_objects::status::StatusReason;

use super::custom_resources::{store_crd, widget_crd};
use super::fixture::{ApiFixture, config_map, deployment};
use crate::{Operation, User};

/// Returns an object with these fields in its `spec`.
fn with_spec(name: &str, fields: [&Value; 2]) -> Value {
    let mut object = json!({"metadata": {"name": name}, "spec": {}});
    for (field, value) in fields.into_iter().flat_map(|it| it.as_object().unwrap()) {
        object["spec"][field] = value.clone();
    }
    object
}

fn match_resources(group: &str, resource: &str) -> Value {
    let rule = json!({
        "operations": ["*"], "apiGroups": [group], "apiVersions": ["*"], "resources": [resource],
    });
    json!({"resourceRules": [rule]})
}

/// Creates and binds a validating policy. By default it matches ConfigMaps.
async fn add_validating_policy(fixture: &ApiFixture, name: &str, spec: Value, binding: Value) {
    let defaults = json!({"matchConstraints": match_resources("", "configmaps")});
    fixture
        .create("validatingadmissionpolicies", with_spec(name, [&defaults, &spec]))
        .await
        .unwrap();
    let defaults = json!({"policyName": name, "validationActions": ["Deny"]});
    fixture
        .create("validatingadmissionpolicybindings", with_spec(name, [&defaults, &binding]))
        .await
        .unwrap();
}

/// Creates and binds a mutating policy with one mutation.
async fn add_mutating_policy(
    fixture: &ApiFixture,
    name: &str,
    mutation: (&str, &str),
    spec: Value,
) {
    let (patch_type, expression) = mutation;
    let field = if patch_type == "JSONPatch" { "jsonPatch" } else { "applyConfiguration" };
    let defaults = json!({
        "matchConstraints": match_resources("", "configmaps"),
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": patch_type, field: {"expression": expression}}],
    });
    fixture.create("mutatingadmissionpolicies", with_spec(name, [&defaults, &spec])).await.unwrap();
    let defaults = json!({"policyName": name});
    fixture
        .create("mutatingadmissionpolicybindings", with_spec(name, [&defaults, &json!({})]))
        .await
        .unwrap();
}

/// Returns the policy's message for a rejected create, or an empty string if it succeeds.
async fn denial_message(fixture: &ApiFixture, resource: &str, object: Value) -> String {
    match fixture.create(resource, object).await {
        Ok(_) => String::new(),
        Err(status) => match status.message.split_once("denied request: ") {
            Some((_, message)) => message.to_owned(),
            None => status.message,
        },
    }
}

#[tokio::test]
async fn bound_policy_denies_with_its_message() {
    let fixture = ApiFixture::new().await;
    let validations = json!([
        {"expression": "variables.replicas > 2", "messageExpression": "'expected more than 2, got ' + string(variables.replicas)"},
        {"expression": "namespaceObject.metadata.name == 'default'"},
    ]);
    let spec = json!({
        "matchConstraints": match_resources("apps", "deployments"),
        "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
        "validations": validations,
    });
    add_validating_policy(&fixture, "p", spec, json!({})).await;
    let denied = fixture.create("deployments", deployment("web")).await.unwrap_err();
    assert_eq!((denied.code, denied.reason), (422, StatusReason::Invalid));
    assert_eq!(
        denied.message,
        "deployments.apps \"web\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'p' denied \
             request: expected more than 2, got 2"
    );
    let mut large = deployment("large");
    large["spec"]["replicas"] = json!(3);
    fixture.create("deployments", large).await.unwrap();

    fixture.delete("validatingadmissionpolicybindings/p", json!({})).await.unwrap();
    fixture.create("deployments", deployment("web")).await.unwrap();
}

#[tokio::test]
async fn policy_change_applies_to_next_request() {
    let fixture = ApiFixture::new().await;
    let spec =
        json!({"validations": [{"expression": "false", "message": "no", "reason": "Forbidden"}]});
    add_validating_policy(&fixture, "p", spec, json!({})).await;
    let denied = fixture.create("configmaps", config_map("m")).await.unwrap_err();
    assert_eq!((denied.code, denied.reason), (403, StatusReason::Forbidden));
    let mut policy = fixture.get("validatingadmissionpolicies/p").await.unwrap();
    assert_eq!(policy["metadata"]["generation"], 1);
    assert_eq!(policy["status"], json!({"observedGeneration": 1, "typeChecking": {}}));
    policy["spec"]["validations"][0]["expression"] = json!("true");
    let policy = fixture.update("validatingadmissionpolicies/p", policy).await.unwrap();
    assert_eq!(policy["metadata"]["generation"], 2);
    assert_eq!(policy["status"], json!({"observedGeneration": 2, "typeChecking": {}}));
    fixture.create("configmaps", config_map("m")).await.unwrap();
}

#[tokio::test]
async fn expressions_see_all_variables() {
    let fixture = ApiFixture::new().await;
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
        add_validating_policy(&fixture, "p", spec, json!({})).await;
        assert_eq!(
            denial_message(&fixture, "configmaps", config_map("m")).await,
            "",
            "{expression}"
        );
        for it in
            ["validatingadmissionpolicies/p", "validatingadmissionpolicybindings/p", "configmaps/m"]
        {
            fixture.delete(it, json!({})).await.unwrap();
        }
    }
}

#[tokio::test]
async fn applies_only_to_requests_matching_policy_and_binding() {
    let labels = |key: &str, value: &str| json!({"matchLabels": {key: value}});
    let constraints = |field: &str, value: Value| {
        let mut matches = match_resources("", "configmaps");
        matches[field] = value;
        json!({"matchConstraints": matches})
    };
    let condition = |text: &str| json!({"matchConditions": [{"name": "c", "expression": text}]});
    let mut named = match_resources("", "configmaps");
    named["resourceRules"][0]["resourceNames"] = json!(["other"]);
    let name_label = "kubernetes.io/metadata.name";
    for (spec, binding, is_matched) in [
        (json!({}), json!({}), true),
        (json!({"matchConstraints": match_resources("", "secrets")}), json!({}), false),
        (json!({"matchConstraints": named}), json!({}), false),
        (
            constraints("excludeResourceRules", match_resources("*", "*")["resourceRules"].clone()),
            json!({}),
            false,
        ),
        (constraints("namespaceSelector", labels(name_label, "default")), json!({}), true),
        (constraints("namespaceSelector", labels(name_label, "other")), json!({}), false),
        (constraints("objectSelector", labels("app", "web")), json!({}), true),
        (constraints("objectSelector", labels("app", "other")), json!({}), false),
        (condition("object.data.k == 'v'"), json!({}), true),
        (condition("request.operation == 'DELETE'"), json!({}), false),
        (json!({}), json!({"matchResources": match_resources("", "configmaps")}), true),
        (json!({}), json!({"matchResources": match_resources("apps", "*")}), false),
        (json!({}), json!({"matchResources": {"objectSelector": labels("app", "other")}}), false),
    ] {
        let fixture = ApiFixture::new().await;
        let mut merged = json!({"validations": [{"expression": "false", "message": "no"}]});
        for (field, value) in spec.as_object().unwrap() {
            merged[field] = value.clone();
        }
        add_validating_policy(&fixture, "p", merged, binding.clone()).await;
        let mut object = config_map("m");
        object["metadata"]["labels"] = json!({"app": "web"});
        let expected = if is_matched { "no" } else { "" };
        assert_eq!(
            denial_message(&fixture, "configmaps", object).await,
            expected,
            "{spec} {binding}"
        );
    }
}

#[tokio::test]
async fn binding_can_warn_and_audit_instead_of_denying() {
    let fixture = ApiFixture::new().await;
    let spec = json!({
        "validations": [{"expression": "true"}, {"expression": "false", "message": "test warning"}],
        "auditAnnotations": [{"key": "k", "valueExpression": "'is ' + object.data.k"}],
    });
    add_validating_policy(&fixture, "p", spec, json!({"validationActions": ["Warn", "Audit"]}))
        .await;
    let (create, body) = (Operation::Create, config_map("m"));
    let request =
        fixture.request(&User::api_server(), create, fixture.resource("configmaps"), Some(body));
    let response = fixture.api.handle(request).await.unwrap();
    assert_eq!(
        response.warnings,
        ["Validation failed for ValidatingAdmissionPolicy 'p' with binding 'p': test warning"]
    );
    assert_eq!(response.annotations["p/k"], "is v");
    let failures = &response.annotations["validation.policy.admission.k8s.io/validation_failure"];
    let failures: Value = serde_json::from_str(failures).unwrap();
    assert_eq!(
        failures,
        json!([{
            "message": "test warning", "policy": "p", "binding": "p",
            "expressionIndex": 1, "validationActions": ["Warn", "Audit"],
        }])
    );
}

#[tokio::test]
async fn evaluates_policy_for_each_param_object() {
    let team = json!({"matchLabels": {"team": "a"}});
    let params_not_found = "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    for (reference, secret_name, expected) in [
        (json!({"name": "one"}), "x", "one bans this name"),
        (json!({"name": "one"}), "y", ""),
        (json!({"selector": team}), "y", "two bans this name"),
        (json!({"selector": team}), "z", ""),
        (json!({"name": "none"}), "z", params_not_found),
        (json!({"name": "one", "namespace": "kube-system"}), "z", params_not_found),
        (json!({"name": "none", "parameterNotFoundAction": "Allow"}), "x", ""),
    ] {
        let fixture = ApiFixture::new().await;
        for (name, banned) in [("one", "x"), ("two", "y")] {
            let metadata = json!({"name": name, "labels": {"team": "a"}});
            let params = json!({"metadata": metadata, "data": {"banned": banned}});
            fixture.create("configmaps", params).await.unwrap();
        }
        let validation = json!({
            "expression": "object.metadata.name != params.data.banned",
            "messageExpression": "params.metadata.name + ' bans this name'",
        });
        let spec = json!({
            "matchConstraints": match_resources("", "secrets"),
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "validations": [validation],
        });
        let mut merged = json!({"parameterNotFoundAction": "Deny"});
        for (field, value) in reference.as_object().unwrap() {
            merged[field] = value.clone();
        }
        add_validating_policy(&fixture, "p", spec, json!({"paramRef": merged})).await;
        let actual =
            denial_message(&fixture, "secrets", json!({"metadata": {"name": secret_name}})).await;
        assert_eq!(actual, expected, "{reference} {secret_name}");
    }
}

#[tokio::test]
async fn errors_follow_failure_policy() {
    let unknown_kind = json!({"apiVersion": "example.com/v1", "kind": "Widget"});
    let missing = "failed to configure policy: failed to find resource referenced by paramKind: 'example.com/v1, Kind=Widget'";
    let broken = "expression 'object.spec.x == 1' resulted in error: no such key: spec";
    for (spec, message) in [
        (json!({"paramKind": unknown_kind, "validations": [{"expression": "true"}]}), missing),
        (json!({"validations": [{"expression": "object.spec.x == 1"}]}), broken),
    ] {
        for (policy, expected) in [("Fail", message), ("Ignore", "")] {
            let fixture = ApiFixture::new().await;
            let mut spec = spec.clone();
            spec["failurePolicy"] = json!(policy);
            add_validating_policy(&fixture, "p", spec.clone(), json!({})).await;
            assert_eq!(
                denial_message(&fixture, "configmaps", config_map("m")).await,
                expected,
                "{spec}"
            );
        }
    }
}

#[tokio::test]
async fn policy_can_deny_deletes_but_cannot_block_its_own_deletion() {
    let fixture = ApiFixture::new().await;
    fixture.create("configmaps", config_map("m")).await.unwrap();
    let spec = json!({
        "matchConstraints": match_resources("*", "*"),
        "validations": [{"expression": "oldObject == null", "message": "deletion is not allowed"}],
    });
    add_validating_policy(&fixture, "p", spec, json!({})).await;
    let denied = fixture.delete("configmaps/m", json!({})).await.unwrap_err();
    assert!(
        denied.message.ends_with("denied request: deletion is not allowed"),
        "{}",
        denied.message
    );
    fixture.delete("validatingadmissionpolicies/p", json!({})).await.unwrap();
    fixture.delete("configmaps/m", json!({})).await.unwrap();
}

#[tokio::test]
async fn applies_json_patch_and_apply_configuration() {
    let fixture = ApiFixture::new().await;
    let spec = json!({"matchConstraints": match_resources("apps", "deployments")});
    let text = "Object{metadata: Object.metadata{labels: {'by': request.userInfo.username.split(':')[1]}}, \
        spec: Object.spec{replicas: object.spec.replicas + 3}}";
    add_mutating_policy(&fixture, "deployments", ("ApplyConfiguration", text), spec).await;
    let created = fixture.create("deployments", deployment("web")).await.unwrap();
    assert_eq!(created["spec"]["replicas"], 5);
    assert_eq!(created["metadata"]["labels"], json!({"by": "apiserver"}));
    assert_eq!(created["spec"]["selector"], deployment("web")["spec"]["selector"]);
    assert_eq!(
        fixture.get("deployments/web").await.unwrap(),
        created,
        "the response matches the stored object"
    );

    let text = "[JSONPatch{op: 'test', path: '/data/k', value: 'v'}, \
        JSONPatch{op: 'add', path: '/data/' + jsonpatch.escapeKey('a/b'), value: object.metadata.name}]";
    add_mutating_policy(&fixture, "maps", ("JSONPatch", text), json!({})).await;
    let denied = fixture.create("configmaps", config_map("m")).await.unwrap_err();
    assert!(denied.message.contains("Invalid value: \"a/b\""), "the key was added: {denied}");
    let mut other = config_map("m");
    other["data"]["k"] = json!("other");
    let created = fixture.create("configmaps", other).await.unwrap();
    assert_eq!(created["data"], json!({"k": "other"}), "the failed test operation skips the patch");
}

#[tokio::test]
async fn reinvokes_if_needed_policy_after_later_change() {
    let fixture = ApiFixture::new().await;
    let copy = |to: &str| {
        format!(
            "has(object.data.word) ? [JSONPatch{{op: 'add', path: '/data/{to}', value: object.data.word}}] : []"
        )
    };
    let if_needed = json!({"reinvocationPolicy": "IfNeeded"});
    add_mutating_policy(&fixture, "a", ("JSONPatch", &copy("a")), if_needed).await;
    add_mutating_policy(&fixture, "b", ("JSONPatch", &copy("b")), json!({})).await;
    let word = "[JSONPatch{op: 'add', path: '/data/word', value: 'w'}]";
    add_mutating_policy(&fixture, "c", ("JSONPatch", word), json!({})).await;
    let created = fixture.create("configmaps", config_map("m")).await.unwrap();
    assert_eq!(created["data"], json!({"k": "v", "word": "w", "a": "w"}));
}

#[tokio::test]
async fn failed_mutation_rejects_request() {
    let selector =
        "Object{spec: Object.spec{selector: Object.spec.selector{matchLabels: {'a': 'b'}}}}";
    let unknown = "Object{spec: Object.spec{unknown: 1}}";
    for (text, message) in [
        (
            selector,
            "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.selector",
        ),
        (
            unknown,
            "error applying patch: failed to convert patch object to typed object: strict decoding error: \
                 unknown field \"spec.unknown\"",
        ),
    ] {
        let fixture = ApiFixture::new().await;
        let spec = json!({"matchConstraints": match_resources("apps", "deployments")});
        add_mutating_policy(&fixture, "p", ("ApplyConfiguration", text), spec).await;
        let denied = fixture.create("deployments", deployment("web")).await.unwrap_err();
        assert_eq!((denied.code, denied.reason), (403, StatusReason::Invalid));
        assert_eq!(
            denied.message,
            format!("policy 'p' with binding 'p' denied request: {message}")
        );
    }
}

#[tokio::test]
async fn policy_author_needs_read_access_to_params() {
    let fixture = ApiFixture::new().await;
    let group = "rbac.authorization.k8s.io";
    let rules = json!([{"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["*"]}]);
    let role = json!({"metadata": {"name": "policies"}, "rules": rules});
    fixture.create("clusterroles", role).await.unwrap();
    let binding = json!({
        "metadata": {"name": "policies"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "policies"},
        "subjects": [{"kind": "User", "apiGroup": group, "name": "jane"}],
    });
    fixture.create("clusterrolebindings", binding).await.unwrap();
    let jane = User::authenticated("jane", &[]);
    let spec = json!({
        "matchConstraints": match_resources("", "configmaps"),
        "validations": [{"expression": "true"}],
    });
    let create = async |resource: &str, object: Value| {
        let created = fixture.send_as(&jane, Operation::Create, resource, Some(object)).await;
        created.map_err(|status| status.message).err().unwrap_or_default()
    };
    let plain = with_spec("plain", [&spec, &json!({})]);
    assert_eq!(create("validatingadmissionpolicies", plain).await, "");
    let secrets = json!({"paramKind": {"apiVersion": "v1", "kind": "Secret"}});
    let reads_secrets = with_spec("reads-secrets", [&spec, &secrets]);
    let formatted_user = "user &{jane  [system:authenticated] map[]}";
    assert_eq!(
        create("validatingadmissionpolicies", reads_secrets.clone()).await,
        format!(
            "ValidatingAdmissionPolicy.admissionregistration.k8s.io \"reads-secrets\" is invalid: \
                 spec.paramKind: Forbidden: {formatted_user} must have \"get\" permission on all objects of \
                 the referenced paramKind (kind=Secret, apiVersion=v1)"
        )
    );
    fixture.create("validatingadmissionpolicies", reads_secrets).await.unwrap();
    let reference = json!({"selector": {}, "parameterNotFoundAction": "Allow"});
    let binding_spec = json!({"policyName": "reads-secrets", "validationActions": ["Deny"], "paramRef": reference});
    assert_eq!(
        create("validatingadmissionpolicybindings", with_spec("b", [&binding_spec, &json!({})]))
            .await,
        format!(
            "ValidatingAdmissionPolicyBinding.admissionregistration.k8s.io \"b\" is invalid: spec.paramRef: Forbidden: {formatted_user} does not have \"list\" permission on the object referenced by paramRef"
        )
    );
}

#[tokio::test]
async fn status_reports_type_check_warnings() {
    let fixture = ApiFixture::new().await;
    store_crd(&fixture, &widget_crd()).await;
    let mut widgets = match_resources("example.com", "widgets");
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
    let mut policy = fixture
        .create("validatingadmissionpolicies", with_spec("p", [&spec, &json!({})]))
        .await
        .unwrap();
    let warning = "example.com/v1, Kind=Widget: ERROR: <input>:1:31: undefined field 'wheels'\n \
        | object.spec.size < params.spec.wheels\n | ..............................^\n";
    let warnings = json!([{"fieldRef": "spec.validations[1].expression", "warning": warning}]);
    assert_eq!(policy["status"]["typeChecking"]["expressionWarnings"], warnings);

    policy["metadata"]["labels"] = json!({"a": "b"});
    let mut policy = fixture.update(path, policy).await.unwrap();
    assert_eq!(policy["status"]["typeChecking"]["expressionWarnings"], warnings);
    policy["spec"]["validations"][1]["expression"] = json!("object.spec.size < params.spec.size");
    fixture.update(path, policy).await.unwrap();
    let status = json!({"observedGeneration": 2, "typeChecking": {}});
    assert_eq!(fixture.get(path).await.unwrap()["status"], status);
}

#[tokio::test]
async fn expressions_and_patches_see_the_unset_fields() {
    const CLAIMS: &str = "persistentvolumeclaims";
    let fixture = ApiFixture::new().await;
    let claim = |name: &str| {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"],
            "resources": {"requests": {"storage": "1Mi"}},
            "dataSource": {"kind": "PersistentVolumeClaim", "name": "source"},
        });
        json!({"metadata": {"name": name}, "spec": spec})
    };
    let claims = match_resources("", CLAIMS);
    let expression = "object.spec.dataSource.apiGroup == null";
    let spec =
        json!({"matchConstraints": claims.clone(), "validations": [{"expression": expression}]});
    add_validating_policy(&fixture, "p", spec, json!({})).await;
    assert_eq!(denial_message(&fixture, CLAIMS, claim("a")).await, "");

    let patch = "[JSONPatch{op: 'remove', path: '/spec/dataSource/apiGroup'}, \
                  JSONPatch{op: 'add', path: '/spec/volumeName', value: 'v'}]";
    let spec = json!({"matchConstraints": claims});
    add_mutating_policy(&fixture, "p", ("JSONPatch", patch), spec).await;
    assert_eq!(fixture.create(CLAIMS, claim("b")).await.unwrap()["spec"]["volumeName"], "v");
}
