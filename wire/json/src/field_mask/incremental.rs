//! Applies a mask to one object after another, and parses only what differs from the previous object.

use super::FieldMask;
use crate::{JsonCursor, Map, Value};

/// Holds the last value that was read, and the text that it was read from.
pub struct IncrementalReader {
    mask: FieldMask,
    value: Value,
    source: SourceText,
}

/// The text that a value was read from.
#[derive(Default)]
struct SourceText {
    /// Empty unless the value is a member of an object.
    text: Vec<u8>,
    /// One for each item of an array. For an object, one for each field that its mask lists.
    children: Vec<SourceText>,
    /// The members that the mask omits. Comparing them is faster than finding their ends.
    skipped: Vec<Vec<u8>>,
    /// Set while the parent object is read.
    is_present: bool,
}

impl IncrementalReader {
    pub fn new(mask: FieldMask) -> Self {
        Self { mask, value: Value::Null, source: SourceText::default() }
    }

    /// Returns the same as `FieldMask::read_at`.
    pub fn read(&mut self, mut cursor: JsonCursor<'_>) -> Option<&Value> {
        if self.source.update(&self.mask, &mut self.value, &mut cursor).is_none() {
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
        mask: &FieldMask,
        value: &mut Value,
        cursor: &mut JsonCursor<'_>,
    ) -> Option<()> {
        if !mask.keeps_unlisted && cursor.consume(b'{') {
            if !value.is_object() {
                (*self, *value) = (Self::default(), Value::Object(Map::new()));
            }
            self.update_members(mask, value.as_object_mut()?, cursor)?;
        } else if !mask.keeps_unlisted && cursor.consume(b'[') {
            if !value.is_array() {
                (*self, *value) = (Self::default(), Value::Array(Vec::new()));
            }
            self.update_items(mask, value.as_array_mut()?, cursor)?;
        } else {
            *value = mask.read_at(cursor)?;
        }
        Some(())
    }

    fn update_members(
        &mut self,
        mask: &FieldMask,
        members: &mut Map,
        cursor: &mut JsonCursor<'_>,
    ) -> Option<()> {
        self.children.resize_with(mask.listed.len(), Self::default);
        let mut n_skipped = 0;
        loop {
            while self.skipped.get(n_skipped).is_some_and(|it| cursor.consume_value(it)) {
                n_skipped += 1;
            }
            let member_start = cursor.offset();
            let Some(name) = cursor.next_member()? else { break };
            let mut listed = mask.listed.iter().zip(&mut self.children);
            let Some(((name, Some(mask)), child)) = listed.find(|(it, _)| it.0.as_bytes() == name)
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
            if !cursor.consume_value(&child.text) {
                let member = members.get_or_insert(name, Value::Null);
                let start = cursor.offset();
                child.update(mask, member, cursor)?;
                cursor.text_since(start).clone_into(&mut child.text);
            }
            child.is_present = true;
        }
        self.skipped.truncate(n_skipped);
        for ((name, _), child) in mask.listed.iter().zip(&mut self.children) {
            if !std::mem::take(&mut child.is_present) && !child.text.is_empty() {
                members.remove(name);
                *child = Self::default();
            }
        }
        Some(())
    }

    fn update_items(
        &mut self,
        mask: &FieldMask,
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
            self.children[n_items].update(mask, &mut items[n_items], cursor)?;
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

    proptest! {
        #[test]
        fn incremental_reading_equals_reading_each_text(
            values in prop::collection::vec(any_json(), 3),
            objects in prop::collection::vec(prop::collection::btree_map("[abc]", 0..3_usize, 0..4), 6),
        ) {
            let mask = FieldMask::only(&["a.a", "a.b.a", "b"]).without(&["a.a.b", "c"]);
            let mut reader = IncrementalReader::new(mask.clone());
            for (nth, members) in objects.into_iter().enumerate() {
                let object: Value = members.into_iter().map(|(name, it)| (name, values[it].clone())).collect();
                let text = object.to_string();
                // Truncate the fourth input, to cover invalid JSON too.
                let cursor = || JsonCursor::new(&text.as_bytes()[..text.len() - usize::from(nth == 3)]);
                prop_assert_eq!(reader.read(cursor()).cloned(), mask.read_at(&mut cursor()));
            }
        }
    }
}
