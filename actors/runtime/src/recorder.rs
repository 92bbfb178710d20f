//! The flight recorder: bounded buffers of trace events about objects, and of dead letters.
//!
//! `kactor trace` and `why` read only these and each actor's `MessageHistory`. A trace event is written whenever a
//! component decides, waits for or rejects something. Object bodies are never stored here.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kactor_protocol::inspection::{DeadLetterRow, TraceEventRow};
use kactor_protocol::work::{RequestStage, RolloutStep, StageWait, StepRow};
use kactor_protocol::{EnvelopeId, Timestamp, TraceId};
use parking_lot::{Mutex, MutexGuard};

use crate::message::truncate_utf8;
use crate::work::clip;

/// Number of trace events retained per object, and in total.
pub const TRACE_EVENTS_PER_KEY_MAX: usize = 32;
pub const TRACE_EVENTS_MAX: usize = 8192;
/// Maximum length of a trace event's text; the rest is truncated.
pub const TRACE_EVENT_BYTES_MAX: usize = 512;
/// Maximum length of a trace event's key, the same as in the store; the rest is truncated.
const TRACE_EVENT_KEY_BYTES_MAX: usize = kactor_protocol::store::KEY_BYTES_MAX;
/// Number of rejections retained per user, and number of users (see [`TraceEventLog::write_rejection`]).
const REJECTIONS_PER_USER_MAX: usize = 64;
const REJECTED_USERS_MAX: usize = 128;
/// Number of dead letters retained; all are counted.
pub const DEAD_LETTERS_MAX: usize = 256;

/// A decision, wait or rejection that concerns an object. `kactor why` prints `text`, so it must not contain object
/// bodies or secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceEvent {
    pub at: Timestamp,
    pub actor: String,
    /// The object's store key, such as `//pods/default/web`.
    pub key: String,
    pub trace: TraceId,
    pub cause: EnvelopeId,
    pub text: String,
}

/// What a trace event means for a rollout, so that `kactor trace` does not depend on its text. See `StepRow`.
pub struct StepFacts<'a> {
    pub step: RolloutStep,
    pub subject: &'a str,
    pub took: Duration,
    pub waited_for: Option<StageWait>,
}

impl<'a> StepFacts<'a> {
    pub fn new(step: RolloutStep, subject: &'a str) -> Self {
        Self { step, subject, took: Duration::ZERO, waited_for: None }
    }
}

/// The trace events about all objects of a host. When the total limit is reached, the object with the oldest last event
/// is evicted.
#[derive(Default)]
pub struct TraceEventLog {
    state: Mutex<TraceEventLogState>,
}

#[derive(Default, Clone)]
struct TraceEventLogState {
    by_key: BTreeMap<String, ObjectEvents>,
    /// LRU index: sequence number of an object's last event → key.
    by_sequence: BTreeMap<u64, String>,
    sequence: u64,
    n_events: usize,
    /// User → the sequence number of the user's last rejection, and the recent rejections.
    rejections: BTreeMap<String, (u64, VecDeque<TraceEvent>)>,
}

impl TraceEventLogState {
    fn rejections(&self) -> impl Iterator<Item = &TraceEvent> {
        self.rejections.values().flat_map(|it| &it.1)
    }
}

/// The events about one object, oldest first. They take two allocations, instead of three for each event.
#[derive(Default, Clone)]
struct ObjectEvents {
    last_sequence: u64,
    headers: Vec<EventHeader>,
    /// For each event: its actor, its text, the subject of its step and the name of its wait.
    strings: String,
}

#[derive(Clone, Copy)]
struct EventHeader {
    at: Timestamp,
    trace: TraceId,
    cause: EnvelopeId,
    string_lens: [u16; 4],
    step: Option<RolloutStep>,
    stage: Option<RequestStage>,
    /// These saturate after a minute, when an API request has timed out.
    took_ms: u16,
    wait_ms: u16,
}

impl EventHeader {
    fn strings_len(self) -> usize {
        self.string_lens.into_iter().map(usize::from).sum()
    }
}

