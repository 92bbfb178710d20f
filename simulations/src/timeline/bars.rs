//! Periods shown as bars: faults, leadership, and host downtime.

use std::time::Duration;

use super::kind::is_leadership_start;
use super::{EventKind, TimelineEvent, mentioned_hosts};
use crate::trace::TraceEntry;

/// A period on the timeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bar {
    pub kind: BarKind,
    /// The indexes of the affected hosts. Empty means all.
    pub hosts: Vec<usize>,
    pub from: Duration,
    /// `None` if the period had not ended when the trace did.
    pub until: Option<Duration>,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BarKind {
    Fault,
    Leader,
    Down,
}

/// Returns the bars, ordered by start time.
pub(super) fn build_bars(events: &[TimelineEvent], hosts: &[String]) -> Vec<Bar> {
    let mut bars: Vec<Bar> = Vec::new();
    for event in events {
        let TraceEntry::Event { source, text } = &event.line.entry else { continue };
        let at = event.line.at;
        let source_host_index = || Vec::from_iter(hosts.iter().position(|it| it == source));
        let open_bar = |kind, hosts, text: &str| Bar {
            kind,
            hosts,
            from: at,
            until: None,
            text: text.to_owned(),
        };
        match event.kind {
            EventKind::Faults => match text.split_once(": ") {
                Some(("fault", fault)) => {
                    bars.push(open_bar(BarKind::Fault, mentioned_hosts(fault, hosts), fault));
                }
                Some((_, fault)) => {
                    close_bar(&mut bars, at, |it| it.kind == BarKind::Fault && it.text == fault);
                }
                None => {}
            },
            EventKind::Leaders if is_leadership_start(text) => {
                let host = source_host_index();
                close_bar(&mut bars, at, |it| it.kind == BarKind::Leader && it.hosts == host);
                bars.push(open_bar(BarKind::Leader, host, text));
            }
            EventKind::Leaders => {
                let host = source_host_index();
                close_bar(&mut bars, at, |it| it.kind == BarKind::Leader && it.hosts == host);
            }
            EventKind::Hosts if matches!(text.as_str(), "crashes" | "is killed") => {
                let host = source_host_index();
                close_bar(&mut bars, at, |it| it.kind == BarKind::Leader && it.hosts == host);
                let is_down =
                    |it: &Bar| it.kind == BarKind::Down && it.until.is_none() && it.hosts == host;
                if !bars.iter().any(is_down) {
                    bars.push(open_bar(BarKind::Down, host, text));
                }
            }
            EventKind::Hosts if text == "starts" => {
                let host = source_host_index();
                close_bar(&mut bars, at, |it| it.kind == BarKind::Down && it.hosts == host);
            }
            _ => {}
        }
    }
    bars
}

/// Ends the oldest open bar that matches.
fn close_bar(bars: &mut [Bar], at: Duration, is_match: impl Fn(&Bar) -> bool) {
    if let Some(bar) = bars.iter_mut().find(|it| it.until.is_none() && is_match(it)) {
        bar.until = Some(at);
    }
}
