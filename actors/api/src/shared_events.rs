//! Encodes a change once for all its watchers, like kube-apiserver's `cachingObject`.
//!
//! The event is attached to the `Change`, which all watchers share, so it is freed when the last of them has taken it.
//! A stalled watcher holds on to thousands of changes, so only the most recent events stay attached.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_store::Change;
use parking_lot::Mutex;

use crate::representation::EncodingKey;
use crate::request::ResponseFormat;
use crate::watch_event::{EventType, WatchEvent};

/// An event is detached from its change once this many bytes of events have been encoded after it.
const ATTACHED_BYTES_MAX: usize = 32 << 20;

/// The events of one change. Watchers differ in selector, API version and format, so there can be several.
type ChangeEvents = Mutex<Vec<(EncodingKey, Arc<WatchEvent>)>>;

#[derive(Default)]
pub(crate) struct SharedEvents {
    recent: Mutex<RecentEvents>,
}

#[derive(Default)]
struct RecentEvents {
    /// Oldest first, with the size of each event.
    queue: VecDeque<(Weak<ChangeEvents>, usize)>,
    bytes: usize,
}

impl SharedEvents {
    pub fn get_or_encode(
        &self,
        change: &Change,
        event_type: EventType,
        (kind, format): (&Kind, ResponseFormat),
        encode: impl FnOnce() -> Result<WatchEvent, Status>,
    ) -> Result<Arc<WatchEvent>, Status> {
        let shared: &Arc<ChangeEvents> = &change.derived.get_or_init(Arc::default);
        // The lock is held while encoding, so that watchers on other threads wait instead of repeating the work.
        let mut events = shared.lock();
        if let Some((_, event)) =
            events.iter().find(|it| it.1.event_type == event_type && it.0.is_for(kind, format))
        {
            event.watchers.increment();
            return Ok(event.clone());
        }
        let event = Arc::new(encode()?);
        event.watchers.increment();
        events.push((EncodingKey::new(kind, &change.key, change.revision, format), event.clone()));
        drop(events);
        // A protobuf frame of about the same size may be added later.
        self.recent.lock().push(shared, 2 * event.object.len());
        Ok(event)
    }
}

impl RecentEvents {
    fn push(&mut self, events: &Arc<ChangeEvents>, bytes: usize) {
        self.queue.push_back((Arc::downgrade(events), bytes));
        self.bytes += bytes;
        while let Some((oldest, bytes)) = self.queue.front() {
            match oldest.upgrade() {
                Some(_) if self.bytes <= ATTACHED_BYTES_MAX => return,
                Some(events) => *events.lock() = Vec::new(),
                None => {}
            }
            self.bytes -= bytes;
            self.queue.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::ids::Revision;
    use kactor_protocol::store::Key;
    use kactor_store::DerivedData;

    use super::*;

    fn new_change() -> Change {
        let (key, derived) = (Key::parse("//pods/a/b").unwrap(), DerivedData::default());
        Change { revision: Revision(1), key, previous: None, current: None, derived }
    }

    /// Returns the event, and whether it had to be encoded.
    fn get(shared: &SharedEvents, change: &Change, len: usize) -> (Arc<WatchEvent>, bool) {
        let (event_type, revision) = (EventType::Added, change.revision);
        let encoding = (&Kind::DEFAULT, ResponseFormat::Object);
        let mut is_encoded = false;
        let event = shared.get_or_encode(change, event_type, encoding, || {
            is_encoded = true;
            Ok(WatchEvent::new(event_type, &vec![b'1'; len], revision))
        });
        (event.unwrap(), is_encoded)
    }

    #[test]
    fn event_is_freed_with_its_change() {
        let (shared, change) = (SharedEvents::default(), new_change());
        let object = get(&shared, &change, 10).0.object.clone();
        assert!(!get(&shared, &change, 10).1);
        assert!(!object.is_unique());
        drop(change);
        assert!(object.is_unique());
        get(&shared, &new_change(), 10);
        assert_eq!(shared.recent.lock().queue.len(), 1);
    }

    #[test]
    fn first_watcher_also_sees_later_watchers() {
        let (shared, change) = (SharedEvents::default(), new_change());
        let events = [(); 3].map(|()| get(&shared, &change, 10).0);
        assert_eq!(events.map(|it| it.watchers.get()), [3; 3]);
    }

    #[test]
    fn stalled_watcher_retains_only_recent_events() {
        let shared = SharedEvents::default();
        let unread: Vec<Change> = (0..5).map(|_| new_change()).collect();
        for change in &unread {
            get(&shared, change, ATTACHED_BYTES_MAX / 8);
        }
        assert!(!get(&shared, &unread[1], 1).1);
        assert!(get(&shared, &unread[0], 1).1, "the oldest event was detached");
    }
}