impl ObjectEvents {
    fn push(&mut self, event: &TraceEvent, step: Option<&StepFacts<'_>>) {
        let TraceEvent { at, trace, cause, ref actor, ref text, .. } = *event;
        let wait = step.and_then(|it| it.waited_for.as_ref());
        let subject = step.map_or("", |it| clip(it.subject));
        let strings = [clip(actor), text, subject, wait.map_or("", |it| clip(&it.name))];
        let header = EventHeader {
            at,
            trace,
            cause,
            string_lens: strings.map(|it| it.len() as u16),
            step: step.map(|it| it.step),
            stage: wait.map(|it| it.stage),
            took_ms: step.map_or(0, |it| it.took.as_millis().try_into().unwrap_or(u16::MAX)),
            wait_ms: wait.map_or(0, |it| it.for_ms.try_into().unwrap_or(u16::MAX)),
        };
        if let Some(last) = self.headers.last_mut()
            && last.string_lens == header.string_lens
            && strings.into_iter().try_rfold(self.strings.as_str(), str::strip_suffix).is_some()
        {
            *last = header;
            return;
        }
        if self.headers.len() == TRACE_EVENTS_PER_KEY_MAX {
            self.strings.replace_range(..self.headers.remove(0).strings_len(), "");
        }
        self.headers.push(header);
        self.strings.reserve(header.strings_len());
        self.strings.extend(strings);
    }

    fn iter(&self) -> impl Iterator<Item = (EventHeader, [&str; 4])> {
        let mut rest = self.strings.as_str();
        self.headers.iter().map(move |header| {
            let strings = header.string_lens.map(|len| {
                let string;
                (string, rest) = rest.split_at(len.into());
                string
            });
            (*header, strings)
        })
    }

    /// Returns the events of `trace`, or all.
    fn unpack(&self, key: &str, trace: Option<TraceId>) -> Vec<TraceEvent> {
        let selected = self.iter().filter(|(header, _)| trace.is_none_or(|it| it == header.trace));
        let events = selected.map(|(EventHeader { at, trace, cause, .. }, [actor, text, ..])| {
            let [actor, key, text] = [actor, key, text].map(str::to_owned);
            TraceEvent { at, actor, key, trace, cause, text }
        });
        events.collect()
    }
}

/// Limits the text and its capacity, which `String::truncate` retains.
fn truncate_and_shrink(text: String, bytes_max: usize) -> String {
    let mut text = truncate_utf8(text, bytes_max);
    text.shrink_to(bytes_max);
    text
}

impl TraceEventLog {
    /// Adds an event. If it repeats the last event about the same object, it replaces that event.
    pub fn write(&self, event: TraceEvent) {
        self.write_step(event, None);
    }

    /// Like `write`, for an event that may be a step of a rollout.
    pub fn write_step(&self, event: TraceEvent, step: Option<StepFacts<'_>>) {
        let event = event.truncated();
        let mut state = self.lock();
        state.sequence += 1;
        let (sequence, state) = (state.sequence, &mut *state);
        let events = state.by_key.entry(event.key.clone()).or_default();
        let n_before = events.headers.len();
        events.push(&event, step.as_ref());
        state.n_events += events.headers.len() - n_before;
        let key = state.by_sequence.remove(&events.last_sequence).unwrap_or(event.key);
        events.last_sequence = sequence;
        state.by_sequence.insert(sequence, key);
        while state.n_events > TRACE_EVENTS_MAX {
            let (_, oldest) = state.by_sequence.pop_first().expect("every event belongs to a key");
            let evicted = state.by_key.remove(&oldest).expect("both maps have the same keys");
            state.n_events -= evicted.headers.len();
        }
    }

