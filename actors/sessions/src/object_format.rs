//! The JSON text in which a node receives a watched object. A node keeps this text for each of its pods.

use std::ops::Range;

use bytes::Bytes;
use kactor_api::WatchEvent;
use kactor_json::JsonCursor;
use kactor_protocol::node::NodeWatchKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectFormat {
    /// A copy without `managedFields`. Nodes never read that field, and it is over a third of a pod's text.
    Trimmed,
    /// The store's own buffer, which costs a node in the same process no memory. It has no `resourceVersion`.
    Stored,
}

impl ObjectFormat {
    pub(crate) fn for_watch(watch_kind: NodeWatchKind, is_local: bool) -> Self {
        if is_local && watch_kind == NodeWatchKind::Pods { Self::Stored } else { Self::Trimmed }
    }

    pub(crate) fn text_of(self, event: &WatchEvent) -> Bytes {
        match (self, &event.stored_body) {
            (Self::Stored, Some(body)) => body.clone(),
            _ => without_managed_fields(&event.object),
        }
    }
}

fn without_managed_fields(object: &Bytes) -> Bytes {
    match managed_fields_range(object) {
        Some(range) => [&object[..range.start], &object[range.end..]].concat().into(),
        None => object.clone(),
    }
}

/// Returns the position of the member `metadata.managedFields`, including one adjacent comma.
fn managed_fields_range(object: &[u8]) -> Option<Range<usize>> {
    let mut cursor = JsonCursor::new(object);
    (cursor.enter_member("metadata")? && cursor.consume(b'{')).then_some(())?;
    loop {
        let (start, name) = (cursor.offset(), cursor.next_member()??);
        cursor.skip_value()?;
        if name == b"managedFields" {
            if object[start] != b',' {
                cursor.consume(b',');
            }
            return Some(start..cursor.offset());
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn removes_only_the_managed_fields_of_the_metadata() {
        let labels = json!({"managedFields": "x"});
        for metadata in [
            json!({}),
            json!({"name": "a"}),
            json!({"labels": labels}),
            json!({"labels": labels, "name": "a"}),
        ] {
            let mut object =
                json!({"kind": "Pod", "metadata": metadata, "spec": {"managedFields": 1}});
            let expected = Bytes::from(object.to_vec());
            assert_eq!(without_managed_fields(&expected), expected);
            object["metadata"]["managedFields"] = json!([{"manager": "]}"}]);
            assert_eq!(without_managed_fields(&object.to_vec().into()), expected);
        }
    }
}
