//! Removes the text that may quote a Secret from a host's status, log and actors. No IO.
//!
//! An error can quote a value in any form, so text is judged by its author, not its content. It is kept only if the
//! code that wrote it never has the value of a Secret. This runs in the command, so it also covers older hosts.

use kactor_client::admin_api::problems::ProblemKind;
use kactor_json::{Value, json};

use super::hints;

/// What a log line keeps besides numbers, booleans and `NAME_FIELDS`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeptText {
    All,
    /// These modules put values into fields, not into the message.
    Message,
    Nothing,
}

/// The first prefix of a line's module decides. Without one, no text is kept, as for the proxy and for panics.
const LOG_MODULES: &[(&str, KeptText)] = &[
    ("kactor_cluster", KeptText::All),
    ("kactor_network", KeptText::All),
    ("kactor_quic", KeptText::All),
    ("kactor_replica", KeptText::All),
    ("kactor_scheduler", KeptText::All),
    ("kactor_state", KeptText::All),
    ("kactor_store", KeptText::All),
    ("kactor_transport", KeptText::All),
    ("kactor_snapshots", KeptText::All),
    ("kactor_backups::engine", KeptText::All),
    ("kactor_keys::ca_sync", KeptText::All),
    ("kactor_dataplane::ingress_poller", KeptText::Nothing),
    ("kactor_data_dir::file_monitor", KeptText::Message),
    ("kactor_data_dir::identity", KeptText::Message),
    ("kactor_data_dir::shared_pki", KeptText::Message),
    ("kactor_data_dir", KeptText::All),
    ("kactor_host::backup", KeptText::All), // On hosts of 0.2.
    ("kactor_host::data_dir", KeptText::All), // On hosts of 0.2.
    ("kactor_host::ca_sync", KeptText::All), // On hosts of 0.2.
    ("kactor_host::join", KeptText::All),
    ("kactor_host::rejoin", KeptText::All),
    ("kactor_host::replica", KeptText::All),
    ("kactor_host::upgrade", KeptText::All),
    ("kactor_host::control::manifest", KeptText::Nothing), // On hosts of 0.2.
    ("kactor_host::worker::ingress", KeptText::Nothing),   // On hosts of 0.2.
    ("kactor_host::", KeptText::Message),
    ("kactor_access", KeptText::Message),
    ("kactor_agent", KeptText::Message),
    ("kactor_api", KeptText::Message),
    ("kactor_backups", KeptText::Message),
    ("kactor_cache", KeptText::Message),
    ("kactor_control", KeptText::Message),
    ("kactor_cri", KeptText::Message),
    ("kactor_csi", KeptText::Message),
    ("kactor_dataplane", KeptText::Message),
    ("kactor_embedded", KeptText::Message),
    ("kactor_history", KeptText::Message),
    ("kactor_images", KeptText::Message),
    ("kactor_keys", KeptText::Message),
    ("kactor_kubelet", KeptText::Message),
    ("kactor_logging", KeptText::Message),
    ("kactor_registries", KeptText::Message),
    ("kactor_runtime", KeptText::Message),
    ("kactor_sessions", KeptText::Message),
    ("kactor_volume_ops", KeptText::Message),
    ("kactor_volume_owner", KeptText::Message),
];

/// The runtime logs the errors of background actors. These actors belong to modules whose text is kept.
const ACTORS_WITHOUT_SECRETS: [&str; 4] = ["network/", "raft/", "cluster-ca/fetch", "snapshots"];

/// The log fields that say when, where and about what a line was written.
const NAME_FIELDS: &[&str] = &[
    "time",
    "level",
    "module",
    "actor",
    "container",
    "host",
    "name",
    "namespace",
    "node",
    "pod",
    "resource",
    "uid",
    "user",
    "verb",
    "volume",
];

