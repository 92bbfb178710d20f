//! Renders a run for a terminal: the plot, the most frequent messages, the major or selected events, and the
//! violations.
//!
//! The most important output comes last, where the terminal shows it. A long trace is summarized, never printed in
//! full.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use super::plot::render_plot;
use super::{EventKind, Timeline, TimelineEvent, TimelineFilter};
use crate::trace::{DeliveryOutcome, TraceEntry, TraceLine, TraceMessage};

/// Maximum number of events listed with a filter, and of major events listed without one.
const LISTED_MAX: usize = 200;
const MAJOR_EVENTS_MAX: usize = 60;
/// Maximum number of message names in the table.
const NAMES_MAX: usize = 8;
/// Maximum number of violations repeated at the end.
const VIOLATIONS_MAX: usize = 10;

/// A hint shown after the summary of an entire run.
const ZOOM_HINT: &str =
    "zoom in: --from 41s --until 42s, --host c2, --only messages; all: --html run.html";

/// Options for text output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextOptions {
    pub columns: usize,
    /// Truncate long lines at the last column. Set for terminals, but not for files and pipes.
    pub truncate: bool,
    pub colors: bool,
}

pub(super) struct Painter {
    pub columns: usize,
    pub truncate: bool,
    colors: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextStyle {
    Plain,
    Dim,
    Good,
    Fault,
    Bad,
}

impl Painter {
    pub fn style(&self, style: TextStyle, text: &str) -> String {
        let code = match style {
            TextStyle::Dim => "2",
            TextStyle::Good => "32",
            TextStyle::Fault => "33",
            TextStyle::Bad => "1;31",
            TextStyle::Plain => return text.to_owned(),
        };
        match self.colors && !text.is_empty() {
            true => format!("\x1b[{code}m{text}\x1b[0m"),
            false => text.to_owned(),
        }
    }

    /// Formats one line of trace text.
    fn line(&self, style: TextStyle, text: &str) -> String {
        let text = sanitize(text);
        let text = if self.truncate { truncate_to(&text, self.columns) } else { text };
        format!("{}\n", self.style(style, &text))
    }
}

/// Replaces control characters, so that they cannot affect the terminal.
pub(super) fn sanitize(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { '\u{fffd}' } else { it }).collect()
}

pub(super) fn truncate_to(text: &str, columns: usize) -> String {
    if text.chars().count() <= columns {
        return text.to_owned();
    }
    text.chars().take(columns.saturating_sub(1)).chain(['…']).collect()
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{}.{:06}", time.as_secs(), time.subsec_micros())
}

/// Renders the output of `kactor sim show`.
pub fn render_text(timeline: &Timeline, filter: &TimelineFilter, options: &TextOptions) -> String {
    let TextOptions { columns, truncate, colors } = *options;
    let painter = Painter { columns: columns.max(40), truncate, colors };
    let selected: Vec<&TimelineEvent> = timeline.filtered(filter).collect();
    let mut out = render_plot(timeline, filter, &painter);
    out.push('\n');
    out.push_str(&message_table(&selected));
    out.push_str(&event_list(&selected, filter, &painter));
    out.push_str(&summary(timeline, &selected, filter, &painter));
    out
}

/// Statistics for one message name.
#[derive(Default)]
struct MessageStats {
    n: u64,
    n_bytes: u64,
    n_lost: u64,
    n_not_sent: u64,
    slowest: Duration,
}

fn message_table(selected: &[&TimelineEvent]) -> String {
    let mut names: BTreeMap<&str, MessageStats> = BTreeMap::new();
    for TimelineEvent { line, .. } in selected {
        let TraceEntry::Message(message) = &line.entry else { continue };
        let stats = names.entry(&message.name).or_default();
        stats.n += 1;
        match message.outcome {
            DeliveryOutcome::Arrived => {
                stats.slowest = stats.slowest.max(line.at.saturating_sub(message.sent_at));
                stats.n_bytes += message.n_bytes;
            }
            DeliveryOutcome::Lost => stats.n_lost += 1,
            DeliveryOutcome::NotSent(_) => stats.n_not_sent += 1,
        }
    }
    if names.is_empty() {
        return String::new();
    }
    let mut rows = Vec::from_iter(&names);
    rows.sort_by_key(|(_, it)| std::cmp::Reverse(it.n));
    let width = rows.iter().take(NAMES_MAX).map(|(it, _)| it.chars().count()).max();
    let width = width.unwrap_or(0).max("messages".len());
    let mut out = format!(
        "{:<width$} {:>9} {:>7} {:>9} {:>10} {:>9}\n",
        "messages", "count", "lost", "not sent", "arrived", "slowest"
    );
    for (name, it) in rows.iter().take(NAMES_MAX) {
        let (name, bytes, slowest) =
            (sanitize(name), format_bytes(it.n_bytes), format_latency(it.slowest));
        let MessageStats { n, n_lost, n_not_sent, .. } = it;
        let _ = writeln!(
            out,
            "{name:<width$} {n:>9} {n_lost:>7} {n_not_sent:>9} {bytes:>10} {slowest:>9}"
        );
    }
    if rows.len() > NAMES_MAX {
        let n: u64 = rows.iter().skip(NAMES_MAX).map(|(_, it)| it.n).sum();
        let _ = writeln!(out, "{:<width$} {n:>9}", format!("{} more", rows.len() - NAMES_MAX));
    }
    out.push('\n');
    out
}

