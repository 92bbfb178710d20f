//! The clients that watch a collection: one that follows every change on any host, and one for each host.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::encoding::watch_event;
use super::recorder::CallRecorder;
use crate::cluster::checker::history::{
    ApiAnswer, ApiOperation, ChangeType, HostIdentity, KEYS, ObjectState, ReadVersion,
    WatchSession, WatchedEvent,
};

/// A frozen or partitioned host neither sends nor closes, so a watch is given up after this long without an event.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub struct CollectionWatcher {
    pub recorder: Arc<CallRecorder>,
    pub collection: usize,
    /// The revision up to which this watcher has all changes.
    pub revision: u64,
}

impl CollectionWatcher {
    /// Records every change, moving on to the next host whenever a watch ends. The checker's change log relies on it.
    pub async fn follow_all_changes(mut self) {
        for host in (0..self.recorder.hosts.len()).cycle() {
            if self.watch(host).await == Some(WatchedEvent::Expired) {
                self.catch_up_with_lists(host).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Acts like an informer: lists at `resourceVersion=0`, watches from there, and resumes once.
    pub async fn follow_host(mut self, host: usize) {
        let start_revision = self.revision;
        loop {
            if let Some((revision, _)) = self.list(host, ReadVersion::Any).await {
                self.revision = revision.max(start_revision);
                if self.watch(host).await != Some(WatchedEvent::Expired) {
                    self.watch(host).await;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Watches until the stream ends, and returns its last event.
    async fn watch(&mut self, host: usize) -> Option<WatchedEvent> {
        let recorder = self.recorder.clone();
        let endpoint = &recorder.hosts[host];
        let identity = endpoint.identity();
        let connection = endpoint.connect(None, SILENCE_MAX).await.ok()?;
        if endpoint.identity() != identity {
            return None;
        }
        let session = self.start_session(Some(identity));
        let path = recorder.collections[self.collection].watch_path(self.revision);
        let mut stream = match timeout(SILENCE_MAX, connection.watch(&path)).await.ok()? {
            Ok(stream) => stream,
            Err(error) if error.to_string().starts_with("410") => {
                self.record(session, WatchedEvent::Expired);
                return Some(WatchedEvent::Expired);
            }
            Err(_) => return None,
        };
        let mut last = None;
        while let Ok(Some(line)) = timeout(SILENCE_MAX, stream.next()).await
            && let Some(event) = watch_event(&line)
        {
            self.record(session, event);
            last = Some(event);
        }
        last
    }

    /// Derives the changes from a list at each revision. After a restart, kube-apiserver can watch only from the
    /// revision at which it filled its cache.
    async fn catch_up_with_lists(&mut self, host: usize) -> Option<()> {
        let (latest, _) = self.list(host, ReadVersion::Latest).await?;
        let (_, mut before) = self.list(host, ReadVersion::Exact(self.revision)).await?;
        let session = self.start_session(None);
        for revision in self.revision + 1..=latest {
            let (_, after) = self.list(host, ReadVersion::Exact(revision)).await?;
            for key in 0..KEYS {
                let [old, new] = [&before, &after].map(|it| it.iter().find(|it| it.key == key));
                let (change, object) = match (old, new) {
                    (None, Some(new)) => (ChangeType::Added, *new),
                    (Some(old), Some(new)) if old != new => (ChangeType::Modified, *new),
                    (Some(old), None) => (ChangeType::Deleted, ObjectState { revision, ..*old }),
                    _ => continue,
                };
                self.record(session, WatchedEvent::Change(change, object));
            }
            (self.revision, before) = (revision, after);
        }
        Some(())
    }

    async fn list(&self, host: usize, version: ReadVersion) -> Option<(u64, Vec<ObjectState>)> {
        let operation = ApiOperation::List { version, is_paged: false };
        match self.recorder.call(host, self.collection, operation, None).await {
            ApiAnswer::List { revision, items } => Some((revision, items)),
            _ => None,
        }
    }

    /// Returns the session's index in the history.
    fn start_session(&self, host: Option<HostIdentity>) -> usize {
        let (called, from_revision) = (self.recorder.now(), self.revision);
        let mut recording = self.recorder.recording();
        let watches = &mut recording.history.collections[self.collection].watches;
        watches.push(WatchSession { host, called, from_revision, events: Vec::new() });
        watches.len() - 1
    }

    fn record(&mut self, session: usize, event: WatchedEvent) {
        if let WatchedEvent::Change(_, ObjectState { revision, .. })
        | WatchedEvent::Bookmark(revision) = event
        {
            self.revision = self.revision.max(revision);
        }
        let received = self.recorder.now();
        let mut recording = self.recorder.recording();
        let watch = &mut recording.history.collections[self.collection].watches[session];
        watch.events.push((received, event));
    }
}
