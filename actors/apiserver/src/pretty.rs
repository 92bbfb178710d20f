//! Converts the API's compact JSON to indented JSON or YAML, without ever parsing a complete list into memory.
//!
//! Indentation can make a deeply nested object a hundred times larger. Such a response is sent as compact JSON, which
//! is valid for both media types.

use bytes::Bytes;
use kactor_api::{ApiResponseBody, BodyChunk};
use serde::Serialize;

const CHUNK_BYTES: usize = 64 << 10;
/// Indentation may add this many times the compact length, plus a chunk, but never more than `GROWTH_BYTES_MAX`.
const GROWTH_FACTOR_MAX: usize = 8;
const GROWTH_BYTES_MAX: usize = 64 << 20;

pub(crate) fn json(object: ApiResponseBody) -> Vec<Bytes> {
    if grows_too_much(&object) {
        return compact_chunks(&object).collect();
    }
    let (mut chunks, mut buffer) = (Vec::new(), Vec::new());
    indent(&object, |byte, n_times| {
        buffer.extend(std::iter::repeat_n(byte, n_times));
        if buffer.len() >= CHUNK_BYTES {
            chunks.push(Bytes::copy_from_slice(&buffer));
            buffer.clear();
        }
    });
    buffer.push(b'\n');
    chunks.push(buffer.into());
    chunks
}

pub(crate) fn yaml(object: ApiResponseBody) -> Vec<Bytes> {
    if grows_too_much(&object) {
        return compact_chunks(&object).collect();
    }
    // Only lists come in several chunks.
    if object.chunks().len() == 1 || object.bytes_len() < CHUNK_BYTES {
        return vec![to_yaml(&object.to_json())];
    }
    let (mut list, items) = object.into_list();
    let field = if list.get("rows").is_some() { "rows" } else { "items" };
    if let Some(members) = list.as_object_mut() {
        members.remove(field);
    }
    let header_chunks = [to_yaml(&list), Bytes::from(format!("{field}:\n"))];
    header_chunks.into_iter().chain(items.map(|it| to_yaml(&vec![it]))).collect()
}

fn compact_chunks(object: &ApiResponseBody) -> impl Iterator<Item = Bytes> {
    object.chunks().iter().cloned().map(BodyChunk::into_bytes)
}

fn to_yaml(value: &impl Serialize) -> Bytes {
    serde_saphyr::to_string(value).expect("a JSON value always serializes as YAML").into()
}

fn grows_too_much(object: &ApiResponseBody) -> bool {
    let (compact, mut indented) = (object.bytes_len(), 0);
    indent(object, |_, n_times| indented += n_times);
    indented > compact + (compact * GROWTH_FACTOR_MAX + CHUNK_BYTES).min(GROWTH_BYTES_MAX)
}

/// Calls `put` with each byte of the indented text and how often it is repeated.
fn indent(object: &ApiResponseBody, mut put: impl FnMut(u8, usize)) {
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    let mut previous = 0;
    for byte in compact_chunks(object).flat_map(Vec::from) {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            put(byte, 1);
            continue;
        }
        let (has_opened, closes) = (matches!(previous, b'{' | b'['), matches!(byte, b'}' | b']'));
        depth = depth.saturating_sub(usize::from(closes));
        // An empty object or array stays on its line.
        if previous == b',' || has_opened != closes {
            put(b'\n', 1);
            put(b' ', 2 * depth);
        }
        put(byte, 1);
        match byte {
            b'{' | b'[' => depth += 1,
            b'"' => in_string = true,
            b':' => put(b' ', 1),
            _ => {}
        }
        previous = byte;
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;

    #[test]
    fn json_matches_serde_regardless_of_chunk_boundaries() {
        let value = json!({"a": [1, {}, [], {"b": "x\\\"{,:\\"}], "c": {"d": null}, "e": ""});
        let compact = value.to_string();
        let chunks = compact.as_bytes().chunks(3).map(Bytes::copy_from_slice).collect();
        let expected = serde_json::to_string_pretty(&value).unwrap() + "\n";
        assert_eq!(
            String::from_utf8(json(ApiResponseBody::from_chunks(chunks)).concat()).unwrap(),
            expected
        );
    }

    #[test]
    fn long_list_or_table_is_converted_to_yaml_per_item() {
        let item = json!({"lines": "a\nb\n\n", "list": [1, {"x": []}], "text": "x".repeat(CHUNK_BYTES), "z": "a\nb"});
        for field in ["items", "rows"] {
            let parts =
                [format!(r#"{{"kind":"X","{field}":["#), format!("{item},{item}"), "]}".to_owned()];
            let object = ApiResponseBody::from_chunks(parts.into_iter().map(Bytes::from).collect());
            let (expected, chunks) = (object.to_json(), yaml(object));
            assert_eq!(chunks.len(), 4);
            let parsed: Value =
                serde_saphyr::from_str(str::from_utf8(&chunks.concat()).unwrap()).unwrap();
            assert!(parsed == expected, "{field}");
        }
    }

    #[test]
    fn deeply_nested_object_stays_compact() {
        let deep = (0..100).fold(json!(vec![0; 10_000]), |inner, _| json!([inner]));
        let object = ApiResponseBody::from_json(&deep);
        assert!(
            json(object.clone()) == [object.to_bytes()]
                && yaml(object.clone()) == [object.to_bytes()]
        );
    }
}
