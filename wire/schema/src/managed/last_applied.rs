//! Migration from `kubectl apply` to `kubectl apply --server-side`, through the `last-applied-configuration`
//! annotation.
//!
//! Fields that still have the value recorded in the annotation belong to kubectl, although they were written by an
//! update, so taking them over is not a conflict. The annotation is then kept up to date, so that users can switch
//! back. Both apply only to the manager `kubectl`, as in apimachinery pkg/util/managedfields/internal.

use kactor_json::{Map, SmolStr, Value};

use super::field_set::FieldSet;
use super::{FieldWriter, typed};
use crate::schema::Schema;

const KUBECTL: &str = "kubectl";
const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The size limit of an object's annotations. If this annotation would exceed it, it is dropped.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
/// The characters that Go's JSON encoder escapes in addition to the standard ones.
const GO_JSON_ESCAPES: [(char, &str); 5] = [
    ('&', "\\u0026"),
    ('<', "\\u003c"),
    ('>', "\\u003e"),
    ('\u{2028}', "\\u2028"),
    ('\u{2029}', "\\u2029"),
];

/// Returns the fields that kubectl applied client-side and that are unchanged since.
pub(super) fn unchanged_fields(
    schema: &Schema,
    live: &Value,
    writer: &FieldWriter<'_>,
) -> FieldSet {
    let last_applied = annotation(live).filter(|_| writer.manager == KUBECTL);
    let last_applied = last_applied.and_then(|it| serde_json::from_str::<Value>(it).ok());
    let Some(last_applied) = last_applied.filter(|it| it["apiVersion"] == writer.api_version)
    else {
        return FieldSet::default();
    };
    let Ok(applied_fields) = typed::fields_of(schema.root(), &last_applied) else {
        return FieldSet::default();
    };
    let compared = typed::compare(schema.root(), &last_applied, live);
    let changed = [compared.added, compared.modified, compared.removed];
    changed.iter().fold(applied_fields, |remaining, it| remaining.difference(&it.children))
}

/// Updates the annotation with the applied configuration, if the annotation exists.
pub(super) fn update_annotation(object: &mut Value, config: &Value, writer: &FieldWriter<'_>) {
    if writer.manager != KUBECTL || writer.subresource == "scale" || annotation(object).is_none() {
        return;
    }
    let Some(annotations) = annotations_mut(object) else { return };
    annotations.insert(ANNOTATION.to_owned(), Value::String(serialize_config(config).into()));
    let len = |(key, value): (&SmolStr, &Value)| key.len() + value.as_str().map_or(0, str::len);
    if annotations.iter().map(len).sum::<usize>() > ANNOTATIONS_BYTES_MAX {
        annotations.remove(ANNOTATION);
    }
}

fn annotation(object: &Value) -> Option<&str> {
    let text = object.pointer("/metadata/annotations")?.get(ANNOTATION)?.as_str()?;
    (!text.is_empty()).then_some(text)
}

fn annotations_mut(object: &mut Value) -> Option<&mut Map> {
    object.pointer_mut("/metadata/annotations")?.as_object_mut()
}

/// Serializes the configuration as kubectl does: one line of JSON, without the annotation itself.
fn serialize_config(config: &Value) -> String {
    let mut config = config.clone();
    if let Some(annotations) = annotations_mut(&mut config) {
        annotations.remove(ANNOTATION);
    }
    let line = format!("{config}\n");
    GO_JSON_ESCAPES.iter().fold(line, |line, (plain, escaped)| line.replace(*plain, escaped))
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::managed::{OnConflict, apply, update_fields};

    fn deployment(spec: Value) -> Value {
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec})
    }

    #[test]
    fn kubectl_takes_over_unchanged_client_side_fields() {
        let schema = Schema::of("apps", "v1", "Deployment").expect("a built-in kind");
        let ignored = FieldSet::default();
        let writer = |manager: &'static str| FieldWriter {
            manager,
            api_version: "apps/v1",
            subresource: "",
            time: "t",
            ignored: &ignored,
        };
        let last = deployment(json!({"replicas": 1, "paused": true})).to_string();
        let mut live = deployment(json!({"replicas": 5, "paused": true}));
        live["metadata"]["annotations"] = json!({ANNOTATION: last});
        update_fields(schema, None, &mut live, &writer("kubectl-client-side-apply"));
        let conflict = r#"Apply failed with 1 conflict: conflict with "kubectl-client-side-apply" using apps/v1: "#;
        for (manager, spec, conflict_path) in [
            ("kubectl", json!({"paused": false}), None),
            ("kubectl", json!({"paused": false, "replicas": 2}), Some(".spec.replicas")),
            ("me", json!({"paused": false}), Some(".spec.paused")),
        ] {
            let config = deployment(spec);
            let applied = apply(schema, Some(&live), &config, &writer(manager), OnConflict::Reject);
            let message = applied.err().map(|it| it.to_string());
            assert_eq!(
                message,
                conflict_path.map(|it| format!("{conflict}{it}")),
                "{manager}: {config}"
            );
        }

        let mut config = deployment(json!({"paused": false}));
        config["metadata"]["labels"] = json!({"a": "<b>"});
        for (manager, expected) in [
            ("me", last.as_str()),
            (
                "kubectl",
                "{\"apiVersion\":\"apps/v1\",\"kind\":\"Deployment\",\"metadata\":{\"labels\":{\"a\":\"\\u003cb\\u003e\"},\"name\":\"web\"},\"spec\":{\"paused\":false}}\n",
            ),
        ] {
            let applied = apply(schema, Some(&live), &config, &writer(manager), OnConflict::Force);
            let object = applied.expect("a forced apply succeeds").object;
            assert_eq!(annotation(&object), Some(expected), "{manager}");
        }
    }
}
