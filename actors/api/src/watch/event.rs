//! Watch events and their wire format.

use bytes::{BufMut, Bytes, BytesMut};
use kactor_protocol::ids::Revision;

/// The `type` of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
    Bookmark,
    /// The object is a `Status`, and the watch ends after this event.
    Error,
}

impl EventType {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
            Self::Bookmark => "BOOKMARK",
            Self::Error => "ERROR",
        }
    }
}

/// One watch event. `object` is JSON that includes its `resourceVersion`.
#[derive(Debug, Clone)]
pub struct WatchEvent {
    pub event_type: EventType,
    pub object: Bytes,
    pub revision: Revision,
}

impl WatchEvent {
    /// Encodes the event as one line of the response: `{"type":"ADDED","object":{…}}` and a newline.
    pub fn to_line(&self) -> Bytes {
        let mut line = BytesMut::with_capacity(self.object.len() + 40);
        line.put_slice(b"{\"type\":\"");
        line.put_slice(self.event_type.as_str().as_bytes());
        line.put_slice(b"\",\"object\":");
        line.put_slice(&self.object);
        line.put_slice(b"}\n");
        line.freeze()
    }
}
