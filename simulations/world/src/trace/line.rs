//! Formatting and parsing of trace lines.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// An event and its time, with microsecond precision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceLine {
    pub at: Duration,
    pub entry: TraceEntry,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceEntry {
    Message(TraceMessage),
    /// Any other event: its source and description.
    Event {
        source: String,
        text: String,
    },
}

/// A message between hosts, with its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceMessage {
    pub from: TraceEndpoint,
    pub to: TraceEndpoint,
    pub name: String,
    pub kind: MessageKind,
    pub n_bytes: u64,
    /// The message ID, unique on the sending host. A reply has the ID of its request. 0 means none.
    pub message_id: u64,
    /// The ID of the message whose handling sent this one.
    pub cause: u64,
    /// The trace ID, shared by everything that one request, timer or event caused.
    pub trace: u64,
    pub sent_at: Duration,
    pub outcome: DeliveryOutcome,
}

/// A sender or receiver: an actor, or the host itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceEndpoint {
    pub host: String,
    pub actor: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    /// A one-way message.
    Tell,
    /// A request that expects a reply.
    Ask,
    Reply,
    /// An error reply.
    Rejection,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeliveryOutcome {
    Arrived,
    /// The connection broke before the message arrived.
    Lost,
    /// The network did not accept the message.
    NotSent(String),
}

impl MessageKind {
    pub const ALL: [Self; 4] = [Self::Tell, Self::Ask, Self::Reply, Self::Rejection];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tell => "tell",
            Self::Ask => "ask",
            Self::Reply => "reply",
            Self::Rejection => "rejection",
        }
    }

    fn parse(word: &str) -> Option<Self> {
        match word {
            // Written by older versions.
            "answer" => Some(Self::Reply),
            "refusal" => Some(Self::Rejection),
            _ => Self::ALL.into_iter().find(|it| it.as_str() == word),
        }
    }
}

/// Formats a time as milliseconds with three decimals.
struct Millis(Duration);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}", self.0.as_millis(), self.0.subsec_micros() % 1000)
    }
}

impl fmt::Display for TraceEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)?;
        self.actor.as_ref().map_or(Ok(()), |it| write!(f, "/{it}"))
    }
}

impl fmt::Display for TraceMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, name, kind, n_bytes, .. } = self;
        write!(f, "{from}>{to} {name} {} {n_bytes} B", kind.as_str())?;
        for (label, id) in [("id", self.message_id), ("cause", self.cause)] {
            if id != 0 {
                write!(f, " {label} {id}")?;
            }
        }
        if self.trace != 0 {
            write!(f, " trace {:016x}", self.trace)?;
        }
        write!(f, " sent {} ", Millis(self.sent_at))?;
        match &self.outcome {
            DeliveryOutcome::Arrived => f.write_str("arrived"),
            DeliveryOutcome::Lost => f.write_str("lost"),
            DeliveryOutcome::NotSent(reason) => write!(f, "not sent: {reason}"),
        }
    }
}

impl fmt::Display for TraceEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Message(message) => write!(f, "net {message}"),
            Self::Event { source, text } => write!(f, "{source} {text}"),
        }
    }
}

impl fmt::Display for TraceLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>14} {}", Millis(self.at).to_string(), self.entry)
    }
}

// Parsing.

impl FromStr for TraceLine {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (at, rest) = text.trim_start().split_once(' ').unwrap_or((text.trim(), ""));
        let at = parse_millis(at).ok_or("expected a timestamp such as 1204.511")?;
        let (source, text) = rest.split_once(' ').unwrap_or((rest, ""));
        if source.is_empty() {
            return Err("expected a source after the timestamp");
        }
        let message = if source == "net" { parse_message(text) } else { None };
        let entry = match message {
            Some(message) => TraceEntry::Message(message),
            None => TraceEntry::Event { source: source.to_owned(), text: text.to_owned() },
        };
        Ok(Self { at, entry })
    }
}

fn parse_millis(text: &str) -> Option<Duration> {
    let (millis, micros) = text.split_once('.')?;
    let is_digits = |it: &str| it.bytes().all(|it| it.is_ascii_digit());
    if !is_digits(millis) || !is_digits(micros) || micros.len() != 3 {
        return None;
    }
    let base_us = millis.parse::<u64>().ok()?.checked_mul(1000)?;
    Some(Duration::from_micros(base_us.checked_add(micros.parse().ok()?)?))
}

/// Returns `None` for a network event that is not a message, such as a connection going down.
fn parse_message(text: &str) -> Option<TraceMessage> {
    let mut rest = text;
    let mut word = || {
        let (word, after) = rest.split_once(' ')?;
        rest = after;
        Some(word)
    };
    let (from, to) = word()?.split_once('>')?;
    let name = word()?.to_owned();
    let kind = MessageKind::parse(word()?)?;
    let n_bytes = word()?.parse().ok()?;
    (word()? == "B").then_some(())?;
    let (mut message_id, mut cause, mut trace) = (0, 0, 0);
    let sent = loop {
        match word()? {
            // Older versions wrote `letter`.
            "id" | "letter" => message_id = word()?.parse().ok()?,
            "cause" => cause = word()?.parse().ok()?,
            "trace" => trace = u64::from_str_radix(word()?, 16).ok()?,
            "sent" => break parse_millis(word()?)?,
            _ => return None,
        }
    };
    let outcome = match rest {
        "arrived" => DeliveryOutcome::Arrived,
        "lost" => DeliveryOutcome::Lost,
        _ => DeliveryOutcome::NotSent(rest.strip_prefix("not sent: ")?.to_owned()),
    };
    let (from, to) = (parse_endpoint(from)?, parse_endpoint(to)?);
    Some(TraceMessage {
        from,
        to,
        name,
        kind,
        n_bytes,
        message_id,
        cause,
        trace,
        sent_at: sent,
        outcome,
    })
}

fn parse_endpoint(text: &str) -> Option<TraceEndpoint> {
    let (host, actor) = match text.split_once('/') {
        Some((host, actor)) => (host, Some(actor)),
        None => (text, None),
    };
    let is_named = !host.is_empty() && actor.is_none_or(|it| !it.is_empty());
    is_named.then(|| TraceEndpoint { host: host.to_owned(), actor: actor.map(str::to_owned) })
}
