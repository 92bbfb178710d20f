//! Journal (WAL) records: stable mirrors of openraft's types, with golden files in `tests/golden`.
//!
//! openraft's own types are never serialized, because their layout may change between versions. There is one leader per
//! term, so a log ID is a term and an index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kactor_state::Command;
use serde::{Deserialize, Serialize};

/// One journal record. Variants are only appended and never changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalRecord {
    /// The first record of every segment. Repeats state from older segments, which may be purged.
    Head {
        vote: Option<VoteRecord>,
        purged: Option<LogIdRecord>,
    },
    Entry(EntryRecord),
    Vote(VoteRecord),
    /// Entries from this index on were replaced by another leader's.
    Truncate {
        from: u64,
    },
    /// Entries up to this one are in the state machine database and can be discarded.
    Purge(LogIdRecord),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogIdRecord {
    pub term: u64,
    pub index: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    pub term: u64,
    pub voted_for: u64,
    pub committed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryRecord {
    pub id: LogIdRecord,
    pub payload: PayloadRecord,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PayloadRecord {
    Blank,
    Command(Arc<Command>),
    Membership(MembershipRecord),
}

/// The voters (two sets during a change) and the host names of all members.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MembershipRecord {
    pub voters: Vec<BTreeSet<u64>>,
    pub addresses: BTreeMap<u64, String>,
}
