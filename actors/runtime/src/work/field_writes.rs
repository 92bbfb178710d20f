//! Which fields each update changed. These are the only visible decisions of controllers outside of kactor, and they
//! reveal writers that undo each other's changes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::work::{DecisionSummary, RepeatedWrite};
use kactor_protocol::{Revision, TraceId, codec};
use serde::{Deserialize, Serialize};

use super::{DecisionFacts, WorkRecords};

const ACTOR: &str = "api";
/// A write is repeated if it was made this often within `REPEAT_WINDOW`.
const REPEATS_MIN: u64 = 3;
const REPEAT_WINDOW: Duration = Duration::from_secs(180);
const REPORTED_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
pub struct FieldWrite {
    pub user: String,
    pub manager: String,
    pub fields: Vec<ChangedField>,
    pub revision: Revision,
}

#[derive(Serialize, Deserialize)]
pub struct ChangedField {
    pub path: String,
    /// A hash of the new value. It never leaves this process.
    pub fingerprint: u64,
}

impl FieldWrite {
    fn writer(&self) -> String {
        format!("{} ({})", self.manager, self.user)
    }
}

impl DecisionFacts for FieldWrite {
    fn describe(self) -> DecisionSummary {
        DecisionSummary {
            trigger: format!("a request by {}", self.writer()),
            plan: self.fields.iter().map(|it| format!("change {}", it.path)).collect(),
            result: format!("stored at revision {}", self.revision),
            ..DecisionSummary::default()
        }
    }
}

impl WorkRecords {
    pub fn record_field_write(&self, key: &str, trace: TraceId, write: &FieldWrite) {
        self.record_decision(ACTOR, key, trace, write);
    }

    pub(super) fn repeated_writes(&self) -> Vec<RepeatedWrite> {
        let mut ring = self.0.decisions.lock().get(ACTOR).cloned().unwrap_or_default();
        let (mut counts, now) = (BTreeMap::<_, u64>::new(), self.0.clock.wall());
        for (_, key, facts) in ring.records().filter(|it| now.since(it.0.at) <= REPEAT_WINDOW) {
            let Ok(write) = codec::decode::<FieldWrite>(facts) else { continue };
            let writer = write.writer();
            for ChangedField { path, fingerprint } in write.fields {
                *counts.entry((key, path, writer.clone(), fingerprint)).or_default() += 1;
            }
        }
        let mut rows = Vec::new();
        for ((key, field, writer, _), count) in counts.into_iter().filter(|it| it.1 >= REPEATS_MIN)
        {
            let key = String::from_utf8_lossy(key).into_owned();
            rows.push(RepeatedWrite { key, field, writer, count });
        }
        rows.sort_by_key(|it| Reverse(it.count));
        rows.truncate(REPORTED_MAX);
        rows
    }
}
