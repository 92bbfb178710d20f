//! The NetworkPolicy watch of each node. One snapshot, shared by all sessions of a control host, tracks pods,
//! namespaces and policies, and each node receives the difference from what it was last sent. The data is sent as
//! named pieces (chunks), which the watch treats as its objects.
//!
//! A node that moves from another control host gets a full list, and keeps its current rules until that is complete.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_api::Api;
use kactor_cache::reflector::{CacheSubscription, ChangeBatch, SharedCache};
use kactor_protocol::Revision;
use kactor_protocol::ids::Uid;
use kactor_protocol::node::{
    BatchKind, CHANGES_PER_BATCH_MAX, NodeWatchChange, NodeWatchKind, ObjectsChanged, WatchPosition,
};
use kactor_runtime::RequestSender;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskResult, TaskSpec, Value, json};
use kactor_runtime::watch;

use crate::node_watch::{deliver, restore_epoch};
use crate::policies::{EncodedChunks, PolicyResolver, PolicySnapshot, affects_policies};

const TASK: TaskSpec =
    TaskSpec::new("policy-resolver", Executor::Control, "resolves NetworkPolicies for the nodes");
/// Changes within this window are batched.
const BATCH_WINDOW: Duration = Duration::from_millis(200);
/// How often a node is sent its watch position even without changes. A node restarts a watch that is idle for too long.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// How often a watch checks whether the last host of 0.2 is gone. A proxy that uses its own address before a node knows
/// it loses a SYN, so this is shorter than the time after which TCP sends that again.
const LEVEL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A batch is full at this many chunk bytes.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The shared NetworkPolicy snapshot. Clones share the state.
#[derive(Clone, Default)]
pub struct PolicyPublisher {
    cache: SharedCache,
    /// `None` until the cache has synced.
    snapshot: watch::Sender<Option<Arc<PolicySnapshot>>>,
    /// Chunks that every node gets besides its policies.
    settings: watch::Sender<EncodedChunks>,
}

impl PolicyPublisher {
    pub fn new(cache: &SharedCache) -> Self {
        Self { cache: cache.clone(), ..Self::default() }
    }

    /// Sends a setting of the cluster's network to every node, as the chunk `name`.
    pub fn set_setting(&self, name: &str, chunk: Bytes) {
        self.settings
            .send_if_modified(|it| it.insert(name.to_owned(), chunk.clone()) != Some(chunk));
    }

    /// Keeps the snapshot up to date for as long as the host runs.
    pub fn start(&self, env: &Env) {
        let (publisher, clock) = (self.clone(), env.clone());
        env.start_task(TASK, move || PolicyResolution {
            env: clock.clone(),
            changes: publisher.cache.subscribe(),
            publisher: publisher.clone(),
            resolver: PolicyResolver::default(),
            batch: None,
        });
    }

