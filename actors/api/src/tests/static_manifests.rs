//! Tests of webhooks and policies from files: their restrictions, their order, and the objects that they can guard.

use kactor_json::{Value, json};

use super::fixture::{ApiFixture, config_map};
use crate::{ManifestPlugin, Operation, StaticManifests, StaticManifestsBuilder, User};

const GROUP: &str = "admissionregistration.k8s.io";
const NAME: &str = "a.static.k8s.io";

fn object(kind: &str, name: &str, field: &str, value: Value) -> Value {
    let mut object =
        json!({"apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": {"name": name}});
    object[field] = value;
    object
}

fn rules(resource: &str) -> Value {
    json!([{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]}])
}

fn policy(name: &str, resource: &str) -> Value {
    let spec = json!({
        "matchConstraints": {"resourceRules": rules(resource)},
        "validations": [{"expression": "false"}],
    });
    object("ValidatingAdmissionPolicy", name, "spec", spec)
}

fn binding(name: &str) -> Value {
    let spec = json!({"policyName": name, "validationActions": ["Deny"]});
    object("ValidatingAdmissionPolicyBinding", name, "spec", spec)
}

fn webhooks(kind: &str, client_config: Value) -> Value {
    let webhook = json!({
        "name": "guard.example.com", "clientConfig": client_config, "rules": rules("*"),
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    object(kind, NAME, "webhooks", json!([webhook]))
}

fn load(plugin: ManifestPlugin, documents: &[Value]) -> Result<StaticManifests, String> {
    let mut builder = StaticManifestsBuilder::new(plugin);
    for document in documents {
        builder.add("a.yaml", document).map_err(|it| it.to_string())?;
    }
    builder.build().map_err(|it| it.to_string())
}

async fn create(fixture: &ApiFixture, resource: &str, object: Value) -> Result<(), String> {
    let resource = crate::Resource::new(GROUP, "v1", resource);
    let request = fixture.request(&User::api_server(), Operation::Create, resource, Some(object));
    fixture.send(request).await.map(drop).map_err(|it| it.message)
}

#[test]
fn invalid_manifests_are_rejected() {
    let with = |mut object: Value, field: &str, value: Value| {
        object["spec"][field] = value;
        object
    };
    let valid = policy(NAME, "pods");
    let param_kind = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let param_ref = json!({"name": "a", "parameterNotFoundAction": "Deny"});
    let list =
        json!({"apiVersion": "v1", "kind": "List", "items": [valid.clone(), policy("b", "pods")]});
    for (documents, expected) in [
        (vec![policy("a", "pods")], "must end with \".static.k8s.io\""),
        (vec![list], "items[1].metadata.name: Invalid value"),
        (vec![valid.clone(), valid.clone()], "is already defined in a.yaml"),
        (vec![binding(NAME)], "which is not in this directory"),
        (vec![config_map(NAME)], "expected ValidatingAdmissionPolicy or"),
        (vec![with(valid.clone(), "paramKind", param_kind)], "spec.paramKind: Forbidden"),
        (vec![with(binding(NAME), "paramRef", param_ref)], "spec.paramRef: Forbidden"),
        (vec![with(valid.clone(), "validation", json!(1))], "spec.validation: unknown field"),
        (
            vec![with(valid, "validations", json!([{"expression": "1 +"}]))],
            "spec.validations[0].expression",
        ),
    ] {
        let error = load(ManifestPlugin::ValidatingPolicy, &documents).err().unwrap();
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let service = json!({"service": {"namespace": "default", "name": "hook"}});
    let documents = [webhooks("MutatingWebhookConfiguration", service)];
    let error = load(ManifestPlugin::MutatingWebhook, &documents).err().unwrap();
    assert!(error.starts_with("webhooks[0].clientConfig.service: Forbidden"), "{error}");
}

#[tokio::test]
async fn static_policies_run_first_guard_policies_and_apply_to_sandboxes() {
    let fixture = ApiFixture::new().await;
    let (policies, bindings) = ("validatingadmissionpolicies", "validatingadmissionpolicybindings");
    let error = create(&fixture, policies, policy(NAME, "*")).await.unwrap_err();
    assert!(error.contains("are reserved for static manifest-based configurations"), "{error}");
    create(&fixture, policies, policy("a", "*")).await.unwrap();
    create(&fixture, bindings, binding("a")).await.unwrap();

    let manifests = load(ManifestPlugin::ValidatingPolicy, &[binding(NAME), policy(NAME, "*")]);
    fixture.api.set_static_manifests(manifests.unwrap());
    let error = fixture.create("configmaps", config_map("a")).await.unwrap_err();
    assert!(error.message.contains(NAME), "{error}");
    let error = create(&fixture, policies, policy("b", "*")).await.unwrap_err();
    assert!(error.contains(NAME), "{error}");
    let (resource, body) = (fixture.resource("configmaps"), Some(config_map("a")));
    let request = fixture.request(&User::api_server(), Operation::Create, resource, body);
    let error = fixture.api.sandbox().handle(request).await.unwrap_err();
    assert!(error.message.contains(NAME), "{error}");

    // The policy from the API also matches everything, but does not apply to policies.
    fixture.api.set_static_manifests(load(ManifestPlugin::ValidatingPolicy, &[]).unwrap());
    create(&fixture, policies, policy("b", "*")).await.unwrap();
}

#[tokio::test]
async fn static_webhooks_are_called_for_admission_configuration() {
    for (plugin, kind) in [
        (ManifestPlugin::MutatingWebhook, "MutatingWebhookConfiguration"),
        (ManifestPlugin::ValidatingWebhook, "ValidatingWebhookConfiguration"),
    ] {
        let fixture = ApiFixture::new().await;
        let documents = [webhooks(kind, json!({"url": "https://unregistered.example/"}))];
        fixture.api.set_static_manifests(load(plugin, &documents).unwrap());
        let created = create(&fixture, "validatingadmissionpolicies", policy("a", "pods")).await;
        let error = created.unwrap_err();
        assert!(error.contains("failed calling webhook \"guard.example.com\""), "{error}");
    }
}
