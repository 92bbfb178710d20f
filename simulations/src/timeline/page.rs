//! Renders a simulation run as a self-contained web page: JSON data plus the style and script that draw it.
//!
//! The data is stored as numeric columns that index tables of names, so 100,000 messages take a few megabytes. Trace
//! content appears only in the JSON, with `<` escaped, and the script inserts it as text.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::{BarKind, EventKind, Timeline, TimelineEvent, TimelineFilter, mentioned_hosts};
use crate::trace::{DeliveryOutcome, MessageKind, TraceEndpoint, TraceEntry, TraceMessage};

/// Maximum number of events that a browser can draw smoothly.
pub const PAGE_EVENTS_MAX: usize = 500_000;

const PAGE: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
const SCRIPT: &str = concat!(
    include_str!("page/model.js"),
    include_str!("page/draw.js"),
    include_str!("page/input.js")
);

/// The run is too large for one page.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many events for one page ({n}; the limit is {PAGE_EVENTS_MAX}); select part of the run with \
         --from, --until, --host, --actor or --only"
)]
pub struct TooManyEventsError {
    pub n: usize,
}

/// The page's data. Times are in microseconds.
#[derive(Serialize)]
struct PageData<'a> {
    title: &'a str,
    from: u64,
    until: u64,
    hosts: &'a [String],
    /// Each swimlane's host (`null` for the run itself) and actor (`null` for the host's own swimlane).
    lanes: Vec<(Option<usize>, Option<&'a str>)>,
    /// Sender and receiver swimlanes.
    pairs: Vec<(usize, usize)>,
    names: Vec<&'a str>,
    kinds: [&'static str; 4],
    event_kinds: [&'static str; 12],
    messages: MessageColumns,
    events: EventColumns<'a>,
    bars: Vec<BarRow<'a>>,
}

/// Message columns, in send order.
#[derive(Serialize, Default)]
struct MessageColumns {
    pair: Vec<usize>,
    name: Vec<usize>,
    kind: Vec<usize>,
    bytes: Vec<u64>,
    sent: Vec<u64>,
    #[serde(rename = "took")]
    latency: Vec<u64>,
    /// 0: arrived, 1: lost, 2: not sent.
    #[serde(rename = "fate")]
    outcome: Vec<u8>,
    /// The index of the message whose handling sent this one, or -1 if unknown.
    cause: Vec<i64>,
    /// A trace number, shared by related messages.
    trace: Vec<usize>,
    /// For unsent messages, the reason.
    #[serde(rename = "why")]
    reasons: BTreeMap<usize, String>,
}

/// Event columns, in time order.
#[derive(Serialize, Default)]
struct EventColumns<'a> {
    at: Vec<u64>,
    lane: Vec<usize>,
    kind: Vec<usize>,
    text: Vec<Cow<'a, str>>,
}

#[derive(Serialize)]
struct BarRow<'a> {
    kind: &'static str,
    hosts: &'a [usize],
    from: u64,
    until: Option<u64>,
    text: &'a str,
}

/// Assigns each distinct value a number, in order of first appearance.
struct Interner<T>(BTreeMap<T, usize>);

impl<T: Ord + Clone> Interner<T> {
    fn new() -> Self {
        Self(BTreeMap::new())
    }

    fn intern(&mut self, it: T) -> usize {
        let next = self.0.len();
        *self.0.entry(it).or_insert(next)
    }

    fn in_order(self) -> Vec<T> {
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|it| it.1);
        all.into_iter().map(|it| it.0).collect()
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Renders the page that `kactor sim show --html` writes.
///
/// # Errors
/// Fails if there are more events than a browser can draw.
pub fn render_page(
    timeline: &Timeline,
    filter: &TimelineFilter,
    title: &str,
) -> Result<String, TooManyEventsError> {
    let selected: Vec<&TimelineEvent> = timeline.filtered(filter).collect();
    if selected.len() > PAGE_EVENTS_MAX {
        return Err(TooManyEventsError { n: selected.len() });
    }
    let data = serde_json::to_string(&page_data(timeline, &selected, filter, title))
        .expect("the page data can be serialized");
    // The escape is equivalent in a JSON string, and hides tags from the HTML parser.
    let data = data.replace('<', "\\u003c");
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    Ok(fill_template(
        PAGE,
        &[("TITLE", &title), ("STYLE", STYLE), ("RUN", &data), ("SCRIPT", SCRIPT)],
    ))
}

/// Replaces the placeholders in order. Inserted text is not scanned again.
fn fill_template(page: &str, texts: &[(&str, &str)]) -> String {
    let mut out = String::new();
    let mut rest = page;
    for (name, text) in texts {
        let (before, after) = rest
            .split_once(&format!("{{{{{name}}}}}"))
            .expect("the template has its placeholders in order");
        out.push_str(before);
        out.push_str(text);
        rest = after;
    }
    out + rest
}

fn page_data<'a>(
    timeline: &'a Timeline,
    selected: &[&'a TimelineEvent],
    filter: &TimelineFilter,
    title: &'a str,
) -> PageData<'a> {
    let lanes = Swimlanes::new(timeline, selected);
    let (mut pairs, mut names) = (Interner::new(), Interner::new());
    let until = filter.until.unwrap_or(timeline.end).min(timeline.end);
    let bars = timeline.bars.iter().filter(|it| it.from <= until);
    let bars = bars.filter(|it| it.until.is_none_or(|it| it >= filter.from));
    PageData {
        title,
        from: micros(filter.from),
        until: micros(until.max(filter.from)),
        hosts: &timeline.hosts,
        messages: message_columns(selected, &lanes, &mut pairs, &mut names),
        events: event_columns(timeline, selected, &lanes),
        lanes: lanes.rows,
        pairs: pairs.in_order(),
        names: names.in_order(),
        kinds: MessageKind::ALL.map(MessageKind::as_str),
        event_kinds: EventKind::ALL.map(EventKind::as_str),
        bars: bars
            .map(|it| BarRow {
                kind: match it.kind {
                    BarKind::Fault => "fault",
                    BarKind::Leader => "leads",
                    BarKind::Down => "off",
                },
                hosts: &it.hosts,
                from: micros(it.from),
                until: it.until.map(micros),
                text: &it.text,
            })
            .collect(),
    }
}