    /// Sends updates to one node until it stops accepting them. `position` is the watch position that the node reached
    /// with its previous session.
    pub async fn serve_watch(
        self,
        api: Api,
        node: String,
        position: Option<WatchPosition>,
        agent: RequestSender<ObjectsChanged>,
    ) {
        let mut current_position = position.unwrap_or_default();
        if position.is_some() {
            self.cache.wait_for_revision(current_position.revision).await;
        }
        let mut updates = self.snapshot.subscribe();
        let mut settings = self.settings.subscribe();
        let (mut sent, mut is_bookmark_due) = (None::<EncodedChunks>, false);
        let mut last_snapshot = None::<Arc<PolicySnapshot>>;
        let may_have_0_2 = || api.store().feature_level() < kactor_store::LEVEL_0_3;
        let mut is_for_0_2 = may_have_0_2();
        loop {
            if is_for_0_2 && !may_have_0_2() {
                (is_for_0_2, last_snapshot) = (false, None);
            }
            let snapshot = updates.borrow_and_update().clone();
            let is_unchanged = |it: &Arc<PolicySnapshot>| {
                last_snapshot.as_ref().is_some_and(|previous| previous.is_same_for(it, &node))
            };
            if let Some(snapshot) = snapshot.filter(|it| is_bookmark_due || !is_unchanged(it)) {
                let mut chunks = match is_for_0_2 {
                    true => snapshot.chunks_for_0_2(&node),
                    false => snapshot.chunks_for(&node),
                };
                chunks.extend(EncodedChunks::clone(&settings.borrow_and_update()));
                if is_bookmark_due || sent.as_ref() != Some(&chunks) {
                    let revision = self.cache.snapshot().revision();
                    current_position = current_position
                        .max(WatchPosition { restore_epoch: restore_epoch(&api), revision });
                    for batch in build_batches(sent.as_ref(), &chunks, current_position) {
                        if !deliver(api.env(), &node, &agent, batch).await {
                            return;
                        }
                    }
                    sent = Some(chunks);
                }
                last_snapshot = Some(snapshot);
            }
            let level_rose = async {
                while may_have_0_2() {
                    api.env().sleep(LEVEL_CHECK_INTERVAL).await;
                }
            };
            is_bookmark_due = tokio::select! {
                biased;
                changed = updates.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
                () = settings.next_change() => {
                    last_snapshot = None;
                    false
                }
                () = api.env().sleep(BOOKMARK_INTERVAL) => true,
                () = level_rose, if is_for_0_2 => false,
            };
        }
    }
}

/// Builds the batches that take a node from `sent` to `current`: upserts first, then deletions.
fn build_batches(
    sent: Option<&EncodedChunks>,
    current: &EncodedChunks,
    watch_position: WatchPosition,
) -> Vec<ObjectsChanged> {
    let change = |name: &String, chunk: Option<&Bytes>| NodeWatchChange {
        namespace: String::new(),
        name: name.clone(),
        uid: Uid::from(name.as_str()),
        revision: watch_position.revision,
        object: chunk.cloned(),
    };
    let is_sent = |name: &String, chunk: &Bytes| sent.and_then(|it| it.get(name)) == Some(chunk);
    let changed = current.iter().filter(|(name, chunk)| !is_sent(name, chunk));
    let deleted = sent.into_iter().flatten().filter(|(name, _)| !current.contains_key(*name));
    let changes = changed.map(|(name, chunk)| change(name, Some(chunk)));
    let mut parts = split_into_batches(changes.chain(deleted.map(|(name, _)| change(name, None))));
    let batch = |kind, position, changes| ObjectsChanged {
        watch: NodeWatchKind::Policies,
        kind,
        position,
        changes,
    };
    if sent.is_some() {
        return parts
            .into_iter()
            .map(|it| batch(BatchKind::Continue, watch_position, it))
            .collect();
    }
    let start = WatchPosition {
        restore_epoch: watch_position.restore_epoch,
        revision: Revision::default(),
    };
    let last = parts.pop().unwrap_or_default();
    // An empty batch makes the node discard any unfinished relist.
    let mut batches = vec![batch(BatchKind::Relist, start, vec![])];
    batches.extend(parts.into_iter().map(|it| batch(BatchKind::Relist, start, it)));
    batches.push(batch(BatchKind::Complete, watch_position, last));
    batches
}

/// Splits changes into parts that fit in a frame. Always returns at least one part.
fn split_into_batches(changes: impl Iterator<Item = NodeWatchChange>) -> Vec<Vec<NodeWatchChange>> {
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    for change in changes {
        let len = change.object.as_ref().map_or(0, Bytes::len);
        let is_full = part.len() == CHANGES_PER_BATCH_MAX || bytes + len > BATCH_BYTES_MAX;
        if is_full && !part.is_empty() {
            parts.push(std::mem::take(&mut part));
            bytes = 0;
        }
        bytes += len;
        part.push(change);
    }
    parts.push(part);
    parts
}

struct PolicyResolution {
    env: Env,
    publisher: PolicyPublisher,
    changes: CacheSubscription,
    resolver: PolicyResolver,
    /// The changes that caused the next activation.
    batch: Option<ChangeBatch>,
}

