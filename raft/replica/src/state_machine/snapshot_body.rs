//! The state that a Raft snapshot carries.

use std::sync::Arc;

use kactor_state::{ClusterState, SnapshotWriter};
use kactor_store::SharedState;

use crate::transport::SnapshotChunks;

/// The contents of a Raft snapshot.
#[derive(Debug)]
pub enum SnapshotBody {
    /// An in-memory copy of the state that shares its bytes with the live state. It is encoded when sent.
    State(Box<ClusterState>),
    /// A placeholder that is returned to openraft after the state has been checkpointed to disk. openraft drops it. If
    /// the placeholder is read, it yields the live state at that time.
    Live(LiveStateRef),
}

/// A reference to the live state, for a snapshot that is not expected to be sent.
pub struct LiveStateRef(pub(super) Arc<SharedState>);

impl std::fmt::Debug for LiveStateRef {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LiveStateRef")
    }
}

impl SnapshotBody {
    /// Encodes the snapshot lazily, chunk by chunk.
    pub fn into_chunks(self) -> SnapshotChunks {
        Box::new(match self {
            SnapshotBody::State(state) => SnapshotWriter::new(&state),
            SnapshotBody::Live(shared_state) => SnapshotWriter::new(&shared_state.0.read()),
        })
    }

    pub(super) fn into_state(self) -> ClusterState {
        match self {
            SnapshotBody::State(state) => *state,
            SnapshotBody::Live(shared_state) => shared_state.0.read().clone(),
        }
    }
}
