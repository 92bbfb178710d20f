//! Reads selected fields of a stored object. Skipping JSON text is much cheaper than parsing it into a `Value`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::Error;
use serde_json::value::RawValue;

use crate::{JsonCursor, SmolStr, Value};

mod incremental;

pub use incremental::IncrementalReader;

/// Selects parts of a JSON value by dotted paths. A path through a list applies to each of its items.
#[derive(Debug, Clone)]
pub struct FieldMask {
    keeps_unlisted: bool,
    /// `None` omits the field.
    listed: Vec<(&'static str, Option<FieldMask>)>,
}

static WHOLE_VALUE: FieldMask = FieldMask::all();

impl FieldMask {
    pub const fn all() -> Self {
        Self { keeps_unlisted: true, listed: Vec::new() }
    }

    pub fn only(paths: &[&'static str]) -> Self {
        let nothing = Self { keeps_unlisted: false, listed: Vec::new() };
        paths.iter().fold(nothing, |mask, path| mask.with(path, Self::all()))
    }

    pub fn without(mut self, paths: &[&'static str]) -> Self {
        paths.iter().for_each(|path| self.set(path, None));
        self
    }

    /// Applies `mask` to the value at `path`, unless `without` has omitted one of its parents.
    pub fn with(mut self, path: &'static str, mask: Self) -> Self {
        self.set(path, Some(mask));
        self
    }

    fn set(&mut self, path: &'static str, mask: Option<Self>) {
        let (name, rest) = path.split_once('.').unwrap_or((path, ""));
        let position = self.listed.iter().position(|it| it.0 == name).unwrap_or_else(|| {
            let inherited = Self { keeps_unlisted: self.keeps_unlisted, listed: Vec::new() };
            self.listed.push((name, Some(inherited)));
            self.listed.len() - 1
        });
        match (rest, &mut self.listed[position].1) {
            ("", field) => *field = mask,
            (_, Some(field)) => field.set(rest, mask),
            (_, None) => {}
        }
    }

    fn keeps_everything(&self) -> bool {
        self.keeps_unlisted && self.listed.is_empty()
    }

    /// Returns `None` if the field is omitted.
    fn of_field(&self, name: &[u8]) -> Option<&Self> {
        match self.listed.iter().find(|it| it.0.as_bytes() == name) {
            Some((_, mask)) => mask.as_ref(),
            None => self.keeps_unlisted.then_some(&WHOLE_VALUE),
        }
    }

    /// Parses the selected fields of an object. The omitted fields are assumed to be valid JSON.
    pub fn read(&self, body: &[u8]) -> serde_json::Result<Value> {
        if let Some(object @ Value::Object(_)) = self.read_at(&mut JsonCursor::new(body)) {
            return Ok(object);
        }
        // The cursor cannot read whitespace, and does not say what is wrong with a malformed body.
        let compact = Value::Object(serde_json::from_slice(body)?).to_string();
        let object = self.read_at(&mut JsonCursor::new(compact.as_bytes()));
        object.ok_or_else(|| serde_json::Error::custom("failed to read the selected fields"))
    }

    /// Parses the selected parts of the next value. Returns `None` if the text is malformed.
    pub fn read_at(&self, cursor: &mut JsonCursor<'_>) -> Option<Value> {
        if self.keeps_everything() {
            return serde_json::from_slice(cursor.skip_value()?).ok();
        }
        let mut selected = Vec::with_capacity(1024);
        self.copy(cursor, &mut selected)?;
        crate::parse(&selected).ok()
    }

    /// Appends the text of the selected parts of the next value to `out`. Returns `None` if the text is malformed.
    pub fn copy(&self, cursor: &mut JsonCursor<'_>, out: &mut Vec<u8>) -> Option<()> {
        if !self.keeps_everything() && cursor.consume(b'{') {
            out.push(b'{');
            let start = out.len();
            while let Some(name) = cursor.next_member()? {
                let Some(mask) = self.of_field(name) else {
                    cursor.skip_value()?;
                    continue;
                };
                out.extend_from_slice(if out.len() == start { b"\"" } else { b",\"" });
                out.extend_from_slice(name);
                out.extend_from_slice(b"\":");
                mask.copy(cursor, out)?;
            }
            out.push(b'}');
        } else if !self.keeps_everything() && cursor.consume(b'[') {
            out.push(b'[');
            while !cursor.consume(b']') {
                out.extend(cursor.consume(b',').then_some(b','));
                self.copy(cursor, out)?;
            }
            out.push(b']');
        } else {
            out.extend_from_slice(cursor.skip_value()?);
        }
        Some(())
    }

    /// Returns the body with the selected fields replaced by those in `edited`. The result is canonical JSON (sorted
    /// keys, no whitespace) if the body was. A list is replaced whole, so no path may lead through one.
    pub fn replace(&self, body: &[u8], edited: &Value) -> serde_json::Result<Vec<u8>> {
        let text = std::str::from_utf8(body).map_err(serde_json::Error::custom)?;
        let mut out = Vec::with_capacity(2 * body.len());
        serde_json::to_writer(&mut out, &self.merge(text, edited)?)?;
        Ok(out.as_slice().to_vec()) // The store keeps this buffer, so it gets the exact size.
    }

    fn merge<'a>(&self, stored: &'a str, edited: &'a Value) -> serde_json::Result<MergedValue<'a>> {
        let (false, Value::Object(new)) = (self.keeps_everything(), edited) else {
            return Ok(MergedValue::New(edited));
        };
        let stored: BTreeMap<SmolStr, &RawValue> = serde_json::from_str(stored)?;
        let mut fields = BTreeMap::new();
        for (name, value) in new {
            let merged = match stored.get(name).zip(self.of_field(name.as_bytes())) {
                Some((stored, mask)) => mask.merge(stored.get(), value)?,
                None => MergedValue::New(value),
            };
            fields.insert(name.clone(), merged);
        }
        for (name, value) in stored {
            if self.of_field(name.as_bytes()).is_none() {
                fields.entry(name).or_insert(MergedValue::Stored(value));
            }
        }
        Ok(MergedValue::Fields(fields))
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum MergedValue<'a> {
    Stored(&'a RawValue),
    New(&'a Value),
    Fields(BTreeMap<SmolStr, MergedValue<'a>>),
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::arbitrary::any_json;
    use crate::json;

    /// Keeps only the fields at `paths` in a parsed value, or all but those.
    fn prune(value: &mut Value, paths: &[&str], keeps_paths: bool) {
        match value {
            _ if paths.contains(&"") => {}
            Value::Array(items) => items.iter_mut().for_each(|it| prune(it, paths, keeps_paths)),
            Value::Object(fields) => fields.retain(|name, field| {
                let split = paths.iter().map(|it| it.split_once('.').unwrap_or((*it, "")));
                let rests: Vec<&str> = split.filter(|it| it.0 == name).map(|it| it.1).collect();
                prune(field, &rests, keeps_paths);
                if keeps_paths { !rests.is_empty() } else { !rests.contains(&"") }
            }),
            _ => {}
        }
    }

    #[test]
    fn masks_fields_only_at_their_path() {
        let mask = FieldMask::only(&["a", "b.c"]).without(&["a.c"]);
        let object = json!({"a": {"b": {"c": 1}, "c": 2}, "b": [{"a": 3, "c": 4}], "c": 5});
        for text in [object.to_string(), format!("{object:#}")] {
            let expected = json!({"a": {"b": {"c": 1}}, "b": [{"c": 4}]});
            assert_eq!(mask.read(text.as_bytes()).unwrap(), expected, "{text}");
        }
        for invalid_body in [&b""[..], b"[]", b"{\"a\":{", b"{\"b\":[}", b"{\"a\":\"\xff\"}"] {
            assert!(mask.read(invalid_body).is_err(), "{invalid_body:?}");
        }
    }

    proptest! {
        #[test]
        fn reading_equals_pruning_the_parsed_value(
            mut value in any_json(),
            paths in prop::sample::subsequence(vec!["a.a", "a", "a.b.a", "b.a", "b.b"], 0..4),
            keeps_paths: bool,
        ) {
            let mask = if keeps_paths { FieldMask::only(&paths) } else { FieldMask::all().without(&paths) };
            let read = mask.read_at(&mut JsonCursor::new(value.to_string().as_bytes()));
            prune(&mut value, &paths, keeps_paths);
            prop_assert_eq!(read, Some(value));
        }

        #[test]
        fn editing_masked_fields_equals_editing_full_object(
            (name, text) in (".*", ".*"),
            node in proptest::option::of(".*"),
            changes in proptest::collection::vec((0..2_usize, proptest::option::of(any_json())), 0..4),
        ) {
            let mask = FieldMask::only(&["spec.node", "status"]);
            let mut full_object = json!({"a": {&name: [&text]}, "spec": {format!("x{name}"): &text}, "z": 1});
            if let Some(node) = node {
                full_object["spec"]["node"] = node.into();
            }
            let body = full_object.to_string();
            let mut masked = mask.read(body.as_bytes()).unwrap();
            for (nth, value) in changes {
                for object in [&mut full_object, &mut masked] {
                    let (parent, name) = if nth == 0 { (&mut object["spec"], "node") } else { (object, "status") };
                    match &value {
                        Some(value) => parent[name] = value.clone(),
                        None => drop(parent.as_object_mut().unwrap().remove(name)),
                    }
                }
            }
            prop_assert_eq!(mask.replace(body.as_bytes(), &masked).unwrap(), full_object.to_string().into_bytes());
        }
    }
}
