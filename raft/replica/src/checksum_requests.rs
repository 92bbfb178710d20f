//! Computes state checksums at an exact log index: after that entry is applied and before the next one.
//!
//! A range is the key prefix of one resource, such as `/apps/deployments/`.

use std::collections::BTreeMap;

use kactor_protocol::raft::{
    OBJECT_CHECKSUMS_MAX, ObjectChecksumEntry, RangeChecksumEntry, StateChecksums,
};
use kactor_store::SharedState;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of pending requests.
const REQUESTS_MAX: usize = 64;
/// Maximum total size of the keys in one response.
const OBJECT_CHECKSUMS_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct ChecksumRequests(Mutex<BTreeMap<u64, Vec<ChecksumRequest>>>);

struct ChecksumRequest {
    range: Option<String>,
    done: oneshot::Sender<StateChecksums>,
}

impl ChecksumRequests {
    /// Requests the checksums of the objects in `range`, or of all ranges, right after entry `index`. The request is
    /// dropped if too many are pending.
    pub fn register(
        &self,
        shared_state: &SharedState,
        index: u64,
        range: Option<String>,
    ) -> oneshot::Receiver<StateChecksums> {
        let (done, receiver) = oneshot::channel();
        let mut waiting = self.0.lock();
        // Read under the lock that `on_applied` takes after each entry, so that no entry is missed.
        let applied = shared_state.read().applied_index();
        if applied >= index {
            let _ = done.send(StateChecksums::AlreadyApplied { applied });
            return receiver;
        }
        for list in waiting.values_mut() {
            list.retain(|it| !it.done.is_closed());
        }
        waiting.retain(|_, list| !list.is_empty());
        if waiting.values().map(Vec::len).sum::<usize>() < REQUESTS_MAX {
            waiting.entry(index).or_default().push(ChecksumRequest { range, done });
        }
        receiver
    }

    /// Called by the state machine right after it applied entry `index`.
    pub fn on_applied(&self, shared_state: &SharedState, index: u64) {
        let mut waiting = self.0.lock();
        if waiting.first_key_value().is_none_or(|(first, _)| *first > index) {
            return;
        }
        let later = waiting.split_off(&(index + 1));
        let due = std::mem::replace(&mut *waiting, later);
        drop(waiting);
        for (requested_index, requests) in due {
            for request in requests {
                let checksums = match requested_index == index {
                    true => compute_checksums(shared_state, request.range.as_deref()),
                    false => StateChecksums::AlreadyApplied { applied: index },
                };
                let _ = request.done.send(checksums);
            }
        }
    }
}

fn compute_checksums(shared_state: &SharedState, range: Option<&str>) -> StateChecksums {
    let state = shared_state.read();
    let Some(range) = range else {
        let to_wire = |(range, sum): (&String, &kactor_state::RangeChecksum)| RangeChecksumEntry {
            range: range.clone(),
            n_objects: sum.n_objects,
            checksum: sum.hash_sum,
        };
        return StateChecksums::Ranges(state.checksums().iter().map(to_wire).collect());
    };
    let mut n_bytes = 0;
    let fits = |it: &kactor_state::ObjectChecksum| {
        n_bytes += it.key.as_str().len();
        n_bytes <= OBJECT_CHECKSUMS_BYTES_MAX
    };
    let to_wire = |it: kactor_state::ObjectChecksum| ObjectChecksumEntry {
        key: it.key,
        modified: it.modified,
        hash: it.hash,
    };
    let objects =
        state.object_checksums(range).into_iter().take(OBJECT_CHECKSUMS_MAX).take_while(fits);
    StateChecksums::Objects(objects.map(to_wire).collect())
}
