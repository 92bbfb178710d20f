//! Turns a pod, its Events and its processes into facts that do not depend on the time or on the node's identity.

use std::fs;
use std::os::unix::fs::MetadataExt;

use serde_json::{Value, json};

use super::plan::Expected;
use super::processes::ContainerProcess;
use crate::runtime_parity::differences::Facts;

/// Only the presence of these fields is compared.
const UNIQUE_FIELDS: [&str; 10] = [
    "containerID",
    "finishedAt",
    "hostIP",
    "imageID",
    "ip",
    "lastProbeTime",
    "lastTransitionTime",
    "podIP",
    "startTime",
    "startedAt",
];
/// Both nodes drop a pod's Events after this many.
const EVENT_BURST: u64 = 25;

pub fn add_status(facts: &mut Facts, pod: &Value) {
    let metadata = &pod["metadata"];
    let mut text = pod["status"].to_string().replace(metadata["uid"].as_str().unwrap(), "UID");
    text = text
        .replace(&format!("{}/seed", metadata["namespace"].as_str().unwrap()), "NAMESPACE/seed");
    let mut status: Value = text.parse().unwrap();
    normalize(&mut status);
    facts.insert_json("pod.status", &status);
}

fn normalize(value: &mut Value) {
    let key_of = |it: &Value| {
        it["type"].as_str().or(it["mountPath"].as_str()).or(it["name"].as_str()).map(str::to_owned)
    };
    if let Some(items) = value.as_array().filter(|it| !it.is_empty())
        && let Some(keys) = items.iter().map(key_of).collect::<Option<Vec<_>>>()
    {
        *value = Value::Object(keys.into_iter().zip(items.iter().cloned()).collect());
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            for (name, field) in fields {
                match field.as_str() {
                    Some(text) if UNIQUE_FIELDS.contains(&name.as_str()) => {
                        *field = json!(if text.is_empty() { "empty" } else { "set" });
                    }
                    _ => normalize(field),
                }
            }
        }
        _ => {}
    }
}

pub fn add_process(facts: &mut Facts, name: &str, process: &ContainerProcess) {
    for variable in process.proc_file("environ").split_terminator('\0') {
        let (key, value) = variable.split_once('=').unwrap_or((variable, ""));
        facts.insert(format!("process.{name}.env.{key}"), value);
    }
    for (key, value) in process.proc_file("status").lines().filter_map(|it| it.split_once(":\t")) {
        if ["Uid", "Gid", "Groups", "CapEff", "NoNewPrivs", "Umask"].contains(&key) {
            facts.insert(format!("process.{name}.{key}"), value.trim());
        }
    }
    for path in ["/control", "/secret", "/secret/key", "/key", "/info/label", "/etc/hostname"] {
        let Ok(it) = fs::metadata(process.path(path)) else { continue };
        let content = fs::read_to_string(process.path(path)).unwrap_or_default();
        let description = format!("{:o} {}:{} {content}", it.mode(), it.uid(), it.gid());
        facts.insert(format!("file.{name}.{path}"), description);
    }
    for file in process.limit_files() {
        let (file_name, pod) = (file.file_name().unwrap(), file.ancestors().nth(2).unwrap());
        for (owner, file) in [(name, file.clone()), ("pod", pod.join(file_name))] {
            let value = fs::read_to_string(file).unwrap_or_default();
            facts.insert(format!("cgroup.{owner}.{}", file_name.display()), value.trim());
        }
        facts.insert("cgroup.pod.parent", pod.parent().unwrap().file_name().unwrap().display());
    }
}

/// Returns `None` if Events may have been dropped.
pub fn events(events: &[Value], expected: &Expected) -> Option<Facts> {
    let mut facts = Facts::default();
    for event in events {
        let field = event["involvedObject"]["fieldPath"].as_str().unwrap_or_default();
        let owner = field.split(['{', '}']).nth(1).unwrap_or("pod");
        let reason = event["reason"].as_str().unwrap_or_default();
        let was_unhealthy = expected.containers.get(owner).is_some_and(|it| it.was_unhealthy);
        // The scheduler is kactor's for both pods.
        if !reason.contains("Schedul") && (reason != "Unhealthy" || was_unhealthy) {
            facts.insert(
                format!("event.{owner}.{reason}"),
                event["type"].as_str().unwrap_or_default(),
            );
        }
    }
    let count: u64 = events.iter().map(|it| it["count"].as_u64().unwrap_or(1)).sum();
    (count < EVENT_BURST).then_some(facts)
}
