//! Handles `InspectionQuery` queries for the REPL, `kactor inspect` and `kactor why`.
//!
//! All queries except `Inspect` are served from the runtime's own records, without involving the actors. Only an
//! actor's state is requested from the actor itself, with a timeout, so that a hung actor is reported as hung.

use std::cmp::Reverse;
use std::time::Duration;

use kactor_protocol::inspection::{
    ActorReport, ActorRow, HandledMessageRow, InspectionQuery, InspectionReply, ROWS_MAX,
    TopSortKey, TraceEventRow,
};
use kactor_protocol::{ActorName, TraceId};

use crate::recorder::TraceEvent;
use crate::system::ActorSystem;

/// How long an actor may take to report its state.
pub(crate) const STATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of recent messages shown with an actor's state.
const RECENT_MESSAGES_SHOWN: usize = 10;

impl ActorSystem {
    /// Handles an administrator's inspection query about this host.
    pub async fn query(&self, query: InspectionQuery) -> InspectionReply {
        match query {
            InspectionQuery::Actors { prefix, limit } => {
                let entries = self.entries(&prefix);
                let actors =
                    entries.iter().take(clamp_limit(limit)).map(|it| it.summary()).collect();
                InspectionReply::Actors { actors }
            }
            InspectionQuery::Inspect { actor } => self.inspect_actor(&actor).await,
            InspectionQuery::Mailbox { actor, limit } => match self.entry(&actor) {
                Some(entry) => {
                    InspectionReply::Mailbox { messages: entry.queued_messages(clamp_limit(limit)) }
                }
                None => actor_not_found(&actor),
            },
            InspectionQuery::Tap { actor, after, limit } => {
                self.tap(&actor, after, clamp_limit(limit))
            }
            InspectionQuery::Trace { trace, limit } => {
                let (records, events) = self.collect_traces(&[trace], clamp_limit(limit));
                InspectionReply::Trace { records, trace_events: events }
            }
            InspectionQuery::TraceOf { key, limit } => {
                let mut traces: Vec<_> =
                    self.trace_events().for_key(&key).iter().map(|it| it.trace).collect();
                traces.sort_unstable();
                traces.dedup();
                traces.retain(|it| *it != TraceId::NONE);
                let (records, events) = self.collect_traces(&traces, clamp_limit(limit));
                InspectionReply::TraceOf { records, trace_events: events }
            }
            InspectionQuery::Why { key, limit } => {
                let mut events = self.trace_events().for_key(&key);
                // An event that was recorded later may have an earlier timestamp.
                events.sort_by_key(|it| it.at);
                let events = take_last(events, clamp_limit(limit));
                InspectionReply::Why {
                    trace_events: events.into_iter().map(TraceEvent::into_row).collect(),
                }
            }
            InspectionQuery::Dead { limit } => {
                let (dead_letters, total) = self.dead_letters().last(clamp_limit(limit));
                InspectionReply::Dead { dead_letters, total }
            }
            InspectionQuery::Top { by, limit } => self.top(by, clamp_limit(limit)),
        }
    }

    async fn inspect_actor(&self, actor: &ActorName) -> InspectionReply {
        let Some(entry) = self.entry(actor) else { return actor_not_found(actor) };
        let state = entry.request_state();
        let state = tokio::select! {
            biased;
            state = state => state.ok(),
            () = self.env().sleep(STATE_TIMEOUT) => None,
        };
        let report = ActorReport {
            row: entry.summary(),
            state,
            handling: entry.info.current_message_row(self.env().monotonic()),
            recent_messages: entry.info.recent_messages(RECENT_MESSAGES_SHOWN),
            children: self.children(actor).iter().map(|it| it.info.address.name.clone()).collect(),
        };
        InspectionReply::Inspect { report: Box::new(report) }
    }

    /// Returns the messages that the actor received after sequence number `after`, for `kactor tap`.
    fn tap(&self, actor: &ActorName, after: u64, limit: usize) -> InspectionReply {
        let Some(entry) = self.entry(actor) else { return actor_not_found(actor) };
        let stats = entry.info.stats();
        let mut records = stats.records.rows(actor, |sequence, _| sequence > after);
        records.truncate(limit);
        // If the counter is below `after`, the cursor is from an earlier run of the actor, so the tap starts over.
        let cursor = after.min(stats.records.last_sequence());
        let next = records.last().map_or(cursor, |it| it.sequence);
        InspectionReply::Tap { records, next }
    }

    fn collect_traces(
        &self,
        traces: &[TraceId],
        limit: usize,
    ) -> (Vec<HandledMessageRow>, Vec<TraceEventRow>) {
        let mut records = Vec::new();
        for entry in self.entries("") {
            let name = &entry.info.address.name;
            let stats = entry.info.stats();
            records.extend(stats.records.rows(name, |_, trace| traces.contains(&trace)));
        }
        // Message IDs are assigned in send order, so they break ties between equal timestamps.
        records.sort_by_key(|it| (it.at, it.envelope_id));
        let mut events: Vec<_> = traces
            .iter()
            .flat_map(|it| self.trace_events().for_trace(*it))
            .map(TraceEvent::into_row)
            .collect();
        events.sort_by_key(|it| it.at);
        (take_last(records, limit), take_last(events, limit))
    }

    fn top(&self, by: TopSortKey, limit: usize) -> InspectionReply {
        let mut actors: Vec<ActorRow> = self.entries("").iter().map(|it| it.summary()).collect();
        let sort_value = |row: &ActorRow| match by {
            TopSortKey::Busy => row.busy_us,
            TopSortKey::Handled => row.handled,
            TopSortKey::Mailbox => row.mailbox_len.into(),
            TopSortKey::OldestWait => row.oldest_wait_ms,
            TopSortKey::Restarts => row.restarts.into(),
        };
        actors.sort_by_key(|it| Reverse(sort_value(it))); // The sort is stable, so ties stay ordered by name.
        actors.truncate(limit);
        InspectionReply::Top { actors }
    }
}

pub(crate) fn clamp_limit(limit: u32) -> usize {
    limit.min(ROWS_MAX) as usize
}

fn take_last<T>(mut rows: Vec<T>, limit: usize) -> Vec<T> {
    rows.drain(..rows.len().saturating_sub(limit));
    rows
}

fn actor_not_found(actor: &ActorName) -> InspectionReply {
    InspectionReply::NotFound { what: format!("actor {actor}") }
}
