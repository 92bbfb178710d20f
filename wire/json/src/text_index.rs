//! Random access to JSON text: one pass records where each value starts and ends.
//!
//! Unlike parsing into a `Value`, this copies no strings and reuses its buffer for the next text. The text is assumed
//! to be valid, because the API server wrote it. Malformed text yields `None` or arbitrary nodes, but never a panic.

use std::borrow::Cow;

use bytes::Bytes;

use crate::text_cursor::{closing_quote, literal_end, next_quote_or_backslash};

/// The positions of all values in one JSON text.
#[derive(Default)]
pub struct JsonIndex {
    text: Bytes,
    /// The values and member names, in the order in which they start.
    tokens: Vec<JsonToken>,
    /// While loading, the tokens of the arrays and objects that have not ended yet.
    open: Vec<usize>,
}

struct JsonToken {
    start: usize,
    end: usize,
    /// The first token after this value and all that it contains.
    next: usize,
    json_type: JsonType,
    has_escapes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JsonType {
    Null,
    Bool,
    Number,
    String,
    Array,
    Object,
}

impl JsonIndex {
    /// Indexes the first value of `text` and returns the offset after it, or `None` if the value is incomplete.
    pub fn load(&mut self, text: Bytes) -> Option<usize> {
        self.tokens.clear();
        self.open.clear();
        let end = self.read_tokens(&text);
        if end.is_none() {
            self.tokens.clear();
        }
        self.text = text;
        end
    }

    fn read_tokens(&mut self, text: &[u8]) -> Option<usize> {
        let mut offset = 0;
        loop {
            let (start, mut has_escapes) = (offset, false);
            let json_type = match *text.get(start)? {
                b',' | b':' | ..=b' ' => {
                    offset += 1;
                    continue;
                }
                b'}' | b']' => {
                    offset += 1;
                    let next = self.tokens.len();
                    let token = &mut self.tokens[self.open.pop()?];
                    (token.end, token.next) = (offset, next);
                    if self.open.is_empty() {
                        return Some(offset);
                    }
                    continue;
                }
                b'"' => JsonType::String,
                b'{' => JsonType::Object,
                b'[' => JsonType::Array,
                b'n' => JsonType::Null,
                b't' | b'f' => JsonType::Bool,
                _ => JsonType::Number,
            };
            offset = match json_type {
                JsonType::String => {
                    let found = next_quote_or_backslash(text, start + 1)?;
                    has_escapes = text[found] == b'\\';
                    1 + if has_escapes { closing_quote(text, start)? } else { found }
                }
                JsonType::Object | JsonType::Array => {
                    self.open.push(self.tokens.len());
                    start + 1
                }
                _ => literal_end(text, start),
            };
            let next = self.tokens.len() + 1;
            self.tokens.push(JsonToken { start, end: offset, next, json_type, has_escapes });
            if self.open.is_empty() {
                return Some(offset);
            }
        }
    }

    /// Returns the loaded value, if any.
    pub fn root(&self) -> Option<JsonNode<'_>> {
        (!self.tokens.is_empty()).then_some(JsonNode { index: self, position: 0 })
    }
}

/// One value in a `JsonIndex`.
#[derive(Clone, Copy)]
pub struct JsonNode<'a> {
    index: &'a JsonIndex,
    position: usize,
}

impl<'a> JsonNode<'a> {
    #[inline]
    fn token(self) -> &'a JsonToken {
        &self.index.tokens[self.position]
    }

    #[inline]
    pub fn json_type(self) -> JsonType {
        self.token().json_type
    }

    /// The value as JSON.
    #[inline]
    pub fn text(self) -> &'a [u8] {
        let token = self.token();
        &self.index.text[token.start..token.end]
    }

    /// The unescaped UTF-8 of a string, or `None` for other types.
    #[inline]
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        let (token, text) = (self.token(), self.text());
        match (token.json_type, token.has_escapes) {
            (JsonType::String, false) => Some(Cow::Borrowed(&text[1..text.len() - 1])),
            (JsonType::String, true) => unescape(text).map(Cow::Owned),
            _ => None,
        }
    }

    /// The items of an array, or the alternating names and values of an object.
    #[inline]
    pub fn children(self) -> impl Iterator<Item = Self> + use<'a> {
        JsonChildren { next: Self { position: self.position + 1, ..self }, end: self.token().next }
    }

    /// The names and values of an object.
    #[inline]
    pub fn members(self) -> impl Iterator<Item = (Self, Self)> + use<'a> {
        let mut children = self.children();
        std::iter::from_fn(move || Some((children.next()?, children.next()?)))
    }

    /// The value of an object's member.
    pub fn get(self, name: &str) -> Option<Self> {
        let has_name = |it: &(Self, Self)| it.0.string().as_deref() == Some(name.as_bytes());
        self.members().find(has_name).map(|(_, value)| value)
    }
}

#[cold]
fn unescape(string: &[u8]) -> Option<Vec<u8>> {
    serde_json::from_slice(string).ok().map(String::into_bytes)
}

struct JsonChildren<'a> {
    next: JsonNode<'a>,
    end: usize,
}

impl<'a> Iterator for JsonChildren<'a> {
    type Item = JsonNode<'a>;

    #[inline]
    fn next(&mut self) -> Option<JsonNode<'a>> {
        let child = self.next;
        if child.position >= self.end {
            return None;
        }
        self.next.position = child.token().next;
        Some(child)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Value;
    use crate::arbitrary::any_json;

    fn to_value(node: JsonNode<'_>) -> Option<Value> {
        let string = |it: JsonNode<'_>| String::from_utf8(it.string()?.into_owned()).ok();
        match node.json_type() {
            JsonType::Null => Some(Value::Null),
            JsonType::Bool | JsonType::Number => serde_json::from_slice(node.text()).ok(),
            JsonType::String => string(node).map(Value::from),
            JsonType::Array => node.children().map(to_value).collect(),
            JsonType::Object => {
                node.members().map(|(name, it)| Some((string(name)?, to_value(it)?))).collect()
            }
        }
    }

    proptest! {
        #[test]
        fn nodes_equal_parsed_values(value in any_json()) {
            let mut index = JsonIndex::default();
            for text in [format!("{value}"), format!("{value:#}")] {
                prop_assert_eq!(index.load(Bytes::from(format!("{text},{{}}]"))), Some(text.len()));
                prop_assert_eq!(index.root().unwrap().text(), text.as_bytes());
                prop_assert_eq!(to_value(index.root().unwrap()), Some(value.clone()));
            }
        }

        #[test]
        fn malformed_text_never_panics(text in r#"[a1n"\\{}\[\],: ]{0,24}"#) {
            let mut index = JsonIndex::default();
            prop_assert_eq!(index.load(Bytes::from(text)).is_some(), index.root().is_some());
            index.root().and_then(to_value);
        }
    }
}
