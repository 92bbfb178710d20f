//! Collects what the node itself fails to do for its pods, for the Node's conditions and so for `kactor status`.
//!
//! The pod actors write to it, and the agent reads it at each heartbeat. It holds nothing for a healthy pod.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_drivers::status::{ContainerState, SandboxStatus};
use kactor_interfaces::{ProtectionGap, ProtectionGapKind};
use kactor_pod::failure::{PodStep, start_errors};
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::ObservedPod;
use parking_lot::{Mutex, MutexGuard};

/// A step is a problem once it has failed again this long after its first failure.
const REPORT_AFTER: Duration = Duration::from_secs(20);
/// A message names this many pods and counts the rest, so that it rarely changes.
const PODS_LISTED_MAX: usize = 2;
const ERROR_CHARS_MAX: usize = 400;
/// The part of a container's warning by which the runtime says that it runs without the default profile.
const APPARMOR_WARNING: &str = "without an AppArmor profile";

#[derive(Debug, Default)]
pub struct PodProblems(Mutex<BTreeMap<String, PodRecord>>);

#[derive(Debug, Default)]
struct PodRecord {
    /// `NAMESPACE/NAME`
    name: String,
    failures: BTreeMap<PodStep, StepFailure>,
    apparmor_warning: Option<String>,
}

#[derive(Debug)]
struct StepFailure {
    first: Duration,
    last: Duration,
    error: String,
}

