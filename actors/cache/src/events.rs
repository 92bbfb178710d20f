//! Turns `ObjectEvent`s into Kubernetes Events, with deduplication, aggregation and rate limiting.
//!
//! This module does no IO: it returns the request to send. It follows client-go's tools/record. Identical events within
//! ten minutes become one Event with a count. More than ten that differ only in their message become one "(combined
//! from similar events)" Event. Each object has a token bucket of 25 events, refilled at one per five minutes. The
//! caches are bounded; evicting an entry only causes a new Event to be created.

#[cfg(feature = "reflector")]
pub mod writer;

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::store::Key;
use kactor_protocol::{Timestamp, Uid};
use serde_json::{Value, json};

/// The severity of an `ObjectEvent`. All except `Trace` become Kubernetes Events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventSeverity {
    /// Only recorded for `kactor why`.
    Trace,
    Normal,
    Warning,
}

/// Explains why something was or was not done to an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectEvent {
    pub object: Key,
    pub severity: EventSeverity,
    /// CamelCase, as in Kubernetes' Events.
    pub reason: &'static str,
    pub message: String,
}

impl ObjectEvent {
    pub fn new(
        object: &Key,
        severity: EventSeverity,
        reason: &'static str,
        message: impl Into<String>,
    ) -> Self {
        Self { object: object.clone(), severity, reason, message: message.into() }
    }
}

const CACHE_ENTRIES_MAX: usize = 4096;
const AGGREGATION_WINDOW: Duration = Duration::from_secs(600);
const SIMILAR_EVENTS_MAX: usize = 10;
const RATE_LIMIT_BURST: f64 = 25.0;
const REFILL_INTERVAL: Duration = Duration::from_secs(300);
/// Event messages are truncated to this length (kube-apiserver's validateEvent).
const MESSAGE_BYTES_MAX: usize = 1024;

/// The key that similar events share: (object, UID, reporter, reason).
type AggregateKey = (Key, Uid, String, &'static str);

/// Formats as `warning pod/web FailedCreate: …`. A `Trace` event has the prefix `note`.
impl std::fmt::Display for ObjectEvent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let severity = match self.severity {
            EventSeverity::Trace => "note",
            EventSeverity::Normal => "event",
            EventSeverity::Warning => "warning",
        };
        let object = crate::fixture::format_key(&self.object);
        write!(f, "{severity} {object} {}: {}", self.reason, self.message)
    }
}

#[derive(Debug)]
struct RecordedEvent {
    key: Key,
    count: i64,
    first_seen: Timestamp,
    last_seen: Timestamp,
}

#[derive(Debug, Default)]
struct SimilarEvents {
    by_message: BTreeMap<String, RecordedEvent>,
    last_seen: Timestamp,
}

#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    refilled_at: Timestamp,
}

impl TokenBucket {
    fn tokens_at(&self, now: Timestamp) -> f64 {
        let refill = now.since(self.refilled_at).as_secs_f64() / REFILL_INTERVAL.as_secs_f64();
        (self.tokens + refill).min(RATE_LIMIT_BURST)
    }
}

/// The API request that records an event.
#[derive(Debug, Clone, PartialEq)]
pub enum EventWrite {
    Create {
        key: Key,
        body: Value,
    },
    /// Increments the count of an existing Event with a merge patch.
    Increment {
        key: Key,
        patch: Value,
    },
}

/// The Event's `involvedObject`.
#[derive(Debug, Clone)]
pub struct InvolvedObject {
    pub api_version: String,
    pub kind: String,
    pub uid: Uid,
    pub resource_version: String,
}

#[derive(Debug, Default)]
pub struct EventCorrelator {
    groups: BTreeMap<AggregateKey, SimilarEvents>,
    buckets: BTreeMap<Key, TokenBucket>,
    expired_at: Timestamp,
    n_dropped: u64,
    sequence: u64,
}

impl EventCorrelator {
    /// Returns the API request for an event, or `None` if its severity is `Trace` or it is rate limited.
    pub fn record(
        &mut self,
        reporter: &str,
        event: &ObjectEvent,
        regarding: &InvolvedObject,
        now: Timestamp,
    ) -> Option<EventWrite> {
        if event.severity == EventSeverity::Trace {
            return None;
        }
        if !self.take_token(&event.object, now) {
            self.n_dropped += 1;
            return None;
        }
        self.evict_old_entries(now);
        self.sequence += 1;
        let sequence = self.sequence;
        let group =
            (event.object.clone(), regarding.uid.clone(), reporter.to_owned(), event.reason);
        let similar = self.groups.entry(group).or_default();
        if now.since(similar.last_seen) > AGGREGATION_WINDOW {
            similar.by_message.clear();
        }
        similar.last_seen = now;
        let mut message = truncate_message(&event.message);
        if !similar.by_message.contains_key(&message)
            && similar.by_message.len() >= SIMILAR_EVENTS_MAX
        {
            message = format!("(combined from similar events): {message}");
            let combined =
                similar.by_message.keys().find(|it| it.starts_with("(combined")).cloned();
            if let Some(recorded) = combined.and_then(|it| similar.by_message.remove(&it)) {
                similar.by_message.insert(message.clone(), recorded);
            }
        }
        if let Some(recorded) = similar.by_message.get_mut(&message) {
            recorded.count += 1;
            recorded.last_seen = now;
            let patch = json!({"count": recorded.count, "lastTimestamp": now.to_string(), "message": message});
            return Some(EventWrite::Increment { key: recorded.key.clone(), patch });
        }
        let key = event_key(&event.object, now, sequence);
        let recorded =
            RecordedEvent { key: key.clone(), count: 1, first_seen: now, last_seen: now };
        debug_assert!(recorded.first_seen <= recorded.last_seen);
        similar.by_message.insert(message.clone(), recorded);
        let body = event_body(&key, reporter, event, regarding, (&message, now));
        Some(EventWrite::Create { key, body })
    }

