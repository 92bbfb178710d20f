//! Selects the request and the pods of a workload's latest rollout, and prints one row for each step.
//!
//! Trace IDs cannot delimit a rollout: a timer, a probe or a leader change starts a new trace in the middle of one. So
//! a rollout is a request and the pods of the current revision that were created after it without a long pause.

use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::work::{StageWait, StepRow, format_ms};
use kactor_text::format::format_duration;
use kactor_text::terminal::escape;

use super::pod_steps::{PodSteps, STEPS, end_of};
use crate::print::table;

/// A write to the workload, other than by its own controller.
pub struct WorkloadWrite {
    pub at: Timestamp,
    /// Such as `updated by jane (kubectl-set)`.
    pub description: String,
}

pub struct Rollout {
    /// Such as `Deployment default/web`.
    pub title: String,
    pub is_job: bool,
    pub n_desired: usize,
    /// Whether the controller has seen the latest spec.
    pub is_observed: bool,
    /// Oldest first.
    pub writes: Vec<WorkloadWrite>,
    /// The name of a Deployment's current ReplicaSet and its creation, if that is recorded.
    pub replica_set: Option<(String, StepRow)>,
    /// The pods of the current revision, oldest first.
    pub pods: Vec<PodSteps>,
    pub n_old_pods: usize,
    /// The longest time that the controller waits between one pod's readiness and the creation of the next.
    pub pause_max: Duration,
    pub now: Timestamp,
}

impl Rollout {
    pub fn is_finished(&self) -> bool {
        self.is_observed && self.n_done() >= self.n_desired
    }

    fn n_done(&self) -> usize {
        self.pods.iter().filter(|it| it.done_at().is_some()).count()
    }

    /// Returns the request and the pods of the latest rollout. Pods that follow a pause without a new request only
    /// replace lost ones, and are no rollout.
    fn select(&self) -> (Option<&WorkloadWrite>, &[PodSteps]) {
        let mut selected = (self.writes.last(), 0..0);
        let mut all_done_at = Some(Timestamp(0));
        for (index, pod) in self.pods.iter().enumerate() {
            let request = self.writes.iter().rfind(|it| it.at <= pod.created_by());
            let idle_since = all_done_at.filter(|it| pod.created_at >= *it);
            let is_requested = request.zip(idle_since).is_some_and(|(it, idle)| {
                // A write in the middle of a rollout, such as a new label, does not begin another one.
                it.at > idle && self.pods[..index].iter().all(|pod| pod.created_by() < it.at)
            });
            let is_after_pause =
                idle_since.is_some_and(|it| pod.created_at.since(it) > self.pause_max);
            if index == 0 || is_requested {
                selected = (request, index..index + 1);
            } else if selected.1.end == index && !is_after_pause {
                selected.1.end += 1;
            }
            all_done_at = all_done_at.zip(pod.done_at()).map(|(all, done)| all.max(done));
        }
        (selected.0, &self.pods[selected.1])
    }

    /// The length of the result does not depend on the number of pods.
    pub fn render(&self) -> String {
        let (request, pods) = self.select();
        let start = request.map(|it| it.at).or(pods.first().map(|it| it.created_at));
        let origin = if request.is_some() { "the request" } else { "the first pod was created" };
        let goal = if self.is_job { "completed" } else { "ready" };
        let done_at = pods.iter().filter_map(PodSteps::done_at).max();
        let (end, state) = match self.is_finished() {
            true => (done_at, "finished"),
            false => (Some(self.now), "not finished"),
        };
        let elapsed = start.zip(end).map_or_else(String::new, |(start, end)| {
            format!(" {} after {origin}", format_span(end.since(start)))
        });
        let mut lines = vec![format!(
            "{}: {state}{elapsed}; {} of {} up-to-date pods {goal}",
            self.title,
            self.n_done(),
            self.n_desired
        )];
        lines.push(match (request, start) {
            (Some(it), _) => format!("Request: {} at {}", it.description, it.at.rfc3339()),
            (None, Some(at)) => {
                format!(
                    "The request is no longer recorded. The first pod is from {}.",
                    at.rfc3339()
                )
            }
            (None, None) => "The request is no longer recorded.".to_owned(),
        });
        let mut out = join(&lines);
        if let Some(start) = start {
            let rows = self.rows(pods, start, goal);
            if !rows.is_empty() {
                let header = ["STEP", "PODS", "FIRST", "LAST", "TOOK", "SLOWEST"];
                out += &format!("\n{}\n", table(&header, &rows));
            }
        }
        out + &join(&self.notes(request, pods, goal))
    }

