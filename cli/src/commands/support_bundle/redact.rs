//! Removes fields that may contain credentials from the objects in a support bundle. No IO.
//!
//! People put passwords into environment variables, arguments, annotations and volume options, so objects keep only
//! the fields that are listed here. A message is kept only if its author never has the value of a Secret. Nodes,
//! runtimes, drivers, webhooks and add-ons do, and their errors can quote it.

use std::borrow::Cow;
use std::sync::LazyLock;

use kactor_json::Value;
use regex::Regex;

use super::hints;

pub(super) const REDACTED: &str = "[redacted]";

const METADATA_FIELDS: &[&str] = &[
    "name",
    "namespace",
    "uid",
    "labels",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "finalizers",
    "ownerReferences",
];
const SPEC_FIELDS: &[&str] = &[
    "accessModes",
    "affinity",
    "capacity",
    "claimRef",
    "clusterIPs",
    "hostNetwork",
    "maxUnavailable",
    "minAvailable",
    "nodeAffinity",
    "nodeName",
    "nodeSelector",
    "paused",
    "podCIDRs",
    "ports",
    "priorityClassName",
    "replicas",
    "resources",
    "restartPolicy",
    "schedule",
    "schedulerName",
    "schedulingGates",
    "selector",
    "storageClassName",
    "strategy",
    "suspend",
    "taints",
    "tolerations",
    "topologySpreadConstraints",
    "type",
    "unschedulable",
    "volumeName",
];
const CONTAINER_FIELDS: &[&str] = &["name", "image", "imagePullPolicy", "ports", "resources"];
const EVENT_FIELDS: &[&str] = &[
    "involvedObject",
    "type",
    "reason",
    "message",
    "source",
    "count",
    "firstTimestamp",
    "lastTimestamp",
];

/// The components whose Normal Events keep their messages. Their warnings can quote an admission webhook.
const CONTROLLERS: &[&str] = &[
    "cronjob-controller",
    "daemonset-controller",
    "deployment-controller",
    "job-controller",
    "node-controller",
    "replicaset-controller",
    "replication-controller",
    "statefulset-controller",
];
const SCHEDULER: &str = "default-scheduler";
/// The conditions that keep their messages, which name only containers, nodes and resources.
const CONDITIONS: &[&str] = &[
    "ContainersReady",
    "DiskPressure",
    "HostNetworkProblem",
    "Initialized",
    "MemoryPressure",
    "NetworkUnavailable",
    "PIDPressure",
    "PodScheduled",
    "Ready",
];

/// Returns the fields of an API object that help to diagnose it and hold no credentials.
pub(super) fn reduce_object(object: &Value) -> Value {
    let mut reduced = pick(object, &["status"]);
    let mut keeps_message = false;
    if object.get("involvedObject").is_some() {
        reduced = pick(object, EVENT_FIELDS);
        let component = object["source"]["component"].as_str().unwrap_or_default();
        keeps_message = component == SCHEDULER
            || (object["type"] == "Normal" && CONTROLLERS.contains(&component));
    }
    if !keeps_message {
        redact_messages(&mut reduced);
    }
    reduced["metadata"] = pick(&object["metadata"], METADATA_FIELDS);
    if let Some(spec) = object.get("spec") {
        reduced["spec"] = reduce_spec(spec);
    }
    reduced
}

fn reduce_spec(spec: &Value) -> Value {
    let mut reduced = pick(spec, SPEC_FIELDS);
    for key in ["containers", "initContainers"] {
        if let Some(containers) = spec[key].as_array() {
            reduced[key] = containers.iter().map(|it| pick(it, CONTAINER_FIELDS)).collect();
        }
    }
    for key in ["template", "jobTemplate"] {
        if let Some(template) = spec.get(key) {
            reduced[key] = reduce_object(template);
        }
    }
    reduced
}

fn pick(object: &Value, fields: &[&str]) -> Value {
    let entries = fields.iter().filter_map(|it| Some(((*it).to_owned(), object.get(it)?.clone())));
    Value::Object(entries.collect())
}

