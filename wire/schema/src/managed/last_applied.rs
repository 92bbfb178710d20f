//! From `kubectl apply` to `kubectl apply --server-side`: the annotation in which kubectl keeps what it applied last.
//!
//! What the annotation names and nobody has changed since is kubectl's own, although it was written as an update: taking it
//! over is no conflict. Afterwards the annotation says what was applied, so that there is a way back. Both are for the manager
//! `kubectl` alone, as in apimachinery pkg/util/managedfields/internal.

use serde_json::{Map, Value};

use super::field_set::FieldSet;
use super::{Writer, typed};
use crate::schema::Schema;

const KUBECTL: &str = "kubectl";
const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Above this an object's annotations are refused; it goes without this one rather.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
/// What Go escapes in the texts of JSON and others do not.
const ESCAPED: [(char, &str); 5] = [
    ('&', "\\u0026"),
    ('<', "\\u003c"),
    ('>', "\\u003e"),
    ('\u{2028}', "\\u2028"),
    ('\u{2029}', "\\u2029"),
];

/// The fields that the writer applied from its own side and that stand as it left them.
pub(super) fn untouched(schema: &Schema, live: &Value, writer: &Writer<'_>) -> FieldSet {
    let last = annotation(live).filter(|_| writer.manager == KUBECTL);
    let last = last.and_then(|it| serde_json::from_str::<Value>(it).ok());
    let Some(last) = last.filter(|it| it["apiVersion"] == writer.api_version) else {
        return FieldSet::default();
    };
    let Ok(named) = typed::fields_of(schema.root(), &last) else { return FieldSet::default() };
    let compared = typed::compare(schema.root(), &last, live);
    let changed = [compared.added, compared.modified, compared.removed];
    changed.iter().fold(named, |left, it| left.difference(&it.children))
}

/// Writes what the writer applied into the annotation, where there is one.
pub(super) fn renew(object: &mut Value, config: &Value, writer: &Writer<'_>) {
    if writer.manager != KUBECTL || writer.subresource == "scale" || annotation(object).is_none() {
        return;
    }
    let Some(annotations) = annotations_mut(object) else { return };
    annotations.insert(ANNOTATION.to_owned(), Value::String(told(config)));
    let len = |(key, value): (&String, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if annotations.iter().map(len).sum::<usize>() > ANNOTATIONS_BYTES_MAX {
        annotations.remove(ANNOTATION);
    }
}

fn annotation(object: &Value) -> Option<&str> {
    let text = object.pointer("/metadata/annotations")?.get(ANNOTATION)?.as_str()?;
    (!text.is_empty()).then_some(text)
}

fn annotations_mut(object: &mut Value) -> Option<&mut Map<String, Value>> {
    object.pointer_mut("/metadata/annotations")?.as_object_mut()
}

/// The configuration as kubectl writes it: one line of JSON, without the annotation itself.
fn told(config: &Value) -> String {
    let mut config = config.clone();
    if let Some(annotations) = annotations_mut(&mut config) {
        annotations.remove(ANNOTATION);
    }
    let line = format!("{config}\n");
    ESCAPED.iter().fold(line, |line, (plain, escaped)| line.replace(*plain, escaped))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::managed::{OnConflict, apply, update_fields};

    fn web(spec: Value) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
    }

    #[test]
    fn kubectl_takes_over_what_it_applied_before_and_nobody_has_changed_since() {
        let schema = Schema::of("apps", "v1", "Deployment").expect("a built-in kind");
        let ignored = FieldSet::default();
        let by = |manager: &'static str| Writer {
            manager,
            api_version: "apps/v1",
            subresource: "",
            time: "t",
            ignored: &ignored,
        };
        let last = web(json!({"replicas": 1, "paused": true})).to_string();
        let mut live = web(json!({"replicas": 5, "paused": true}));
        live["metadata"]["annotations"] = json!({ANNOTATION: last});
        update_fields(schema, None, &mut live, &by("kubectl-client-side-apply"));
        let conflict = r#"Apply failed with 1 conflict: conflict with "kubectl-client-side-apply" using apps/v1: "#;
        for (manager, spec, refused) in [
            ("kubectl", json!({"paused": false}), None),
            ("kubectl", json!({"paused": false, "replicas": 2}), Some(".spec.replicas")),
            ("me", json!({"paused": false}), Some(".spec.paused")),
        ] {
            let config = web(spec);
            let applied = apply(schema, Some(&live), &config, &by(manager), OnConflict::Refuse);
            let told = applied.err().map(|it| it.to_string());
            assert_eq!(told, refused.map(|it| format!("{conflict}{it}")), "{manager}: {config}");
        }

        let mut config = web(json!({"paused": false}));
        config["metadata"]["labels"] = json!({"a": "<b>"});
        for (manager, expected) in [
            ("me", last.as_str()),
            (
                "kubectl",
                "{\"apiVersion\":\"apps/v1\",\"kind\":\"Deployment\",\"metadata\":{\"labels\":{\"a\":\"\\u003cb\\u003e\"},\"name\":\"web\"},\"spec\":{\"paused\":false}}\n",
            ),
        ] {
            let applied = apply(schema, Some(&live), &config, &by(manager), OnConflict::Force);
            let object = applied.expect("forced").object;
            assert_eq!(annotation(&object), Some(expected), "{manager}");
        }
    }
}