impl Task for PolicyResolution {
    async fn activate(&mut self) -> TaskResult {
        let (cache, resolver) = (self.publisher.cache.snapshot(), &mut self.resolver);
        // A cache that has not synced yet would report no policies.
        match self.batch.take().filter(|_| cache.revision() != Revision::ZERO) {
            None => return Ok(Next::OnChange),
            Some(ChangeBatch::Resync) => *resolver = PolicyResolver::from_cache(&cache),
            Some(ChangeBatch::Changes(changes)) => resolver.apply_changes(&changes, &cache),
        }
        drop(cache);
        self.publisher.snapshot.send_if_modified(|it| {
            let has_changed = it.as_deref() != Some(resolver.snapshot());
            if has_changed {
                *it = Some(Arc::new(resolver.snapshot().clone()));
            }
            has_changed
        });
        self.env.sleep(BATCH_WINDOW).await;
        Ok(Next::OnChange)
    }

    fn state(&self) -> Value {
        let is_synced = self.publisher.snapshot.borrow().is_some();
        json!({ "isSynced": is_synced, "policies": self.resolver.snapshot().n_policies() })
    }

    async fn changed(&mut self) {
        while self.batch.is_none() {
            self.batch = Some(self.changes.next().await).filter(|batch| match batch {
                ChangeBatch::Resync => true,
                ChangeBatch::Changes(changes) => changes.iter().any(affects_policies),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunks(entries: &[(&str, &str)]) -> EncodedChunks {
        entries
            .iter()
            .map(|(name, text)| ((*name).to_owned(), Bytes::from((*text).to_owned())))
            .collect()
    }

    /// Formats each batch as its kind, its revision and its names, with deletions in parentheses.
    fn describe_batches(previous: Option<&EncodedChunks>, current: &EncodedChunks) -> Vec<String> {
        let position = WatchPosition { restore_epoch: 1, revision: Revision(9) };
        let label = |it: &NodeWatchChange| match &it.object {
            Some(_) => it.name.clone(),
            None => format!("({})", it.name),
        };
        let line = |it: ObjectsChanged| {
            let names: Vec<String> = it.changes.iter().map(label).collect();
            format!("{:?} {} {}", it.kind, it.position.revision.0, names.join(" "))
        };
        build_batches(previous, current, position).into_iter().map(line).collect()
    }

    #[test]
    fn sends_full_list_then_deltas() {
        let first = chunks(&[("a", "1"), ("b", "1"), ("c", "1")]);
        let second = chunks(&[("b", "2"), ("c", "1"), ("d", "1")]);
        assert_eq!(describe_batches(None, &first), ["Relist 0 ", "Complete 9 a b c"]);
        assert_eq!(describe_batches(Some(&first), &second), ["Continue 9 b d (a)"]);
        assert_eq!(
            describe_batches(Some(&second), &second),
            ["Continue 9 "],
            "an empty batch serves as a bookmark"
        );
        assert_eq!(describe_batches(None, &EncodedChunks::new()), ["Relist 0 ", "Complete 9 "]);
    }

    #[test]
    fn splits_large_list_and_completes_with_last_batch() {
        let large = "x".repeat(BATCH_BYTES_MAX);
        let current = chunks(&[("a", large.as_str()), ("b", large.as_str()), ("c", "1")]);
        assert_eq!(
            describe_batches(None, &current),
            ["Relist 0 ", "Relist 0 a", "Relist 0 b", "Complete 9 c"]
        );
        let names = (0..=CHANGES_PER_BATCH_MAX).map(|it| format!("{it:03}"));
        let many: EncodedChunks = names.map(|it| (it, Bytes::new())).collect();
        let parts = build_batches(None, &many, WatchPosition::default());
        let lens: Vec<usize> = parts.iter().map(|it| it.changes.len()).collect();
        assert_eq!(lens, [0, CHANGES_PER_BATCH_MAX, 1]);
    }
}
