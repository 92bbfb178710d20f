//! The host's crash quarantine, for objects that are held as JSON.

use std::fmt;

use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_json::Value;
use kactor_model::meta;
use kactor_protocol::store::Key;
use kactor_runtime::quarantine::{EVENT_REASON, ObjectId, Quarantine};

/// The default records and quarantines nothing.
#[derive(Clone, Default)]
pub(crate) struct ObjectQuarantine(pub Quarantine);

fn id<'a>(key: &'a Key, object: &'a Value) -> ObjectId<'a> {
    ObjectId { key: key.as_str(), uid: meta::uid(object), generation: meta::generation(object) }
}

impl ObjectQuarantine {
    /// A quarantined object is not served, but still claims its requests.
    pub fn contains(&self, key: &Key, object: &Value) -> bool {
        self.0.contains(id(key, object))
    }

    /// Attributes a crash during `work` to the object.
    pub fn run<T>(&self, key: &Key, object: &Value, work: impl FnOnce() -> T) -> T {
        self.0.run(id(key, object), work)
    }

    pub fn event(&self, key: &Key) -> ObjectEvent {
        ObjectEvent::new(key, EventSeverity::Warning, EVENT_REASON, self.0.explanation())
    }
}

impl fmt::Debug for ObjectQuarantine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.0.objects()).finish()
    }
}
