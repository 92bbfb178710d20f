//! Inserts `resourceVersion` into a stored body, and strips `apiVersion` and `kind` from list items, without parsing.
//!
//! Stored bodies are canonical JSON (no whitespace, sorted keys) with a `metadata` object and without
//! `metadata.resourceVersion`. The revision is inserted at the start of `metadata`. The search for `metadata` skips
//! nested values byte by byte; in nearly all kinds it directly follows `apiVersion` and `kind`.

use bytes::Bytes;
use kactor_json::{JsonCursor, closing_quote};
use kactor_protocol::ids::Revision;

/// Returns the body with its revision inserted.
pub fn with_revision(body: &Bytes, revision: Revision) -> Bytes {
    let mut out = Vec::with_capacity(body.len() + 48);
    append_object(&mut out, body, revision);
    Bytes::from(out)
}

/// Like `with_revision`, but keeps the keys of `metadata` sorted, so that the result is canonical too.
pub fn with_sorted_revision(body: &Bytes, revision: Revision) -> Bytes {
    let Some(offset) = end_of_members_before_revision(body) else {
        return with_revision(body, revision);
    };
    let mut out = Vec::with_capacity(body.len() + 48);
    out.extend_from_slice(&body[..offset]);
    out.push(b',');
    append_revision_member(&mut out, revision);
    out.extend_from_slice(&body[offset..]);
    Bytes::from(out)
}

/// Returns the offset after the last member of `metadata` that sorts before `resourceVersion`, if there is one.
fn end_of_members_before_revision(body: &[u8]) -> Option<usize> {
    let (mut cursor, mut end) = (JsonCursor::new(body), None);
    (cursor.enter_member("metadata")? && cursor.consume(b'{')).then_some(())?;
    while cursor.next_member()?.is_some_and(|name| name < b"resourceVersion".as_slice()) {
        cursor.skip_value()?;
        end = Some(cursor.offset());
    }
    end
}

/// Appends the body with its revision inserted.
pub fn append_object(out: &mut Vec<u8>, body: &[u8], revision: Revision) {
    let rest = append_head(out, body, 0, revision);
    out.extend_from_slice(&body[rest..]);
}

/// Appends the body from the top-level member at `start` up to and including the inserted revision, and returns the
/// offset of the rest. Appends nothing for a body without `metadata`.
fn append_head(out: &mut Vec<u8>, body: &[u8], start: usize, revision: Revision) -> usize {
    const KEY: &[u8] = b"\"metadata\":{";
    let Some(offset) = member_start(body, start, KEY).map(|it| it + KEY.len()) else {
        return start;
    };
    out.extend_from_slice(&body[start..offset]);
    append_revision(out, revision, &body[offset..]);
    offset
}

/// Appends the `PartialObjectMetadata` of an object, given the text of its `metadata`.
pub fn append_partial_metadata(out: &mut Vec<u8>, metadata: &[u8], revision: Revision) {
    out.extend_from_slice(
        br#"{"apiVersion":"meta.k8s.io/v1","kind":"PartialObjectMetadata","metadata":{"#,
    );
    append_revision(out, revision, &metadata[1..]);
    out.extend_from_slice(&metadata[1..]);
    out.push(b'}');
}

/// Appends the revision as the first member of `metadata`. `rest` is the text that follows the opening brace.
fn append_revision(out: &mut Vec<u8>, revision: Revision, rest: &[u8]) {
    append_revision_member(out, revision);
    if rest.first() != Some(&b'}') {
        out.push(b',');
    }
}

fn append_revision_member(out: &mut Vec<u8>, revision: Revision) {
    out.extend_from_slice(b"\"resourceVersion\":\"");
    // This is faster than `write!`.
    serde_json::to_writer(&mut *out, &revision.0).expect("the buffer grows as needed");
    out.push(b'"');
}

/// Appends the body as a list item, with its revision and without `apiVersion` and `kind`. Kubernetes omits them there,
/// and typed clients compare items with objects that they read individually. Each search continues where the last one
/// ended, so the body is scanned once.
///
/// Stops after the revision, and returns the offset from which the body must follow unchanged.
pub fn append_item_head(out: &mut Vec<u8>, body: &[u8], revision: Revision) -> usize {
    let mut start = 0;
    for key in [&b"\"apiVersion\":\""[..], &b"\"kind\":\""[..]] {
        let Some(offset) = member_start(body, start, key) else { continue };
        let end = closing_quote(body, offset + key.len() - 1).map(|it| it + 1);
        // `apiVersion` and `kind` precede `metadata`, so a comma follows them.
        if let Some(end) = end.filter(|it| body.get(*it) == Some(&b',')) {
            out.extend_from_slice(&body[start..offset]);
            start = end + 1;
        }
    }
    append_head(out, body, start, revision)
}

