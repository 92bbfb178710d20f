//! Splits a list response back into items, for encoding it in a format other than JSON.
//!
//! A response body consists of chunks, and `read.rs` never splits an item across two of them. So each item is parsed
//! separately, and a chunk is freed after its last item.

use std::vec::IntoIter;

use bytes::{Buf, Bytes};
use kactor_json::Value;
use serde_json::Deserializer;

use crate::body_chunk::BodyChunk;
use crate::request::ApiResponseBody;

/// The `expect` message for parsing a response, which cannot fail.
const VALID_JSON: &str = "API responses are JSON that the API serialized or validated itself";

/// An iterator that lazily parses the items of a list.
pub struct ListItems {
    /// The already parsed items of a single-chunk list.
    parsed: IntoIter<Value>,
    current_chunk: Bytes,
    chunks: IntoIter<BodyChunk>,
}

impl ApiResponseBody {
    /// Returns the list's own fields and its items.
    pub fn into_list(self) -> (Value, ListItems) {
        let mut chunks = self.into_chunks().into_iter();
        let first = chunks.next().unwrap_or_default().into_bytes();
        // The first of several chunks ends where the items start.
        let text = match chunks.len() {
            0 => first,
            _ => Bytes::from([&first[..], b"]}"].concat()),
        };
        let mut list = kactor_json::parse(&text).expect(VALID_JSON);
        let parsed = match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => items,
            _ => Vec::new(),
        };
        (list, ListItems { parsed: parsed.into_iter(), current_chunk: Bytes::new(), chunks })
    }
}

impl ListItems {
    /// Returns text that starts with the next item, instead of parsing it. The caller must then call `advance`.
    pub fn next_text(&mut self) -> Option<&Bytes> {
        if let Some(item) = self.parsed.next() {
            self.current_chunk = Bytes::from(item.to_string());
        }
        loop {
            self.advance(usize::from(self.current_chunk.starts_with(b",")));
            if self.current_chunk.starts_with(b"{") {
                return Some(&self.current_chunk);
            }
            // What remains of the current chunk is empty or the closing `]}` of the list.
            self.current_chunk = self.chunks.next()?.into_bytes();
        }
    }

    /// Moves past an item of this length.
    pub fn advance(&mut self, len: usize) {
        self.current_chunk.advance(len);
    }
}

impl Iterator for ListItems {
    type Item = Value;

    fn next(&mut self) -> Option<Value> {
        if let Some(item) = self.parsed.next() {
            return Some(item);
        }
        let (item, len) = parse_first(self.next_text()?);
        self.advance(len);
        Some(item)
    }
}

/// Returns the first object in the text and its length in bytes.
fn parse_first(text: &[u8]) -> (Value, usize) {
    let mut values = Deserializer::from_slice(text).into_iter::<Value>();
    let item = values.next().expect("the text starts with an object").expect(VALID_JSON);
    (item, values.byte_offset())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn splits_list_regardless_of_chunking() {
        let chunked = |texts: &[&'static str]| {
            ApiResponseBody::from_chunks(
                texts.iter().map(|it| Bytes::from_static(it.as_bytes())).collect(),
            )
        };
        let prefix = r#"{"kind":"XList","items":["#;
        for (object, expected) in [
            (chunked(&[prefix, "]}"]), json!([])),
            (chunked(&[prefix, r#"{"a":"},{"}]}"#]), json!([{"a": "},{"}])),
            (
                chunked(&[prefix, r#"{"a":1},{"a":2}"#, r#",{"a":3}"#, "]}"]),
                json!([{"a": 1}, {"a": 2}, {"a": 3}]),
            ),
            (
                chunked(&[r#"{"items":[{"a":1},{"a":2}],"kind":"XList"}"#]),
                json!([{"a": 1}, {"a": 2}]),
            ),
        ] {
            let (_, mut items) = object.clone().into_list();
            let mut loaded = Vec::new();
            while let Some(text) = items.next_text() {
                let (item, len) = parse_first(text);
                loaded.push(item);
                items.advance(len);
            }
            assert_eq!(Value::Array(loaded), expected);
            let (list, items) = object.into_list();
            assert_eq!(list["kind"], "XList");
            assert_eq!(Value::Array(items.collect()), expected);
        }
    }
}
