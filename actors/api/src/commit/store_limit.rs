//! The limit on the size of the store, which every control host keeps in memory.
//!
//! The limit counts the keys and bodies of the current objects. Unlike etcd's quota, it has no alarm to disarm: writes
//! are accepted again as soon as there is space. A full cluster keeps its workloads running and allows deletions. Each
//! host checks its own state before it proposes, so concurrent writes can exceed the limit by their own size.

use kactor_objects::status::{Status, StatusReason};
use kactor_protocol::store::Write;

use super::WritePlan;
use crate::api::Api;
use crate::field_masks::DELETION_TIMESTAMP_FIELD;
use crate::request::{Operation, Request, USER_API_SERVER, User};

/// The store may exceed its limit by a reserve of `limit / RESERVE_DIVISOR` for essential writes.
const RESERVE_DIVISOR: u64 = 10;

/// How full the store may be after a write that adds bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SizeAllowance {
    UpToLimit,
    /// Up to the limit plus the reserve. This is for writes that Kubernetes operators and workloads need to keep
    /// running, or to finish a deletion.
    UpToReserve,
    /// No limit. This is for deletions, and for the writes that the cluster needs to start up and to process deletions.
    Unlimited,
}

impl Api {
    pub(super) fn check_store_limit(
        &self,
        request: &Request,
        plan: &WritePlan,
    ) -> Result<(), Status> {
        let Some(limit) = self.store_bytes_max() else { return Ok(()) };
        let (bytes_before, bytes_after) = self.store_bytes(plan);
        if bytes_after <= limit || bytes_after <= bytes_before {
            return Ok(());
        }
        match size_allowance(request, self.targets_terminating_object(plan)) {
            SizeAllowance::Unlimited => Ok(()),
            SizeAllowance::UpToReserve if bytes_after - limit <= limit / RESERVE_DIVISOR => Ok(()),
            SizeAllowance::UpToReserve | SizeAllowance::UpToLimit => {
                Err(store_full_status(bytes_before, limit))
            }
        }
    }

    /// Returns the size of the store before and after the plan.
    fn store_bytes(&self, plan: &WritePlan) -> (u64, u64) {
        let state = self.store().shared_state().read();
        let (mut added, mut removed) = (0, 0);
        for write in &plan.writes {
            let key = match write {
                Write::Put { key, value, .. } => {
                    added += key.as_str().len() + value.body.len();
                    key
                }
                Write::Delete { key, .. } => key,
                Write::Touch { .. } | Write::Add { .. } => continue,
            };
            removed += state.get(key).map_or(0, |it| key.as_str().len() + it.value.body.len());
        }
        let used = state.live_bytes();
        (used, (used + added as u64).saturating_sub(removed as u64))
    }

    fn targets_terminating_object(&self, plan: &WritePlan) -> bool {
        let Some(Write::Put { key, .. }) = plan.writes.first() else { return false };
        let body = self.store().get(key).and_then(|it| self.decrypt_stored(&it));
        let object = body.and_then(|it| DELETION_TIMESTAMP_FIELD.read(&it).ok());
        object.is_some_and(|it| kactor_objects::meta::is_terminating(&it))
    }
}

fn size_allowance(request: &Request, is_terminating: bool) -> SizeAllowance {
    let (user, target) = (&request.caller.user, &request.resource);
    let (resource, subresource) = (target.resource.as_str(), target.subresource.as_deref());
    let is_deletion = matches!(request.operation, Operation::Delete | Operation::DeleteCollection)
        || subresource == Some("eviction");
    let is_new = request.operation == Operation::Create && subresource.is_none();
    let registers_node =
        user.node_name().is_some() && matches!(resource, "nodes" | "leases" | "csinodes");
    if is_deletion
        || user.name == USER_API_SERVER
        || registers_node
        || (is_system_user(user) && !is_new)
    {
        return SizeAllowance::Unlimited;
    }
    let is_essential = matches!(subresource, Some("status" | "scale" | "finalize"))
        || (resource == "leases" && !is_new)
        || (is_system_user(user) && matches!(resource, "events" | "bindings"));
    if is_terminating || is_essential {
        SizeAllowance::UpToReserve
    } else {
        SizeAllowance::UpToLimit
    }
}

/// Whether the user is a node, the scheduler or a controller.
fn is_system_user(user: &User) -> bool {
    user.node_name().is_some()
        || user.name == "system:kube-scheduler"
        || user.name.starts_with("system:serviceaccount:kube-system:")
}

fn store_full_status(used: u64, limit: u64) -> Status {
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let message = format!(
        "the cluster's store is full: objects take {:.1} MiB, and this write would exceed the limit of {:.1} MiB; delete objects that are no longer needed, or restart each control host with a larger --store-size-limit",
        mib(used),
        mib(limit),
    );
    Status { code: 507, ..Status::new(StatusReason::Unknown, message) }
}
