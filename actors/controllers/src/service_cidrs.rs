//! ServiceCIDR controller: marks a range as ready, and delays its deletion while a Service depends on it.
//!
//! Follows Kubernetes' pkg/controller/servicecidrs.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Condition, ObjectChange, ServiceCidr};
use kactor_model::well_known::IP_ADDRESS_MANAGED_BY_LABEL;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;
use crate::{conditions, finalizers};

const GROUP: &str = "networking.k8s.io";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
const READY: &str = "Ready";
const MANAGED_BY: (&str, &str) = (IP_ADDRESS_MANAGED_BY_LABEL, "ipallocator.k8s.io");
/// Time for every control host to observe the deletion and stop allocating from the range.
const DELETION_GRACE: Duration = Duration::from_secs(10);
const IN_USE: &str = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";

pub struct ServiceCidrController;

impl Controller for ServiceCidrController {
    const NAME: &'static str = "service-cidrs-controller";
    const WATCHES: Watches = Watches::Only(&[watches::SERVICE_CIDRS, watches::IP_ADDRESSES]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let key = &change.key;
        if key.group() != GROUP || !matches!(key.resource(), "servicecidrs" | "ipaddresses") {
            return Vec::new();
        }
        let ranges = cache.service_cidrs().iter().map(|it| &it.meta);
        ranges.filter(|it| it.key == *key || it.is_terminating()).map(|it| it.key.clone()).collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(range) = ctx.cache.service_cidrs().get(ctx.key) else {
            return plan;
        };
        match (range.meta.deleting, range.meta.has_finalizer(FINALIZER)) {
            (None, false) => finalizers::add(&mut plan, &range.meta, FINALIZER),
            (None, true) => {
                set_ready(&mut plan, range, ("True", "", "Kubernetes Service CIDR is ready"), ctx)
            }
            (Some(_), _) if is_needed(range, ctx.cache) => {
                set_ready(&mut plan, range, ("False", "Terminating", IN_USE), ctx);
            }
            (Some(deleted_at), true) if ctx.now < deleted_at.plus(DELETION_GRACE) => {
                plan.requeue_at(deleted_at.plus(DELETION_GRACE))
            }
            (Some(_), true) => finalizers::remove(&mut plan, &range.meta, FINALIZER),
            (Some(_), false) => {}
        }
        plan
    }
}

fn set_ready(
    plan: &mut Plan,
    range: &ServiceCidr,
    ready: (&str, &str, &str),
    ctx: &ReconcileContext<'_>,
) {
    if Condition::find(&range.conditions, READY).is_some_and(|it| it.status == ready.0) {
        return;
    }
    let mut new_conditions = range.conditions.clone();
    conditions::set(&mut new_conditions, READY, ready, ctx.now);
    plan.patch_status_if_unchanged(
        &range.meta,
        json!({"conditions": conditions::values(&new_conditions)}),
    );
}

/// Whether a Service has an address in this range that no other non-terminating range contains.
fn is_needed(range: &ServiceCidr, cache: &ClusterCache) -> bool {
    let remaining = || cache.service_cidrs().iter().filter(|it| !it.meta.is_terminating());
    cache
        .of_resource(GROUP, "ipaddresses")
        .filter(|it| it.labels.get(MANAGED_BY.0).is_some_and(|it| it == MANAGED_BY.1))
        .filter_map(|it| it.name().parse().ok())
        .any(|address| range.contains(address) && !remaining().any(|it| it.contains(address)))
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::plan;

    #[test]
    fn protects_range_while_in_use() {
        let address = |name: &str| {
            format!(r#"ip/{name} .metadata.labels={{"{}":"{}"}}"#, MANAGED_BY.0, MANAGED_BY.1)
        };
        let protected = format!("finalizer={FINALIZER}");
        let ready =
            format!(r#"{protected} .status.conditions=[{{"type":"Ready","status":"True"}}]"#);
        let deleted = format!("{ready} deleting=5");
        let wider = format!("{}\n{}", address("10.1.0.5"), r#"cidr/b .spec.cidrs=["10.0.0.0/8"]"#);
        for (attributes, others, now, expected) in [
            ("", String::new(), 9, FINALIZER),
            (protected.as_str(), String::new(), 9, r#""status":"True""#),
            (ready.as_str(), String::new(), 9, ""),
            (deleted.as_str(), address("10.1.0.5"), 99, r#""reason":"Terminating""#),
            (deleted.as_str(), address("10.2.0.5"), 9, "requeue at 15s"),
            (deleted.as_str(), address("10.2.0.5"), 15, r#""finalizers":[]"#),
            (deleted.as_str(), wider, 15, r#""finalizers":[]"#),
        ] {
            let cluster =
                format!("cidr/a .spec.cidrs=[\"10.1.0.0/24\"] {attributes} <- subject\n{others}");
            let planned = plan(&ServiceCidrController, &cluster, now).to_string();
            assert!(planned.contains(expected), "{cluster}\n{planned}");
            assert_eq!(planned.is_empty(), expected.is_empty(), "{cluster}\n{planned}");
        }
    }
}
