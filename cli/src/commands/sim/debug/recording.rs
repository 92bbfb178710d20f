//! The events of the first run, from which `kactor sim debug` knows where each move ends. This module does no IO.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_simulations::timeline::{EventKind, Timeline, TimelineEvent};
use kactor_simulations::trace::{ParsedTrace, TraceEntry, TraceLine};
use kactor_simulations::{Trace, parse_duration};
use kactor_text::terminal::{escape, escape_lines};

use super::commands::Move;

/// The resolution of virtual time.
const INSTANT: Duration = Duration::from_millis(1);
/// A move lists at most this many of the events that it passes.
const PASSED_MAX: usize = 20;
/// The writes that go on in every run, whatever happens.
const ROUTINE_KEYS: [&str; 2] = ["/kactor.internal/registers/", "/coordination.k8s.io/leases/"];

#[derive(PartialEq)]
struct Event {
    at: Duration,
    is_major: bool,
    text: String,
}

pub struct Recording {
    /// The events that a person wants to stop at, in order.
    events: Vec<Event>,
    /// The time of every line of the trace, in order.
    times: Vec<Duration>,
    is_complete: bool,
    violation_at: Option<Duration>,
    end: Duration,
    failure: Option<String>,
}

pub fn format_time(time: Duration) -> String {
    format!("{}.{:03}s", time.as_secs(), time.subsec_millis())
}

/// Of the store's events, only the first time that a host applies a change to an object is kept.
fn is_notable(event: &TimelineEvent, last_entry: &mut u64) -> bool {
    let TraceEntry::Event { text, .. } = &event.line.entry else { return false };
    if text.starts_with("is restored") {
        *last_entry = 0;
    }
    let Some(entry) = text.strip_prefix("applied entry ") else {
        return event.kind.is_major() || event.kind == EventKind::Pods;
    };
    let index = entry.split(|it: char| !it.is_ascii_digit()).next().and_then(|it| it.parse().ok());
    let is_new =
        index.is_some_and(|it: u64| it > std::mem::replace(last_entry, it.max(*last_entry)));
    is_new
        && entry.split("; ").skip(1).any(|it| !ROUTINE_KEYS.iter().any(|key| it.starts_with(key)))
}

fn describe(line: &TraceLine) -> String {
    match &line.entry {
        TraceEntry::Event { source, text } if source == "world" || text.starts_with(source) => {
            text.clone()
        }
        TraceEntry::Event { source, text } => format!("{source} {text}"),
        TraceEntry::Message(message) => message.name.clone(),
    }
}

/// Whether `text` stands at the start of a word, so that `fault` does not find the namespace `default`.
fn mentions(event: &Event, text: &str) -> bool {
    let is_inside_word = |at: usize| {
        event.text[..at].ends_with(char::is_alphanumeric) && text.starts_with(char::is_alphanumeric)
    };
    event.text.match_indices(text).any(|it| !is_inside_word(it.0))
}

fn render<'a>(events: impl Iterator<Item = &'a Event>) -> String {
    events.map(|it| format!("{:>10}  {}\n", format_time(it.at), escape(&it.text))).collect()
}

impl Recording {
    /// `end` is `None` if the run ended with a panic. `began_at` is for a failure that the trace reports late.
    pub fn new(
        trace: ParsedTrace,
        end: Option<Duration>,
        failure: Option<String>,
        began_at: Option<Duration>,
    ) -> Self {
        let (timeline, mut last_entry) = (Timeline::new(trace), 0);
        let notable = timeline.events.iter().filter(|it| is_notable(it, &mut last_entry));
        let to_event = |it: &TimelineEvent| {
            let at = Duration::from_millis(it.line.at.as_millis() as u64);
            Event { at, is_major: it.kind.is_major(), text: describe(&it.line) }
        };
        let violation = timeline.events.iter().find(|it| it.kind == EventKind::Violations);
        let mut events = Vec::from_iter(notable.map(to_event));
        events.dedup();
        Self {
            events,
            times: timeline.events.iter().map(|it| it.line.at).collect(),
            is_complete: timeline.n_omitted == 0,
            violation_at: began_at.or(violation.map(|it| it.line.at)),
            // A run that was aborted never gets through its last instant.
            end: end.unwrap_or(timeline.end.saturating_sub(INSTANT)),
            failure,
        }
    }

    pub fn introduction(&self, name: &str, seed: u64) -> String {
        let title = format!("{}, seed {seed}", escape(name));
        match &self.failure {
            Some(failure) => format!("{title}: FAILED\n{}\n", escape_lines(failure)),
            None => format!("{title}: passed, and ends at {}\n", format_time(self.end)),
        }
    }

