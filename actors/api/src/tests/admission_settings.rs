//! Tests of the optional admission plugins, and of the defaults and exemptions of Pod Security.

use std::sync::Arc;

use kactor_json::{Value, json};

use super::fixture::{ApiFixture, pod};
use crate::{
    AdmissionControlConfig, AdmissionSettings, ApiOptions, Operation, OptionalPlugin, PatchType,
    User,
};

const POD_SECURITY: &str = "{apiVersion: pod-security.admission.config.k8s.io/v1beta1, kind: PodSecurityConfiguration, \
    defaults: {enforce: baseline, enforce-version: v1.30}, \
    exemptions: {usernames: [root], runtimeClasses: [vm], namespaces: [infra]}}";

fn parse(plugins: &str) -> Result<AdmissionSettings, String> {
    let text = format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{plugins}]"
    );
    let config = AdmissionControlConfig::parse(&text, &|_| Ok(POD_SECURITY.to_owned()));
    config.map(|it| it.settings).map_err(|it| it.to_string())
}

fn restart(fixture: ApiFixture, plugins: &str, enabled: &[OptionalPlugin]) -> ApiFixture {
    let mut settings = parse(plugins).unwrap();
    enabled.iter().for_each(|it| settings.enable(*it));
    fixture.with_options(ApiOptions { admission: Arc::new(settings), ..ApiOptions::default() })
}

async fn patch(fixture: &ApiFixture, path: &str, body: Value) -> Result<Value, String> {
    fixture.patch(path, PatchType::Merge, body).await.map_err(|it| it.message)
}