    /// Like `record`, for an event that happens only once in the life of its object, and so need not be remembered.
    pub fn record_unique(
        &mut self,
        reporter: &str,
        event: &ObjectEvent,
        regarding: &InvolvedObject,
        now: Timestamp,
    ) -> EventWrite {
        self.sequence += 1;
        let key = event_key(&event.object, now, self.sequence);
        let body =
            event_body(&key, reporter, event, regarding, (&truncate_message(&event.message), now));
        EventWrite::Create { key, body }
    }

    /// Forgets an Event that no longer exists, so that the next occurrence creates a new one.
    pub fn forget_event(&mut self, key: &Key) {
        for similar in self.groups.values_mut() {
            similar.by_message.retain(|_, it| it.key != *key);
        }
    }

    /// Forgets the objects that no longer exist. Replaced pods would otherwise fill the caches.
    pub fn forget_deleted_objects(&mut self, exists: impl Fn(&Key) -> bool) {
        self.groups.retain(|(object, ..), _| exists(object));
        self.buckets.retain(|object, _| exists(object));
    }

    pub fn n_dropped(&self) -> u64 {
        self.n_dropped
    }

    fn take_token(&mut self, object: &Key, now: Timestamp) -> bool {
        let full = TokenBucket { tokens: RATE_LIMIT_BURST, refilled_at: now };
        let bucket = self.buckets.entry(object.clone()).or_insert(full);
        bucket.tokens = bucket.tokens_at(now);
        bucket.refilled_at = now;
        let has_token = bucket.tokens >= 1.0;
        if has_token {
            bucket.tokens -= 1.0;
        }
        has_token
    }

    fn evict_old_entries(&mut self, now: Timestamp) {
        // An expired group and a full bucket act like missing ones. Keeping them would grow the caches for hours.
        if now.since(self.expired_at) >= AGGREGATION_WINDOW {
            self.expired_at = now;
            self.groups.retain(|_, it| now.since(it.last_seen) <= AGGREGATION_WINDOW);
            self.buckets.retain(|_, it| it.tokens_at(now) < RATE_LIMIT_BURST);
        }
        evict_if_full(&mut self.groups, |it| it.last_seen);
        evict_if_full(&mut self.buckets, |it| it.refilled_at);
    }
}

/// Evicts the least recently used quarter at once, so that a full cache is not searched for every event.
fn evict_if_full<K: Ord, V>(cache: &mut BTreeMap<K, V>, used_at: fn(&V) -> Timestamp) {
    if cache.len() >= CACHE_ENTRIES_MAX {
        let mut times: Vec<u64> = cache.values().map(|it| used_at(it).0).collect();
        times.sort_unstable();
        cache.retain(|_, it| used_at(it).0 > times[CACHE_ENTRIES_MAX / 4]);
    }
}

fn truncate_message(message: &str) -> String {
    let mut len = message.len().min(MESSAGE_BYTES_MAX - "(combined from similar events): ".len());
    while !message.is_char_boundary(len) {
        len -= 1;
    }
    message[..len].to_owned()
}

/// Builds a key such as `web.17a3f…` from the object's name and an increasing number. Events of cluster-scoped objects
/// go into `default`.
fn event_key(object: &Key, now: Timestamp, sequence: u64) -> Key {
    let namespace = if object.namespace().is_empty() { "default" } else { object.namespace() };
    let mut base = object.name();
    base = &base[..base.floor_char_boundary(200)];
    let name = format!("{base}.{:x}{sequence:04x}", now.0);
    Key::new("", "events", namespace, &name).expect("built from valid stored names")
}