fn event_list(selected: &[&TimelineEvent], filter: &TimelineFilter, painter: &Painter) -> String {
    let is_short = selected.len() <= MAJOR_EVENTS_MAX;
    let (mut listed, limit): (Vec<&TimelineEvent>, usize) = match filter.is_all() && !is_short {
        true => {
            (selected.iter().copied().filter(|it| it.kind.is_major()).collect(), MAJOR_EVENTS_MAX)
        }
        false => (selected.to_vec(), LISTED_MAX),
    };
    // A crash is recorded twice, by the host and by its observer.
    listed.dedup_by(|one, other| one.kind == EventKind::Hosts && one.line == other.line);
    let mut out = String::new();
    for event in listed.iter().take(limit) {
        out.push_str(&painter.line(style_of(event), &format_line(&event.line)));
    }
    if listed.len() > limit {
        let n = listed.len() - limit;
        let hint =
            format!("{n} more: narrow it down with --from, --until, --host, --actor or --only");
        out.push_str(&painter.line(TextStyle::Dim, &hint));
    }
    if !out.is_empty() {
        out.push('\n');
    }
    out
}

fn style_of(event: &TimelineEvent) -> TextStyle {
    match (&event.kind, &event.line.entry) {
        (EventKind::Violations, _) => TextStyle::Bad,
        (EventKind::Faults, _) => TextStyle::Fault,
        (EventKind::Leaders, _) => TextStyle::Good,
        (_, TraceEntry::Message(TraceMessage { outcome: DeliveryOutcome::Arrived, .. })) => {
            TextStyle::Plain
        }
        (_, TraceEntry::Message(_)) => TextStyle::Fault,
        _ => TextStyle::Plain,
    }
}

/// Formats one event. A message is shown at its send time.
fn format_line(line: &TraceLine) -> String {
    match &line.entry {
        TraceEntry::Event { source, text } => {
            format!("{:>12} {source} {text}", seconds(line.at))
        }
        TraceEntry::Message(message) => {
            let TraceMessage { from, to, name, kind, n_bytes, sent_at: sent, outcome, .. } =
                message;
            let latency = format_latency(line.at.saturating_sub(*sent));
            let outcome = match outcome {
                DeliveryOutcome::Arrived => format!("took {latency}"),
                DeliveryOutcome::Lost => format!("LOST after {latency}"),
                DeliveryOutcome::NotSent(reason) => format!("NOT SENT: {reason}"),
            };
            let (sent, kind) = (seconds(*sent), kind.as_str());
            format!("{sent:>12} {from} → {to} {name} {kind}, {n_bytes} B, {outcome}")
        }
    }
}

fn summary(
    timeline: &Timeline,
    selected: &[&TimelineEvent],
    filter: &TimelineFilter,
    painter: &Painter,
) -> String {
    let mut out = String::new();
    let violations: Vec<&&TimelineEvent> =
        selected.iter().filter(|it| it.kind == EventKind::Violations).collect();
    // Violations are never truncated.
    for event in violations.iter().take(VIOLATIONS_MAX) {
        let text = sanitize(format_line(&event.line).trim_start());
        let _ = writeln!(out, "{}", painter.style(TextStyle::Bad, &format!("✗ {text}")));
    }
    let mut counts: BTreeMap<EventKind, usize> = BTreeMap::new();
    let others = selected.iter().filter(|it| !it.kind.is_major());
    others.for_each(|it| *counts.entry(it.kind).or_default() += 1);
    let counts: Vec<String> = counts.iter().map(|(kind, n)| format!(", {kind} {n}")).collect();
    let _ = writeln!(out, "{} s{}", seconds(timeline.end), counts.concat());
    if filter.is_all() && selected.len() > MAJOR_EVENTS_MAX {
        out.push_str(&painter.line(TextStyle::Dim, ZOOM_HINT));
    }
    if timeline.n_omitted > 0 {
        let _ = writeln!(out, "{} more events were omitted from the trace", timeline.n_omitted);
    }
    out
}

fn format_latency(time: Duration) -> String {
    let us = time.as_micros();
    match us {
        0..1000 => format!("{us} us"),
        1000..1_000_000 => format!("{}.{} ms", us / 1000, us / 100 % 10),
        _ => format!("{}.{} s", us / 1_000_000, us / 100_000 % 10),
    }
}

fn format_bytes(n: u64) -> String {
    match n {
        0..10_000 => format!("{n} B"),
        10_000..10_000_000 => format!("{} kB", n / 1000),
        _ => format!("{} MB", n / 1_000_000),
    }
}
