//! Chooses a client's next operation. Pure.

use kactor_simulations::SimRng;

use crate::cluster::checker::history::{
    ApiOperation, CollectionKind, ObjectState, ReadVersion, WriteVerb,
};

/// With so few values, many writes change nothing, and many restore the value before.
const VALUES: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationMix {
    /// Gets, and patches of ConfigMaps with values that never return. Every acknowledged write is a log entry, which
    /// tests use to measure progress. Released versions pass this too, so it also runs during upgrades.
    UniqueValues,
    /// Every operation of the checker's model, watches on all hosts, and requests with revoked access.
    Full,
    /// The reads of `Full`.
    Reads,
    Creates,
    Deletes,
}

impl OperationMix {
    /// `known` is the last state of the object that a client saw.
    pub fn choose(
        self,
        rng: &SimRng,
        kind: CollectionKind,
        key: usize,
        known: Option<ObjectState>,
    ) -> ApiOperation {
        if self == Self::UniqueValues {
            let value = rng.next_u64();
            let write = known.map_or(WriteVerb::Create(value), |_| WriteVerb::Patch(value));
            return match rng.below(3) {
                0 => ApiOperation::Get { key, version: ReadVersion::Latest },
                _ => ApiOperation::Write { key, write, is_dry_run: false },
            };
        }
        let value = 1 + rng.below(VALUES);
        let only = |write| ApiOperation::Write { key, write, is_dry_run: false };
        match self {
            Self::Creates => return only(WriteVerb::Create(value)),
            Self::Deletes => return only(WriteVerb::Delete { if_uid: None }),
            _ if self == Self::Reads || rng.percent_chance(35) => {
                return choose_read(rng, key, known);
            }
            _ => {}
        }
        let write = match (rng.below(20), known, kind) {
            (0..3, ..) | (3..12, None, _) => WriteVerb::Create(value),
            (3..5, Some(it), _) => WriteVerb::Replace { value, if_revision: it.revision },
            (5, Some(it), _) => WriteVerb::Delete { if_uid: Some(it.uid) },
            (6..9, _, CollectionKind::Counter) => WriteVerb::PatchStatus(value),
            (9..12, _, CollectionKind::Counter) => WriteVerb::PatchScale(value),
            (12..15, ..) => WriteVerb::Delete { if_uid: None },
            _ => WriteVerb::Patch(value),
        };
        ApiOperation::Write { key, write, is_dry_run: rng.percent_chance(10) }
    }
}

fn choose_read(rng: &SimRng, key: usize, known: Option<ObjectState>) -> ApiOperation {
    let list = |version| ApiOperation::List { version, is_paged: false };
    match (rng.below(16), known.map(|it| it.revision)) {
        (0..3, _) => ApiOperation::Get { key, version: ReadVersion::Any },
        (3..6, _) => list(ReadVersion::Any),
        (6..8, _) => list(ReadVersion::Latest),
        (8, _) => ApiOperation::List { version: ReadVersion::Latest, is_paged: true },
        (9, Some(it)) => ApiOperation::Get { key, version: ReadVersion::NotOlderThan(it) },
        (10, Some(it)) => list(ReadVersion::NotOlderThan(it)),
        (11, Some(it)) => list(ReadVersion::Exact(it)),
        _ => ApiOperation::Get { key, version: ReadVersion::Latest },
    }
}
