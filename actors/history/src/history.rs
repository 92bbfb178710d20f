//! The object change history of a running control host: the task that records changes, and read access to them.

use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kactor_api::{Api, Status};
use kactor_json::{Value, json};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::StoreValue;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_store::{DerivedData, StoredObject};
use parking_lot::Mutex;

use crate::feed::ChangeFeed;
use crate::frame::{BodyRef, Position};
use crate::recorder::Recorder;
use crate::search_queue::SearchQueue;
use crate::segments::{Limits, SegmentEntry, SegmentReader};

const TASK: TaskSpec =
    TaskSpec::new("history", Executor::Blocking, "records the changes of objects");
/// How long changes are collected before they are written together. Queries do not wait for it: they flush first.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// Shorter than the time for which the store keeps changes, so that a crash leaves no gap.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);

pub struct History {
    pub(crate) api: Api,
    pub(crate) searches: SearchQueue,
    feed: Arc<ChangeFeed>,
    dir: PathBuf,
    cluster: String,
    limits: Limits,
    start: Position,
    /// Opened on first use, so that the host's start does not wait for the files.
    recorder: Mutex<Option<Recorder>>,
    /// The last file in which a read has found damage.
    damaged_file: Mutex<Option<PathBuf>>,
}

impl History {
    /// Starts recording. `feed` must be the observer of the API's store.
    pub fn start(
        api: &Api,
        feed: Arc<ChangeFeed>,
        dir: PathBuf,
        cluster: &str,
        limits: Limits,
    ) -> Arc<Self> {
        let history = Arc::new(Self {
            api: api.clone(),
            searches: SearchQueue::default(),
            start: Position { revision: feed.initial_revision(), time: api.env().wall() },
            feed,
            dir,
            cluster: cluster.to_owned(),
            limits,
            recorder: Mutex::default(),
            damaged_file: Mutex::default(),
        });
        let (env, feed, weak) = (api.env().clone(), history.feed.clone(), Arc::downgrade(&history));
        api.env().start_task(TASK, move || HistoryWriter {
            env: env.clone(),
            feed: feed.clone(),
            history: weak.clone(),
            checkpoint_at: Duration::ZERO,
        });
        history
    }

    /// Writes what is still queued. Call it after the store has stopped.
    pub fn close(&self) {
        self.flush(true);
    }

    /// Describes the damage that a read has found, until its file expires or is removed.
    pub fn problem(&self) -> Option<String> {
        let file = self.damaged_file.lock().clone();
        file.filter(|it| it.exists()).map(|it| {
            format!(
                "{} is damaged; check the disk, and remove the file, which leaves a gap in this host's history",
                it.display()
            )
        })
    }

    /// Returns a reader for every change that the store has applied. Blocks.
    pub(crate) fn reader(&self) -> SegmentReader {
        self.flush(false)
    }

    fn flush(&self, with_checkpoint: bool) -> SegmentReader {
        let mut recorder = self.recorder.lock();
        let recorder = recorder.get_or_insert_with(|| {
            let (api, dir) = (self.api.clone(), self.dir.clone());
            Recorder::open(api, dir, &self.cluster, self.limits, self.start)
        });
        recorder.flush(&self.feed);
        if with_checkpoint {
            recorder.checkpoint();
        }
        recorder.reader()
    }

    /// Loads the object as it was before or after the entry's change, decrypted. Blocks.
    pub(crate) fn load(
        &self,
        entry: &SegmentEntry,
        body: Option<BodyRef>,
    ) -> Result<Option<Value>, Status> {
        let Some(body) = body else { return Ok(None) };
        let file = File::open(&entry.path).ok();
        let bytes = file.as_ref().and_then(|it| body.read(it, entry.bodies_offset));
        if file.is_some() && bytes.is_none() {
            *self.damaged_file.lock() = Some(entry.path.to_path_buf());
        }
        let stored = bytes.map(|bytes| StoredObject {
            key: entry.change.key.clone(),
            value: StoreValue {
                storage_version: 0,
                flags: body.flags,
                uid: "".into(),
                body: bytes,
            },
            created: Revision::default(),
            modified: entry.change.revision,
            expires_at: None,
            derived: DerivedData::default(),
        });
        stored.and_then(|it| self.decode(&it)).map(Some).ok_or_else(|| {
            Status::gone(format!(
                "failed to read revision {} from the history: its file is damaged or its encryption \
                 key was replaced; try another control host",
                entry.change.revision
            ))
        })
    }

    pub(crate) fn decode(&self, stored: &StoredObject) -> Option<Value> {
        serde_json::from_slice(&self.api.decrypt_stored(stored)?).ok()
    }
}

struct HistoryWriter {
    env: Env,
    feed: Arc<ChangeFeed>,
    history: Weak<History>,
    checkpoint_at: Duration,
}

impl Task for HistoryWriter {
    async fn activate(&mut self) -> TaskResult {
        let Some(history) = self.history.upgrade() else { return Ok(Next::Stop) };
        let now = self.env.monotonic();
        history.flush(now >= self.checkpoint_at);
        if let Some(cause) = history.recorder.lock().as_ref().and_then(Recorder::failure) {
            self.checkpoint_at = now;
            return Err(TaskError::new(format!(
                "failed to record the history of objects: {cause}"
            )));
        }
        if now >= self.checkpoint_at {
            self.checkpoint_at = now + CHECKPOINT_INTERVAL;
        }
        Ok(Next::After(self.checkpoint_at - now))
    }

    fn state(&self) -> Value {
        let Some(history) = self.history.upgrade() else { return Value::Null };
        let revision = history.recorder.lock().as_ref().map(|it| it.processed().revision.0);
        json!({ "processedRevision": revision })
    }

    async fn changed(&mut self) {
        self.feed.has_items.notified().await;
        self.env.sleep(BATCH_DELAY).await;
    }
}
