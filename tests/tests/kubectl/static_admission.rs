//! Admission webhooks and policies from files: in force from the start, reloaded, and out of the API's reach.

use std::fs;
use std::path::{Path, PathBuf};

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster, TestWebhook, process, wait_until};
use serde_json::{Value, json};

const FLAG: &str = "--admission-control-config-file";

const VALIDATING: &str = "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: names.static.k8s.io}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: ['*'], apiVersions: ['*'], operations: [CREATE], resources: [configmaps, validatingadmissionpolicies]}
  validations:
  - expression: object.metadata.name != 'banned'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: names.static.k8s.io}
spec: {policyName: names.static.k8s.io, validationActions: [Deny]}
";

const MUTATING: &str = r#"apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: label.static.k8s.io}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules:
    - {apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration:
      expression: 'Object{metadata: Object.metadata{labels: {"from": "file"}}}'
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: label.static.k8s.io}
spec: {policyName: label.static.k8s.io}
"#;

/// Writes a file as Windows PowerShell does: in UTF-16, with a byte order mark and CRLF.
fn write_utf16(path: &Path, text: &str) {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
}

/// Writes a plugin's manifest. Returns its path and the plugin's entry in the AdmissionConfiguration.
fn plugin(cluster: &TestCluster, name: &str, kind: &str, manifest: &str) -> (PathBuf, Value) {
    let dir = cluster.dir().join(name);
    fs::create_dir(&dir).unwrap();
    write_utf16(&dir.join("a.yaml"), manifest);
    let configuration = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "staticManifestsDir": dir});
    (dir.join("a.yaml"), json!({"name": name, "configuration": configuration}))
}

fn webhook_manifest(webhook: &TestWebhook) -> String {
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["CREATE"]});
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "secrets.static.k8s.io"},
        "webhooks": [{
            "name": "secrets.example.com",
            "clientConfig": webhook.client_config("/validate"),
            "rules": [rule],
            "timeoutSeconds": 30,
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        }],
    })
    .to_string()
}

fn wait_for_problem(cluster: &TestCluster, is_expected: bool) -> String {
    wait_until("`kactor status` shows the state of the manifests", || {
        let status = cluster.kactor(&["status", "-o", "json"]).stdout;
        let is_reported = status.contains("failed to reload the manifests");
        if status.contains("problems") && is_reported == is_expected {
            Ok(status)
        } else {
            Err(status)
        }
    })
}

#[test]
fn manifests_apply_from_the_start_and_survive_an_invalid_reload() {
    let webhook =
        TestWebhook::start(|_, _| json!({"allowed": false, "status": {"message": "no Secrets"}}));
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let (policy_file, validating) = plugin(
        &cluster,
        "ValidatingAdmissionPolicy",
        "ValidatingAdmissionPolicyConfiguration",
        VALIDATING,
    );
    let (_, mutating) = plugin(
        &cluster,
        "MutatingAdmissionPolicy",
        "MutatingAdmissionPolicyConfiguration",
        MUTATING,
    );
    let (_, webhooks) = plugin(
        &cluster,
        "ValidatingAdmissionWebhook",
        "WebhookAdmissionConfiguration",
        &webhook_manifest(&webhook),
    );
    let config = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [validating, mutating, webhooks],
    });
    let config_file = cluster.dir().join("admission.yaml");
    write_utf16(&config_file, &config.to_string());

    let invalid = VALIDATING.replace("validations:", "validation:");
    write_utf16(&policy_file, &invalid);
    let result = process::run(cluster.up_command().arg(FLAG).arg(&config_file), "");
    assert!(!result.is_ok() && !cluster.data_dir().join("pki").exists(), "{result:?}");
    for expected in [FLAG, "a.yaml: line ", "spec.validation: unknown field"] {
        assert!(result.stderr.contains(expected), "{result:?}");
    }

    write_utf16(&policy_file, VALIDATING);
    cluster.spawn_with(&[FLAG, config_file.to_str().unwrap()]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let assert_denied = |name: &str| {
        let error = kubectl.fails(&["create", "configmap", name]);
        assert!(error.contains("names.static.k8s.io"), "{error}");
    };
    assert_denied("banned");
    assert!(kubectl.fails(&["create", "secret", "generic", "a"]).contains("no Secrets"));
    // Controllers pass through the same admission.
    kubectl.wait_for(&["get", "configmaps", "-l", "from=file", "-o", "name"], |it| {
        it.contains("kube-root-ca.crt")
    });
    let policy = VALIDATING.split("---").next().unwrap();
    let error = kubectl.fails_with_stdin(&["create", "-f", "-"], policy);
    assert!(error.contains("are reserved"), "{error}");
    let error = kubectl
        .fails_with_stdin(&["create", "-f", "-"], &policy.replace("names.static.k8s.io", "banned"));
    assert!(error.contains("denied request"), "{error}");

    write_utf16(&policy_file, &invalid);
    assert!(wait_for_problem(&cluster, true).contains("spec.validation: unknown field"));
    assert_denied("banned");

    write_utf16(&policy_file, &VALIDATING.replace("banned", "other"));
    wait_for_problem(&cluster, false);
    assert_denied("other");
    kubectl.ok(&["create", "configmap", "banned"]);
}

#[test]
fn hardening_flags_apply_and_a_wildcard_opens_no_snapshot() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::None);
    let pod_security = "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration\n\
                        defaults: {enforce: restricted}\n";
    fs::write(cluster.dir().join("psa.yaml"), pod_security).unwrap();
    let config = "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\n\
                  plugins: [{name: PodSecurity, path: psa.yaml}]\n";
    let config_file = cluster.dir().join("admission.yaml");
    fs::write(&config_file, config).unwrap();
    let plugins = "--enable-admission-plugins=NodeRestriction,DenyServiceExternalIPs";
    cluster.spawn_with(&[FLAG, config_file.to_str().unwrap(), plugins]);
    cluster.wait_ready();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };

    kubectl.wait_for_failure(&["run", "a", "--image=a"], "violates PodSecurity");
    let service = "{apiVersion: v1, kind: Service, metadata: {name: a}, \
                   spec: {ports: [{port: 80}], externalIPs: [192.0.2.7]}}";
    let error = kubectl.fails_with_stdin(&["create", "-f", "-"], &format!("---\n{service}"));
    assert!(error.contains("Use of external IPs is denied"), "{error}");

    kubectl.ok(&["create", "clusterrole", "urls", "--verb=get,post", "--non-resource-url=*"]);
    kubectl.ok(&["create", "clusterrolebinding", "urls", "--clusterrole=urls", "--user=monitor"]);
    kubectl.ok(&["--as=monitor", "get", "--raw", "/kactor/v1/status"]);
    for path in ["/kactor/v1/snapshot", "/kactor/v1/%73napshot/", "/kactor/v1/cluster"] {
        let error =
            kubectl.fails_with_stdin(&["--as=monitor", "create", "--raw", path, "-f", "-"], "{}");
        assert!(error.contains("a wildcard in nonResourceURLs"), "{path}: {error}");
    }
}
