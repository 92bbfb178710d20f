//! Counts container terminations, for the kubelet's `kubelet_terminated_containers_total`.

use std::collections::BTreeMap;

use kactor_json::SmolStr;
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{AttemptState, ObservedPod};
use parking_lot::Mutex;

/// Maximum number of series per node. Pods choose their exit codes, so further combinations are not counted.
const SERIES_MAX: usize = 2048;

/// The labels of one series.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TerminationLabels {
    /// `container`, `init_container` or `ephemeral_container`.
    pub container_type: &'static str,
    pub exit_code: i32,
    pub reason: SmolStr,
}

/// Written by the pod actors and read by the kubelet API.
pub struct TerminationCounts {
    /// Sorted by labels.
    series: Mutex<Vec<(TerminationLabels, u64)>>,
}

impl Default for TerminationCounts {
    fn default() -> Self {
        // Allocated during a mass deletion, the list of each hollow node would keep an almost empty page resident.
        Self { series: Mutex::new(Vec::with_capacity(4)) }
    }
}

impl TerminationCounts {
    /// Counts the container runs (attempts) that terminated between `before` and `after`.
    pub fn count_new(&self, pod: &Pod, before: &ObservedPod, after: &ObservedPod) {
        for (container_type, containers) in [
            ("init_container", &pod.spec.init_containers),
            ("container", &pod.spec.containers),
            ("ephemeral_container", &pod.spec.ephemeral_containers),
        ] {
            for container in containers {
                let [before, after] = [before, after]
                    .map(|it| it.containers.get(&container.name).map(|it| &it.attempt));
                let Some(AttemptState::Terminated(terminated)) = after else { continue };
                if !matches!(before, Some(AttemptState::Terminated(previous)) if previous.id == terminated.id)
                {
                    let (exit_code, reason) =
                        (terminated.exit_code, terminated.reason.as_str().into());
                    self.count(TerminationLabels { container_type, exit_code, reason });
                }
            }
        }
    }

    fn count(&self, labels: TerminationLabels) {
        let mut series = self.series.lock();
        match series.binary_search_by(|it| it.0.cmp(&labels)) {
            Ok(index) => series[index].1 += 1,
            Err(index) if series.len() < SERIES_MAX => series.insert(index, (labels, 1)),
            Err(_) => {}
        }
    }

    pub fn snapshot(&self) -> BTreeMap<TerminationLabels, u64> {
        self.series.lock().iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use kactor_pod::state_machine::{ContainerTermination, ObservedContainer};
    use kactor_protocol::time::Timestamp;

    use super::*;

    fn terminated(container: &str, id: &str, exit_code: i32) -> ObservedPod {
        let attempt = AttemptState::Terminated(ContainerTermination {
            id: id.to_owned(),
            exit_code,
            signal: None,
            reason: "Error".to_owned(),
            message: String::new(),
            started: Timestamp::EPOCH,
            finished: Timestamp::EPOCH,
        });
        let state = ObservedContainer { attempt, ..ObservedContainer::default() };
        ObservedPod { containers: [(container.to_owned(), state)].into(), ..ObservedPod::default() }
    }

    fn pod() -> Pod {
        let json =
            br#"{"metadata":{},"spec":{"initContainers":[{"name":"i"}],"containers":[{"name":"a"}],
            "ephemeralContainers":[{"name":"e"}]}}"#;
        kactor_pod::spec::parse(json).unwrap()
    }

    #[test]
    fn counts_each_attempt_once() {
        let (counts, pod, mut before) =
            (TerminationCounts::default(), pod(), ObservedPod::default());
        for (container, id, code) in
            [("i", "0", 2), ("a", "1", 1), ("a", "1", 1), ("a", "2", 1), ("e", "3", 1)]
        {
            let after = terminated(container, id, code);
            counts.count_new(&pod, &before, &after);
            before = after;
        }
        let series: Vec<_> = counts
            .snapshot()
            .into_iter()
            .map(|(it, n)| (it.container_type, it.exit_code, n))
            .collect();
        assert_eq!(
            series,
            [("container", 1, 2), ("ephemeral_container", 1, 1), ("init_container", 2, 1)]
        );
    }

    #[test]
    fn known_series_keep_counting_at_the_limit() {
        let (counts, pod) = (TerminationCounts::default(), pod());
        for code in (0..3000).chain([0]) {
            counts.count_new(&pod, &ObservedPod::default(), &terminated("a", "1", code));
        }
        let series = counts.snapshot();
        assert_eq!((series.len(), series.values().next()), (SERIES_MAX, Some(&2)));
    }
}
