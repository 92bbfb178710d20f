//! Decodes JSON by the rules of Go's `encoding/json`, against which images and registries are tested. No IO.
//!
//! - A key selects a struct's field in any letter case. The keys of a map are kept as they are.
//! - A repeated key is decoded over its earlier value: scalars are replaced, and objects are merged.
//! - `null` empties a list or a map, and leaves any other value as it was. A field that is only `null` is missing.
//! - Invalid UTF-8 and unpaired surrogates become U+FFFD.
//!
//! Values stay unparsed text until the target type asks for them, so unknown fields may hold anything, at any depth.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::value::RawValue;

pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, GoJsonError> {
    let document = &replace_invalid_utf8(bytes, <[u8]>::len);
    T::deserialize(Occurrences { document, values: vec![serde_json::from_str(document)?] })
}

/// The position is 0 if it is unknown.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct GoJsonError {
    message: String,
    pub line: usize,
    pub column: usize,
}

impl de::Error for GoJsonError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self { message: message.to_string(), line: 0, column: 0 }
    }
}

impl From<serde_json::Error> for GoJsonError {
    fn from(error: serde_json::Error) -> Self {
        Self { message: error.to_string(), line: error.line(), column: error.column() }
    }
}

/// All the values that a document gives for one target, in order.
struct Occurrences<'a> {
    document: &'a str,
    values: Vec<&'a RawValue>,
}

fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}

impl<'a> Occurrences<'a> {
    fn child(&self, values: Vec<&'a RawValue>) -> Self {
        Self { document: self.document, values }
    }

    fn is_missing(&self) -> bool {
        self.values.iter().all(|it| is_null(it))
    }

    /// Parses each value, with `None` for `null`.
    fn parse_all<T: Deserialize<'a>>(&self, expected: &str) -> Result<Vec<Option<T>>, GoJsonError> {
        let parse = |it: &&'a RawValue| {
            serde_json::from_str(it.get()).map_err(|_| self.type_error(it, expected))
        };
        self.values.iter().map(parse).collect()
    }

    fn type_error(&self, value: &RawValue, expected: &str) -> GoJsonError {
        let before = &self.document[..value.get().as_ptr().addr() - self.document.as_ptr().addr()];
        let line = before.split('\n').count();
        let column = before.rsplit('\n').next().unwrap_or_default().len() + 1;
        let message = format!("expected {expected} at line {line} column {column}");
        GoJsonError { message, line, column }
    }

    fn scalar<T: Deserialize<'a> + Default>(&self, expected: &str) -> Result<T, GoJsonError> {
        Ok(self.parse_all(expected)?.into_iter().flatten().next_back().unwrap_or_default())
    }
}

impl<'a> IntoDeserializer<'a, GoJsonError> for Occurrences<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'a> Deserializer<'a> for Occurrences<'a> {
    type Error = GoJsonError;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        match self.values.into_iter().rfind(|it| !is_null(it)) {
            Some(value) => Ok(value.deserialize_any(visitor)?),
            None => visitor.visit_unit(),
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        if self.is_missing() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_string<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        visitor.visit_string(self.scalar::<LossyString>("a string")?.0)
    }

    fn deserialize_u64<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        visitor.visit_u64(self.scalar("a non-negative integer")?)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        // A repeated list takes the last length, and its items are decoded over the earlier ones.
        let mut items: Vec<Vec<&RawValue>> = Vec::new();
        for list in self.parse_all::<Vec<&RawValue>>("a list")? {
            let list = list.unwrap_or_default();
            items.resize_with(list.len(), || Vec::with_capacity(1));
            items.iter_mut().zip(list).for_each(|(item, value)| item.push(value));
        }
        visitor.visit_seq(SeqDeserializer::new(items.into_iter().map(|it| self.child(it))))
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        let mut entries = BTreeMap::new();
        for object in self.parse_all("an object")? {
            match object {
                Some(ObjectMembers(members)) => entries.extend(members),
                None => entries.clear(),
            }
        }
        let entries = entries.into_iter().map(|(key, value)| (key, self.child(vec![value])));
        visitor.visit_map(MapDeserializer::new(entries))
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, GoJsonError> {
        let objects = self.parse_all::<ObjectMembers<'a>>("an object")?;
        let entries = fields.iter().map(|field| {
            let members = objects.iter().flatten().flat_map(|it| &it.0);
            let members = members.filter(|it| it.0.chars().map(fold).eq(field.chars().map(fold)));
            (*field, self.child(members.map(|it| it.1).collect()))
        });
        visitor.visit_map(MapDeserializer::new(entries.filter(|it| !it.1.is_missing())))
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, GoJsonError> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        <V: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct tuple
        tuple_struct enum identifier
    }
}

