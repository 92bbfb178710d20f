//! An Indexed Job counts each index once: only after a pod for it succeeded, permanently, and never beyond
//! `completions`.
//!
//! Every status write is checked. Non-indexed Jobs may count more successes than requested, as upstream's do, because a
//! terminating pod may still succeed alongside its replacement.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::references::controller_of;
use kactor_protocol::ids::Revision;

use super::new_changes;
use crate::events::{ObservedChange, ObservedEvent};
use crate::oracle::{Oracle, Violation};

const INDEX_ANNOTATION: &str = "batch.kubernetes.io/job-completion-index";

#[derive(Default)]
pub struct JobIndexesOracle {
    last_revision: Revision,
    /// The indexes with a succeeded pod, by Job UID.
    succeeded: BTreeMap<String, BTreeSet<i64>>,
}

impl Oracle for JobIndexesOracle {
    fn name(&self) -> &'static str {
        "job-indexes-counted-once"
    }

    fn invariant(&self) -> &'static str {
        "An Indexed Job counts each succeeded index once and permanently, and never more than its completions."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        let mut last_revision = self.last_revision;
        for change in new_changes(&mut last_revision, observed) {
            if change.is_resource("", "pods") {
                self.on_pod_changed(change.after());
            } else if change.is_resource("batch", "jobs") {
                self.on_job_changed(change, observed)?;
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl JobIndexesOracle {
    fn on_pod_changed(&mut self, pod: &Value) {
        if json::text(pod, "status.phase") != "Succeeded" {
            return;
        }
        let index = pod["metadata"]["annotations"][INDEX_ANNOTATION].as_str();
        let index = index.and_then(|it| it.parse::<i64>().ok());
        let job = controller_of(pod).filter(|it| it.kind == "Job");
        if let (Some(index), Some(job)) = (index, job) {
            self.succeeded.entry(job.uid.to_owned()).or_default().insert(index);
        }
    }

    fn on_job_changed(
        &mut self,
        change: &ObservedChange,
        observed: &ObservedEvent,
    ) -> Result<(), Violation> {
        let (before, job) = (change.before(), change.after());
        if job.is_null() {
            self.succeeded.remove(json::text(before, "metadata.uid"));
            return Ok(());
        }
        let is_indexed = json::text(job, "spec.completionMode") == "Indexed";
        if !is_indexed || json::get(before, "status") == json::get(job, "status") {
            return Ok(());
        }
        match self.find_violation(before, job) {
            Some(problem) => {
                let message = format!("{} {problem}", change.key().name());
                Err(Violation::new(self, message).with_event(observed))
            }
            None => Ok(()),
        }
    }

    /// Checks the counts in a Job's new status.
    fn find_violation(&self, before: &Value, job: &Value) -> Option<String> {
        let completions = json::integer(job, "spec.completions").unwrap_or(0);
        let count = json::integer(job, "status.succeeded").unwrap_or(0);
        if count > completions {
            return Some(format!("counts {count} successes, but completions is {completions}"));
        }
        let list = json::text(job, "status.completedIndexes");
        let Some(counted) = parse_indexes(list) else {
            return Some(format!("lists an index twice: {list}"));
        };
        if i64::try_from(counted.len()) != Ok(count) {
            return Some(format!("counts {count} successes, but completedIndexes is {list:?}"));
        }
        let previous =
            parse_indexes(json::text(before, "status.completedIndexes")).unwrap_or_default();
        if let Some(lost) = previous.difference(&counted).find(|it| **it < completions) {
            return Some(format!("no longer counts index {lost}"));
        }
        let succeeded = self.succeeded.get(json::text(job, "metadata.uid"));
        let has_succeeded = |it: &i64| succeeded.is_some_and(|all| all.contains(it));
        let premature = counted.difference(&previous).find(|it| !has_succeeded(it))?;
        Some(format!("counts index {premature}, but no pod with that index has succeeded"))
    }
}

/// Parses a list such as `0,2-4`. Returns `None` if it is invalid or has duplicates.
fn parse_indexes(list: &str) -> Option<BTreeSet<i64>> {
    let mut indexes = BTreeSet::new();
    for part in list.split(',').filter(|it| !it.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (first.parse::<i64>().ok()?, last.parse::<i64>().ok()?);
        for index in first..=last {
            if !indexes.insert(index) {
                return None;
            }
        }
    }
    Some(indexes)
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    fn put_job_status(
        harness: &mut OracleHarness<JobIndexesOracle>,
        n: i64,
        indexes: &str,
    ) -> Result<(), Violation> {
        let body = json!({
            "spec": {"completions": 4, "completionMode": "Indexed"},
            "status": {"succeeded": n, "completedIndexes": indexes},
        });
        harness.put("/batch/jobs/d/job", body)
    }

    /// Creates a Job with four completions whose pods 0 to 2 have succeeded, and that has counted 0 and 1.
    fn harness() -> OracleHarness<JobIndexesOracle> {
        let mut harness = OracleHarness::new(JobIndexesOracle::default());
        let owner = json!([{"kind": "Job", "name": "job", "uid": "job", "controller": true}]);
        for index in 0..3 {
            let annotations = json!({INDEX_ANNOTATION: index.to_string()});
            let body = json!({
                "metadata": {"ownerReferences": owner, "annotations": annotations},
                "status": {"phase": "Succeeded"},
            });
            harness.put(&format!("//pods/d/job-{index}"), body).unwrap();
        }
        put_job_status(&mut harness, 2, "0,1").unwrap();
        harness
    }

    #[test]
    fn passes_when_succeeded_indexes_are_counted() {
        let mut harness = harness();
        put_job_status(&mut harness, 3, "0-2").unwrap();
        harness.delete("//pods/d/job-0").unwrap();
        put_job_status(&mut harness, 3, "0-2").unwrap();
    }

    #[test]
    fn detects_each_wrong_count() {
        for (n, indexes, expected) in [
            (5, "0-2", "job counts 5 successes, but completions is 4"),
            (3, "0,1", "job counts 3 successes, but completedIndexes is \"0,1\""),
            (3, "0-2,1", "job lists an index twice: 0-2,1"),
            (2, "0,2", "job no longer counts index 1"),
            (3, "0,1,3", "job counts index 3, but no pod with that index has succeeded"),
        ] {
            assert_eq!(put_job_status(&mut harness(), n, indexes).unwrap_err().message, expected);
        }
    }
}
