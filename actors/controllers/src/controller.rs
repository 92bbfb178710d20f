//! The `Controller` trait: a name, the watched resources, a mapping from changes to keys, and a pure reconcile
//! function. That function returns a `Plan`, which lists the API requests to send.

use std::fmt::Debug;

use kactor_cache::watches::Watches;
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use crate::plan::{Observations, Plan};

/// The inputs of one reconcile.
pub struct ReconcileContext<'a> {
    /// Includes all writes from this key's previous plans.
    pub cache: &'a ClusterCache,
    pub key: &'a Key,
    pub observations: &'a Observations,
    pub now: Timestamp,
}

/// A level-triggered controller: lost, repeated or reordered changes must not affect its plans.
pub trait Controller: Send + Sync + 'static {
    /// Also the name of its service account in kube-system, and thus of its RBAC role.
    const NAME: &'static str;

    /// The source component of its Events. For some controllers, Kubernetes uses a different name here.
    const REPORTER: &'static str = Self::NAME;

    /// The resources whose changes the controller receives. They must include every resource for which `affected_keys`
    /// can return a key. They must also include the resources of those keys, so that a key's state is dropped when its
    /// object is deleted.
    const WATCHES: Watches;

    /// Whether the state holds times at which something was first seen. Followers then keep it too, with `observe`,
    /// so that the timers run on under a new leader. Only a restart or an outage of the control plane resets them.
    const HAS_TIMERS: bool = false;

    /// In-memory state per key, which may be lost at any time.
    type KeyState: Default + Debug + Send + 'static;

    /// Returns the keys to reconcile after a change, considering both the old and the new state.
    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key>;

    /// Plans the next actions for the key. Must depend only on its arguments.
    fn reconcile(&self, ctx: &ReconcileContext<'_>, state: &mut Self::KeyState) -> Plan;

    /// With `HAS_TIMERS`, a follower calls this in place of `reconcile`, after changes only. No plan is sent, so the
    /// state must not record one.
    fn observe(&self, ctx: &ReconcileContext<'_>, state: &mut Self::KeyState) {
        self.reconcile(ctx, state);
    }
}

/// The `KeyState` of stateless controllers.
pub type NoState = ();
