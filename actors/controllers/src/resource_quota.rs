//! ResourceQuota controller: triggers a recount of `status.used` whenever it may be stale.
//!
//! Every write updates its namespace's quotas in the same transaction (ResourceQuota admission in `kactor-api`). A
//! recount is only needed for a new or changed quota, and for changes without a write, such as a pod that is long past
//! its deletion grace period. The controller clears the status and the API refills it, because only the API can count
//! and commit atomically. See Kubernetes' pkg/controller/resourcequota.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Object, ObjectChange};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::json;

use crate::controller::{Controller, ReconcileContext};
use crate::plan::{Plan, PlanOperation};

/// kube-controller-manager's `--resource-quota-sync-period`.
const SYNC_PERIOD: Duration = Duration::from_secs(300);

pub struct ResourceQuotaController;

impl Controller for ResourceQuotaController {
    const NAME: &'static str = "resourcequota-controller";
    const WATCHES: Watches = Watches::Only(&[watches::RESOURCE_QUOTAS]);
    /// The time of the last recount.
    type KeyState = Option<Timestamp>;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match change.object() {
            Some(Object::ResourceQuota(it)) => vec![it.meta.key.clone()],
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, last_recount: &mut Option<Timestamp>) -> Plan {
        let mut plan = Plan::new();
        let Some(quota) = ctx.cache.resource_quotas().get(ctx.key) else {
            return plan;
        };
        // `bounds` is `spec.hard`.
        if quota.meta.is_terminating() || quota.bounds.is_empty() {
            return plan;
        }
        let due = last_recount.map(|it| it.plus(SYNC_PERIOD)).filter(|it| *it > ctx.now);
        if let Some(due) = due.filter(|_| quota.is_status_current()) {
            plan.requeue_at(due);
            return plan;
        }
        *last_recount = Some(ctx.now);
        // No revision precondition, because in a busy namespace the quota changes with every pod.
        let metadata = json!({"uid": quota.meta.uid.as_str(), "resourceVersion": null});
        let patch = json!({"metadata": metadata, "status": null});
        plan.add(ctx.key.clone(), PlanOperation::Patch { subresource: Some("status"), patch });
        plan.requeue_at(ctx.now.plus(SYNC_PERIOD));
        plan
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture;

    use super::*;
    use crate::plan::Observations;

    #[test]
    fn recounts_stale_quota_and_every_five_minutes() {
        const RECOUNT: &str = "status quota/q {\"status\":null}\nrequeue at 600s\n";
        let counted = r#".status={"hard":{"pods":"2"},"used":{"pods":"1"}}"#;
        for (status, last, expected) in [
            ("", None, RECOUNT),
            ("", Some(299), RECOUNT),
            (r#".status={"hard":{"pods":"3"},"used":{"pods":"1"}}"#, Some(299), RECOUNT),
            (r#".status={"hard":{"pods":"2"}}"#, Some(299), RECOUNT),
            (counted, Some(299), "requeue at 599s\n"),
            (counted, Some(0), RECOUNT),
            (counted, None, RECOUNT),
        ] {
            let cluster = format!("quota/q .spec.hard={{\"pods\":\"2\"}} {status} <- subject");
            let fixture = fixture::parse(&cluster);
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &Observations::default(),
                now: Timestamp::from_seconds(300),
            };
            let mut state = last.map(Timestamp::from_seconds);
            let plan = ResourceQuotaController.reconcile(&ctx, &mut state);
            assert_eq!(plan.to_string(), expected, "{cluster} {last:?}");
        }
    }
}
