//! A CronJob runs each scheduled time once, and with the `Forbid` policy never has two active Jobs, across leader
//! changes.
//!
//! Only Jobs with the scheduled-timestamp annotation are checked, not those created manually from a CronJob. A Job is
//! active until it is Complete, Failed or deleted.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::references::controller_of;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::{new_changes, trim_history};
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{EventRef, Oracle, Violation};

const SCHEDULED_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

#[derive(Default)]
pub struct CronJobsOracle {
    last_revision: Revision,
    /// The UIDs of CronJobs with the `Forbid` policy.
    non_concurrent_cron_jobs: BTreeSet<String>,
    /// The active Jobs, with their CronJobs' UIDs.
    active_jobs: BTreeMap<Key, (String, EventRef)>,
    /// The Job created for each CronJob and scheduled time.
    created: BTreeMap<(String, String), (String, EventRef)>,
}

impl Oracle for CronJobsOracle {
    fn name(&self) -> &'static str {
        "cron-times-run-once"
    }

    fn invariant(&self) -> &'static str {
        "A CronJob never runs a scheduled time twice, and has at most one active Job if its policy is Forbid."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("batch", "cronjobs") {
                self.on_cron_job_changed(change);
            } else if change.is_resource("batch", "jobs") {
                self.on_job_changed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl CronJobsOracle {
    fn on_cron_job_changed(&mut self, change: &ObservedChange) {
        self.non_concurrent_cron_jobs.remove(meta::uid(change.before()));
        if json::text(change.after(), "spec.concurrencyPolicy") == "Forbid" {
            self.non_concurrent_cron_jobs.insert(meta::uid(change.after()).to_owned());
        }
    }

    fn on_job_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (key, job) = (change.key(), change.after());
        if job.is_null() || is_finished(job) {
            self.active_jobs.remove(key);
            return Ok(());
        }
        let cron_job = controller_of(job).filter(|it| it.kind == "CronJob");
        let time = meta::annotation(job, SCHEDULED_ANNOTATION);
        let (Some(cron_job), Some(time), true) = (cron_job, time, change.before().is_null()) else {
            return Ok(());
        };
        let (uid, name) = (cron_job.uid.to_owned(), key.name().to_owned());
        if let Some((earlier_job, event_ref)) = self.created.get(&(uid.clone(), time.to_owned())) {
            let message =
                format!("{} ran {time} twice, as {earlier_job} and as {name}", cron_job.name);
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, format!("{earlier_job} was created"))
                .with_event(observed));
        }
        let other = self.active_jobs.iter().find(|it| it.1.0 == uid);
        if let Some((other, (_, event_ref))) =
            other.filter(|_| self.non_concurrent_cron_jobs.contains(&uid))
        {
            let message =
                format!("{} started {name} while {} is still active", cron_job.name, other.name());
            let evidence = format!("{} was created", other.name());
            return Err(Violation::new(self, message)
                .with_earlier(event_ref, evidence)
                .with_event(observed));
        }
        self.created.insert((uid.clone(), time.to_owned()), (name, EventRef::of(observed)));
        trim_history(&mut self.created);
        self.active_jobs.insert(key.clone(), (uid, EventRef::of(observed)));
        Ok(())
    }
}

fn is_finished(job: &Value) -> bool {
    let mut conditions = json::list(job, "status.conditions").iter();
    conditions.any(|it| {
        matches!(json::text(it, "type"), "Complete" | "Failed")
            && json::text(it, "status") == "True"
    })
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn put(
        harness: &mut OracleHarness<CronJobsOracle>,
        name: &str,
        time: &str,
        status: Value,
    ) -> Result<(), Violation> {
        let owner = json!([{"kind": "CronJob", "name": "tick", "uid": "tick", "controller": true}]);
        let metadata =
            json!({"ownerReferences": owner, "annotations": {SCHEDULED_ANNOTATION: time}});
        harness
            .put(&format!("/batch/jobs/d/{name}"), json!({"metadata": metadata, "status": status}))
    }

    /// Creates a CronJob with this policy and one active Job.
    fn harness(policy: &str) -> OracleHarness<CronJobsOracle> {
        let mut harness = OracleHarness::new(CronJobsOracle::default());
        let spec = json!({"concurrencyPolicy": policy});
        harness.put("/batch/cronjobs/d/tick", json!({"spec": spec})).unwrap();
        put(&mut harness, "tick-1", "00:01", json!({})).unwrap();
        put(&mut harness, "tick-1", "00:01", json!({"active": 1})).unwrap();
        harness
    }

    #[test]
    fn passes_for_sequential_jobs_and_allowed_concurrency() {
        let complete = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        let mut finished_first = harness("Forbid");
        put(&mut finished_first, "tick-1", "00:01", complete).unwrap();
        put(&mut finished_first, "tick-2", "00:02", json!({})).unwrap();
        let mut removed_first = harness("Forbid");
        removed_first.delete("/batch/jobs/d/tick-1").unwrap();
        put(&mut removed_first, "tick-2", "00:02", json!({})).unwrap();
        put(&mut harness("Allow"), "tick-2", "00:02", json!({})).unwrap();
    }

    #[test]
    fn detects_forbidden_concurrency_and_duplicate_run() {
        let violation = put(&mut harness("Forbid"), "tick-2", "00:02", json!({})).unwrap_err();
        assert_eq!(violation.message, "tick started tick-2 while tick-1 is still active");
        let violation = put(&mut harness("Allow"), "duplicate", "00:01", json!({})).unwrap_err();
        assert_eq!(violation.message, "tick ran 00:01 twice, as tick-1 and as duplicate");
    }
}
