//! Merges an apply configuration into an object without tracking ownership, for mutating admission policies.
//!
//! Reference, including the messages: Kubernetes apiserver pkg/admission/plugin/policy/mutating/patch.

use kactor_json::Value;

use super::typed::{self, InvalidListError};
use crate::decode::{DEPTH_MAX, depth};
use crate::schema::{NodeShape, Schema, SchemaNode};

#[derive(Debug, thiserror::Error)]
pub enum MergeConfigError {
    #[error("failed to convert patch object to typed object: {0}")]
    InvalidList(#[from] InvalidListError),
    #[error("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}", .paths.join(", "))]
    AtomicValues { paths: Vec<String> },
    #[error("the object would be deeper than {DEPTH_MAX} levels")]
    TooDeep,
}

/// Merges the configuration into the object as server-side apply would, matching list elements by their keys.
///
/// # Errors
/// Fails if the configuration sets an atomic value, which would lose everything that it omits, or has invalid list
/// keys.
pub fn merge_config(
    schema: &Schema,
    live: &Value,
    config: &Value,
) -> Result<Value, MergeConfigError> {
    typed::fields_of(schema.root(), config)?;
    let mut atomic_paths = Vec::new();
    find_atomic(schema.root(), config, "", &mut atomic_paths);
    if !atomic_paths.is_empty() {
        return Err(MergeConfigError::AtomicValues { paths: atomic_paths });
    }
    let merged = typed::merge(Some(schema.root()), live, config);
    match depth(&merged) <= DEPTH_MAX {
        true => Ok(merged),
        false => Err(MergeConfigError::TooDeep),
    }
}

/// Collects the paths of atomic lists, maps and structs.
fn find_atomic(node: SchemaNode<'_>, value: &Value, path: &str, paths: &mut Vec<String>) {
    if node.is_atomic() && (value.is_object() || value.is_array()) {
        paths.push(path.to_owned());
    }
    match (node.shape(), value) {
        (NodeShape::Struct(fields), Value::Object(entries)) => {
            for (name, value) in entries {
                if let Some(field) = fields.field(name) {
                    find_atomic(field.node(), value, &format!("{path}.{name}"), paths);
                }
            }
        }
        (NodeShape::List(list), Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                find_atomic(list.items, item, &format!("{path}[{index}]"), paths);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn merges_by_key_and_rejects_atomic_values() {
        let schema = Schema::of("apps", "v1", "Deployment").expect("a built-in kind");
        let container = json!({"name": "main", "image": "a", "args": ["x"]});
        let live =
            json!({"spec": {"replicas": 1, "template": {"spec": {"containers": [container]}}}});
        let merge =
            |config: &Value| merge_config(schema, &live, config).map_err(|it| it.to_string());
        let with_pod_spec = |spec: Value| json!({"spec": {"template": {"spec": spec}}});

        let config = with_pod_spec(
            json!({"containers": [{"name": "main", "image": "b"}, {"name": "side"}]}),
        );
        let merged = merge(&config).expect("the configuration can be merged");
        assert_eq!(merged["spec"]["replicas"], 1);
        assert_eq!(
            merged["spec"]["template"]["spec"]["containers"],
            json!([{"name": "main", "image": "b", "args": ["x"]}, {"name": "side"}])
        );
        for (config, expected) in [
            (
                json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}}),
                "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.selector",
            ),
            (
                with_pod_spec(json!({"containers": [{"name": "main", "args": []}]})),
                "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.template.spec.containers[0].args",
            ),
        ] {
            assert_eq!(merge(&config), Err(expected.to_owned()));
        }
        let nameless =
            merge(&with_pod_spec(json!({"containers": [{"image": "b"}, {"image": "c"}]})))
                .unwrap_err();
        assert!(
            nameless.starts_with("failed to convert patch object to typed object: "),
            "{nameless}"
        );
    }
}