    /// Just before the violation, or else at the start.
    pub fn first_stop(&self) -> Duration {
        let failed_at = self.violation_at.or(self.failure.as_ref().map(|_| self.end));
        failed_at.unwrap_or_default().saturating_sub(INSTANT).min(self.end)
    }

    /// Fails unless the stopped run is the one that was recorded.
    pub fn check_replay(&self, trace: &Trace, now: Duration) -> anyhow::Result<()> {
        if self.is_complete && now < self.end {
            let replayed =
                trace.lines().iter().filter(|it| it.parse::<TraceLine>().is_ok()).count();
            let recorded = self.times.partition_point(|it| *it <= now);
            ensure!(
                replayed == recorded,
                "the replay has {replayed} events where the first run had {recorded}; please report this bug"
            );
        }
        Ok(())
    }

    pub fn destination(&self, step: &Move, now: Duration) -> anyhow::Result<Duration> {
        let mut later = self.events.iter().filter(|it| it.at > now);
        let target = match step {
            Move::Step { time: Some(time) } => now.saturating_add(*time),
            Move::Step { time: None } => later.next().map_or(self.end, |it| it.at),
            Move::Back { time: Some(time) } => now.saturating_sub(*time),
            Move::Back { time: None } => {
                self.events.iter().rfind(|it| it.at < now).map(|it| it.at).unwrap_or_default()
            }
            Move::Until { words } => match words.join(" ").as_str() {
                "end" => self.end,
                "violation" => self
                    .failure
                    .as_ref()
                    .map(|_| self.first_stop())
                    .context("the run has no violation")?,
                text => match parse_duration(text) {
                    Ok(time) => time,
                    Err(error) if text.parse::<f64>().is_ok() => bail!(error),
                    Err(_) => {
                        let event = later.find(|it| mentions(it, text));
                        event.with_context(|| format!("no later event contains {text:?}"))?.at
                    }
                },
            },
        };
        Ok(Duration::from_millis(target.min(self.end).as_millis() as u64))
    }

    /// Lists what happens at the destination of a move to an event, and the major events on the way forward.
    pub fn passed_events(&self, from: Duration, to: Duration, step: &Move) -> String {
        let is_by_time =
            matches!(step, Move::Step { time: Some(_) } | Move::Back { time: Some(_) });
        let is_shown = |it: &&Event| {
            (it.at == to && !is_by_time) || (it.is_major && from < it.at && it.at <= to)
        };
        let shown: Vec<&Event> = self.events.iter().filter(is_shown).collect();
        let n_omitted = shown.len().saturating_sub(PASSED_MAX);
        let omitted = (n_omitted > 0).then(|| format!("({n_omitted} earlier events)\n"));
        omitted.unwrap_or_default() + &render(shown.into_iter().skip(n_omitted))
    }

    pub fn last_events(&self, now: Duration, count: usize, text: &str) -> String {
        let is_selected = |it: &&Event| it.at <= now && mentions(it, text);
        let last: Vec<&Event> = self.events.iter().rev().filter(is_selected).take(count).collect();
        render(last.into_iter().rev())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "\
        1000.000 c1 applied entry 7; /kactor.internal/registers//r1 changed at 9
        2000.000 world fault: crash w1
        3000.000 c1 applied entry 8; //nodes//w1 changed at 10
        3001.000 c2 applied entry 8; //nodes//w1 changed at 10
        9000.000 world invariant violated (x): late
        hash 0";

    #[test]
    fn moves_end_at_notable_events() {
        let end = Some(Duration::from_secs(20));
        let recording =
            Recording::new(ParsedTrace::parse(TRACE), end, Some("late".to_owned()), None);
        let until = |text: &str| Move::Until { words: vec![text.to_owned()] };
        for (from_ms, step, expected) in [
            (0, Move::Step { time: None }, Some(2000)),
            (3000, Move::Step { time: None }, Some(9000)),
            (9000, Move::Step { time: None }, Some(20_000)),
            (3000, Move::Back { time: None }, Some(2000)),
            (3000, Move::Back { time: Some(Duration::from_secs(60)) }, Some(0)),
            (0, until("nodes//w1"), Some(3000)),
            (3000, until("nodes//w1"), None),
            (0, until("odes"), None),
            (0, until("8"), None),
            (15_000, until("violation"), Some(8999)),
            (0, until("1h"), Some(20_000)),
        ] {
            let target = recording.destination(&step, Duration::from_millis(from_ms));
            assert_eq!(target.ok().map(|it| it.as_millis()), expected, "{step:?} from {from_ms}");
        }
    }
}
