//! Removes the fields that the cache does not read from an object's stored JSON, before it is parsed. Skipping text is
//! much cheaper than building and freeing a tree for it.

use kactor_cache::Object;
use kactor_json::JsonCursor;
use kactor_protocol::store::Key;
use serde_json::Value;

/// Selects fields of an object, or of each object in a list.
struct FieldSelection {
    /// The fields to keep whole. `None` keeps all that are not listed below.
    kept: Option<&'static [&'static str]>,
    skipped: &'static [&'static str],
    nested: &'static [(&'static str, &'static FieldSelection)],
}

const fn only(kept: &'static [&'static str]) -> FieldSelection {
    FieldSelection { kept: Some(kept), skipped: &[], nested: &[] }
}

const fn without(skipped: &'static [&'static str]) -> FieldSelection {
    FieldSelection { kept: None, skipped, nested: &[] }
}

impl FieldSelection {
    const fn with(self, nested: &'static [(&'static str, &'static Self)]) -> Self {
        Self { nested, ..self }
    }

    /// Copies the selected parts of the next value to `out`.
    fn copy(&self, cursor: &mut JsonCursor<'_>, out: &mut Vec<u8>) -> Option<()> {
        if !cursor.consume(b'[') {
            return self.copy_item(cursor, out);
        }
        out.push(b'[');
        while !cursor.consume(b']') {
            out.extend(cursor.consume(b',').then_some(b','));
            self.copy_item(cursor, out)?;
        }
        out.push(b']');
        Some(())
    }

    fn copy_item(&self, cursor: &mut JsonCursor<'_>, out: &mut Vec<u8>) -> Option<()> {
        if !cursor.consume(b'{') {
            out.extend_from_slice(cursor.skip_value()?);
            return Some(());
        }
        out.push(b'{');
        let start = out.len();
        while let Some(name) = cursor.next_member()? {
            let is_in = |names: &[&str]| names.iter().any(|it| it.as_bytes() == name);
            let nested = self.nested.iter().find(|it| it.0.as_bytes() == name);
            if nested.is_none() && (is_in(self.skipped) || !self.kept.is_none_or(is_in)) {
                cursor.skip_value()?;
                continue;
            }
            out.extend_from_slice(if out.len() == start { b"\"" } else { b",\"" });
            out.extend_from_slice(name);
            out.extend_from_slice(b"\":");
            match nested {
                Some((_, selection)) => selection.copy(cursor, out)?,
                None => out.extend_from_slice(cursor.skip_value()?),
            }
        }
        out.push(b'}');
        Some(())
    }
}

const METADATA: (&str, &FieldSelection) = ("metadata", &without(&["managedFields"]));
const METADATA_ONLY: FieldSelection = only(&["apiVersion", "kind"]).with(&[METADATA]);
const WHOLE_OBJECT: FieldSelection = without(&[]).with(&[METADATA]);

const POD: FieldSelection =
    without(&[]).with(&[METADATA, ("spec", &POD_SPEC), ("status", &POD_STATUS)]);
const POD_SPEC: FieldSelection = without(&[
    "dnsPolicy",
    "enableServiceLinks",
    "ephemeralContainers",
    "imagePullSecrets",
    "restartPolicy",
    "securityContext",
    "serviceAccount",
    "terminationGracePeriodSeconds",
])
.with(&[("containers", &CONTAINER), ("initContainers", &CONTAINER), ("volumes", &VOLUME)]);
const CONTAINER: FieldSelection =
    only(&["image", "name", "ports", "resources", "restartPolicy", "restartPolicyRules"]);
const VOLUME: FieldSelection = without(&["configMap", "downwardAPI", "projected", "secret"]);
const POD_STATUS: FieldSelection = without(&["hostIP", "hostIPs", "qosClass"]).with(&[
    ("containerStatuses", &CONTAINER_STATUS),
    ("initContainerStatuses", &CONTAINER_STATUS),
]);
const CONTAINER_STATUS: FieldSelection =
    only(&["allocatedResources", "name", "resources", "restartCount"])
        .with(&[("state", &only(&["terminated"]))]);

/// Parses at least the fields that the object's projection reads. Returns `None` if the body is malformed.
pub(crate) fn parse(key: &Key, body: &[u8]) -> Option<Value> {
    let selection = match (key.group(), key.resource()) {
        ("", "pods") => &POD,
        _ if Object::has_projection(key) => &WHOLE_OBJECT,
        _ => &METADATA_ONLY,
    };
    let mut selected = Vec::with_capacity(body.len());
    // The cursor only reads JSON without whitespace, which is what the API stores.
    let text =
        selection.copy_item(&mut JsonCursor::new(body), &mut selected).map_or(body, |()| &selected);
    serde_json::from_str(std::str::from_utf8(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kactor_cache::fixture::key_of;
    use kactor_cache::{Meta, Revision};
    use serde_json::json;

    use super::*;

    #[test]
    fn projection_is_the_same_as_that_of_the_whole_object() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
        let containers = json!([{"name": "unused"}, {
            "name": "c", "image": "i", "env": [{"name": "SKIPPED"}], "resources": cpu("1"), "restartPolicy": "Always",
            "ports": [{"name": "p", "containerPort": 1, "hostPort": 2}],
            "restartPolicyRules": [{"action": "RestartAllContainers"}],
        }]);
        let statuses = json!([{
            "name": "c", "imageID": "SKIPPED", "restartCount": 2, "resources": cpu("2"),
            "allocatedResources": {"memory": "3"},
            "state": {"terminated": {"exitCode": 3, "finishedAt": "2026-01-01T00:00:00Z"}},
        }]);
        let object = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "labels": {"managedFields": "\"}"}, "managedFields": ["SKIPPED"]},
            "spec": {"containers": containers, "initContainers": containers, "nodeName": "n", "volumes": [
                {"projected": {"sources": ["SKIPPED"]}},
                {"name": "e", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}},
            ]},
            "status": {"containerStatuses": statuses, "initContainerStatuses": statuses, "podIP": "10.0.0.1"},
        });
        for key in ["pod/a", "event/a"].map(key_of) {
            let project = |body: &Value| {
                Object::parse(
                    Arc::new(Meta::parse(key.clone(), "u".into(), Revision(1), body)),
                    body,
                )
            };
            let selected = parse(&key, object.to_string().as_bytes()).unwrap();
            assert_eq!(project(&selected), project(&object));
            assert!(!selected.to_string().contains("SKIPPED"), "{selected}");
            assert_eq!(parse(&key, format!("{object:#}").as_bytes()).as_ref(), Some(&object));
        }
    }

    #[test]
    fn rejects_malformed_body() {
        for body in ["", "{", r#"{"spec":{"containers":[{},"#, r#"{"spec":[}"#] {
            assert_eq!(parse(&key_of("pod/a"), body.as_bytes()), None, "{body}");
        }
    }
}
