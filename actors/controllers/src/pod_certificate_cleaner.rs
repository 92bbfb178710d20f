//! Deletes PodCertificateRequests 15 minutes after their creation, whatever their state. By then the node has the
//! certificate, or it creates a new request.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;

const AGE_MAX: Duration = Duration::from_secs(15 * 60);

pub struct PodCertificateCleaner;

impl Controller for PodCertificateCleaner {
    const NAME: &'static str = "podcertificaterequestcleaner";
    const WATCHES: Watches = Watches::Only(&[watches::POD_CERTIFICATE_REQUESTS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        let keys = change.after.iter().map(|it| &it.meta().key);
        keys.filter(|it| Self::WATCHES.includes(it)).cloned().collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        if let Some(request) = ctx.cache.meta(ctx.key).filter(|it| !it.is_terminating()) {
            let delete_at = request.created.plus(AGE_MAX);
            if ctx.now < delete_at {
                plan.requeue_at(delete_at);
            } else {
                plan.delete(request);
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn deletes_request_after_fifteen_minutes() {
        let plan = |now| {
            testing::plan(&PodCertificateCleaner, "pcr/a created=100 <- subject", now).to_string()
        };
        assert_eq!(plan(999), "requeue at 1000s\n");
        assert_eq!(plan(1000), "delete pcr/a\n");
    }
}
