//! Divides the proxy's shared resources between tenants and clients. A tenant is a namespace.
//!
//! Neither structure holds anything for a tenant or a client that is not using the resource.

pub(crate) use self::queue::{FairQueue, QueueTurn};
pub(crate) use self::slots::{Slot, SlotPool};

mod queue;
mod slots;

/// Returns the namespace in a route's source, such as `ingress default/web`.
pub(crate) fn tenant_of(source: &str) -> &str {
    let name = source.split_once(' ').map_or(source, |it| it.1);
    name.split_once('/').map_or(name, |it| it.0)
}
