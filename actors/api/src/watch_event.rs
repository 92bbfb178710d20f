//! Watch events and their wire format.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::Key;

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

/// One watch event. Clones share its encodings.
#[derive(Debug, Clone)]
pub struct WatchEvent {
    pub event_type: EventType,
    /// JSON that includes the `resourceVersion`.
    pub object: Bytes,
    pub revision: Revision,
    /// The key and UID of the stored object. `None` for bookmarks and errors.
    pub object_id: Option<(Key, Uid)>,
    /// The stored text, if `object` differs from it only by the `resourceVersion`.
    pub stored_body: Option<Bytes>,
    pub watchers: WatcherCount,
    /// `object` is a slice of this buffer.
    line: Bytes,
    protobuf_frame: Arc<OnceLock<Option<Bytes>>>,
}

/// The number of watchers that have taken a shared event so far. All clones see the same number.
#[derive(Debug, Clone, Default)]
pub struct WatcherCount(Arc<AtomicU32>);

impl WatcherCount {
    pub fn get(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl WatchEvent {
    pub(crate) fn new(event_type: EventType, object: &[u8], revision: Revision) -> Self {
        const SUFFIX: &[u8] = b"}\n";
        let name = event_type.as_str().as_bytes();
        let parts: [&[u8]; 5] = [b"{\"type\":\"", name, b"\",\"object\":", object, SUFFIX];
        let line = Bytes::from(parts.concat());
        let object_end = line.len() - SUFFIX.len();
        let object = line.slice(object_end - object.len()..object_end);
        Self {
            event_type,
            object,
            revision,
            object_id: None,
            stored_body: None,
            watchers: WatcherCount::default(),
            line,
            protobuf_frame: Arc::default(),
        }
    }

    /// Returns the event as one line of the response: `{"type":"ADDED","object":{…}}` and a newline.
    pub fn line(&self) -> &Bytes {
        &self.line
    }

    /// Returns the event's protobuf frame. Of all watchers that share the event, only the first calls `encode`.
    pub fn protobuf_frame(&self, encode: impl FnOnce(&Self) -> Option<Bytes>) -> Option<&Bytes> {
        self.protobuf_frame.get_or_init(|| encode(self)).as_ref()
    }
}