    fn rows(&self, pods: &[PodSteps], start: Timestamp, goal: &str) -> Vec<Vec<String>> {
        let offset = |at: Timestamp| format!("+{}", format_span(at.since(start)));
        let mut rows = Vec::new();
        let replica_set = self.replica_set.as_ref().map(|(name, it)| (name, end_of(it)));
        let replica_set = replica_set.filter(|it| it.1 >= start);
        if let Some((name, at)) = replica_set {
            let (step, took) = (format!("ReplicaSet {name} created"), format_span(at.since(start)));
            rows.push(vec![step, "-".to_owned(), offset(at), offset(at), took]);
        }
        let previous = replica_set.map_or(start, |it| it.1);
        for (step, name) in STEPS.into_iter().enumerate() {
            let mut durations: Vec<(Duration, &PodSteps)> =
                pods.iter().filter_map(|it| Some((it.duration(step, previous)?, it))).collect();
            durations.sort_by_key(|it| it.0);
            let Some((longest, slowest)) = durations.last() else { continue };
            let times = || pods.iter().filter_map(|it| it.times[step]);
            let node = if slowest.node.is_empty() { "no node" } else { slowest.node.as_str() };
            rows.push(vec![
                if step == STEPS.len() - 1 { goal } else { name }.to_owned(),
                format!("{}/{}", durations.len(), pods.len()),
                offset(times().min().unwrap_or(start)),
                offset(times().max().unwrap_or(start)),
                format_span(durations[(durations.len() - 1) / 2].0),
                format!("{} ({} on {node})", format_span(*longest), slowest.name),
            ]);
        }
        rows
    }

    /// Names the longest wait of each step that is an API request.
    fn slow_waits(&self, request: Option<&WorkloadWrite>, pods: &[PodSteps]) -> Vec<String> {
        let longest = |step: usize| {
            pods.iter().filter_map(|it| it.waits[step].as_ref()).max_by_key(|it| it.for_ms)
        };
        let creation = self.replica_set.as_ref().map(|it| &it.1);
        let creation = creation.filter(|step| request.is_some_and(|it| it.at <= step.at));
        let waits = [
            ("ReplicaSet created", creation.and_then(|it| it.waited_for.as_ref())),
            (STEPS[0], longest(0)),
            (STEPS[1], longest(1)),
        ];
        let describe = |(step, wait): (&str, Option<&StageWait>)| {
            wait.map(|it| format!("\"{step}\" waited up to {} for {it}.", format_ms(it.for_ms)))
        };
        waits.into_iter().filter_map(describe).collect()
    }

    fn notes(&self, request: Option<&WorkloadWrite>, pods: &[PodSteps], goal: &str) -> Vec<String> {
        let mut notes = self.slow_waits(request, pods);
        for (step, name) in STEPS.into_iter().enumerate().take(STEPS.len() - 1) {
            let is_last = |it: &&PodSteps| it.times.iter().rposition(Option::is_some) == Some(step);
            let waiting: Vec<&PodSteps> = self.pods.iter().filter(is_last).collect();
            if let Some(pod) = waiting.first() {
                let age = format_span(self.now.since(pod.times[step].unwrap_or(self.now)));
                notes.push(format!(
                    "Not {goal}: {}, such as {}, whose last step was \"{name}\", {age} ago.",
                    count_pods(waiting.len()),
                    pod.name
                ));
            }
        }
        let mut note = |n_pods: usize, text: &str| {
            if n_pods > 0 {
                notes.push(format!("{text}: {}.", count_pods(n_pods)));
            }
        };
        note(self.n_desired.saturating_sub(self.pods.len()), "Not created yet");
        note(self.n_old_pods, "Left from earlier revisions");
        note(self.pods.len() - pods.len(), "Not in the table, because created at another time");
        note(pods.iter().filter(|it| !it.is_exact).count(), "Timed only in whole seconds");
        let n_restarted = pods.iter().filter(|it| it.has_restarted).count();
        note(n_restarted, "Restarted, so the times may be those of a later start");
        if !self.is_observed {
            notes.push("The controller has not seen the latest change yet.".to_owned());
        }
        if let Some((request, pod)) = request.zip(pods.first())
            && pod.created_at.since(request.at) > self.pause_max
        {
            notes.push(
                "The first pod came long after the request; it may replace a lost one.".to_owned(),
            );
        }
        if let Some(last) = self.writes.last().filter(|it| Some(it.at) != request.map(|it| it.at)) {
            notes.push(format!("Changed since: {} at {}.", last.description, last.at.rfc3339()));
        }
        notes
    }
}

