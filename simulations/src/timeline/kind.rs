//! Classifies trace lines into the event kinds that users can filter by.

use std::fmt;
use std::str::FromStr;

use crate::trace::TraceEntry;

/// The category of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventKind {
    /// Invariant violations, unmet expectations, and panics.
    Violations,
    Faults,
    /// Actions of the simulated kubectl user. This kind is named `changes` on the command line.
    UserActions,
    /// Host starts and stops.
    Hosts,
    Leaders,
    /// Peer connections going up and down.
    Connections,
    Messages,
    /// The store: entries, calls, watches.
    Store,
    /// Containers and addresses.
    Pods,
    Other,
    Disks,
    Tasks,
}

/// The trace line prefix of each kind. The first match wins.
const PREFIXES: &[(&str, EventKind)] = &[
    ("invariant violated (", EventKind::Violations),
    ("expectation not met: ", EventKind::Violations),
    ("panics: ", EventKind::Violations),
    ("run aborted: ", EventKind::Violations),
    ("fault: ", EventKind::Faults),
    ("fault ended: ", EventKind::Faults),
    ("user: ", EventKind::UserActions),
    ("became leader ", EventKind::Leaders),
    ("lost leadership", EventKind::Leaders),
    ("starts", EventKind::Hosts),
    ("crashes", EventKind::Hosts),
    ("is killed", EventKind::Hosts),
    ("failed to start: ", EventKind::Hosts),
    ("is restored: ", EventKind::Hosts),
    ("applied entry ", EventKind::Store),
    ("installed the state ", EventKind::Store),
    ("client ", EventKind::Store),
    ("call ", EventKind::Store),
    ("API request ", EventKind::Store),
    ("watcher ", EventKind::Store),
    ("removes the finalizer ", EventKind::Store),
    ("requests the eviction ", EventKind::UserActions),
    ("disk ", EventKind::Disks),
    ("spawns on ", EventKind::Tasks),
];

/// The prefixes that older versions wrote, so that their saved traces stay readable. In them, a "promise" is an
/// invariant and a "reign" is a leader epoch.
const LEGACY_PREFIXES: &[(&str, EventKind)] = &[
    ("broken promise (", EventKind::Violations),
    ("missed: ", EventKind::Violations),
    ("gives up: ", EventKind::Violations),
    ("fault over: ", EventKind::Faults),
    ("somebody: ", EventKind::UserActions),
    ("leads with reign ", EventKind::Leaders),
    ("leads no more", EventKind::Leaders),
    ("does not start: ", EventKind::Hosts),
    ("has a state of entry ", EventKind::Store),
    ("takes ", EventKind::Store),
    ("asks for the eviction ", EventKind::UserActions),
];

/// Returns whether a `Leaders` event starts a leadership rather than ends it.
pub(super) fn is_leadership_start(text: &str) -> bool {
    text.starts_with("became leader ") || text.starts_with("leads with reign ")
}

impl EventKind {
    pub const ALL: [Self; 12] = [
        Self::Violations,
        Self::Faults,
        Self::UserActions,
        Self::Hosts,
        Self::Leaders,
        Self::Connections,
        Self::Messages,
        Self::Store,
        Self::Pods,
        Self::Other,
        Self::Disks,
        Self::Tasks,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Violations => "violations",
            Self::Faults => "faults",
            Self::UserActions => "changes",
            Self::Hosts => "hosts",
            Self::Leaders => "leaders",
            Self::Connections => "connections",
            Self::Messages => "messages",
            Self::Store => "store",
            Self::Pods => "pods",
            Self::Other => "other",
            Self::Disks => "disks",
            Self::Tasks => "tasks",
        }
    }

    pub(super) fn classify(entry: &TraceEntry) -> Self {
        let TraceEntry::Event { source, text } = entry else { return Self::Messages };
        match PREFIXES.iter().chain(LEGACY_PREFIXES).find(|(prefix, _)| text.starts_with(prefix)) {
            Some((_, kind)) => *kind,
            None if source == "net" => Self::Connections,
            None if text.contains(" pod ") => Self::Pods,
            None => Self::Other,
        }
    }

    /// Returns whether the event's source is a host rather than the run or the network.
    pub(super) fn is_host_event(self) -> bool {
        matches!(self, Self::Hosts | Self::Leaders | Self::Disks)
    }

    /// Returns whether this is one of the few major events that summarize a run.
    pub fn is_major(self) -> bool {
        matches!(
            self,
            Self::Violations | Self::Faults | Self::UserActions | Self::Hosts | Self::Leaders
        )
    }
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for EventKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `--only` also accepts the names that older versions used.
        let text = match text {
            "broken" => "violations",
            "links" => "connections",
            "notes" => "other",
            _ => text,
        };
        Self::ALL.into_iter().find(|it| it.as_str() == text).ok_or_else(|| {
            format!(
                "unknown event kind {text:?}; expected one of {}",
                Self::ALL.map(Self::as_str).join(", ")
            )
        })
    }
}
