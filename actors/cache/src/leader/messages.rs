//! Watches this host's leadership and cache on behalf of one actor, and sends their changes to the actor as messages.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use kactor_protocol::{ActorName, LeaderEpoch, TraceId};
use kactor_runtime::prelude::{ActorMessage, ActorRef, Handler, Inspect, Recipient};
use kactor_runtime::{Tell, TraceContext, annotate};
use kactor_store::{LeadershipState, Store};

use super::batch::{AckOnDrop, Batch, BatchItem, Traced, send, send_items};
use crate::cluster_cache::{ClusterCache, ObjectChange};
use crate::reflector::{ChangeBatch, SharedCache, WakeFilter};
use crate::watches::Watches;

/// The name of the actor that updates the cache. Traces show it as the sender of these messages.
const SENDER: &str = "view";

/// What a change of leadership means for an actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleChange {
    /// The actor must discard all its pending work. `Resync` follows if the actor gets changes in this role.
    Started {
        /// `None` on a follower.
        epoch: Option<LeaderEpoch>,
        /// Whether the cluster may have been down since the last `Started`, so that timers must start again.
        follows_outage: bool,
    },
    /// The leader's lease has lapsed. The actor starts no work and keeps its state; changes keep arriving.
    Paused,
    /// The lease is back, in the same epoch.
    Resumed,
}

/// The control hosts on which an actor gets the cache's changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Leader,
    AllHosts,
}

/// This host gained or lost leadership, or its lease.
pub struct LeadershipChanged {
    change: RoleChange,
    _ack: AckOnDrop,
}

impl ActorMessage for LeadershipChanged {
    type Reply = ();
    const NAME: &'static str = "LeadershipChanged";
}

impl LeadershipChanged {
    /// Also records the change in the trace of the current message.
    pub fn into_change(self) -> RoleChange {
        match self.change {
            RoleChange::Started { epoch: Some(epoch), .. } => {
                annotate(format_args!("leader in epoch {}", epoch.0))
            }
            RoleChange::Started { epoch: None, .. } => annotate("not the leader"),
            RoleChange::Paused => annotate("the lease has lapsed"),
            RoleChange::Resumed => annotate("the lease is back"),
        }
        self.change
    }
}

/// The actor must process all objects, because its role has just started or it fell too far behind.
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

/// Returns the future that sends `actor` the leadership changes and the changes of the watched resources. On each
/// start or restart, the actor spawns this future in its own context, on the cache's executor.
pub fn subscribe_actor<A>(
    actor: &ActorRef<A>,
    cache: &SharedCache,
    store: &Store,
    watches: Watches,
    filter: Option<WakeFilter>,
    delivery: Delivery,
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
        delivery,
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
    delivery: Delivery,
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
        let (mut epoch, mut n_outages_before) = (None, None);
        loop {
            let n_outages = self.n_outages();
            let follows_outage = n_outages_before.replace(n_outages) != Some(n_outages);
            self.announce(RoleChange::Started { epoch, follows_outage }).await?;
            let role_end = pin!(async move {
                match epoch {
                    Some(epoch) => self.lead(epoch).await,
                    None => self.follow(n_outages).await,
                }
            });
            // Undelivered changes are dropped with the subscription. That is safe, because the next role starts with a
            // resync.
            let changes = pin!(async move {
                match (epoch, self.delivery) {
                    (None, Delivery::Leader) => std::future::pending().await,
                    _ => self.forward_changes().await,
                }
            });
            match select(role_end, changes).await {
                Either::Left((ended, _)) => ended?,
                Either::Right(_) => return None,
            }
            epoch = self.store.leadership().current().local_epoch;
            if epoch.is_some() {
                self.record_quorum();
                // A leader must see everything that was committed before its epoch.
                self.cache.wait_for_revision(self.store.revision()).await;
            }
        }
    }

    /// Completes when the epoch is over, or when it resumes after an outage.
    async fn lead(&self, epoch: LeaderEpoch) -> Option<()> {
        let (mut leadership, replica) = (self.store.leadership(), self.store.status().replica);
        let is_lapse = |it: LeadershipState| it.local_epoch.is_none() && it.leader == Some(replica);
        loop {
            while leadership.current().local_epoch == Some(epoch) {
                leadership.changed().await?;
            }
            if !is_lapse(leadership.current()) {
                return Some(());
            }
            let n_outages = self.n_outages();
            self.announce(RoleChange::Paused).await?;
            while is_lapse(leadership.current()) {
                leadership.changed().await?;
            }
            if leadership.current().local_epoch != Some(epoch) {
                return Some(());
            }
            self.record_quorum();
            if self.n_outages() != n_outages {
                return Some(());
            }
            self.announce(RoleChange::Resumed).await?;
        }
    }

    /// Completes when this host leads. For an actor that gets changes meanwhile, it also does when an outage ends.
    async fn follow(&self, n_outages: u64) -> Option<()> {
        let (mut leadership, mut outages) = (self.store.leadership(), self.cache.outages());
        let elected = pin!(async move {
            while leadership.current().local_epoch.is_none() {
                leadership.changed().await?;
            }
            Some(())
        });
        if self.delivery == Delivery::Leader {
            return elected.await;
        }
        let outage_end =
            pin!(
                async move { outages.wait_for(|it| it.n_ended != n_outages).await.ok().map(drop) }
            );
        select(elected, outage_end).await.factor_first().0
    }

    fn n_outages(&self) -> u64 {
        self.cache.outages().borrow().n_ended
    }

    /// A leader with a lease has a quorum, and may know so before the host's regular check does.
    fn record_quorum(&self) {
        self.cache.record_quorum(self.store.env().monotonic());
    }

    async fn announce(&self, change: RoleChange) -> Option<()> {
        let message = move |ack| LeadershipChanged { change, _ack: ack };
        send(&self.leadership, TraceId::NONE, message).await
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