impl PodProblems {
    fn pods(&self) -> MutexGuard<'_, BTreeMap<String, PodRecord>> {
        self.0.lock()
    }

    /// Changes the pod's record, creating it only if `is_needed`, and drops it once it is empty.
    fn update(&self, pod: &Pod, is_needed: bool, change: impl FnOnce(&mut PodRecord)) {
        let (mut pods, meta) = (self.pods(), &pod.metadata);
        if !is_needed && !pods.contains_key(&meta.uid) {
            return;
        }
        let record = pods.entry(meta.uid.clone()).or_insert_with(|| PodRecord {
            name: format!("{}/{}", meta.namespace, meta.name),
            ..PodRecord::default()
        });
        change(record);
        if record.failures.is_empty() && record.apparmor_warning.is_none() {
            pods.remove(&meta.uid);
        }
    }

    /// Records an attempt at a step. `error` is `None` unless the node caused it to fail.
    pub(crate) fn record(&self, pod: &Pod, step: PodStep, error: Option<&str>, now: Duration) {
        self.update(pod, error.is_some(), |record| match error {
            Some(error) => {
                let first = record.failures.get(&step).map_or(now, |it| it.first);
                record
                    .failures
                    .insert(step, StepFailure { first, last: now, error: truncate(error) });
            }
            None => drop(record.failures.remove(&step)),
        });
    }

    /// Records what the runtime's status shows, and forgets the steps that the pod no longer waits for.
    pub(crate) fn observe(
        &self,
        pod: &Pod,
        observed: &ObservedPod,
        sandbox: Option<&SandboxStatus>,
        now: Duration,
    ) {
        for (container, error) in start_errors(pod, observed) {
            self.record(pod, PodStep::Run(container.clone()), Some(error), now);
        }
        let containers = sandbox.into_iter().flat_map(|it| &it.containers);
        let running = containers.filter(|it| matches!(it.state, ContainerState::Running { .. }));
        let warning = running.flat_map(|it| &it.warnings).find(|it| it.contains(APPARMOR_WARNING));
        self.update(pod, warning.is_some(), |record| {
            record.failures.retain(|step, _| step.is_pending(pod, observed));
            record.apparmor_warning = warning.map(|it| truncate(it));
        });
    }

    pub(crate) fn retain_pods(&self, has_pod: impl Fn(&str) -> bool) {
        self.pods().retain(|uid, _| has_pod(uid));
    }

    /// Describes the pods that the node keeps failing to start or stop.
    pub(crate) fn lasting_failures(&self) -> Option<String> {
        self.describe(|record| {
            let is_lasting = |it: &&StepFailure| it.last.saturating_sub(it.first) >= REPORT_AFTER;
            record.failures.values().find(is_lasting).map(|it| &it.error)
        })
    }

    pub(crate) fn protection_gap(&self) -> Option<ProtectionGap> {
        let pods = self.describe(|record| record.apparmor_warning.as_ref())?;
        let message = format!("{pods}; repair AppArmor on the host, then recreate the pods");
        Some(ProtectionGap { kind: ProtectionGapKind::AppArmorNotApplied, message })
    }

    fn describe(&self, error_of: impl Fn(&PodRecord) -> Option<&String>) -> Option<String> {
        let pods = self.pods();
        let mut errors: Vec<_> =
            pods.values().filter_map(|it| Some((&it.name, error_of(it)?))).collect();
        errors.sort();
        let listed = errors.iter().take(PODS_LISTED_MAX);
        let mut parts: Vec<_> =
            listed.map(|(name, error)| format!("pod {name}: {error}")).collect();
        if errors.len() > PODS_LISTED_MAX {
            parts.push(format!("and {} more", errors.len() - PODS_LISTED_MAX));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

fn truncate(error: &str) -> String {
    error.chars().take(ERROR_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxId, SandboxSpec};
    use kactor_drivers::status::{ContainerStatus, SandboxState};
    use kactor_protocol::Timestamp;

    use super::*;

    fn pod(name: &str) -> Pod {
        let text = r#"{"metadata":{"namespace":"d","name":"N","uid":"N"},"spec":{"containers":[{"name":"a"}]}}"#;
        kactor_pod::spec::parse(text.replace('N', name).as_bytes()).unwrap()
    }

    #[test]
    fn reports_a_step_that_keeps_failing() {
        let (pull, create) = (PodStep::Pull("a".to_owned()), PodStep::Create("a".to_owned()));
        for (attempts, expected) in [
            (vec![(&create, false, 0), (&create, false, 19)], false),
            (vec![(&create, false, 0), (&create, false, 20)], true),
            (vec![(&create, false, 0), (&pull, true, 20), (&create, false, 20)], true),
            (vec![(&create, false, 0), (&create, true, 10), (&create, false, 20)], false),
            (vec![(&create, false, 0), (&create, false, 20), (&create, true, 30)], false),
        ] {
            let problems = PodProblems::default();
            for (step, is_ok, seconds) in &attempts {
                let error = (!is_ok).then_some("broken");
                problems.record(&pod("p"), (*step).clone(), error, Duration::from_secs(*seconds));
            }
            let expected = expected.then(|| "pod d/p: broken".to_owned());
            assert_eq!(problems.lasting_failures(), expected, "{attempts:?}");
        }
    }

    #[test]
    fn lists_few_pods_and_forgets_those_that_no_longer_wait() {
        let problems = PodProblems::default();
        for name in ["p", "q", "r"] {
            for now in [Duration::ZERO, REPORT_AFTER] {
                problems.record(&pod(name), PodStep::Create("a".to_owned()), Some("e"), now);
            }
        }
        problems.observe(&pod("p"), &ObservedPod::default(), None, REPORT_AFTER);
        assert_eq!(problems.lasting_failures().unwrap(), "pod d/p: e; pod d/q: e; and 1 more");
        let mut deleted = pod("p");
        deleted.metadata.deletion_timestamp = Some("2027-01-15T08:00:00Z".to_owned());
        problems.observe(&deleted, &ObservedPod::default(), None, REPORT_AFTER);
        problems.retain_pods(|uid| uid != "q");
        assert_eq!(problems.lasting_failures().unwrap(), "pod d/r: e");
    }

    #[test]
    fn reports_running_container_without_apparmor() {
        let id =
            ContainerId { sandbox: SandboxId("p".to_owned()), name: "a".to_owned(), attempt: 0 };
        let container = ContainerStatus {
            spec: ContainerSpec::new(id, "i", "/l"),
            runtime_id: String::new(),
            image_id: String::new(),
            created: Timestamp(1),
            state: ContainerState::Running { started: Timestamp(1), pid: 2 },
            warnings: vec!["the container runs without an AppArmor profile: e".to_owned()],
            user: None,
        };
        let sandbox = SandboxStatus {
            spec: SandboxSpec::new("p", "d", "p"),
            state: SandboxState::Ready,
            created: Timestamp(1),
            netns: None,
            addresses: vec![],
            containers: vec![container],
        };
        let problems = PodProblems::default();
        problems.observe(&pod("p"), &ObservedPod::default(), Some(&sandbox), Duration::ZERO);
        assert!(problems.protection_gap().unwrap().message.starts_with("pod d/p: the container"));
        problems.observe(&pod("p"), &ObservedPod::default(), None, Duration::ZERO);
        assert!(problems.pods().is_empty());
    }

    #[test]
    fn reports_a_running_pod_until_it_is_attached_again() {
        let (problems, pod) = (PodProblems::default(), pod("p"));
        for now in [Duration::ZERO, REPORT_AFTER] {
            problems.observe(&pod, &ObservedPod::default(), None, now);
            problems.record(&pod, PodStep::Reattach, Some("e"), now);
        }
        assert_eq!(problems.lasting_failures().unwrap(), "pod d/p: e");
        problems.record(&pod, PodStep::Reattach, None, REPORT_AFTER);
        assert!(problems.pods().is_empty());
    }
}
