//! Builds a value from JSON text, or from any other serde format.

use std::fmt;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::map::Entry;
use crate::{Map, SmolStr, Value};

/// Parses one JSON document. Unlike `serde_json::from_slice`, this function is compiled only once, and for speed.
pub fn parse(text: &[u8]) -> serde_json::Result<Value> {
    Ok(parse_counting_duplicates(text)?.0)
}

/// Like [`parse`], and also returns how many entries were replaced by a later one with the same key.
pub fn parse_counting_duplicates(text: &[u8]) -> serde_json::Result<(Value, usize)> {
    let mut builder = TreeBuilder { entries: Vec::with_capacity(64), n_duplicates: 0 };
    // Validating UTF-8 once is faster than validating each string.
    let text = std::str::from_utf8(text).map_err(serde_json::Error::custom)?;
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let value = builder.deserialize(&mut deserializer)?;
    deserializer.end()?;
    Ok((value, builder.n_duplicates))
}

impl std::str::FromStr for Value {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> serde_json::Result<Value> {
        parse(text.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        TreeBuilder::default().deserialize(deserializer)
    }
}

impl<'de> Deserialize<'de> for Map {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Map, D::Error> {
        match Value::deserialize(deserializer)? {
            Value::Object(map) => Ok(map),
            other => Err(D::Error::invalid_type(other.unexpected(), &"a map")),
        }
    }
}

#[derive(Default)]
struct TreeBuilder {
    /// The entries of all unfinished maps, innermost last. A map is allocated once its size is known.
    entries: Vec<Entry>,
    n_duplicates: usize,
}

impl<'de> DeserializeSeed<'de> for &mut TreeBuilder {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut TreeBuilder {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element_seed(&mut *self)? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let start = self.entries.len();
        while let Some(key) = access.next_key::<SmolStr>()? {
            let value = access.next_value_seed(&mut *self)?;
            self.entries.push((key, value));
        }
        let n_entries = self.entries.len() - start;
        if n_entries == 0 {
            return Ok(Value::Object(Map::new()));
        }
        let map = Map::from_tail(&mut self.entries, start);
        self.n_duplicates += n_entries - map.len();
        Ok(Value::Object(map))
    }
}