    /// Records a rejection that `user` can trigger for any key. Such events evict only that user's earlier rejections,
    /// so that an unauthorized client cannot erase the events about other objects.
    pub fn write_rejection(&self, user: &str, event: TraceEvent) {
        let (user, event) =
            (truncate_and_shrink(user.to_owned(), TRACE_EVENT_BYTES_MAX), event.truncated());
        let mut state = self.lock();
        state.sequence += 1;
        let sequence = state.sequence;
        let (last_sequence, events) = state.rejections.entry(user).or_default();
        *last_sequence = sequence;
        events.retain(|it| it.key != event.key || it.text != event.text);
        if events.len() == REJECTIONS_PER_USER_MAX {
            events.pop_front();
        }
        events.push_back(event);
        if state.rejections.len() > REJECTED_USERS_MAX {
            let oldest = state.rejections.values().map(|it| it.0).min();
            state.rejections.retain(|_, it| Some(it.0) != oldest);
        }
    }

    /// Returns the events about one object, oldest first.
    pub fn for_key(&self, key: &str) -> Vec<TraceEvent> {
        let state = self.lock();
        let mut events: Vec<TraceEvent> =
            state.by_key.get(key).map_or_else(Vec::new, |it| it.unpack(key, None));
        for rejection in state.rejections().filter(|it| it.key == key) {
            let after = events.iter().rposition(|it| it.at <= rejection.at);
            events.insert(after.map_or(0, |it| it + 1), rejection.clone());
        }
        events
    }

    pub(crate) fn steps(&self, key: &str) -> Vec<StepRow> {
        let state = self.lock();
        let events = state.by_key.get(key).into_iter().flat_map(ObjectEvents::iter);
        let steps = events.filter_map(|(header, [.., subject, name])| {
            let for_ms = header.wait_ms.into();
            Some(StepRow {
                step: header.step?,
                key: key.to_owned(),
                at: header.at,
                took_ms: header.took_ms.into(),
                subject: subject.to_owned(),
                waited_for: header.stage.map(|stage| StageWait {
                    stage,
                    name: name.into(),
                    for_ms,
                }),
            })
        });
        steps.collect()
    }

    /// Returns the events of one trace, oldest first.
    pub fn for_trace(&self, trace: TraceId) -> Vec<TraceEvent> {
        let state = self.lock();
        let about_objects = state.by_key.iter().flat_map(|(key, it)| it.unpack(key, Some(trace)));
        let rejections = state.rejections().filter(|it| it.trace == trace).cloned();
        let mut events: Vec<TraceEvent> = about_objects.chain(rejections).collect();
        events.sort_by_key(|it| it.at);
        events
    }

    /// Returns the number of events that were ever written.
    pub(crate) fn n_written(&self) -> u64 {
        self.lock().sequence
    }

    /// Moves the events to new allocations.
    pub(crate) fn repack(&self) {
        let mut state = self.lock();
        *state = state.clone();
    }

    /// Returns the number of retained events.
    pub fn len(&self) -> usize {
        let state = self.lock();
        state.n_events + state.rejections().count()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn lock(&self) -> MutexGuard<'_, TraceEventLogState> {
        self.state.lock()
    }
}

impl TraceEvent {
    fn truncated(self) -> Self {
        let (key, text) = (
            truncate_and_shrink(self.key, TRACE_EVENT_KEY_BYTES_MAX),
            truncate_and_shrink(self.text, TRACE_EVENT_BYTES_MAX),
        );
        Self { key, text, ..self }
    }

    pub(crate) fn into_row(self) -> TraceEventRow {
        let TraceEvent { at, actor, key, trace, cause, text } = self;
        TraceEventRow { at, actor, key, trace, cause, text }
    }
}

/// Messages that could not be delivered.
#[derive(Default)]
pub(crate) struct DeadLetters {
    state: Mutex<(u64, VecDeque<DeadLetterRow>)>,
}

impl DeadLetters {
    pub(crate) fn push(&self, dead_letter: DeadLetterRow) {
        let mut state = self.state.lock();
        state.0 += 1;
        if state.1.len() == DEAD_LETTERS_MAX {
            state.1.pop_front();
        }
        state.1.push_back(dead_letter);
    }

    /// Moves the dead letters to new allocations.
    pub(crate) fn repack(&self) {
        let mut state = self.state.lock();
        *state = state.clone();
    }