fn event_body(
    key: &Key,
    reporter: &str,
    event: &ObjectEvent,
    regarding: &InvolvedObject,
    (message, now): (&str, Timestamp),
) -> Value {
    let event_type = match event.severity {
        EventSeverity::Warning => "Warning",
        _ => "Normal",
    };
    let mut involved = json!({
        "apiVersion": regarding.api_version,
        "kind": regarding.kind,
        "name": event.object.name(),
        "uid": regarding.uid.as_str(),
        "resourceVersion": regarding.resource_version,
    });
    if !event.object.namespace().is_empty() {
        involved["namespace"] = event.object.namespace().into();
    }
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": key.name(), "namespace": key.namespace()},
        "involvedObject": involved,
        "type": event_type,
        "reason": event.reason,
        "message": message,
        "source": {"component": reporter},
        "reportingComponent": reporter,
        "reportingInstance": "",
        "firstTimestamp": now.to_string(),
        "lastTimestamp": now.to_string(),
        "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::key_of;

    fn involved_object() -> InvolvedObject {
        InvolvedObject {
            api_version: "v1".into(),
            kind: "Pod".into(),
            uid: "u".into(),
            resource_version: "1".into(),
        }
    }

    fn record(correlator: &mut EventCorrelator, message: &str, seconds: u64) -> Option<EventWrite> {
        let event = ObjectEvent::new(&key_of("pod/a"), EventSeverity::Normal, "Pulled", message);
        correlator.record("me", &event, &involved_object(), Timestamp::from_seconds(seconds))
    }

    #[test]
    fn only_deleted_objects_are_forgotten() {
        let mut correlator = EventCorrelator::default();
        record(&mut correlator, "x", 1);
        for (exists, n_entries) in [(true, 1), (false, 0)] {
            correlator.forget_deleted_objects(|_| exists);
            assert_eq!((correlator.groups.len(), correlator.buckets.len()), (n_entries, n_entries));
        }
    }

    #[test]
    fn repeated_event_increments_count() {
        let mut correlator = EventCorrelator::default();
        let Some(EventWrite::Create { key, body }) = record(&mut correlator, "x", 1) else {
            panic!()
        };
        assert_eq!((&body["count"], &body["involvedObject"]["name"]), (&json!(1), &json!("a")));
        let Some(EventWrite::Increment { key: incremented_key, patch }) =
            record(&mut correlator, "x", 2)
        else {
            panic!()
        };
        assert_eq!((incremented_key, &patch["count"]), (key.clone(), &json!(2)));
        correlator.forget_event(&key);
        assert!(matches!(record(&mut correlator, "x", 3), Some(EventWrite::Create { .. })));
    }

    #[test]
    fn combines_similar_events() {
        let mut correlator = EventCorrelator::default();
        for n in 0..SIMILAR_EVENTS_MAX {
            assert!(matches!(
                record(&mut correlator, &format!("m{n}"), 1),
                Some(EventWrite::Create { .. })
            ));
        }
        let Some(EventWrite::Create { body, .. }) = record(&mut correlator, "m10", 1) else {
            panic!()
        };
        assert_eq!(body["message"], "(combined from similar events): m10");
        let Some(EventWrite::Increment { patch, .. }) = record(&mut correlator, "m11", 1) else {
            panic!()
        };
        assert_eq!(patch["message"], "(combined from similar events): m11");
    }

    #[test]
    fn rate_limits_per_object() {
        let mut correlator = EventCorrelator::default();
        let n_written = (0..100).filter(|_| record(&mut correlator, "x", 1).is_some()).count();
        assert_eq!((n_written, correlator.n_dropped()), (25, 75));
        assert!(record(&mut correlator, "x", 301).is_some());
        assert!(record(&mut correlator, "x", 301).is_none());
    }

    #[test]
    fn full_cache_keeps_recent_events() {
        let mut correlator = EventCorrelator::default();
        record(&mut correlator, "x", 10);
        for nth in 0..CACHE_ENTRIES_MAX as u64 {
            let event = ObjectEvent::new(
                &key_of(&format!("pod/b{nth}")),
                EventSeverity::Normal,
                "Pulled",
                "x",
            );
            correlator.record("me", &event, &involved_object(), Timestamp(nth));
        }
        assert!(correlator.groups.len().max(correlator.buckets.len()) < CACHE_ENTRIES_MAX);
        assert!(matches!(record(&mut correlator, "x", 11), Some(EventWrite::Increment { .. })));
    }

    #[test]
    fn forgets_objects_without_recent_events() {
        let mut correlator = EventCorrelator::default();
        for minute in 0..300 {
            let key = Key::new("", "pods", "default", &format!("p{minute}")).unwrap();
            let event = ObjectEvent::new(&key, EventSeverity::Normal, "Reason", "message");
            correlator.record("me", &event, &involved_object(), Timestamp(minute * 60_000));
            assert!(correlator.groups.len().max(correlator.buckets.len()) <= 21, "{minute}");
        }
    }

    #[test]
    fn trace_events_are_not_written() {
        let event = ObjectEvent::new(&key_of("pod/a"), EventSeverity::Trace, "TestReason", "x");
        assert_eq!(
            EventCorrelator::default().record("me", &event, &involved_object(), Timestamp(0)),
            None
        );
    }
}
