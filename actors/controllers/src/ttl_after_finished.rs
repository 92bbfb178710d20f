//! TTL-after-finished controller: deletes Jobs `ttlSecondsAfterFinished` after they finish.

use std::time::Duration;

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Job, Object, ObjectChange};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::{Plan, PropagationPolicy};

pub struct TtlAfterFinishedController;

impl Controller for TtlAfterFinishedController {
    const NAME: &'static str = "ttl-after-finished-controller";
    const WATCHES: Watches = Watches::Only(&[watches::JOBS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, _: &ClusterCache) -> Vec<Key> {
        match &change.after {
            Some(Object::Job(job)) if expires_at(job).is_some() => vec![job.meta.key.clone()],
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(job) = ctx.cache.jobs().get(ctx.key) else {
            return plan;
        };
        match expires_at(job) {
            Some(expiry) if ctx.now < expiry => plan.requeue_at(expiry),
            Some(_) => {
                // Require the observed revision, because the TTL may have just been extended.
                plan.delete_if_unchanged(&job.meta, Some(PropagationPolicy::Foreground));
            }
            None => {}
        }
        plan
    }
}

/// When to delete the Job, if it has finished and is not already terminating.
fn expires_at(job: &Job) -> Option<Timestamp> {
    let ttl = u64::try_from(job.ttl_seconds_after_finished?).unwrap_or(0);
    let finished = job.finished().filter(|_| !job.meta.is_terminating())?;
    Some(finished.last_transition?.plus(Duration::from_secs(ttl)))
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::testing;

    #[test]
    fn deletes_job_after_ttl() {
        let plan = |job: &str, now| {
            testing::plan(&TtlAfterFinishedController, &format!("{job} <- subject"), now)
                .to_string()
        };
        expect![[r#"
            requeue at 150s
        "#]]
        .assert_eq(&plan("job/a ttl=50 condition=Complete@100", 149));
        expect![[r#"
            delete job/a Foreground
        "#]]
        .assert_eq(&plan("job/a ttl=50 condition=Failed@100", 150));
        assert_eq!(plan("job/a ttl=0 condition=Complete@100 deleting=101 finalizer=x", 200), "");
        assert_eq!(
            plan("job/a condition=Complete@100", 1_000_000),
            "",
            "a Job without a TTL is kept"
        );
        assert_eq!(
            plan("job/a ttl=0 condition=SuccessCriteriaMet@100", 200),
            "",
            "the Job has not finished"
        );
    }
}
