//! Parses JSON into a `Value`, reporting duplicate keys and limiting the depth.
//!
//! Kubernetes keeps the last of duplicate keys and reports them if field validation is Warn or Strict. They must be
//! detected during parsing, because the parsed value keeps only one. The depth limit is serde_json's, so that every
//! recursive walk of an accepted value fits on a small stack. The caller limits the size.

use crate::check::{FieldPath, FieldProblem, FieldProblemKind, PROBLEMS_MAX, PROBLEMS_SEEN_MAX};
use kactor_json::{Map, Number, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::borrow::Cow;
use std::fmt;

/// Maximum nesting depth of a JSON value. serde_json cannot parse anything deeper, so a deeper value must never be
/// produced by a patch or stored.
pub const DEPTH_MAX: usize = 127;

/// A parsed document and its duplicate keys.
#[derive(Debug, Clone, PartialEq)]
pub struct DecodedJson {
    pub value: Value,
    pub duplicates: Vec<FieldProblem>,
}

/// The bytes are not one JSON value.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the body is not valid JSON: {0}")]
    Syntax(serde_json::Error),
    #[error("the body is nested deeper than {DEPTH_MAX} levels: {0}")]
    Depth(serde_json::Error),
}

impl From<serde_json::Error> for DecodeError {
    fn from(error: serde_json::Error) -> Self {
        // serde_json reports the recursion limit only in the error's message.
        match error.to_string().starts_with("recursion limit exceeded") {
            true => Self::Depth(error),
            false => Self::Syntax(error),
        }
    }
}

/// Parses one JSON value. Fails on a syntax error, a depth over [`DEPTH_MAX`], or bytes after the value.
pub fn decode(bytes: &[u8]) -> Result<DecodedJson, DecodeError> {
    // Tracking the path of each key is slow, and is needed only to report a problem.
    if let Ok((value, 0)) = kactor_json::parse_counting_duplicates(bytes) {
        return Ok(DecodedJson { value, duplicates: Vec::new() });
    }
    decode_without_repair(bytes).or_else(|error| match repair_unicode(bytes) {
        Cow::Owned(repaired) => decode_without_repair(&repaired),
        Cow::Borrowed(_) => Err(error),
    })
}

/// Replaces invalid UTF-8 and escapes of lone surrogates by U+FFFD, as Go's decoder does.
pub(crate) fn repair_unicode(bytes: &[u8]) -> Cow<'_, [u8]> {
    let mut text = match String::from_utf8_lossy(bytes) {
        Cow::Borrowed(_) => Cow::Borrowed(bytes),
        Cow::Owned(repaired) => Cow::Owned(repaired.into_bytes()),
    };
    let escaped_unit = |text: &[u8], offset: usize| {
        let digits = text.get(offset..offset + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    };
    let mut offset = 0;
    while offset < text.len() {
        if text[offset] != b'\\' {
            offset += 1;
            continue;
        }
        offset += match (escaped_unit(&text, offset), escaped_unit(&text, offset + 6)) {
            (Some(0xD800..=0xDBFF), Some(0xDC00..=0xDFFF)) => 12,
            (Some(0xD800..=0xDFFF), _) => {
                text.to_mut()[offset + 2..offset + 6].copy_from_slice(b"fffd");
                6
            }
            _ => 2,
        };
    }
    text
}

fn decode_without_repair(bytes: &[u8]) -> Result<DecodedJson, DecodeError> {
    let mut duplicates = DuplicateTracker::default();
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let value = ValueVisitor(&mut duplicates)
        .deserialize(&mut deserializer)
        .and_then(|value| deserializer.end().map(|()| value))
        .map_err(DecodeError::from)?;
    Ok(DecodedJson { value, duplicates: duplicates.problems })
}

/// Returns the nesting depth of a value. A scalar has depth 0.
pub fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[derive(Default)]
struct DuplicateTracker {
    path: FieldPath,
    problems: Vec<FieldProblem>,
    n_seen: usize,
}

struct ValueVisitor<'a>(&'a mut DuplicateTracker);

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::from(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        let number = Number::from_f64(value).ok_or_else(|| E::custom("number out of range"))?;
        Ok(Value::Number(number))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::String(value.into()))
    }

    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(Value::String(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        loop {
            self.0.path.push_index(items.len());
            let item = access.next_element_seed(ValueVisitor(self.0))?;
            self.0.path.pop();
            match item {
                Some(item) => items.push(item),
                None => return Ok(Value::Array(items)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some(name) = access.next_key::<String>()? {
            self.0.path.push_field(&name);
            let is_below_limit =
                self.0.problems.len() < PROBLEMS_MAX && self.0.n_seen < PROBLEMS_SEEN_MAX;
            if is_below_limit && fields.contains_key(&name) {
                self.0.n_seen += 1;
                let path = self.0.path.to_string();
                let problem = FieldProblem { path, kind: FieldProblemKind::Duplicate };
                if !self.0.problems.contains(&problem) {
                    self.0.problems.push(problem);
                }
            }
            let value = access.next_value_seed(ValueVisitor(self.0))?;
            self.0.path.pop();
            fields.insert(name, value);
        }
        Ok(Value::Object(fields))
    }
}

#[cfg(test)]
mod tests;
