//! Applies a CRD schema's defaults to missing fields and to nulls in non-nullable fields.

use kactor_json::Value;

use super::node::StructuralNode;

/// Maximum total size of the defaults applied to one object. Defaults of list elements multiply, exponentially if
/// nested. The limit exceeds the maximum object size, so an object that reaches it is rejected as too large.
const DEFAULTED_BYTES_MAX: usize = 4 << 20;

/// The number of bytes left of `DEFAULTED_BYTES_MAX`.
struct DefaultsBudget(usize);

impl DefaultsBudget {
    /// Returns a copy of a field's default, unless the budget is exhausted.
    fn take(&mut self, name: &str, default: &Value) -> Option<Value> {
        if self.0 == 0 {
            return None;
        }
        self.0 = self.0.saturating_sub(name.len() + default.to_string().len());
        Some(default.clone())
    }
}

impl StructuralNode {
    /// Applies defaults recursively; idempotent. Defaults for `apiVersion`, `kind` and `metadata` occur only in
    /// embedded resources, because `check` rejects them at the root.
    pub(super) fn apply_defaults(&self, value: &mut Value) {
        self.apply_child_defaults(value, &mut DefaultsBudget(DEFAULTED_BYTES_MAX));
    }

    fn apply_child_defaults(&self, value: &mut Value, budget: &mut DefaultsBudget) {
        match value {
            Value::Object(fields) => {
                for (name, node) in &self.properties {
                    if let Some(default) = &node.default
                        && !fields.contains_key(name)
                        && let Some(default) = budget.take(name, default)
                    {
                        fields.insert(name.clone(), default);
                    }
                }
                fields.retain(|name, value| match self.child(name) {
                    Some(node) => node.apply_default(value, budget),
                    None => true,
                });
            }
            Value::Array(items) => {
                for item in items {
                    if let Some(node) = &self.items {
                        node.apply_default(item, budget); // A null without a default stays in the list and fails validation.
                    }
                }
            }
            _ => {}
        }
    }

    /// Replaces a null that is not allowed with the default, then applies the children's defaults. Returns false if the
    /// value is a null that is neither allowed nor defaulted.
    fn apply_default(&self, value: &mut Value, budget: &mut DefaultsBudget) -> bool {
        if value.is_null() && !self.nullable {
            match self.default.as_ref().and_then(|it| budget.take("", it)) {
                Some(default) => *value = default,
                None => return false,
            }
        }
        self.apply_child_defaults(value, budget);
        true
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::super::StructuralSchema;
    use super::*;

    #[test]
    fn total_size_of_defaults_is_bounded() {
        let text = json!({"type": "string", "default": "x".repeat(100_000)});
        let list = json!({"type": "array", "items": {"type": "object", "properties": {"a": text}}});
        let schema = json!({"type": "object", "properties": {"list": list}});
        let mut object = json!({"list": vec![json!({}); 1000]});
        StructuralSchema::parse(&schema, false).apply_defaults(&mut object);
        assert!(
            (DEFAULTED_BYTES_MAX..DEFAULTED_BYTES_MAX + 200_000)
                .contains(&object.to_string().len())
        );
    }
}
