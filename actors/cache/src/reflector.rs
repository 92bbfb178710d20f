//! The reflector: keeps a control host's cache up to date from the store's watch, and notifies subscribers of changes.
//!
//! Leaders and followers cache the same objects; leadership only enables writes. Each subscriber has a bounded buffer
//! of changes. If it overflows, the subscriber gets a full resync, which is always safe because controllers are
//! level-triggered.
//!
//! Events outnumber all other objects and outlive their pods, so they are cached only if the garbage collector or the
//! namespace controller has to see them.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use kactor_protocol::Revision;
use kactor_protocol::store::Key;
use kactor_runtime::{report, watch, yield_now};
use kactor_store::{Change, Store, StoredObject, Watch, WatchClosed, WatchItem};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use crate::cluster_cache::{ClusterCache, CurrentValue, ObjectChange};
use crate::json;
use crate::outages::Outages;
use crate::watches::Watches;

/// Maximum number of changes buffered for one subscriber.
const BUFFERED_CHANGES_MAX: usize = 8192;
/// Maximum number of changes applied before yielding to subscribers. Without this limit, a burst would force all of
/// them to resync.
const CHANGES_BEFORE_YIELD_MAX: usize = 512;
const FOLLOWER_PAUSE: Duration = Duration::from_millis(10);
/// Page size for a full list of the store.
const PAGE_LEN: usize = 512;
const EVENTS_PREFIX: &str = "//events/";
const NAMESPACES_PREFIX: &str = "//namespaces/";

/// Decodes a stored value to JSON, or returns `None` if it is unreadable. The code that starts the control plane
/// supplies it, because that code has the encryption keys.
pub type DecodeFn = Arc<dyn Fn(&StoredObject) -> Option<Value> + Send + Sync>;

/// Whether a change is worth waking a subscriber for, given the cache that includes it. It must not panic.
pub type WakeFilter = Arc<dyn Fn(&ObjectChange, &ClusterCache) -> bool + Send + Sync>;

/// The changes since a subscriber's last call.
#[derive(Debug)]
pub enum ChangeBatch {
    Changes(Vec<ObjectChange>),
    /// The buffer overflowed or the cache was rebuilt: the subscriber must process all objects.
    Resync,
}

/// A handle to the host's cache. Clones share the cache.
#[derive(Clone)]
pub struct SharedCache {
    shared: Arc<SharedCacheState>,
}

struct SharedCacheState {
    cache: Mutex<Arc<ClusterCache>>,
    revision: watch::Sender<Revision>,
    outages: watch::Sender<Outages>,
    subscribers: Mutex<Vec<Arc<SubscriberBuffer>>>,
}

#[derive(Default)]
struct SubscriberBuffer {
    watches: Watches,
    filter: Option<WakeFilter>,
    pending: Mutex<PendingChanges>,
    ready: Notify,
}

#[derive(Default)]
struct PendingChanges {
    changes: Vec<ObjectChange>,
    needs_resync: bool,
}

