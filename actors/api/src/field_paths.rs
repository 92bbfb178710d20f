//! Parses only the fields at given paths from a stored body, for field selectors and Table rows.
//!
//! Unlike a `FieldMask`, the paths come from the registry at run time and may lead through lists.

use serde_json::{Map, Value};

use crate::json_text::JsonCursor;

/// A set of dotted paths, as a tree. A path through a list applies to each of its items.
#[derive(Debug, Clone, Default)]
pub(crate) struct FieldPaths {
    /// Whether a path ends here, so that the whole value is parsed.
    is_leaf: bool,
    children: Vec<(&'static str, FieldPaths)>,
}

impl FieldPaths {
    pub fn new(paths: impl IntoIterator<Item = &'static str>) -> Self {
        let mut root = Self::default();
        for path in paths {
            path.split('.').fold(&mut root, Self::child).is_leaf = true;
        }
        root
    }

    fn child(&mut self, name: &'static str) -> &mut Self {
        let position = self.children.iter().position(|it| it.0 == name).unwrap_or_else(|| {
            self.children.push((name, Self::default()));
            self.children.len() - 1
        });
        &mut self.children[position].1
    }

    /// Returns the value at the cursor without the fields that no path names, or `None` if the text is malformed.
    pub fn read(&self, mut cursor: JsonCursor<'_>) -> Option<Value> {
        self.read_value(&mut cursor)
    }

    fn read_value(&self, cursor: &mut JsonCursor<'_>) -> Option<Value> {
        if !self.is_leaf && cursor.consume(b'{') {
            let mut fields = Map::new();
            while let Some(name) = cursor.next_member()? {
                match self.children.iter().find(|it| it.0.as_bytes() == name) {
                    Some((name, child)) => {
                        fields.insert((*name).to_owned(), child.read_value(cursor)?);
                    }
                    None => _ = cursor.skip_value()?,
                }
            }
            return Some(Value::Object(fields));
        }
        if !self.is_leaf && cursor.consume(b'[') {
            let mut items = Vec::new();
            while !cursor.consume(b']') {
                cursor.consume(b',');
                items.push(self.read_value(cursor)?);
            }
            return Some(Value::Array(items));
        }
        serde_json::from_slice(cursor.skip_value()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::json_text::tests::any_json;

    /// Removes the fields that are not in `paths` from a parsed value.
    fn prune(value: &mut Value, paths: &[&str]) {
        match value {
            _ if paths.contains(&"") => {}
            Value::Array(items) => items.iter_mut().for_each(|it| prune(it, paths)),
            Value::Object(fields) => fields.retain(|name, field| {
                let split = paths.iter().map(|it| it.split_once('.').unwrap_or((*it, "")));
                let rests: Vec<&str> = split.filter(|it| it.0 == name).map(|it| it.1).collect();
                prune(field, &rests);
                !rests.is_empty()
            }),
            _ => {}
        }
    }

    proptest! {
        #[test]
        fn reading_paths_equals_pruning_the_parsed_value(
            mut value in any_json(),
            paths in prop::sample::subsequence(vec!["a.a", "a", "a.b.a", "b.a", "b.b"], 0..4),
        ) {
            let text = value.to_string();
            let read = FieldPaths::new(paths.iter().copied()).read(JsonCursor::new(text.as_bytes()));
            prune(&mut value, &paths);
            prop_assert_eq!(read, Some(value));
        }
    }
}
