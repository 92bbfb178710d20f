//! Parses only the fields at given paths from a stored body, for field selectors and Table rows.
//!
//! Unlike a `FieldMask`, the paths come from the registry of API kinds at run time and may lead through lists.

use kactor_json::{JsonCursor, Map, Value};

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

/// Reads the same paths from one object after another, and parses only what differs from the previous object.
pub(crate) struct IncrementalReader {
    paths: FieldPaths,
    value: Value,
    source: SourceText,
}

/// The text that a value was read from.
#[derive(Default)]
struct SourceText {
    /// Empty unless the value is a member of an object.
    text: Vec<u8>,
    /// One for each item of an array. For an object, one for each child of its `FieldPaths`.
    children: Vec<SourceText>,
    /// The members that no path names. Comparing them is faster than finding their ends.
    skipped: Vec<Vec<u8>>,
    /// Set while the parent object is read.
    is_present: bool,
}

impl IncrementalReader {
    pub fn new(paths: FieldPaths) -> Self {
        Self { paths, value: Value::Null, source: SourceText::default() }
    }

    /// Returns the same as `FieldPaths::read`.
    pub fn read(&mut self, mut cursor: JsonCursor<'_>) -> Option<&Value> {
        if self.source.update(&self.paths, &mut self.value, &mut cursor).is_none() {
            (self.value, self.source) = Default::default();
            return None;
        }
        Some(&self.value)
    }
}

impl SourceText {
    /// Changes `value`, which was read from this text, to the value at the cursor.
    fn update(
        &mut self,
        paths: &FieldPaths,
        value: &mut Value,
        cursor: &mut JsonCursor<'_>,
    ) -> Option<()> {
        if !paths.is_leaf && cursor.consume(b'{') {
            if !value.is_object() {
                (*self, *value) = (Self::default(), Value::Object(Map::new()));
            }
            self.update_members(paths, value.as_object_mut()?, cursor)?;
        } else if !paths.is_leaf && cursor.consume(b'[') {
            if !value.is_array() {
                (*self, *value) = (Self::default(), Value::Array(Vec::new()));
            }
            self.update_items(paths, value.as_array_mut()?, cursor)?;
        } else {
            *value = paths.read_value(cursor)?;
        }
        Some(())
    }

    fn update_members(
        &mut self,
        paths: &FieldPaths,
        members: &mut Map,
        cursor: &mut JsonCursor<'_>,
    ) -> Option<()> {
        self.children.resize_with(paths.children.len(), Self::default);
        let mut n_skipped = 0;
        loop {
            while self.skipped.get(n_skipped).is_some_and(|it| cursor.consume_value(it)) {
                n_skipped += 1;
            }
            let member_start = cursor.offset();
            let Some(name) = cursor.next_member()? else { break };
            let Some(position) = paths.children.iter().position(|it| it.0.as_bytes() == name)
            else {
                if n_skipped == self.skipped.len() {
                    self.skipped.push(Vec::new());
                }
                let (earlier, name) =
                    (&mut self.skipped[n_skipped], cursor.text_since(member_start));
                if !earlier.strip_prefix(name).is_some_and(|it| cursor.consume_similar_value(it)) {
                    cursor.skip_value()?;
                }
                cursor.text_since(member_start).clone_into(earlier);
                n_skipped += 1;
                continue;
            };
            let ((name, paths), child) = (&paths.children[position], &mut self.children[position]);
            if !cursor.consume_value(&child.text) {
                let member = members.get_or_insert(name, Value::Null);
                let start = cursor.offset();
                child.update(paths, member, cursor)?;
                cursor.text_since(start).clone_into(&mut child.text);
            }
            child.is_present = true;
        }
        self.skipped.truncate(n_skipped);
        for ((name, _), child) in paths.children.iter().zip(&mut self.children) {
            if !std::mem::take(&mut child.is_present) && !child.text.is_empty() {
                members.remove(name);
                *child = Self::default();
            }
        }
        Some(())
    }

    fn update_items(
        &mut self,
        paths: &FieldPaths,
        items: &mut Vec<Value>,
        cursor: &mut JsonCursor<'_>,
    ) -> Option<()> {
        let mut n_items = 0;
        while !cursor.consume(b']') {
            cursor.consume(b',');
            if n_items == items.len() {
                items.push(Value::Null);
                self.children.push(Self::default());
            }
            self.children[n_items].update(paths, &mut items[n_items], cursor)?;
            n_items += 1;
        }
        items.truncate(n_items);
        self.children.truncate(n_items);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::arbitrary::any_json;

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
        fn incremental_reading_equals_reading_each_text(
            values in prop::collection::vec(any_json(), 3),
            objects in prop::collection::vec(prop::collection::btree_map("[abc]", 0..3_usize, 0..4), 6),
        ) {
            let paths = FieldPaths::new(["a.a", "a.b.a", "b"]);
            let mut reader = IncrementalReader::new(paths.clone());
            for (nth, members) in objects.into_iter().enumerate() {
                let object: Value = members.into_iter().map(|(name, it)| (name, values[it].clone())).collect();
                let text = object.to_string();
                // Truncate the fourth input, to cover invalid JSON too.
                let cursor = || JsonCursor::new(&text.as_bytes()[..text.len() - usize::from(nth == 3)]);
                prop_assert_eq!(reader.read(cursor()).cloned(), paths.read(cursor()));
            }
        }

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