/// Reduces the state of the `log` actor.
pub(super) fn reduce_log(state: &mut Value) {
    for line in items_mut(state, "lines") {
        let module = line["module"].as_str().unwrap_or_default();
        let actor = line["actor"].as_str().unwrap_or_default();
        if matches!(module, "kactor_runtime::health" | "kactor_runtime::report")
            && ACTORS_WITHOUT_SECRETS.iter().any(|it| actor.starts_with(it))
        {
            continue;
        }
        let rule = LOG_MODULES.iter().find(|it| module.starts_with(it.0));
        let kept = rule.map_or(KeptText::Nothing, |it| it.1);
        let Some(fields) = line.as_object_mut().filter(|_| kept != KeptText::All) else {
            continue;
        };
        for (name, value) in fields.iter_mut() {
            let is_kept = matches!(value, Value::Null | Value::Bool(_) | Value::Number(_))
                || NAME_FIELDS.contains(&name.as_str())
                || (name.as_str() == "message" && kept == KeptText::Message);
            if !is_kept {
                hints::redact(value);
            }
        }
    }
}

/// Reduces a list of actors. Any actor may have failed while it handled a Secret.
pub(super) fn reduce_actors(reply: &mut Value) {
    match reply {
        Value::Array(items) => items.iter_mut().for_each(reduce_actors),
        Value::Object(fields) => {
            for (name, value) in fields.iter_mut() {
                if name.as_str() == "last_error" && value.is_string() {
                    hints::redact(value);
                }
                reduce_actors(value);
            }
        }
        _ => {}
    }
}

/// Keeps the kind of each problem, but the message only of those about hosts, the store and keys.
pub(super) fn reduce_status(status: &mut Value) {
    let kept_kinds = [
        ProblemKind::SplitBrain,
        ProblemKind::NoQuorum,
        ProblemKind::Store,
        ProblemKind::Hosts,
        ProblemKind::DuplicateHost,
        ProblemKind::Clock,
        ProblemKind::Settings,
        ProblemKind::Starting,
        ProblemKind::NodeUnreachable,
        ProblemKind::NodeAddress,
        ProblemKind::PodPath,
        ProblemKind::Snapshot,
        ProblemKind::Keys,
        ProblemKind::DamagedFile,
        ProblemKind::UnreadableObject,
    ]
    .map(|it| json!(it));
    // An older version has only the summary, which repeats the messages.
    let mut hides_summary = status["problems"].is_null();
    for problem in items_mut(status, "problems").filter(|it| !kept_kinds.contains(&it["kind"])) {
        hints::redact(&mut problem["message"]);
        hides_summary = true;
    }
    if hides_summary && status["wrong"].is_string() {
        hints::redact(&mut status["wrong"]);
    }
}

fn items_mut<'a>(object: &'a mut Value, key: &str) -> std::slice::IterMut<'a, Value> {
    object.get_mut(key).and_then(Value::as_array_mut).map(|it| it.iter_mut()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_text_whose_author_has_no_secrets() {
        let line = |module: &str, message: &str, error: &str| json!({"lines": [{"module": module, "message": message, "error": error}]});
        let problem = |kind: &str, message: &str| json!({"wrong": message, "problems": [{"kind": kind, "message": message}]});
        let check = |reduce: fn(&mut Value), mut report: Value, expected: &str| {
            reduce(&mut report);
            let text = report.to_string();
            assert!(text.contains(expected) && !text.contains("canary"), "{text}");
        };
        check(reduce_log, line("kactor_replica::journal", "failed", "kept"), "kept");
        check(reduce_log, line("kactor_agent::volumes::sub_paths", "kept", "canary"), "kept");
        check(
            reduce_log,
            line("kactor_host::control::manifest_sync", "canary", ""),
            "manifest_sync",
        );
        for (actor, error, expected) in
            [("manifests", "canary", "manifests"), ("snapshots", "kept", "kept")]
        {
            let line = json!({"module": "kactor_runtime::health", "actor": actor, "error": error});
            check(reduce_log, json!({"lines": [line]}), expected);
        }
        check(reduce_log, line("new_crate", "canary", "canary"), "new_crate");
        check(reduce_actors, json!({"actors": [{"kind": "kept", "last_error": "canary"}]}), "kept");
        check(reduce_status, problem("NoQuorum", "kept"), r#""wrong":"kept""#);
        check(reduce_status, problem("NodeCondition", "canary"), "NodeCondition");
        check(reduce_status, problem("NewKind", "canary"), "NewKind");
        check(reduce_status, json!({"wrong": "canary"}), "[redacted]");
    }
}