/// Returns the offset of the top-level member that starts with `key`: the quoted name, the colon and the start of the
/// value. `start` is the offset of the body or of a top-level member.
fn member_start(body: &[u8], start: usize, key: &[u8]) -> Option<usize> {
    let mut depth = u32::from(start > 0);
    let mut offset = start;
    while offset < body.len() {
        match body[offset] {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1)?,
            b'"' => {
                if depth == 1
                    && body[offset..].starts_with(key)
                    && matches!(body[offset - 1], b'{' | b',')
                {
                    return Some(offset);
                }
                offset = closing_quote(body, offset)?;
            }
            _ => {}
        }
        offset += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};
    use proptest::prelude::*;

    use super::*;
    use crate::arbitrary::any_json;

    fn append_item(out: &mut Vec<u8>, body: &[u8], revision: Revision) {
        let rest = append_item_head(out, body, revision);
        out.extend_from_slice(&body[rest..]);
    }

    fn spliced(object: &Value) -> Value {
        let body = Bytes::from(serde_json::to_vec(object).unwrap());
        serde_json::from_slice(&with_revision(&body, Revision(7))).unwrap()
    }

    #[test]
    fn inserts_revision_only_in_top_level_metadata() {
        for object in [
            json!({"apiVersion": "v1", "kind": "X", "metadata": {"name": "a"}}),
            json!({"data": {"metadata": {"name": "not me"}, "k": "\"metadata\":{"}, "metadata": {}}),
            json!({"data": {"k\\": "}]\\\""}, "kind": "metadata", "metadata": {"labels": {"a": "b"}}}),
        ] {
            let mut expected = object.clone();
            expected["metadata"]["resourceVersion"] = json!("7");
            assert_eq!(spliced(&object), expected);
        }
    }

    #[test]
    fn list_item_omits_api_version_and_kind() {
        for (object, expected) in [
            (
                json!({"apiVersion": "v1", "kind": "X", "metadata": {"name": "a"}}),
                json!({"metadata": {"name": "a", "resourceVersion": "7"}}),
            ),
            (
                json!({"action": "kind", "apiVersion": "v1", "data": {"kind": "Y", "x": ",\"kind\":\""}, "kind": "X", "metadata": {}}),
                json!({"action": "kind", "data": {"kind": "Y", "x": ",\"kind\":\""}, "metadata": {"resourceVersion": "7"}}),
            ),
            (
                json!({"metadata": {"kind": "X"}}),
                json!({"metadata": {"kind": "X", "resourceVersion": "7"}}),
            ),
        ] {
            let mut out = Vec::new();
            append_item(&mut out, &serde_json::to_vec(&object).unwrap(), Revision(7));
            assert_eq!(kactor_json::parse(&out).unwrap(), expected);
        }
    }

    proptest! {
        #[test]
        fn sorted_splicing_equals_printing_with_the_field(
            metadata in proptest::collection::btree_map("[p-t]{1,2}", any_json(), 0..4),
            data in any_json(),
        ) {
            let mut object = json!({"data": data, "metadata": metadata, "spec": {}});
            let spliced = with_sorted_revision(&Bytes::from(object.to_string()), Revision(7));
            object["metadata"]["resourceVersion"] = json!("7");
            prop_assert_eq!(spliced, Bytes::from(object.to_string()));
        }

        #[test]
        fn splicing_equals_setting_the_field_after_parsing(before in ".*", key in ".*", value in ".*") {
            let object = json!({"a": {key: [value, {"metadata": {}}]}, "b": before, "metadata": {"uid": "u"}});
            let mut expected = object.clone();
            expected["metadata"]["resourceVersion"] = json!("7");
            prop_assert_eq!(spliced(&object), expected);
        }

        #[test]
        fn never_panics_on_arbitrary_bytes(body in proptest::collection::vec(any::<u8>(), 0..200)) {
            let body = Bytes::from(body);
            prop_assert!(with_revision(&body, Revision(1)).len() >= body.len());
            prop_assert!(with_sorted_revision(&body, Revision(1)).len() >= body.len());
            append_item(&mut Vec::new(), &body, Revision(1));
        }
    }
}