#[test]
fn reads_and_checks_the_configuration() {
    let inline = |text: &str| parse(&format!("{{name: PodSecurity, configuration: {text}}}"));
    assert_eq!(inline(POD_SECURITY), parse("{name: PodSecurity, path: psa.yaml}"));
    assert_eq!(
        inline(POD_SECURITY).unwrap().describe().unwrap(),
        "PodSecurity enforce=baseline:v1.30 audit=privileged:latest warn=privileged:latest \
         exempt-namespaces=infra exempt-usernames=root exempt-runtimeClasses=vm"
    );
    assert_eq!(parse("{name: PodSecurity}").unwrap().describe(), None);
    for (from, to, expected) in [
        ("baseline", "strict", "defaults.enforce: Invalid value"),
        ("v1.30", "v2", "defaults.enforce-version: Invalid value"),
        ("enforce:", "enforced:", "enforced: Forbidden: unknown field"),
        ("[infra]", "[infra, infra]", "namespaces[1]: Duplicate value"),
        ("[root]", "['']", "username must not be empty"),
        ("v1beta1", "v2", "apiVersion: Unsupported value"),
    ] {
        let error = inline(&POD_SECURITY.replace(from, to)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(OptionalPlugin::parse("NodeRestriction").unwrap(), None);
    assert!(OptionalPlugin::parse("EventRateLimit").is_err());
}

#[tokio::test]
async fn pod_security_has_defaults_and_exemptions() {
    let fixture = restart(ApiFixture::new().await, "{name: PodSecurity, path: psa.yaml}", &[]);
    let host_pod = |name: &str| {
        let mut it = pod(name);
        it["spec"]["hostPID"] = json!(true);
        it
    };
    let request = |user: &User, path: &str, body: Value| {
        fixture.request(user, Operation::Create, fixture.resource(path), Some(body))
    };
    let admin = User::api_server();
    for api in [fixture.api.clone(), fixture.api.sandbox()] {
        let status = api.handle(request(&admin, "pods", host_pod("a"))).await.unwrap_err();
        assert!(status.message.contains(r#"violates PodSecurity "baseline:v1.30""#), "{status}");
    }

    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    let infra = json!({"metadata": {"name": "infra", "labels": labels}});
    assert_eq!(
        fixture.api.handle(request(&admin, "namespaces", infra)).await.unwrap().warnings,
        [
            r#"namespace "infra" is exempt from Pod Security, and the policy (enforce=restricted:v1.30) will be ignored"#
        ]
    );
    let in_infra = |path: &str, body: Value| {
        let mut it = request(&admin, path, body);
        it.resource.namespace = Some("infra".to_owned());
        it
    };
    let account = json!({"metadata": {"name": "default"}});
    fixture.send(in_infra("serviceaccounts", account)).await.unwrap();
    let class = json!({"metadata": {"name": "vm"}, "handler": "vm"});
    fixture.create("runtimeclasses", class).await.unwrap();
    let mut in_vm = host_pod("b");
    in_vm["spec"]["runtimeClassName"] = json!("vm");
    let root = User::authenticated("root", &["system:masters"]);
    for (exempt, reason) in [
        (in_infra("pods", host_pod("a")), "namespace"),
        (request(&root, "pods", host_pod("a")), "user"),
        (request(&admin, "pods", in_vm), "runtimeClass"),
    ] {
        let response = fixture.api.handle(exempt).await.unwrap();
        assert_eq!(response.annotations["pod-security.kubernetes.io/exempt"], reason);
    }

    let labels = json!({"pod-security.kubernetes.io/enforce": "privileged"});
    patch(&fixture, "namespaces/default", json!({"metadata": {"labels": labels}})).await.unwrap();
    fixture.create("pods", host_pod("c")).await.unwrap();
}

#[tokio::test]
async fn always_pulls_new_images_only() {
    let fixture = ApiFixture::new().await;
    let container =
        |image: &str| json!({"name": "main", "image": image, "imagePullPolicy": "Never"});
    let spec = json!({"containers": [container("a:1")], "volumes": [{"name": "v", "image": {"reference": "v:1"}}]});
    let named = |name: &str| json!({"metadata": {"name": name}, "spec": spec});
    fixture.create("pods", named("old")).await.unwrap();
    let fixture = restart(fixture, "", &[OptionalPlugin::AlwaysPullImages]);
    let new = fixture.create("pods", named("new")).await.unwrap();
    assert_eq!(new["spec"]["containers"][0]["imagePullPolicy"], "Always");
    assert_eq!(new["spec"]["volumes"][0]["image"]["pullPolicy"], "Always");

    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    let mut old = patch(&fixture, "pods/old", labels).await.unwrap();
    assert_eq!(old["spec"]["containers"][0]["imagePullPolicy"], "Never");
    // The policy is immutable, so an old pod cannot get a new image.
    old["spec"]["containers"][0]["image"] = json!("a:2");
    assert_eq!(fixture.update("pods/old", old).await.unwrap_err().code, 422);
}

#[tokio::test]
async fn denies_new_external_ips_only() {
    let fixture = ApiFixture::new().await;
    let spec = json!({"ports": [{"port": 80}], "externalIPs": ["192.0.2.7", "192.0.2.8"]});
    let named = |name: &str| json!({"metadata": {"name": name}, "spec": spec});
    fixture.create("services", named("old")).await.unwrap();
    let fixture = restart(fixture, "", &[OptionalPlugin::DenyServiceExternalIps]);
    assert_eq!(
        fixture.create("services", named("new")).await.unwrap_err().message,
        r#"services "new" is forbidden: Use of external IPs is denied by admission control"#
    );
    for (address, is_allowed) in [("192.0.2.8", true), ("192.0.2.7", false)] {
        let result =
            patch(&fixture, "services/old", json!({"spec": {"externalIPs": [address]}})).await;
        assert_eq!(result.is_ok(), is_allowed, "{result:?}");
    }
}

#[tokio::test]
async fn merges_and_limits_node_selectors() {
    let plugin = "{name: PodNodeSelector, configuration: {podNodeSelectorPluginConfig: \
        {clusterDefaultNodeSelector: pool=shared, default: 'pool=shared, disk=ssd'}}}";
    let fixture = restart(ApiFixture::new().await, plugin, &[OptionalPlugin::PodNodeSelector]);
    for (name, annotation, selector, expected) in [
        ("a", None, json!({"disk": "ssd"}), Ok(json!({"disk": "ssd", "pool": "shared"}))),
        (
            "b",
            None,
            json!({"pool": "own"}),
            Err("conflicts with its namespace node label selector"),
        ),
        ("c", None, json!({"gpu": "yes"}), Err("conflict with its namespace whitelist")),
        ("d", Some(""), json!({"disk": "ssd"}), Ok(json!({"disk": "ssd"}))),
        ("e", Some(" disk = ssd"), json!({}), Ok(json!({"disk": "ssd"}))),
        ("f", Some("a==b"), json!({}), Err("invalid selector: [a  b]")),
    ] {
        let annotations = json!({"scheduler.alpha.kubernetes.io/node-selector": annotation});
        let body = json!({"metadata": {"annotations": annotations}});
        patch(&fixture, "namespaces/default", body).await.unwrap();
        let mut it = pod(name);
        it["spec"]["nodeSelector"] = selector;
        match (fixture.create("pods", it).await, expected) {
            (Ok(created), Ok(expected)) => assert_eq!(created["spec"]["nodeSelector"], expected),
            (Err(status), Err(expected)) => assert!(status.message.contains(expected), "{status}"),
            other => panic!("{name}: {other:?}"),
        }
    }
    patch(&fixture, "pods/a", json!({"metadata": {"labels": {"a": "b"}}})).await.unwrap();
}