    /// Returns the most recent dead letters, newest last, and the total count.
    pub(crate) fn last(&self, limit: usize) -> (Vec<DeadLetterRow>, u64) {
        let state = self.state.lock();
        let skip = state.1.len().saturating_sub(limit);
        (state.1.iter().skip(skip).cloned().collect(), state.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(key: &str, text: &str) -> TraceEvent {
        TraceEvent {
            at: Timestamp(1),
            actor: "scheduler".into(),
            key: key.into(),
            trace: TraceId(1),
            cause: EnvelopeId(1),
            text: text.into(),
        }
    }

    #[test]
    fn repeated_event_is_stored_once_with_latest_time() {
        let events = TraceEventLog::default();
        events.write(event("a", "waiting"));
        events.write(TraceEvent { at: Timestamp(9), ..event("a", "waiting") });
        events.write(event("a", "bound"));
        let stored: Vec<_> = events.for_key("a").into_iter().map(|it| (it.at.0, it.text)).collect();
        assert_eq!(stored, [(9, "waiting".to_owned()), (1, "bound".to_owned())]);
    }

    #[test]
    fn events_are_bounded_per_object_overall_and_in_length() {
        let events = TraceEventLog::default();
        for n in 0..TRACE_EVENTS_PER_KEY_MAX + 5 {
            events.write(event("a", &format!("event {n}")));
        }
        assert_eq!(events.for_key("a").len(), TRACE_EVENTS_PER_KEY_MAX);
        assert_eq!(events.for_key("a")[0].text, "event 5");
        for n in 0..TRACE_EVENTS_MAX {
            events.write(event(&format!("key-{n}"), "x"));
        }
        assert!(events.for_key("a").is_empty(), "the least recently updated object is evicted");
        assert_eq!(events.len(), TRACE_EVENTS_MAX);
        events.write(event("long", &"ü".repeat(TRACE_EVENT_BYTES_MAX)));
        assert_eq!(events.for_key("long")[0].text.len(), TRACE_EVENT_BYTES_MAX);
    }

    #[test]
    fn counts_all_dead_letters_and_retains_latest() {
        let dead_letters = DeadLetters::default();
        for n in 0..DEAD_LETTERS_MAX as u64 + 3 {
            dead_letters.push(DeadLetterRow {
                at: Timestamp(n),
                to: "a".into(),
                from: "-".into(),
                message: "M".into(),
                trace: TraceId(n),
                reason: "stopped".into(),
            });
        }
        let (last, total) = dead_letters.last(2);
        assert_eq!(total, DEAD_LETTERS_MAX as u64 + 3);
        assert_eq!(last.iter().map(|it| it.at.0).collect::<Vec<_>>(), [257, 258]);
        assert_eq!(dead_letters.last(10_000).0.len(), DEAD_LETTERS_MAX);
    }

    #[test]
    fn rejections_are_truncated_and_evict_only_same_user() {
        let events = TraceEventLog::default();
        events.write(event("web", "bound"));
        events.write_rejection("jane", TraceEvent { at: Timestamp(0), ..event("web", "rejected") });
        let long = "n".repeat(60_000);
        for n in 0..=TRACE_EVENTS_MAX {
            events.write_rejection("anonymous", event(&format!("{n}{long}"), &long));
        }
        let texts: Vec<String> = events.for_key("web").into_iter().map(|it| it.text).collect();
        assert_eq!(texts, ["rejected", "bound"]);
        assert_eq!(events.len(), 2 + REJECTIONS_PER_USER_MAX);
        let size = |it: &TraceEvent| it.key.capacity() + it.text.capacity();
        let largest = events.lock().rejections().map(size).max();
        assert_eq!(largest, Some(TRACE_EVENT_KEY_BYTES_MAX + TRACE_EVENT_BYTES_MAX));
        for n in 0..2 * REJECTED_USERS_MAX {
            events.write_rejection(&format!("user-{n}"), event("other", "rejected"));
        }
        assert_eq!(events.len(), 1 + REJECTED_USERS_MAX);
    }
}
