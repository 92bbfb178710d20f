//! Splits a list response back into items, for encoding it in a format other than JSON.
//!
//! A response body consists of chunks, and `read.rs` never splits an item across two of them. So each item is parsed
//! separately, and a chunk is freed after its last item.

use std::vec::IntoIter;

use bytes::Bytes;
use serde_json::{Deserializer, Value};

use crate::json_index::JsonIndex;
use crate::request::ApiResponseBody;

/// The `expect` message for parsing a response, which cannot fail.
const VALID_JSON: &str = "API responses are JSON that the API serialized or validated itself";

/// An iterator that lazily parses the items of a list.
pub struct ListItems {
    /// The already parsed items of a single-chunk list.
    parsed: IntoIter<Value>,
    current_chunk: Bytes,
    chunks: IntoIter<Bytes>,
}

impl ApiResponseBody {
    /// Returns the list's own fields and its items.
    pub fn into_list(self) -> (Value, ListItems) {
        let mut chunks = self.into_chunks().into_iter();
        let first = chunks.next().unwrap_or_default();
        // The first of several chunks ends where the items start.
        let text = match chunks.len() {
            0 => first,
            _ => Bytes::from([&first[..], b"]}"].concat()),
        };
        let mut list: Value = serde_json::from_slice(&text).expect(VALID_JSON);
        let parsed = match list.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => items,
            _ => Vec::new(),
        };
        (list, ListItems { parsed: parsed.into_iter(), current_chunk: Bytes::new(), chunks })
    }
}

impl ListItems {
    /// Loads the next item into `index` instead of parsing it. Returns `false` after the last item.
    pub fn load_next(&mut self, index: &mut JsonIndex) -> bool {
        if let Some(item) = self.parsed.next() {
            index.load(Bytes::from(item.to_string())).expect(VALID_JSON);
            return true;
        }
        let Some(text) = self.next_text() else { return false };
        let len = index.load(text.clone()).expect(VALID_JSON);
        self.current_chunk = text.slice(len..);
        true
    }

    /// Returns the text from the start of the next item to the end of its chunk.
    fn next_text(&mut self) -> Option<Bytes> {
        loop {
            let start = usize::from(self.current_chunk.starts_with(b","));
            if self.current_chunk.get(start) == Some(&b'{') {
                return Some(self.current_chunk.slice(start..));
            }
            self.current_chunk = self.chunks.next()?; // What remains of the current chunk is empty or the closing `]}` of the list.
        }
    }
}

impl Iterator for ListItems {
    type Item = Value;

    fn next(&mut self) -> Option<Value> {
        if let Some(item) = self.parsed.next() {
            return Some(item);
        }
        let text = self.next_text()?;
        let (item, len) = parse_first(&text);
        self.current_chunk = text.slice(len..);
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
    use serde_json::json;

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
            let (_, mut items) = ApiResponseBody::from_chunks(object.chunks().to_vec()).into_list();
            let (mut index, mut loaded) = (JsonIndex::default(), Vec::new());
            while items.load_next(&mut index) {
                loaded.push(serde_json::from_slice(index.root().unwrap().text()).unwrap());
            }
            assert_eq!(Value::Array(loaded), expected);
            let (list, items) = object.into_list();
            assert_eq!(list["kind"], "XList");
            assert_eq!(Value::Array(items.collect()), expected);
        }
    }
}