fn join(lines: &[String]) -> String {
    lines.iter().map(|it| escape(it).into_owned() + "\n").collect()
}

fn count_pods(n_pods: usize) -> String {
    format!("{n_pods} pod{}", if n_pods == 1 { "" } else { "s" })
}

fn format_span(span: Duration) -> String {
    match span.as_secs() {
        0 => format!("{}ms", span.as_millis()),
        1..60 => format!("{:.1}s", span.as_secs_f64()),
        seconds => format_duration(seconds),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_protocol::work::RolloutStep;

    use super::*;

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_seconds(1_800_000_000).plus(Duration::from_millis(millis))
    }

    fn step_row(millis: u64, (step, subject): (RolloutStep, &str)) -> StepRow {
        let (key, subject) = (String::new(), subject.to_owned());
        StepRow { key, step, at: at(millis), took_ms: 0, subject, waited_for: None }
    }

    /// A pod whose steps take 100 ms each, and of which `n_events` trace events exist.
    fn pod(created: u64, n_events: u64, is_ready: bool) -> PodSteps {
        let steps = [
            (RolloutStep::Created, "controller"),
            (RolloutStep::Scheduled, ""),
            (RolloutStep::SandboxReady, ""),
            (RolloutStep::ImagePresent, "c"),
            (RolloutStep::ContainerStarted, "c"),
            (RolloutStep::ContainerReady, "c"),
        ];
        let events: Vec<_> =
            (0..n_events).zip(steps).map(|(n, it)| step_row(created + n * 100, it)).collect();
        let (name, status) = (format!("web-{created}"), if is_ready { "True" } else { "False" });
        let (created, ready) = (at(created).rfc3339(), at(created + 500).rfc3339());
        let pod = json!({
            "metadata": {"name": name, "creationTimestamp": created},
            "spec": {"nodeName": "n1", "containers": [{"name": "c"}]},
            "status": {"conditions": [{"type": "Ready", "status": status, "lastTransitionTime": ready}]},
        });
        PodSteps::new(&pod, &events, false)
    }

    fn render(writes: &[u64], pods: Vec<PodSteps>) -> String {
        let write =
            |it: &u64| WorkloadWrite { at: at(*it), description: format!("write {it} by \x1b") };
        let rollout = Rollout {
            title: "Deployment d/web".to_owned(),
            is_job: false,
            n_desired: pods.len().max(1),
            is_observed: true,
            writes: writes.iter().map(write).collect(),
            replica_set: Some(("web-1".to_owned(), step_row(5, (RolloutStep::Created, "")))),
            pods,
            n_old_pods: 0,
            pause_max: Duration::from_secs(90),
            now: at(600_000),
        };
        rollout.render()
    }

    #[test]
    fn tells_the_latest_rollout_in_few_lines() {
        let ready = |created| pod(created, 6, true);
        let cases: [(&[u64], Vec<PodSteps>, &[&str]); 7] = [
            (
                &[0],
                (1..=1000).map(|it| ready(it * 10)).collect(),
                &[
                    "finished 10.5s after the request; 1000 of 1000",
                    "ReplicaSet web-1 created - +5ms +5ms 5ms",
                    "images present 1000/1000 +310ms +10.3s 100ms 100ms (web-10000 on n1)",
                ],
            ),
            // Scaled up later.
            (&[0, 5000], vec![ready(10), ready(5020)], &["finished 520ms", "Request: write 5000"]),
            // A lost pod was replaced, and then a label was changed.
            (
                &[0, 400_000],
                vec![ready(10), ready(300_000)],
                &["finished 510ms", "at another time: 1 pod.", "Changed since: write 400000"],
            ),
            (
                &[0],
                vec![ready(10), pod(20, 3, false)],
                &[
                    "not finished 10m0s after",
                    "1 of 2",
                    "web-20, whose last step was \"volumes and",
                ],
            ),
            (&[0], Vec::new(), &["not finished 10m0s after", "Not created yet: 1 pod."]),
            (
                &[],
                vec![pod(10, 0, true), pod(3000, 0, true)],
                &[
                    "finished 3.0s after the first pod",
                    "no longer recorded",
                    "whole seconds: 2 pods",
                ],
            ),
            // The pod's rounded creation time is before the request.
            (&[300], vec![pod(400, 0, true)], &["Request: write 300"]),
        ];
        for (writes, pods, expected) in cases {
            let text = render(writes, pods);
            assert!(text.lines().count() < 20 && !text.contains('\x1b'), "{text}");
            let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
            for part in expected {
                assert!(words.contains(part), "{part:?} is not in:\n{text}");
            }
        }
    }
}