/// Unicode folds two other letters to ASCII ones: the long s and the Kelvin sign.
fn fold(letter: char) -> char {
    match letter {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        _ => letter.to_ascii_lowercase(),
    }
}

/// `count` returns the number of replacement characters for an invalid sequence.
fn replace_invalid_utf8(bytes: &[u8], count: fn(&[u8]) -> usize) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(std::iter::repeat_n(char::REPLACEMENT_CHARACTER, count(chunk.invalid())));
    }
    text
}

#[derive(Default)]
struct LossyString(String);

impl<'a> Deserialize<'a> for LossyString {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(Self::default())
    }
}

impl Visitor<'_> for LossyString {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self, E> {
        // serde_json gives an unpaired surrogate as three bytes, of which the first is 0xed.
        Ok(Self(replace_invalid_utf8(bytes, |it| usize::from(it == [0xed]))))
    }
}

/// The members of an object in order, including repeated keys.
struct ObjectMembers<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for ObjectMembers<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for ObjectMembers<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((LossyString(key), value)) = map.next_entry()? {
            self.0.push((key, value));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Digest;
    use crate::manifest::{ConfigBlob, ImageManifest, ImageRunConfig, parse_index};

    #[test]
    fn decodes_configs_as_go_does() {
        for (input, expected) in [
            (r#"{"user":"1","EntryPoint":["a"]}"#, r#"{"User":"1","Entrypoint":["a"]}"#),
            (r#"{"U\u017fer":"1","wor\u212aingdir":"/"}"#, r#"{"User":"1","WorkingDir":"/"}"#),
            (r#"{"User":"0","user":"1","USER": null }"#, r#"{"User":"1"}"#),
            (r#"{"Cmd":["a"],"cmd":null,"Env":[null]}"#, r#"{"Env":[""],"Cmd":[]}"#),
            (r#"{"Cmd":["a","b","c"],"Cmd":["d",null]}"#, r#"{"Cmd":["d","b"]}"#),
            (r#"{"Labels":{"a":"1"},"labels":{"A":null}}"#, r#"{"Labels":{"A":"","a":"1"}}"#),
            (
                r#"{"Volumes":{"/a":{}},"volumes":{"/b":null}}"#,
                r#"{"Volumes":{"/a":{},"/b":null}}"#,
            ),
            (r#"{"Volumes":["/a"],"other":1e999,"\ud800":0}"#, "{}"),
            (
                r#"{"User":"\ud800a\udc00\ud800\udc00"}"#,
                "{\"User\":\"\u{fffd}a\u{fffd}\u{10000}\"}",
            ),
            ("null", "{}"),
        ] {
            let config: ImageRunConfig = from_slice(input.as_bytes()).unwrap();
            assert_eq!(serde_json::to_string(&config).unwrap(), expected, "{input}");
        }
        let nested = ["[".repeat(100_000), "]".repeat(100_000)].concat();
        let start =
            b"{\"Config\":{\"User\":\"\xe9\"},\"config\":{},\"config\":null,\"RootFS\":{},\"x\":";
        let config: ConfigBlob = from_slice(&[start, nested.as_bytes(), b"}"].concat()).unwrap();
        assert_eq!(config.to_image_config().user, "\u{fffd}");
    }

    #[test]
    fn rejects_wrong_types_with_their_position() {
        for input in [r#"{"user":1,"User":"0"}"#, r#"{"User":[48]}"#, r#"{"cmd":"a"}"#, "[]", "{}x"]
        {
            assert!(from_slice::<ImageRunConfig>(input.as_bytes()).is_err(), "{input}");
        }
        let error = from_slice::<ImageRunConfig>(b"{\n\"user\":1}").unwrap_err();
        assert_eq!(error.to_string(), "expected a string at line 2 column 8");
    }

    #[test]
    fn tells_manifests_from_indexes_despite_nulls() {
        let blob = format!(r#"{{"Digest":"{}","annotations":null}}"#, Digest::of(b""));
        for manifests in ["null", "[]"] {
            let text = format!(r#"{{"Config":{blob},"layers":null,"manifests":{manifests}}}"#);
            assert_eq!(parse_index(text.as_bytes()), None);
            assert_eq!(from_slice::<ImageManifest>(text.as_bytes()).unwrap().layers, []);
        }
        let text = format!(r#"{{"config":null,"MANIFESTS":[{blob}]}}"#);
        assert_eq!(parse_index(text.as_bytes()).unwrap().manifests.len(), 1);
    }
}
