//! Parses selected fields of a stored body. Skipping JSON text is much cheaper than parsing it into a `Value`.

use std::collections::BTreeMap;
use std::fmt;

use kactor_json::{Map, SmolStr, Value};
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// Selects parts of a JSON value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FieldMask {
    All,
    Nothing,
    /// Only these fields of an object.
    Only(&'static [(&'static str, FieldMask)]),
    /// All fields of an object, with these masks applied to the listed ones.
    AllBut(&'static [(&'static str, FieldMask)]),
}

/// Parses a stored body without `metadata.managedFields`, which make up half of most objects and are rarely needed.
pub fn parse_without_managed_fields(body: &[u8]) -> Option<Value> {
    const METADATA: FieldMask = FieldMask::AllBut(&[("managedFields", FieldMask::Nothing)]);
    FieldMask::AllBut(&[("metadata", METADATA)]).read(body).ok()
}

impl FieldMask {
    pub fn read(self, body: &[u8]) -> serde_json::Result<Value> {
        // Validating UTF-8 once is faster than validating each string.
        let text = std::str::from_utf8(body).map_err(serde::de::Error::custom)?;
        self.deserialize(&mut serde_json::Deserializer::from_str(text))
    }

    /// Returns the body with the selected fields replaced by those in `edited`. The result is canonical JSON (sorted
    /// keys, no whitespace) if the body was.
    pub fn replace(self, body: &[u8], edited: &Value) -> serde_json::Result<Vec<u8>> {
        let text = std::str::from_utf8(body).map_err(serde::de::Error::custom)?;
        let mut out = Vec::with_capacity(2 * body.len());
        serde_json::to_writer(&mut out, &self.merge(text, edited)?)?;
        Ok(out.as_slice().to_vec()) // The store keeps this buffer, so it gets the exact size.
    }

    fn for_field(self, name: &str) -> Self {
        let (listed, default_mask) = match self {
            Self::All | Self::Nothing => return self,
            Self::Only(listed) => (listed, Self::Nothing),
            Self::AllBut(listed) => (listed, Self::All),
        };
        listed.iter().find(|it| it.0 == name).map_or(default_mask, |it| it.1)
    }

    fn merge<'a>(self, stored: &'a str, edited: &'a Value) -> serde_json::Result<MergedValue<'a>> {
        let (Self::Only(_) | Self::AllBut(_), Value::Object(new)) = (self, edited) else {
            return Ok(MergedValue::New(edited));
        };
        let stored: BTreeMap<SmolStr, &RawValue> = serde_json::from_str(stored)?;
        let mut fields = BTreeMap::new();
        for (name, value) in new {
            let merged = match stored.get(name) {
                Some(stored) => self.for_field(name).merge(stored.get(), value)?,
                None => MergedValue::New(value),
            };
            fields.insert(name.clone(), merged);
        }
        for (name, value) in stored {
            if matches!(self.for_field(&name), Self::Nothing) {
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

impl<'de> DeserializeSeed<'de> for FieldMask {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self {
            Self::All => Value::deserialize(deserializer),
            Self::Nothing => IgnoredAny::deserialize(deserializer).map(|_| Value::Null),
            Self::Only(_) | Self::AllBut(_) => deserializer.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for FieldMask {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = map.next_key::<SmolStr>()? {
            let mask = self.for_field(&name);
            let value = map.next_value_seed(mask)?;
            if !matches!(mask, Self::Nothing) {
                fields.insert(name, value);
            }
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_objects::json;
    use proptest::prelude::*;

    use super::FieldMask::{All, Only};
    use super::*;

    const TEST_MASK: FieldMask = Only(&[("spec", Only(&[("node", All)])), ("status", All)]);

    fn to_bytes(value: &Value) -> Vec<u8> {
        serde_json::to_vec(value).unwrap()
    }

    #[test]
    fn masks_fields_only_at_their_path() {
        let object = json!({
            "metadata": {"managedFields": [{}], "name": "a"},
            "spec": {"metadata": {"managedFields": 1}, "node": "n", "status": 2},
        });
        assert_eq!(TEST_MASK.read(&to_bytes(&object)).unwrap(), json!({"spec": {"node": "n"}}));
        let expected = json!({"metadata": {"name": "a"}, "spec": object["spec"]});
        assert_eq!(parse_without_managed_fields(&to_bytes(&object)), Some(expected));
        for invalid_body in [&b"[]"[..], b"{\"metadata\":{", b"{\"a\":\"\xff\"}"] {
            assert_eq!(parse_without_managed_fields(invalid_body), None);
        }
    }

    proptest! {
        #[test]
        fn editing_masked_fields_equals_editing_full_object(
            (name, text) in (".*", ".*"),
            node in proptest::option::of(".*"),
            changes in proptest::collection::vec((0..3_usize, proptest::option::of(".*")), 0..4),
        ) {
            let mut full_object = json!({"a": {&name: [&text]}, "spec": {format!("x{name}"): &text}, "z": 1});
            if let Some(node) = node {
                json::set(&mut full_object, "spec.node", node);
            }
            let body = to_bytes(&full_object);
            let mut masked = TEST_MASK.read(&body).unwrap();
            for (path_index, value) in changes {
                let path = ["spec.node", "status.phase", "status"][path_index];
                for object in [&mut full_object, &mut masked] {
                    match &value {
                        Some(value) => json::set(object, path, value.as_str()),
                        None => drop(json::remove(object, path)),
                    }
                }
            }
            prop_assert_eq!(TEST_MASK.replace(&body, &masked).unwrap(), to_bytes(&full_object));
        }
    }
}