/// Redacts the free text at any depth, so that a field that Kubernetes adds later is covered too.
fn redact_messages(value: &mut Value) {
    if value["type"].as_str().is_some_and(|it| CONDITIONS.contains(&it)) {
        return;
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact_messages),
        Value::Object(fields) => {
            for (name, field) in fields.iter_mut() {
                match name.as_str() {
                    "message" | "error" => hints::redact(field),
                    _ => redact_messages(field),
                }
            }
        }
        _ => {}
    }
}

/// A second line of defense, for log lines and messages: replaces what looks like a private key, a JWT, a join token
/// or the password in a URL.
pub(super) fn redact_text(text: &str) -> Cow<'_, str> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let patterns = [
            r#"-----BEGIN [A-Z ]*PRIVATE KEY-----(?:\\[nr]|[A-Za-z0-9+/=:, \r\n-])*"#,
            r"eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_-]*",
            r"[0-9a-f]{8}\.[0-9a-f]{32}(?:\.[0-9a-f]{64})?",
            r#"(?<scheme>://)[^/@:"\\ \n]*:[^/@"\\ \n]+(?<at>@)"#,
        ];
        Regex::new(&patterns.join("|")).expect("the patterns are valid")
    });
    PATTERN.replace_all(text, format!("${{scheme}}{REDACTED}${{at}}"))
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn keeps_diagnostic_fields_and_drops_user_and_container_data() {
        let container = json!({
            "name": "app", "image": "app:1", "args": ["canary"], "env": [{ "name": "A", "value": "canary" }],
            "livenessProbe": { "httpGet": { "httpHeaders": [{ "name": "A", "value": "canary" }] } },
        });
        let metadata = json!({ "name": "web", "annotations": { "a": "canary" } });
        let spec = json!({ "containers": [container], "volumes": [{ "csi": { "volumeAttributes": "canary" } }] });
        let statuses = json!([
            { "lastState": { "terminated": { "exitCode": 1, "message": "canary" } } },
            { "state": { "waiting": { "reason": "PostStartHookError", "message": "canary" } } },
            { "state": { "waiting": { "reason": "kept", "message": "unable to provision SubPath `../canary`" } } },
        ]);
        let pod = json!({ "metadata": metadata, "spec": spec, "status": { "containerStatuses": statuses } });
        let job = json!({ "spec": { "template": pod } });
        let event = |component: &str, event_type: &str, message: &str| json!({ "involvedObject": {}, "source": { "component": component }, "type": event_type, "message": message });
        let conditions = json!([{ "type": "PodRuntimeProblem", "message": "canary" }, { "type": "Ready", "message": "kept" }]);
        for (object, expected) in [
            (json!({ "spec": { "jobTemplate": job } }), "app:1"),
            (pod, "kept"),
            (json!({ "status": { "message": "canary", "conditions": conditions } }), "kept"),
            (event("kubelet", "Warning", "canary"), "kubelet"),
            (event("vault-controller", "Normal", "canary"), "vault"),
            (event("job-controller", "Warning", "the webhook denied canary"), "Warning"),
            (event("job-controller", "Normal", "Created pod"), "Created pod"),
            (event("default-scheduler", "Warning", "0/3 nodes"), "0/3 nodes"),
        ] {
            let reduced = reduce_object(&object).to_string();
            assert!(reduced.contains(expected) && !reduced.contains("canary"), "{reduced}");
        }
    }

    #[test]
    fn replaces_credentials_in_text() {
        let join_token = format!("0123abcd.{}.{}", "a".repeat(32), "b".repeat(64));
        for (text, expected) in [
            (
                r#""-----BEGIN EC PRIVATE KEY-----\nAbc+/=\n-----END EC PRIVATE KEY-----\n", 1"#,
                r#""[redacted]", 1"#,
            ),
            ("Bearer eyJhbGciOiJ9.eyJzdWIiOiJ9.c2ln, then", "Bearer [redacted], then"),
            (&join_token, "[redacted]"),
            ("postgres://app:hunter2@db:5432/x", "postgres://[redacted]@db:5432/x"),
            ("https://r.io:5000/a@sha256:00", "https://r.io:5000/a@sha256:00"),
        ] {
            assert_eq!(redact_text(text), expected);
        }
    }
}