/// One swimlane for the run, one for each host, and one for each of its actors.
struct Swimlanes<'a> {
    rows: Vec<(Option<usize>, Option<&'a str>)>,
    row_indexes: BTreeMap<(Option<usize>, Option<&'a str>), usize>,
    hosts: BTreeMap<&'a str, usize>,
}

impl<'a> Swimlanes<'a> {
    fn new(timeline: &'a Timeline, selected: &[&'a TimelineEvent]) -> Self {
        let hosts = timeline.host_indexes();
        let mut numbers = BTreeMap::from([((None, None), 0)]);
        numbers.extend((0..hosts.len()).map(|host| ((Some(host), None), 0)));
        for TimelineEvent { line, .. } in selected {
            let TraceEntry::Message(TraceMessage { from, to, .. }) = &line.entry else { continue };
            for TraceEndpoint { host, actor } in [from, to] {
                numbers.insert((hosts.get(host.as_str()).copied(), actor.as_deref()), 0);
            }
        }
        numbers.values_mut().enumerate().for_each(|(nth, it)| *it = nth);
        Self { rows: numbers.keys().copied().collect(), row_indexes: numbers, hosts }
    }

    fn for_endpoint(&self, endpoint: &'a TraceEndpoint) -> usize {
        let host = self.hosts.get(endpoint.host.as_str()).copied();
        self.row_indexes.get(&(host, endpoint.actor.as_deref())).copied().unwrap_or(0)
    }

    fn for_host(&self, host: Option<usize>) -> usize {
        self.row_indexes.get(&(host, None)).copied().unwrap_or(0)
    }
}

fn message_columns<'a>(
    selected: &[&'a TimelineEvent],
    lanes: &Swimlanes<'a>,
    pairs: &mut Interner<(usize, usize)>,
    names: &mut Interner<&'a str>,
) -> MessageColumns {
    let mut sent: Vec<(&TraceMessage, Duration)> = selected
        .iter()
        .filter_map(|it| match &it.line.entry {
            TraceEntry::Message(message) => Some((message, it.line.at)),
            TraceEntry::Event { .. } => None,
        })
        .collect();
    sent.sort_by_key(|(message, _)| message.sent_at);
    let (mut rows, mut traces) = (MessageColumns::default(), Interner::new());
    // Message IDs are unique only per sender, so the key also includes the trace and the receiving actor.
    let mut received: BTreeMap<(u64, u64, usize), i64> = BTreeMap::new();
    for (nth, (message, at)) in sent.into_iter().enumerate() {
        let (from, to) = (lanes.for_endpoint(&message.from), lanes.for_endpoint(&message.to));
        let TraceMessage { message_id, cause, trace, kind, .. } = *message;
        rows.pair.push(pairs.intern((from, to)));
        rows.name.push(names.intern(&message.name));
        rows.kind.push(kind as usize);
        rows.bytes.push(message.n_bytes);
        rows.sent.push(micros(message.sent_at));
        rows.latency.push(micros(at.saturating_sub(message.sent_at)));
        rows.outcome.push(match &message.outcome {
            DeliveryOutcome::Arrived => 0,
            DeliveryOutcome::Lost => 1,
            DeliveryOutcome::NotSent(reason) => {
                rows.reasons.insert(nth, reason.clone());
                2
            }
        });
        let cause_index =
            (cause != 0).then(|| received.get(&(trace, cause, from)).copied()).flatten();
        rows.cause.push(cause_index.unwrap_or(-1));
        // A message without a trace ID forms its own trace.
        rows.trace.push(traces.intern(if trace == 0 { (0, nth) } else { (trace, 0) }));
        if matches!(kind, MessageKind::Tell | MessageKind::Ask) && message_id != 0 {
            received.insert((trace, message_id, to), nth as i64);
        }
    }
    rows
}

fn event_columns<'a>(
    timeline: &'a Timeline,
    selected: &[&'a TimelineEvent],
    lanes: &Swimlanes<'a>,
) -> EventColumns<'a> {
    let mut rows = EventColumns::default();
    for TimelineEvent { kind, line } in selected {
        let TraceEntry::Event { source, text } = &line.entry else { continue };
        let host = lanes.hosts.get(source.as_str()).copied();
        // A connection event is shown on the first host that it mentions.
        let host = host.or_else(|| match kind {
            EventKind::Connections => mentioned_hosts(text, &timeline.hosts).first().copied(),
            _ => None,
        });
        rows.at.push(micros(line.at));
        rows.lane.push(lanes.for_host(host));
        rows.kind.push(*kind as usize);
        rows.text.push(match host.is_some() || matches!(source.as_str(), "net" | "world") {
            true => text.into(),
            false => format!("{source} {text}").into(),
        });
    }
    rows
}
