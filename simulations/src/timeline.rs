//! A timeline of a run, built from its trace: the hosts, the events, and the periods of faults and leadership.
//!
//! The module is pure: it converts text to text. `timeline/text.rs` renders a timeline for a terminal, and
//! `timeline/page.rs` as a web page.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::trace::{ParsedTrace, TraceEntry, TraceLine};

mod bars;
mod kind;
mod page;
mod plot;
mod text;

pub use bars::{Bar, BarKind};
pub use kind::EventKind;
pub use page::{PAGE_EVENTS_MAX, TooManyEventsError, render_page};
pub use text::{TextOptions, render_text};

/// A sorted trace with classified lines.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Timeline {
    /// In time order.
    pub events: Vec<TimelineEvent>,
    /// Control hosts before workers, in natural order (`c2` before `c10`).
    pub hosts: Vec<String>,
    pub bars: Vec<Bar>,
    pub end: Duration,
    /// The number of lines that the run omitted from the trace.
    pub n_omitted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimelineEvent {
    pub kind: EventKind,
    pub line: TraceLine,
}

/// Selects part of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TimelineFilter {
    pub from: Duration,
    /// `None` means until the end.
    pub until: Option<Duration>,
    pub host: Option<String>,
    /// A substring of an actor's name.
    pub actor: Option<String>,
    /// The event kinds to show. If empty, all except disks and tasks.
    pub kinds: Vec<EventKind>,
}

impl Timeline {
    pub fn new(parsed: ParsedTrace) -> Self {
        let mut events: Vec<TimelineEvent> = parsed
            .lines
            .into_iter()
            .map(|line| TimelineEvent { kind: EventKind::classify(&line.entry), line })
            .collect();
        // A host with a drifting clock timestamps its events with that clock.
        events.sort_by_key(|it| it.line.at);
        let hosts = collect_hosts(&events);
        let end = events.last().map(|it| it.line.at).unwrap_or_default();
        let bars = bars::build_bars(&events, &hosts);
        Self { events, hosts, bars, end, n_omitted: parsed.n_omitted }
    }

    /// Returns the events that match the filter, in order.
    pub fn filtered<'a>(
        &'a self,
        filter: &'a TimelineFilter,
    ) -> impl Iterator<Item = &'a TimelineEvent> {
        self.events.iter().filter(|it| filter.matches(it))
    }

    /// Maps each host name to its index.
    fn host_indexes(&self) -> BTreeMap<&str, usize> {
        self.hosts.iter().enumerate().map(|(nth, it)| (it.as_str(), nth)).collect()
    }
}

/// Returns all hosts that send or receive a message, start, or become the leader.
fn collect_hosts(events: &[TimelineEvent]) -> Vec<String> {
    let mut names = BTreeSet::new();
    for TimelineEvent { kind, line } in events {
        match &line.entry {
            TraceEntry::Message(message) => {
                for endpoint in [&message.from, &message.to] {
                    if !names.contains(&endpoint.host) {
                        names.insert(endpoint.host.clone());
                    }
                }
            }
            TraceEntry::Event { source, .. } => {
                if kind.is_host_event() && !names.contains(source) {
                    names.insert(source.clone());
                }
            }
        }
    }
    let mut hosts = Vec::from_iter(names);
    hosts.sort_by_cached_key(|it| natural_sort_key(it));
    hosts
}

/// A sort key that compares trailing digits numerically.
fn natural_sort_key(name: &str) -> (String, u64) {
    let stem = name.trim_end_matches(|it: char| it.is_ascii_digit());
    (stem.to_owned(), name[stem.len()..].parse().unwrap_or(0))
}

/// Returns the indexes of the hosts mentioned in `text`.
fn mentioned_hosts(text: &str, hosts: &[String]) -> Vec<usize> {
    let is_name_char = |it: char| it.is_alphanumeric() || matches!(it, '-' | '.');
    let words: BTreeSet<&str> = text.split(|it| !is_name_char(it)).collect();
    (0..hosts.len()).filter(|nth| words.contains(hosts[*nth].as_str())).collect()
}

impl TimelineFilter {
    pub fn matches(&self, event: &TimelineEvent) -> bool {
        let TraceLine { at, entry } = &event.line;
        let starts_at = match entry {
            TraceEntry::Message(message) => message.sent_at,
            TraceEntry::Event { .. } => *at,
        };
        let is_selected = match self.kinds.is_empty() {
            true => !matches!(event.kind, EventKind::Disks | EventKind::Tasks),
            false => self.kinds.contains(&event.kind),
        };
        is_selected
            && *at >= self.from
            && self.until.is_none_or(|until| starts_at <= until)
            && self.host.as_ref().is_none_or(|host| involves_host(entry, host))
            && self.actor.as_ref().is_none_or(|actor| involves_actor(entry, actor))
    }

    /// Returns whether this is the default filter, which selects the entire run.
    pub fn is_all(&self) -> bool {
        *self == Self::default()
    }
}

fn involves_host(entry: &TraceEntry, host: &String) -> bool {
    match entry {
        TraceEntry::Message(message) => message.from.host == *host || message.to.host == *host,
        TraceEntry::Event { source, text } => {
            source == host || !mentioned_hosts(text, std::slice::from_ref(host)).is_empty()
        }
    }
}

fn involves_actor(entry: &TraceEntry, substring: &str) -> bool {
    match entry {
        TraceEntry::Message(message) => [&message.from, &message.to]
            .iter()
            .any(|it| it.actor.as_ref().is_some_and(|it| it.contains(substring))),
        TraceEntry::Event { .. } => false,
    }
}

#[cfg(test)]
mod tests;
