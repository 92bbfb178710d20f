//! A credential provider plugin gets a pod's ServiceAccount token, and the image stays private to that account.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::port::ReservedPort;
use kactor_tests::harness::skip;
use serde_json::{Value, json};

use super::node::pod_from;
use super::pulls::{REGISTRY, push_image, start_registry};
use super::registries::{HTPASSWD, PASSWORD};
use crate::containers::container_cluster_with;

/// The nodes may request the audience only for the ServiceAccount `allowed`.
const ACCOUNTS: &str = "
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: allowed, annotations: {role: reader, unlisted: x}}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: denied, annotations: {role: reader}}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: registry-tokens}
  rules:
  - {verbs: [request-serviceaccounts-token-audience], apiGroups: [''], resources: [registry], resourceNames: [allowed]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: registry-tokens}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: registry-tokens}
  subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: 'system:nodes'}]
";

/// Writes a plugin that appends its requests to the file `requests`, and returns the flags that enable it.
fn install_plugin(dir: &Path, registry: &str) -> [String; 2] {
    let response = json!({
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
        "kind": "CredentialProviderResponse",
        "cacheKeyType": "Registry",
        "auth": { registry: { "username": "node", "password": PASSWORD } },
    });
    let providers = json!({
        "apiVersion": "kubelet.config.k8s.io/v1",
        "kind": "CredentialProviderConfig",
        "providers": [{
            "name": "plugin",
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1",
            "matchImages": [registry],
            "defaultCacheDuration": "1h",
            "tokenAttributes": {
                "serviceAccountTokenAudience": "registry",
                "cacheType": "ServiceAccount",
                "requireServiceAccount": true,
                "requiredServiceAccountAnnotationKeys": ["role"],
            },
        }],
    });
    let (plugin, config, dir) = (dir.join("plugin"), dir.join("providers.json"), dir.display());
    fs::write(&config, providers.to_string()).unwrap();
    fs::write(&plugin, format!("#!/bin/sh\ncat >>'{dir}/requests'\necho '{response}'\n")).unwrap();
    fs::set_permissions(&plugin, PermissionsExt::from_mode(0o755)).unwrap();
    [
        format!("--image-credential-provider-config={}", config.display()),
        format!("--image-credential-provider-bin-dir={dir}"),
    ]
}

#[test]
fn image_pulled_with_service_account_token_is_private_to_that_account() {
    if !Path::new(REGISTRY).exists() {
        return skip("needs the package docker-registry");
    }
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let reserved = [(); 2].map(|()| ReservedPort::reserve());
    let [plain, basic] = reserved.each_ref().map(|it| it.number);
    let registry = format!("127.0.0.1:{basic}");
    let flags = install_plugin(dir, &registry);
    let flags = flags.each_ref().map(String::as_str);
    let Some(cluster) = container_cluster_with(&flags, |_| {}) else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    fs::write(dir.join("htpasswd"), HTPASSWD).unwrap();
    let auth = json!({ "htpasswd": { "realm": "test", "path": dir.join("htpasswd") } });
    let _registries =
        [start_registry(dir, plain, None, None), start_registry(dir, basic, Some(&auth), None)];
    push_image(plain);
    kubectl.ok_with_stdin(&["create", "--validate=false", "-f", "-"], ACCOUNTS);

    for (name, account, policy, expected) in [
        ("first", "allowed", "Always", "Succeeded"),
        ("same-account", "allowed", "Never", "Succeeded"),
        ("other-account", "denied", "Never", "ErrImageNeverPull"),
        ("no-audience", "denied", "IfNotPresent", "not authorized to request tokens"),
    ] {
        let fields = json!({
            "image": format!("{registry}/app"), "imagePullPolicy": policy, "pod": { "serviceAccountName": account },
        });
        let pod = pod_from(name, "true", fields).to_string();
        kubectl.ok_with_stdin(&["create", "--validate=false", "-f", "-"], &pod);
        let events = ["get", "events", "-o", "jsonpath={.items[*].message}"];
        let status = ["get", "pod", name, "-o", "jsonpath={.status}"];
        let args = if name == "no-audience" { &events[..] } else { &status[..] };
        kubectl.wait_for(args, |it| it.contains(expected));
    }

    // Parsing fails if the plugin ran more than once.
    let request: Value = fs::read_to_string(dir.join("requests")).unwrap().parse().unwrap();
    assert_eq!(request["serviceAccountAnnotations"], json!({ "role": "reader" }));
    let token = request["serviceAccountToken"].as_str().unwrap();
    let review = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": { "token": token, "audiences": ["registry"] },
    });
    let create =
        ["create", "--validate=false", "-f", "-", "-o", "jsonpath={.status.user.username}"];
    let user = kubectl.ok_with_stdin(&create, &review.to_string());
    assert!(user.ends_with(":allowed"), "{user}");
    assert!(!cluster.output().contains(token));
}
