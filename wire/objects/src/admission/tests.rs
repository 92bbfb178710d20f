//! Tests for the pod admission plugins.

use super::*;

fn pod() -> Value {
    json!({
        "metadata": {"name": "web"},
        "spec": {
            "initContainers": [{"name": "init"}],
            "containers": [
                {"name": "a", "volumeMounts": [{"name": "x", "mountPath": "/x"}]},
                {"name": "b", "volumeMounts": [{"name": "custom-token", "mountPath": TOKEN_MOUNT_PATH}]},
            ],
        },
    })
}

#[test]
fn mounts_token_where_missing_and_adds_volume_once() {
    let mut pod = pod();
    inject_service_account(&mut pod, &json!({"imagePullSecrets": [{"name": "reg"}]}), "abcde");
    let spec = &pod["spec"];
    assert_eq!(spec["serviceAccountName"], "default");
    assert_eq!(spec["imagePullSecrets"], json!([{"name": "reg"}]));
    let mount =
        json!({"name": "kube-api-access-abcde", "mountPath": TOKEN_MOUNT_PATH, "readOnly": true});
    assert_eq!(spec["initContainers"][0]["volumeMounts"], json!([mount]));
    assert_eq!(spec["containers"][0]["volumeMounts"][1], mount);
    assert_eq!(spec["containers"][1]["volumeMounts"].as_array().map(Vec::len), Some(1));
    expect_test::expect![[r#"
        [
          {
            "name": "kube-api-access-abcde",
            "projected": {
              "defaultMode": 420,
              "sources": [
                {
                  "serviceAccountToken": {
                    "expirationSeconds": 3607,
                    "path": "token"
                  }
                },
                {
                  "configMap": {
                    "items": [
                      {
                        "key": "ca.crt",
                        "path": "ca.crt"
                      }
                    ],
                    "name": "kube-root-ca.crt"
                  }
                },
                {
                  "downwardAPI": {
                    "items": [
                      {
                        "fieldRef": {
                          "apiVersion": "v1",
                          "fieldPath": "metadata.namespace"
                        },
                        "path": "namespace"
                      }
                    ]
                  }
                }
              ]
            }
          }
        ]"#]]
    .assert_eq(&serde_json::to_string_pretty(&spec["volumes"]).expect("json"));

    let before = pod.clone();
    inject_service_account(&mut pod, &json!({}), "zzzzz");
    assert_eq!(pod, before, "a second injection adds nothing");
}

#[test]
fn pod_automount_setting_overrides_service_account() {
    for (pod_setting, account_setting, mounted) in [
        (Value::Null, Value::Null, true),
        (Value::Null, json!(false), false),
        (json!(true), json!(false), true),
        (json!(false), json!(true), false),
    ] {
        let mut pod = pod();
        pod["spec"]["automountServiceAccountToken"] = pod_setting.clone();
        let account = json!({"automountServiceAccountToken": account_setting});
        inject_service_account(&mut pod, &account, "abcde");
        assert_eq!(
            !json::list(&pod, "spec.volumes").is_empty(),
            mounted,
            "{pod_setting} {account_setting}"
        );
    }
}

#[test]
fn skips_mirror_pods() {
    let mut pod = pod();
    meta::set_annotation(&mut pod, MIRROR_POD, "x");
    let before = pod.clone();
    inject_service_account(&mut pod, &json!({}), "abcde");
    assert_eq!(pod, before);
}

#[test]
fn adds_default_tolerations_unless_present() {
    let mut pod = json!({"spec": {"tolerations": [
        {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5},
    ]}});
    add_default_tolerations(&mut pod);
    let tolerations = json::list(&pod, "spec.tolerations");
    assert_eq!(tolerations.len(), 2);
    assert_eq!(tolerations[1]["key"], "node.kubernetes.io/unreachable");
    assert_eq!(tolerations[1]["tolerationSeconds"], 300);
    let mut tolerant = json!({"spec": {"tolerations": [{"operator": "Exists"}]}});
    add_default_tolerations(&mut tolerant);
    assert_eq!(json::list(&tolerant, "spec.tolerations").len(), 1);
}
