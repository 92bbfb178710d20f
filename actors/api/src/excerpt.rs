//! Parts of a stored body as a tree, for who needs few of its fields: passing over text is cheap, making a tree of it is not.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// What is wanted of a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Excerpt {
    Whole,
    Nothing,
    /// Of an object these fields, and no others.
    Only(&'static [(&'static str, Excerpt)]),
    /// Of an object all fields, but of these so much.
    AllBut(&'static [(&'static str, Excerpt)]),
}

/// The object in a stored body without `metadata.managedFields`, which are half of most objects and decide nothing.
pub fn without_managed_fields(body: &[u8]) -> Option<Value> {
    const METADATA: Excerpt = Excerpt::AllBut(&[("managedFields", Excerpt::Nothing)]);
    Excerpt::AllBut(&[("metadata", METADATA)]).read(body).ok()
}

impl Excerpt {
    pub fn read(self, body: &[u8]) -> serde_json::Result<Value> {
        // Checked at once, which is quicker than each string by itself.
        let text = std::str::from_utf8(body).map_err(serde::de::Error::custom)?;
        self.deserialize(&mut serde_json::Deserializer::from_str(text))
    }

    /// The body with `tree` in place of what [`Excerpt::read`] took of it. Canonical, if the body was.
    pub fn replace(self, body: &[u8], tree: &Value) -> serde_json::Result<Vec<u8>> {
        let mut out = serde_json::to_vec(&self.join(serde_json::from_slice(body)?, tree)?)?;
        out.shrink_to_fit(); // The store keeps it.
        Ok(out)
    }

    fn of(self, name: &str) -> Self {
        let (named, others) = match self {
            Self::Whole | Self::Nothing => return self,
            Self::Only(named) => (named, Self::Nothing),
            Self::AllBut(named) => (named, Self::Whole),
        };
        named.iter().find(|it| it.0 == name).map_or(others, |it| it.1)
    }

    fn join<'a>(self, stored: &'a RawValue, tree: &'a Value) -> serde_json::Result<Joined<'a>> {
        let (Self::Only(_) | Self::AllBut(_), Value::Object(new)) = (self, tree) else {
            return Ok(Joined::New(tree));
        };
        let stored: BTreeMap<String, &RawValue> = serde_json::from_str(stored.get())?;
        let mut fields = BTreeMap::new();
        for (name, value) in new {
            let joined = match stored.get(name) {
                Some(stored) => self.of(name).join(stored, value)?,
                None => Joined::New(value),
            };
            fields.insert(name.clone(), joined);
        }
        for (name, value) in stored {
            if matches!(self.of(&name), Self::Nothing) {
                fields.entry(name).or_insert(Joined::Stored(value));
            }
        }
        Ok(Joined::Fields(fields))
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Joined<'a> {
    Stored(&'a RawValue),
    New(&'a Value),
    Fields(BTreeMap<String, Joined<'a>>),
}

impl<'de> DeserializeSeed<'de> for Excerpt {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        match self {
            Self::Whole => Value::deserialize(from),
            Self::Nothing => IgnoredAny::deserialize(from).map(|_| Value::Null),
            Self::Only(_) | Self::AllBut(_) => from.deserialize_map(self),
        }
    }
}

impl<'de> Visitor<'de> for Excerpt {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = from.next_key::<String>()? {
            let wanted = self.of(&name);
            let value = from.next_value_seed(wanted)?;
            if !matches!(wanted, Self::Nothing) {
                fields.insert(name, value);
            }
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests {
    use kactor_objects::tree;
    use proptest::prelude::*;
    use serde_json::json;

    use super::Excerpt::{Only, Whole};
    use super::*;

    const SOME: Excerpt = Only(&[("spec", Only(&[("node", Whole)])), ("status", Whole)]);

    fn printed(tree: &Value) -> Vec<u8> {
        serde_json::to_vec(tree).unwrap()
    }

    #[test]
    fn what_is_not_wanted_is_left_out_and_only_at_its_own_place() {
        let object = json!({
            "metadata": {"managedFields": [{}], "name": "a"},
            "spec": {"metadata": {"managedFields": 1}, "node": "n", "status": 2},
        });
        assert_eq!(SOME.read(&printed(&object)).unwrap(), json!({"spec": {"node": "n"}}));
        let expected = json!({"metadata": {"name": "a"}, "spec": object["spec"]});
        assert_eq!(without_managed_fields(&printed(&object)), Some(expected));
        for no_object in [&b"[]"[..], b"{\"metadata\":{", b"{\"a\":\"\xff\"}"] {
            assert_eq!(without_managed_fields(no_object), None);
        }
    }

    proptest! {
        #[test]
        fn a_change_of_the_excerpt_prints_as_the_same_change_of_the_whole(
            (name, text) in (".*", ".*"),
            node in proptest::option::of(".*"),
            changes in proptest::collection::vec((0..3_usize, proptest::option::of(".*")), 0..4),
        ) {
            let mut whole = json!({"a": {&name: [&text]}, "spec": {format!("x{name}"): &text}, "z": 1});
            if let Some(node) = node {
                tree::put(&mut whole, "spec.node", node);
            }
            let body = printed(&whole);
            let mut excerpt = SOME.read(&body).unwrap();
            for (at, value) in changes {
                let path = ["spec.node", "status.phase", "status"][at];
                for object in [&mut whole, &mut excerpt] {
                    match &value {
                        Some(value) => tree::put(object, path, value.as_str()),
                        None => drop(tree::remove(object, path)),
                    }
                }
            }
            prop_assert_eq!(SOME.replace(&body, &excerpt).unwrap(), printed(&whole));
        }
    }
}
