//! Watches this host's leadership and cache on behalf of one actor, and sends their changes to the actor as messages.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use kactor_protocol::{ActorName, LeaderEpoch, TraceId};
use kactor_runtime::prelude::{ActorMessage, ActorRef, Handler, Inspect, Recipient};
use kactor_runtime::{Tell, TraceContext, annotate};
use kactor_store::Store;

use super::batch::{AckOnDrop, Batch, BatchItem, Traced, send, send_items};
use crate::cluster_cache::{ClusterCache, ObjectChange};
use crate::reflector::{ChangeBatch, SharedCache, WakeFilter};
use crate::watches::Watches;

/// The name of the actor that updates the cache. Traces show it as the sender of these messages.
const SENDER: &str = "view";

/// This host gained or lost leadership. The actor must discard all its pending work; on the leader, `Resync` follows.
pub struct LeadershipChanged {
    epoch: Option<LeaderEpoch>,
    _ack: AckOnDrop,
}

impl ActorMessage for LeadershipChanged {
    type Reply = ();
    const NAME: &'static str = "LeadershipChanged";
}

impl LeadershipChanged {
    /// Returns this host's leader epoch, and records it in the trace of the current message.
    pub fn into_epoch(self) -> Option<LeaderEpoch> {
        match self.epoch {
            Some(epoch) => annotate(format_args!("leader in epoch {}", epoch.0)),
            None => annotate("not the leader"),
        }
        self.epoch
    }
}

/// The actor must process all objects, because its epoch has just started or it fell too far behind.
pub struct Resync {
    /// The next `CacheChanged` starts after this snapshot's revision.
    cache: Arc<ClusterCache>,
    watches: Watches,
    _ack: AckOnDrop,
}

impl ActorMessage for Resync {
    type Reply = ();
    const NAME: &'static str = "Resync";
}

impl Resync {
    /// Returns every watched object as if it had just been created.
    pub fn into_changes(self) -> Vec<ObjectChange> {
        let watched = self.cache.objects().filter(|it| self.watches.includes(&it.meta().key));
        let changes: Vec<ObjectChange> = watched.cloned().map(ObjectChange::added).collect();
        annotate(format_args!("{} objects at revision {}", changes.len(), self.cache.revision()));
        changes
    }
}

impl BatchItem for ObjectChange {
    const MESSAGE_NAME: &'static str = "CacheChanged";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match (&self.before, &self.after) {
            (_, None) => "deleted",
            (None, Some(_)) => "added",
            (Some(_), Some(_)) => "modified",
        };
        write!(f, "{verb} {}", self.key)
    }
}

/// Returns the future that sends `actor` the leadership changes and, on the leader, the changes of the watched
/// resources. On each start or restart, the actor spawns this future in its own context, on the cache's executor.
pub fn subscribe_actor<A>(
    actor: &ActorRef<A>,
    cache: &SharedCache,
    store: &Store,
    watches: Watches,
    filter: Option<WakeFilter>,
) -> impl Future<Output = ()> + use<A>
where
    A: Inspect
        + Handler<Tell<LeadershipChanged>>
        + Handler<Tell<Resync>>
        + Handler<Tell<Batch<ObjectChange>>>,
{
    let subscription = ActorSubscription {
        cache: cache.clone(),
        store: store.clone(),
        watches,
        filter,
        leadership: actor.recipient::<LeadershipChanged>(),
        resyncs: actor.recipient::<Resync>(),
        changes: actor.recipient::<Batch<ObjectChange>>(),
    };
    subscription.run()
}

struct ActorSubscription {
    cache: SharedCache,
    store: Store,
    watches: Watches,
    filter: Option<WakeFilter>,
    leadership: Recipient<LeadershipChanged>,
    resyncs: Recipient<Resync>,
    changes: Recipient<Batch<ObjectChange>>,
}

impl ActorSubscription {
    async fn run(self) {
        let sender = ActorName::new(SENDER).expect("the constant is a valid name");
        TraceContext::on_behalf_of(sender, self.watch_leadership()).await;
    }

    /// Returns when the store or the actor has stopped.
    async fn watch_leadership(&self) -> Option<()> {
        // The first message overrides any messages left in the mailbox from before the actor restarted.
        let mut epoch = None;
        loop {
            let message = move |ack| LeadershipChanged { epoch, _ack: ack };
            send(&self.leadership, TraceId::NONE, message).await?;
            let next_epoch = pin!(self.cache.next_leader_epoch(&self.store, epoch));
            if epoch.is_none() {
                epoch = next_epoch.await?;
                continue;
            }
            // Undelivered changes are dropped with the subscription. That is safe, because the next leader epoch starts
            // with a resync.
            let changes = pin!(self.forward_changes());
            epoch = match select(next_epoch, changes).await {
                Either::Left((next, _)) => next?,
                Either::Right(_) => return None,
            };
        }
    }

    /// Returns when the actor has stopped.
    async fn forward_changes(&self) -> Option<()> {
        let subscription = self.cache.subscribe_filtered(self.watches, self.filter.clone());
        loop {
            match subscription.next().await {
                ChangeBatch::Resync => {
                    let (cache, watches) = (self.cache.snapshot(), self.watches);
                    let message = move |ack| Resync { cache, watches, _ack: ack };
                    send(&self.resyncs, TraceId::NONE, message).await?;
                }
                ChangeBatch::Changes(changes) => {
                    let state_machine = self.store.shared_state();
                    let traced = |item: ObjectChange| Traced {
                        trace: state_machine.trace_of(item.revision),
                        item,
                    };
                    send_items(&self.changes, changes.into_iter().map(traced).collect()).await?;
                }
            }
        }
    }
}
