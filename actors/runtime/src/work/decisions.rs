//! Each actor's last decisions, as encoded facts in a ring of bytes.
//!
//! One ring for each actor keeps a busy controller from evicting the others' decisions. As separate allocations, the
//! last records of a burst would keep much of the heap resident.

use std::collections::{BTreeMap, VecDeque};

use kactor_protocol::work::{DecisionRow, DecisionSummary};
use kactor_protocol::{HostId, Timestamp, TraceId, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::WorkRecords;

const RING_BYTES_MAX: usize = 256 << 10;
const RING_RECORDS_MAX: usize = 512;
/// How many of each actor's decisions about an object are shown.
const SHOWN_MAX: usize = 8;

/// The facts of a decision. They must not hold the values of an object's fields.
pub trait DecisionFacts: Serialize + DeserializeOwned {
    fn describe(self) -> DecisionSummary;
}

type DescribeFn = fn(&[u8]) -> Option<DecisionSummary>;

pub(super) type DecisionLog = BTreeMap<&'static str, DecisionRing>;

#[derive(Default, Clone)]
pub(super) struct DecisionRing {
    headers: VecDeque<DecisionHeader>,
    /// The key and then the facts of each record.
    bytes: VecDeque<u8>,
}

#[derive(Clone, Copy)]
pub(super) struct DecisionHeader {
    pub at: Timestamp,
    trace: TraceId,
    describe: DescribeFn,
    key_len: usize,
    len: usize,
}

impl DecisionRing {
    fn push(&mut self, header: DecisionHeader, key: &str, facts: &[u8]) {
        if header.len > RING_BYTES_MAX {
            return;
        }
        while self.headers.len() == RING_RECORDS_MAX
            || self.bytes.len() + header.len > RING_BYTES_MAX
        {
            let oldest = self.headers.pop_front().expect("all bytes belong to a record");
            self.bytes.drain(..oldest.len);
        }
        let capacity = (self.bytes.len() + header.len).next_power_of_two();
        self.bytes.reserve_exact(capacity - self.bytes.len());
        self.bytes.extend(key.as_bytes());
        self.bytes.extend(facts);
        self.headers.push_back(header);
    }

    /// Returns each record with its key and its facts, newest first.
    pub fn records(&mut self) -> impl Iterator<Item = (&DecisionHeader, &[u8], &[u8])> {
        let mut rest: &[u8] = self.bytes.make_contiguous();
        self.headers.iter().rev().map(move |header| {
            let record;
            (rest, record) = rest.split_at(rest.len() - header.len);
            let (key, facts) = record.split_at(header.key_len);
            (header, key, facts)
        })
    }
}

impl WorkRecords {
    /// Records a decision about the object with this store key, for `kactor decisions`.
    pub fn record_decision<D: DecisionFacts>(
        &self,
        actor: &'static str,
        key: &str,
        trace: TraceId,
        facts: &D,
    ) {
        let Ok(facts) = codec::encode(facts) else { return };
        let describe: DescribeFn = |it| codec::decode(it).ok().map(D::describe);
        let (key_len, len) = (key.len(), key.len() + facts.len());
        let header = DecisionHeader { at: self.0.clock.wall(), trace, describe, key_len, len };
        self.push_decision(actor, header, key, &facts);
    }

    fn push_decision(&self, actor: &'static str, header: DecisionHeader, key: &str, facts: &[u8]) {
        self.0.decisions.lock().entry(actor).or_default().push(header, key, facts);
    }

    /// Each actor's decisions are in the order in which it made them.
    pub(super) fn decisions_about(&self, host: &HostId, key: &str) -> Vec<DecisionRow> {
        let mut rows = Vec::new();
        for (actor, ring) in self.0.decisions.lock().iter_mut() {
            let records = ring.records().filter(|it| it.1 == key.as_bytes()).take(SHOWN_MAX);
            rows.extend(records.filter_map(|(header, _, facts)| {
                let DecisionHeader { at, trace, describe, .. } = *header;
                let (host, actor) = (host.clone(), (*actor).to_owned());
                Some(DecisionRow { host, at, actor, trace, decision: describe(facts)? })
            }));
        }
        rows.reverse();
        rows
    }
}
