//! The trace IDs of the most recent writes, by revision.
//!
//! Every replica sees a proposal's trace ID in the log, but the state does not store it. This in-memory record lets a
//! watcher continue the trace of the request that caused a change.

use std::collections::VecDeque;

use kactor_protocol::ids::{Revision, TraceId};

/// Number of writes whose trace IDs are retained. A watcher that lags further behind starts new traces.
const TRACES_MAX: usize = 8192;

/// Trace IDs, sorted by revision.
#[derive(Debug, Default)]
pub(crate) struct RecentTraces(VecDeque<(Revision, TraceId)>);

impl RecentTraces {
    pub(crate) fn push(&mut self, revision: Revision, trace: TraceId) {
        if self.0.back().is_some_and(|it| it.0 > revision) {
            self.0.clear(); // The store was reset to an older revision.
        }
        if self.0.len() == TRACES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((revision, trace));
    }

    pub(crate) fn get(&self, revision: Revision) -> TraceId {
        self.0
            .binary_search_by_key(&revision, |it| it.0)
            .map_or(TraceId::NONE, |position| self.0[position].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_newest_traces() {
        let mut traces = RecentTraces::default();
        let last = TRACES_MAX as u64 + 1;
        (1..=last).for_each(|it| traces.push(Revision(it), TraceId(it * 10)));
        let found = [1, 2, last, last + 1].map(|it| traces.get(Revision(it)));
        assert_eq!(found, [TraceId::NONE, TraceId(20), TraceId(last * 10), TraceId::NONE]);
        traces.push(Revision(5), TraceId(7));
        assert_eq!([5, 6].map(|it| traces.get(Revision(it))), [TraceId(7), TraceId::NONE]);
    }
}
