//! Removes fields that may contain credentials from the objects in a support bundle. No IO.
//!
//! People put passwords into environment variables, arguments, annotations and volume options, so objects keep only
//! the fields that are listed here. Text that a container wrote is dropped.

use std::borrow::Cow;
use std::sync::LazyLock;

use kactor_json::{Value, json};
use regex::Regex;

const REDACTED: &str = "[redacted]";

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

/// The messages of Events and waiting containers with these reasons quote a container's command or its output.
const SENSITIVE_REASONS: &[&str] = &[
    "Unhealthy",
    "ProbeWarning",
    "FailedPostStartHook",
    "FailedPreStopHook",
    "PostStartHookError",
    "RunContainerError",
    "CreateContainerError",
];

/// Returns the fields of an API object that help to diagnose it and hold no credentials.
pub(super) fn reduce_object(object: &Value) -> Value {
    let mut reduced = pick(object, &["status"]);
    if object.get("involvedObject").is_some() {
        reduced = pick(object, EVENT_FIELDS);
        // A failed container start and a failed image pull have the same reason, so the message must distinguish them.
        let is_pull = object["message"].as_str().is_some_and(|it| it.starts_with("Failed to pull"));
        redact_message(&mut reduced, |reason| {
            SENSITIVE_REASONS.contains(&reason) || (reason == "Failed" && !is_pull)
        });
    }
    reduced["metadata"] = pick(&object["metadata"], METADATA_FIELDS);
    if let Some(spec) = object.get("spec") {
        reduced["spec"] = reduce_spec(spec);
    }
    for list in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        let statuses =
            reduced.pointer_mut(&format!("/status/{list}")).and_then(Value::as_array_mut);
        for status in statuses.into_iter().flatten() {
            for pointer in ["/state/terminated", "/lastState/terminated", "/state/waiting"] {
                if let Some(state) = status.pointer_mut(pointer) {
                    let is_output = pointer.ends_with("terminated");
                    redact_message(state, |reason| {
                        is_output || SENSITIVE_REASONS.contains(&reason)
                    });
                }
            }
        }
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

fn redact_message(object: &mut Value, is_sensitive: impl Fn(&str) -> bool) {
    if object.get("message").is_some()
        && is_sensitive(object["reason"].as_str().unwrap_or_default())
    {
        object["message"] = json!(REDACTED);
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
            { "state": { "waiting": { "reason": "ErrImagePull", "message": "kept" } } },
        ]);
        let pod = json!({ "metadata": metadata, "spec": spec, "status": { "containerStatuses": statuses } });
        let job = json!({ "spec": { "template": pod } });
        let event = |reason, message| json!({ "involvedObject": { "name": "kept" }, "reason": reason, "message": message });
        for (object, expected) in [
            (json!({ "spec": { "jobTemplate": job } }), "app:1"),
            (pod, "kept"),
            (event("Unhealthy", "Liveness probe failed: canary"), "kept"),
            (event("Failed", "Error: exec canary"), "kept"),
            (event("Failed", "Failed to pull image"), "Failed to pull image"),
            (event("FailedScheduling", "0/3 nodes"), "0/3 nodes"),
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