impl Default for SharedCache {
    fn default() -> Self {
        let shared = SharedCacheState {
            cache: Mutex::default(),
            revision: watch::Sender::new(Revision::ZERO),
            outages: watch::Sender::new(Outages::default()),
            subscribers: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl SharedCache {
    /// Returns the current cache. Do not hold it across an await: the next change would have to make a shallow copy
    /// of the cache.
    pub fn snapshot(&self) -> Arc<ClusterCache> {
        self.shared.cache.lock().clone()
    }

    /// Completes when the cache is at `revision` or later.
    pub async fn wait_for_revision(&self, revision: Revision) {
        let mut revisions = self.shared.revision.subscribe();
        // `self` owns the sender, so the channel cannot be closed.
        let _ = revisions.wait_for(|it| *it >= revision).await;
    }

    /// Records that this host reaches a quorum at the monotonic time `now`. Without a call every few seconds, timers
    /// start again whenever this host begins to lead.
    pub fn record_quorum(&self, now: Duration) {
        self.shared.outages.send_if_modified(|it| it.record_quorum(now));
    }

    /// Changes whenever an outage ends.
    pub(crate) fn outages(&self) -> watch::Receiver<Outages> {
        self.shared.outages.subscribe()
    }

    /// Subscribes to the changes of all resources. The first batch is a resync.
    pub fn subscribe(&self) -> CacheSubscription {
        self.subscribe_to(Watches::All)
    }

    /// Like `subscribe`, for some resources only.
    pub fn subscribe_to(&self, watches: Watches) -> CacheSubscription {
        self.subscribe_filtered(watches, None)
    }

    /// Like `subscribe_to`, but may omit the changes that `filter` rejects. While the subscriber has other changes to
    /// process, the filter is not called.
    pub fn subscribe_filtered(
        &self,
        watches: Watches,
        filter: Option<WakeFilter>,
    ) -> CacheSubscription {
        let buffer = Arc::new(SubscriberBuffer { watches, filter, ..SubscriberBuffer::default() });
        buffer.pending.lock().needs_resync = true;
        buffer.ready.notify_one();
        self.shared.subscribers.lock().push(buffer.clone());
        CacheSubscription { shared: self.shared.clone(), buffer }
    }

    /// Watches the store until it stops. This is the only writer of the cache.
    pub async fn run_reflector(self, store: Store, decode: DecodeFn) {
        loop {
            let Some(revision) = self.relist(&store, &decode) else {
                continue; // the revision was compacted during the list
            };
            let Ok(mut watch) = store.watch("/", revision) else { continue };
            let mut n_applied = 0;
            loop {
                n_applied += 1;
                if n_applied % CHANGES_BEFORE_YIELD_MAX == 0 {
                    yield_now().await;
                }
                report::success();
                let applied = self.shared.revision.borrow().0;
                report::show("revision", applied);
                match next_item(&mut watch, &store).await {
                    Ok(WatchItem::Change(change)) => {
                        if self.handle_change(&change, &store, &decode).await.is_none() {
                            break;
                        }
                    }
                    Ok(WatchItem::Progress(revision)) => self.advance(revision),
                    Err(WatchClosed::Slow) => watch.resume(),
                    Err(WatchClosed::Stopped) => return,
                    Err(error) => {
                        report::error("failed to follow the store", error);
                        break;
                    }
                }
            }
        }
    }

    /// Returns `None` if the change's revision was compacted, and the cache must be rebuilt.
    async fn handle_change(&self, change: &Change, store: &Store, decode: &DecodeFn) -> Option<()> {
        let (revision, key, current) = (change.revision, &change.key, change.current.as_ref());
        if is_event(key) && self.snapshot().meta(key).is_none() {
            if !current.is_some_and(|it| is_event_needed(it, &self.snapshot())) {
                self.advance(revision);
                return Some(());
            }
        } else if key.as_str().starts_with(NAMESPACES_PREFIX)
            && !is_namespace_terminating(key.name(), &self.snapshot())
            && let Some(namespace) = current.and_then(|it| decode(it))
            && json::time(&namespace, "/metadata/deletionTimestamp").is_some()
        {
            // The Events come first, so that the terminating Namespace never appears empty while it has some.
            let (prefix, mut last_key) = (Key::namespace_prefix("", "events", key.name()), None);
            loop {
                let page = store.scan(&prefix, last_key.as_ref(), PAGE_LEN, revision).ok()?;
                self.add_silently(&page.items, decode);
                last_key = page.resume_after;
                if last_key.is_none() {
                    break;
                }
                yield_now().await;
            }
        }
        self.apply(revision, key, current, decode);
        Some(())
    }

    /// Adds objects that were left out of the cache. They have not changed, so subscribers are not notified.
    fn add_silently(&self, objects: &[StoredObject], decode: &DecodeFn) {
        let mut cache = self.shared.cache.lock();
        let revision = cache.revision();
        for stored in objects {
            apply_stored(Arc::make_mut(&mut cache), revision, &stored.key, Some(stored), decode);
        }
    }

    fn relist(&self, store: &Store, decode: &DecodeFn) -> Option<Revision> {
        let revision = store.revision();
        let mut cache = ClusterCache::default();
        // Events come last, because the Namespaces determine which of them are needed.
        for prefix in ["/", EVENTS_PREFIX] {
            let mut last_key: Option<Key> = None;
            loop {
                let page = store.scan(prefix, last_key.as_ref(), PAGE_LEN, revision).ok()?;
                for stored in &page.items {
                    if !is_event(&stored.key)
                        || (prefix == EVENTS_PREFIX && is_event_needed(stored, &cache))
                    {
                        apply_stored(&mut cache, revision, &stored.key, Some(stored), decode);
                    }
                }
                last_key = page.resume_after;
                if last_key.is_none() {
                    break;
                }
            }
        }
        cache.advance(revision);
        cache.clear_pod_changes();
        *self.shared.cache.lock() = Arc::new(cache);
        for buffer in self.shared.subscribers.lock().iter() {
            let mut pending = buffer.pending.lock();
            pending.changes.clear();
            pending.needs_resync = true;
            buffer.ready.notify_one();
        }
        self.shared.revision.send_replace(revision);
        Some(revision)
    }

    fn apply(
        &self,
        revision: Revision,
        key: &Key,
        current: Option<&StoredObject>,
        decode: &DecodeFn,
    ) {
        let change = {
            let mut cache = self.shared.cache.lock();
            apply_stored(Arc::make_mut(&mut cache), revision, key, current, decode)
        };
        let (group, resource, cache) = (key.group(), key.resource(), self.snapshot());
        for buffer in self.shared.subscribers.lock().iter() {
            if !buffer.watches.includes_resource(group, resource) {
                continue;
            }
            let mut pending = buffer.pending.lock();
            if pending.needs_resync {
                continue;
            }
            if pending.changes.is_empty() {
                if buffer.filter.as_ref().is_some_and(|it| !it(&change, &cache)) {
                    continue;
                }
                buffer.ready.notify_one();
            }
            if pending.changes.len() == BUFFERED_CHANGES_MAX {
                *pending = PendingChanges { changes: Vec::new(), needs_resync: true };
            } else {
                pending.changes.push(change.clone());
            }
        }
        self.shared.revision.send_replace(revision);
    }

    fn advance(&self, revision: Revision) {
        Arc::make_mut(&mut self.shared.cache.lock()).advance(revision);
        self.shared.revision.send_replace(revision);
    }
}

/// A follower sends no plans, so it collects changes for a moment instead of being woken for each one.
async fn next_item(watch: &mut Watch, store: &Store) -> Result<WatchItem, WatchClosed> {
    if let Some(item) = watch.next().now_or_never() {
        return item;
    }
    if store.leadership().current().local_epoch.is_none() {
        store.env().sleep(FOLLOWER_PAUSE).await;
    }
    watch.next().await
}

fn is_event(key: &Key) -> bool {
    key.as_str().starts_with(EVENTS_PREFIX)
}

/// Searches the Event's text instead of parsing it. A false match only costs memory.
fn is_event_needed(event: &StoredObject, cache: &ClusterCache) -> bool {
    let text = std::str::from_utf8(&event.value.body).unwrap_or_default();
    text.contains("ownerReferences")
        || text.contains("finalizers")
        || is_namespace_terminating(event.key.namespace(), cache)
}

fn is_namespace_terminating(name: &str, cache: &ClusterCache) -> bool {
    let key = Key::new("", "namespaces", "", name);
    key.is_ok_and(|it| cache.namespaces().get(&it).is_some_and(|it| it.meta.is_terminating()))
}

fn apply_stored(
    cache: &mut ClusterCache,
    revision: Revision,
    key: &Key,
    current: Option<&StoredObject>,
    decode: &DecodeFn,
) -> ObjectChange {
    // An unreadable object stays in the cache, with its revision but without any fields.
    let body = current.map(|it| decode(it).unwrap_or(Value::Null));
    let current = current.zip(body.as_ref()).map(|(stored, body)| CurrentValue {
        uid: &stored.value.uid,
        modified: stored.modified,
        body,
    });
    cache.apply(revision, key, current)
}

/// A subscription to the cache's changes. Dropping it unsubscribes.
pub struct CacheSubscription {
    shared: Arc<SharedCacheState>,
    buffer: Arc<SubscriberBuffer>,
}

impl CacheSubscription {
    /// Waits for changes and returns those since the last call. Cancel-safe.
    pub async fn next(&self) -> ChangeBatch {
        loop {
            {
                let mut pending = self.buffer.pending.lock();
                if std::mem::take(&mut pending.needs_resync) {
                    pending.changes.clear();
                    return ChangeBatch::Resync;
                }
                if !pending.changes.is_empty() {
                    return ChangeBatch::Changes(std::mem::take(&mut pending.changes));
                }
            }
            self.buffer.ready.notified().await;
        }
    }
}

impl Drop for CacheSubscription {
    fn drop(&mut self) {
        self.shared.subscribers.lock().retain(|it| !Arc::ptr_eq(it, &self.buffer));
    }
}
