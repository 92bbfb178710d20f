//! Bugs injected below the replica: in its transport and its state machine database.

use std::sync::Arc;

use bytes::Bytes;
use kactor_protocol::frame::{Frame, Rejection};
use kactor_protocol::message::Message;
use kactor_protocol::raft::AppendEntries;
use kactor_protocol::{HostId, codec};
use kactor_replica::record::{JournalRecord, PayloadRecord};
use kactor_replica::state_db::{
    CheckpointMeta, DirtyRows, LoadedCheckpoint, StateDb, StateDbError,
};
use kactor_runtime::Transport;
use kactor_runtime::env::BoxFuture;
use kactor_simulations::SimHooks;
use kactor_state::{ClusterState, RangeChecksum};

/// Followers receive adjacent commands in the wrong order.
pub struct ReorderCommands;

impl SimHooks for ReorderCommands {
    fn transport(&self, _: &str, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(ReorderingTransport(transport))
    }
}

struct ReorderingTransport(Arc<dyn Transport>);

impl Transport for ReorderingTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        self.0.tell(to, frame)
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        self.0.ask(to, reordered(&frame).unwrap_or(frame))
    }
}

/// Returns the frame with two adjacent commands swapped, if it contains such a pair.
fn reordered(frame: &Bytes) -> Option<Bytes> {
    let Frame { header, body } = Frame::decode(frame.clone()).ok()?;
    if header.message != AppendEntries::ID {
        return None;
    }
    let mut request: AppendEntries = codec::decode(&body).ok()?;
    let entries = request.entries.iter().map(|it| match codec::decode(it) {
        Ok(JournalRecord::Entry(entry)) => Some(entry),
        _ => None,
    });
    let mut entries: Vec<_> = entries.collect::<Option<_>>()?;
    let is_command = |it: &PayloadRecord| matches!(it, PayloadRecord::Command(_));
    let pair = entries.windows(2).position(|it| it.iter().all(|it| is_command(&it.payload)))?;
    let [first, second] = entries[pair..].first_chunk_mut()?;
    std::mem::swap(&mut first.payload, &mut second.payload);
    let records = entries.into_iter().map(|it| codec::encode(&JournalRecord::Entry(it)));
    request.entries = records.collect::<Result<_, _>>().ok()?;
    Frame { header, body: codec::encode(&request).ok()? }.encode().ok()
}

/// Only half of the objects in each checkpoint are written to disk.
pub struct HalfCheckpoints;

impl SimHooks for HalfCheckpoints {
    fn state_db(&self, _: &str, state_db: Box<dyn StateDb>) -> Box<dyn StateDb> {
        Box::new(HalfCheckpointStateDb(state_db))
    }
}

struct HalfCheckpointStateDb(Box<dyn StateDb>);

impl StateDb for HalfCheckpointStateDb {
    fn load(&mut self) -> Result<Option<LoadedCheckpoint>, StateDbError> {
        self.0.load()
    }

    fn checkpoint(
        &mut self,
        rows: &DirtyRows,
        meta: &CheckpointMeta,
        checksum: RangeChecksum,
    ) -> Result<(), StateDbError> {
        let half =
            rows.iter().step_by(2).map(|(row_id, row)| (row_id.clone(), row.clone())).collect();
        self.0.checkpoint(&half, meta, checksum)
    }

    fn replace(&mut self, state: &ClusterState, meta: &CheckpointMeta) -> Result<(), StateDbError> {
        self.0.replace(state, meta)
    }

    fn bytes_on_disk(&self) -> u64 {
        self.0.bytes_on_disk()
    }
}
