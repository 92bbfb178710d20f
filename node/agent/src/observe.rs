//! Turns what the driver says into what the machine decides on.
//!
//! Pure, and the only way in which container states reach `Observed`: an agent that just started and one that has
//! watched all along see the same picture. Restart counts are the driver's attempt numbers; the length of the
//! present row of failures travels in the container's annotations, so that a restart of kactor forgets no back-off.

use kactor_drivers::spec::ContainerId;
use kactor_drivers::status::{
    ContainerState, ContainerStatus, ExitReason, SandboxState, SandboxStatus,
};
use kactor_protocol::time::Timestamp;

use crate::container_spec::resize;
use crate::machine::rounds::{self, ROUND};
use crate::machine::{
    BACKOFF_FORGOTTEN_AFTER, ContainerSeen, Course, Ended, MustRestart, Observed, Resize, Run,
    Sandbox, Subject, course, is_plain_init,
};
use crate::spec::{Container, Pod, RestartPolicy, TerminationMessagePolicy};

/// Annotation of a container: how many of its runs failed in a row before this one.
pub const FAILURES: &str = "kactor.io/failures";

/// Longest `state.terminated.message` (kubelet MaxContainerTerminationMessageLength).
pub const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;

/// Brings `seen` up to date with the driver's sandbox; `None` when the driver has none for this pod.
pub fn merge(pod: &Pod, seen: &mut Observed, sandbox: Option<&SandboxStatus>) {
    let before = course(pod, seen);
    merge_runs(pod, seen, sandbox, before);
    rounds::follow(pod, seen, before);
}

/// A sandbox that is being removed loses its runs one by one, in any order: what has ended stays so.
fn merge_runs(pod: &Pod, seen: &mut Observed, sandbox: Option<&SandboxStatus>, course: Course) {
    let Some(sandbox) = sandbox else {
        if matches!(seen.sandbox, Sandbox::Ready { .. } | Sandbox::Dead { .. }) {
            seen.sandbox = Sandbox::Absent;
        }
        for state in seen.containers.values_mut() {
            lose_run(state);
        }
        return;
    };
    merge_sandbox(seen, sandbox);
    let has_run = |it: &ContainerStatus| it.state != ContainerState::Created;
    let is_initialized = sandbox
        .containers
        .iter()
        .filter(|it| has_run(it))
        .any(|run| pod.spec.containers.iter().any(|it| it.name == run.id().name));
    for container in pod.spec.all_containers() {
        // One that was made and not started has no run yet.
        let runs: Vec<&ContainerStatus> = sandbox
            .containers
            .iter()
            .filter(|it| it.id().name == container.name && has_run(it))
            .collect();
        let state = seen.containers.entry(container.name.clone()).or_default();
        let Some((newest, older)) = runs.split_last() else {
            lose_run(state);
            if is_plain_init(pod, container) && !is_initialized && course == Course::Alive {
                prepare_again(state);
            }
            continue;
        };
        let before = match &state.run {
            Run::Ended(end) => Some(end.clone()),
            _ => None,
        };
        if before.is_some() && ended(newest).is_some() && newest.id().attempt < state.restarts {
            continue;
        }
        merge_container(state, newest);
        state.read_only_below = crate::read_only_below::granted(container, &newest.spec.mounts);
        state.resize = match &state.run {
            Run::Running { .. } => match resize(pod, container, &newest.spec.resources) {
                Some(Resize::ByRestart) if !is_kept_up(pod, container) => Some(Resize::InPlace),
                other => other,
            },
            _ => None,
        };
        if state.resize.is_none() {
            state.resize_error = None;
        }
        if is_redefined(pod, container, state, newest) {
            let why = format!("Container {} definition changed, will be restarted", container.name);
            state.must_restart = Some(MustRestart { why, grace: None });
        }
        state.last = last_run(state, older.last().and_then(|it| ended(it)), before);
        if container.startup_probe.is_none() {
            state.startup_passed = true;
        }
        if container.readiness_probe.is_none() {
            state.ready = true;
        }
    }
}

/// Whether each of its ends is followed by another run. One that may end for good is not ended by us while its pod lives: that
/// would be taken for the pod's end.
fn is_kept_up(pod: &Pod, container: &Container) -> bool {
    container.restart_policy.unwrap_or(pod.spec.restart_policy) == RestartPolicy::Always
        && !is_plain_init(pod, container)
        && !pod.spec.ephemeral_containers.iter().any(|it| it.name == container.name)
}

/// Whether it runs from another image than its pod names by now.
fn is_redefined(
    pod: &Pod,
    container: &Container,
    state: &ContainerSeen,
    newest: &ContainerStatus,
) -> bool {
    matches!(state.run, Run::Running { .. })
        && state.must_restart.is_none()
        && is_kept_up(pod, container)
        && newest.spec.image != container.image
}

/// The run before the present one: as the driver has it, or as it was `before` if it went with its sandbox.
fn last_run(state: &ContainerSeen, known: Option<Ended>, before: Option<Ended>) -> Option<Ended> {
    let Some(mut end) = known else {
        let is_current = |it: &Ended| matches!(&state.run, Run::Ended(end) if end.id == it.id);
        return before.filter(|it| !is_current(it)).or_else(|| state.last.clone());
    };
    if end.message.is_empty() {
        // Read when it ended: the driver's status has none.
        let read = [before.as_ref(), state.last.as_ref()].into_iter().flatten();
        let read = read.into_iter().find(|it| it.id == end.id);
        end.message = read.map(|it| it.message.clone()).unwrap_or_default();
    }
    Some(end)
}

/// An init container runs once in each sandbox: what it prepared may have gone with the one before.
fn prepare_again(state: &mut ContainerSeen) {
    if let Run::Ended(end) = &state.run {
        state.last = Some(end.clone());
        state.restarts += 1;
        state.run = Run::NotStarted;
    }
}

fn merge_sandbox(seen: &mut Observed, sandbox: &SandboxStatus) {
    let id = sandbox.spec.id.0.clone();
    let is_in_the_making = seen.busy.contains(&Subject::Sandbox);
    match (sandbox.state, &mut seen.sandbox) {
        (SandboxState::Lost, it) => *it = Sandbox::Dead { id },
        (SandboxState::Ready, Sandbox::Ready { .. }) => {}
        // Whoever makes it says when it is connected.
        (SandboxState::Ready, Sandbox::Failed { .. }) => {}
        (SandboxState::Ready, _) if is_in_the_making => {}
        (SandboxState::Ready, it) => {
            // Found after a restart: the plumbing's addresses are filled in by the shell.
            let addresses = sandbox.addresses.iter().map(ToString::to_string).collect();
            *it = Sandbox::Ready { id, addresses };
        }
    }
}

/// A run that the driver no longer knows ended unseen.
fn lose_run(state: &mut ContainerSeen) {
    if let Run::Running { id, started } = &state.run {
        state.run = Run::Ended(Ended {
            id: id.clone(),
            exit_code: 137,
            signal: None,
            reason: ExitReason::Unknown.as_str().to_owned(),
            message: "The container could not be located when the pod was terminated".to_owned(),
            started: *started,
            finished: *started,
        });
    }
}

fn merge_container(state: &mut ContainerSeen, it: &ContainerStatus) {
    let noted = |name| it.spec.annotations.get(name).and_then(|it| it.parse().ok()).unwrap_or(0);
    let failures_before = noted(FAILURES);
    state.round = Some(noted(ROUND));
    state.restarts = it.id().attempt;
    state.image_id = it.image_id.clone();
    state.user = it.user.clone();
    match &it.state {
        ContainerState::Created => {}
        ContainerState::Running { started, .. } => {
            let run = Run::Running { id: short_id(it), started: *started };
            if state.run != run {
                state.run = run;
                (state.must_restart, state.refused) = (None, None);
                state.ready = false;
                state.startup_passed = false;
            }
            state.failures = failures_before;
        }
        ContainerState::Exited { started, finished, .. } => {
            // What never started lasted no time.
            let lasted = finished.since(started.unwrap_or(*finished));
            let Some(mut end) = ended(it) else { return };
            match &state.run {
                Run::Ended(before) if before.id == end.id => {
                    if end.message.is_empty() {
                        end.message = before.message.clone(); // Read from the container's file, once.
                    }
                }
                _ => state.refused = None, // That was about a run before this one.
            }
            let in_a_row = if lasted >= BACKOFF_FORGOTTEN_AFTER { 0 } else { failures_before };
            state.failures = in_a_row + 1;
            state.must_restart = None;
            state.ready = false;
            state.run = Run::Ended(end);
        }
    }
}

fn ended(it: &ContainerStatus) -> Option<Ended> {
    let ContainerState::Exited { started, finished, exit_code, signal, reason, message } =
        &it.state
    else {
        return None;
    };
    Some(Ended {
        id: short_id(it),
        exit_code: *exit_code,
        signal: *signal,
        reason: reason.as_str().to_owned(),
        message: message.clone(),
        started: started.unwrap_or(Timestamp::EPOCH),
        finished: *finished,
    })
}

/// `containerID` without its scheme; `status` puts the scheme before it.
pub fn short_id(it: &ContainerStatus) -> String {
    it.external_id.split_once("://").map_or(it.external_id.as_str(), |(_, id)| id).to_owned()
}

/// The driver's name of the run that is there now.
pub fn current(sandbox: &SandboxStatus, container: &str) -> Option<ContainerId> {
    sandbox
        .containers
        .iter()
        .rev()
        .map(ContainerStatus::id)
        .find(|it| it.name == container)
        .cloned()
}

/// Runs that are no longer needed: all but the newest and the one before it, which `logs --previous` reads.
pub fn surplus(sandbox: &SandboxStatus) -> Vec<ContainerId> {
    let newest = |name: &str| current(sandbox, name).map_or(0, |it| it.attempt);
    let is_old = |it: &&ContainerId| it.attempt + 1 < newest(&it.name);
    sandbox.containers.iter().map(ContainerStatus::id).filter(is_old).cloned().collect()
}

/// Whether the end of a container's log stands for its last words: it failed and wrote none.
pub fn falls_back_to_log(policy: TerminationMessagePolicy, exit_code: i32, file: &[u8]) -> bool {
    policy == TerminationMessagePolicy::FallbackToLogsOnError && exit_code != 0 && file.is_empty()
}

/// What the container left as its last words: its termination file, else the log's end if that counts.
pub fn termination_message(file: &[u8], log_tail: &[u8]) -> String {
    let bytes = if file.is_empty() { log_tail } else { file };
    let from = bytes.len().saturating_sub(TERMINATION_MESSAGE_BYTES_MAX);
    String::from_utf8_lossy(&bytes[from..]).into_owned()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kactor_drivers::spec::{ContainerSpec, SandboxId, SandboxSpec};

    use super::*;
    use crate::machine::Refused;

    fn pod() -> Pod {
        crate::spec::parse(
            br#"{"metadata":{"name":"web","uid":"u"},"spec":{"containers":[{"name":"a","image":"i"}]}}"#,
        )
        .unwrap()
    }

    fn run(attempt: u32, failures: u32, state: ContainerState) -> ContainerStatus {
        let id = ContainerId { sandbox: SandboxId("u".to_owned()), name: "a".to_owned(), attempt };
        let mut spec = ContainerSpec::new(id, "i", "/l");
        spec.annotations.insert(FAILURES.to_owned(), failures.to_string());
        ContainerStatus {
            spec,
            external_id: format!("embedded://c{attempt}"),
            image_id: "sha256:1".to_owned(),
            created: Timestamp(1),
            state,
            warnings: vec![],
            user: None,
        }
    }

    fn running(at: u64) -> ContainerState {
        ContainerState::Running { started: Timestamp(at), pid: 1 }
    }

    fn exited(code: i32, lasted: Duration) -> ContainerState {
        ContainerState::Exited {
            started: Some(Timestamp(1000)),
            finished: Timestamp(1000).plus(lasted),
            exit_code: code,
            signal: None,
            reason: ExitReason::Error,
            message: String::new(),
        }
    }

    fn sandbox(containers: Vec<ContainerStatus>) -> SandboxStatus {
        SandboxStatus {
            spec: SandboxSpec::new("u", "default", "web"),
            state: SandboxState::Ready,
            created: Timestamp(500),
            netns: None,
            addresses: vec![],
            containers,
        }
    }

    const SHORT: Duration = Duration::from_secs(1);

    #[test]
    fn a_new_agent_finds_what_runs_with_its_start_time_and_restarts() {
        let mut seen = Observed::default();
        merge(
            &pod(),
            &mut seen,
            Some(&sandbox(vec![run(2, 1, exited(1, SHORT)), run(3, 2, running(9000))])),
        );
        let it = &seen.containers["a"];
        assert_eq!(it.run, Run::Running { id: "c3".to_owned(), started: Timestamp(9000) });
        assert_eq!((it.restarts, it.failures, it.ready), (3, 2, true));
        assert_eq!(it.last.as_ref().unwrap().exit_code, 1);
        assert!(matches!(seen.sandbox, Sandbox::Ready { .. }));
    }

    #[test]
    fn a_pod_that_is_over_stays_so_while_its_runs_are_removed_one_by_one() {
        let (failed, done) = (|| run(0, 0, exited(1, SHORT)), run(1, 1, exited(0, SHORT)));
        let retried = r#""restartPolicy":"OnFailure","containers":[{"name":"a"}]"#;
        let prepared = r#""restartPolicy":"Never","initContainers":[{"name":"a"}],"containers":[{"name":"b"}]"#;
        for (spec, runs, left, succeeded) in [
            (retried, vec![failed(), done], vec![failed()], true),
            (prepared, vec![failed()], vec![], false),
        ] {
            let text = format!(r#"{{"metadata":{{"name":"web","uid":"u"}},"spec":{{{spec}}}}}"#);
            let (pod, mut seen) =
                (crate::spec::parse(text.as_bytes()).unwrap(), Observed::default());
            for runs in [runs, left] {
                merge(&pod, &mut seen, Some(&sandbox(runs)));
                assert_eq!(course(&pod, &seen), Course::Done { succeeded }, "{spec}");
            }
        }
    }

    #[test]
    fn failures_count_in_a_row_and_are_forgotten_after_a_long_run() {
        for (lasted, before, expected) in
            [(SHORT, 0, 1), (SHORT, 4, 5), (BACKOFF_FORGOTTEN_AFTER, 4, 1)]
        {
            let mut seen = Observed::default();
            merge(&pod(), &mut seen, Some(&sandbox(vec![run(0, before, exited(1, lasted))])));
            assert_eq!(seen.containers["a"].failures, expected);
        }
        let ContainerState::Exited { finished, exit_code, signal, message, .. } =
            exited(128, SHORT)
        else {
            unreachable!()
        };
        let reason = ExitReason::StartFailed;
        let never_ran =
            ContainerState::Exited { started: None, finished, exit_code, signal, reason, message };
        let mut seen = Observed::default();
        merge(&pod(), &mut seen, Some(&sandbox(vec![run(7, 4, never_ran)])));
        assert_eq!(seen.containers["a"].failures, 5, "it waits ever longer too");
    }

    #[test]
    fn a_container_begins_anew_from_another_image_where_its_end_is_not_the_pods() {
        for (policy, image, expected) in [
            ("Always", "i", None),
            ("Always", "j", Some("Container a definition changed, will be restarted")),
            ("OnFailure", "j", None),
        ] {
            let mut pod = pod();
            pod.spec.containers[0].image = image.to_owned();
            pod.spec.restart_policy = match policy {
                "Always" => RestartPolicy::Always,
                _ => RestartPolicy::OnFailure,
            };
            let mut seen = Observed::default();
            merge(&pod, &mut seen, Some(&sandbox(vec![run(0, 0, running(9000))])));
            let must = seen.containers["a"].must_restart.as_ref().map(|it| it.why.as_str());
            assert_eq!(must, expected, "{policy} {image}");
        }
    }

    #[test]
    fn other_limits_end_no_container_that_may_end_for_good() {
        for (policy, expected) in
            [("Always", Some(Resize::ByRestart)), ("OnFailure", Some(Resize::InPlace))]
        {
            let text = r#"{"metadata":{"name":"web","uid":"u"},"spec":{"restartPolicy":"POLICY","containers":[
                {"name":"a","image":"i","resources":{"limits":{"memory":"1Mi"}},
                "resizePolicy":[{"resourceName":"memory","restartPolicy":"RestartContainer"}]}]}}"#;
            let pod = crate::spec::parse(text.replace("POLICY", policy).as_bytes()).unwrap();
            let mut seen = Observed::default();
            merge(&pod, &mut seen, Some(&sandbox(vec![run(0, 0, running(9000))])));
            assert_eq!(seen.containers["a"].resize, expected, "{policy}");
        }
    }

    #[test]
    fn a_run_that_vanished_counts_as_ended() {
        let mut seen = Observed::default();
        merge(&pod(), &mut seen, Some(&sandbox(vec![run(0, 0, running(9000))])));
        merge(&pod(), &mut seen, Some(&sandbox(vec![])));
        let Run::Ended(end) = &seen.containers["a"].run else { panic!("still running") };
        assert_eq!((end.exit_code, end.reason.as_str()), (137, "ContainerStatusUnknown"));
        merge(&pod(), &mut seen, None);
        assert_eq!(seen.sandbox, Sandbox::Absent);
    }

    #[test]
    fn what_hinders_the_next_run_stands_until_there_is_one() {
        let refused = || {
            let reason = "CreateContainerConfigError";
            Some(Refused { reason, message: String::new(), retry_at: Timestamp(9) })
        };
        let mut seen = Observed::default();
        let ended = sandbox(vec![run(0, 0, exited(1, SHORT))]);
        merge(&pod(), &mut seen, Some(&ended));
        seen.containers.get_mut("a").unwrap().refused = refused();
        merge(&pod(), &mut seen, Some(&ended));
        assert_eq!(seen.containers["a"].refused, refused(), "a second look is no news");
        // Made but not started: still nothing ran.
        let mut made = ended.clone();
        made.containers.push(run(1, 1, ContainerState::Created));
        merge(&pod(), &mut seen, Some(&made));
        let it = &seen.containers["a"];
        assert_eq!((it.restarts, &it.refused), (0, &refused()));
        assert!(matches!(it.run, Run::Ended(_)));
        made.containers[1] = run(1, 1, exited(1, SHORT));
        merge(&pod(), &mut seen, Some(&made));
        assert_eq!((seen.containers["a"].restarts, &seen.containers["a"].refused), (1, &None));
    }

    #[test]
    fn a_sandbox_that_could_not_be_connected_is_not_ready_because_it_is_there() {
        let failed =
            Sandbox::Failed { message: String::new(), retry_at: Timestamp(9), attempts: 1 };
        let mut seen = Observed { sandbox: failed.clone(), ..Observed::default() };
        merge(&pod(), &mut seen, Some(&sandbox(vec![])));
        assert_eq!(seen.sandbox, failed);
        let mut seen = Observed::default();
        seen.busy.insert(Subject::Sandbox);
        merge(&pod(), &mut seen, Some(&sandbox(vec![])));
        assert_eq!(seen.sandbox, Sandbox::Absent, "it is being connected");
    }

    #[test]
    fn another_sandbox_keeps_the_last_run_and_is_prepared_anew() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"initContainers":[{"name":"i"}],"containers":[{"name":"a"}]}}"#,
        )
        .unwrap();
        let named = |name: &str, mut it: ContainerStatus| {
            it.spec.id.name = name.to_owned();
            it
        };
        let init = || named("i", run(0, 0, exited(0, SHORT)));
        let mut seen = Observed::default();
        let before = sandbox(vec![run(3, 0, exited(255, SHORT)), init()]);
        merge(&pod, &mut seen, Some(&before));
        merge(&pod, &mut seen, None);
        merge(&pod, &mut seen, Some(&sandbox(vec![])));
        let init_seen = &seen.containers["i"];
        assert_eq!((&init_seen.run, init_seen.restarts), (&Run::NotStarted, 1));
        assert_eq!(seen.containers["a"].restarts, 3, "its next run is the fourth restart");
        merge(&pod, &mut seen, Some(&sandbox(vec![run(4, 0, running(9000))])));
        assert_eq!(seen.containers["a"].last.as_ref().unwrap().exit_code, 255);
        // A live pod is not prepared again because somebody cleared ended containers away.
        merge(&pod, &mut seen, Some(&sandbox(vec![run(4, 0, running(9000)), init()])));
        merge(&pod, &mut seen, Some(&sandbox(vec![run(4, 0, running(9000))])));
        assert!(matches!(seen.containers["i"].run, Run::Ended(_)));
    }

    #[test]
    fn readiness_of_a_probed_container_survives_a_second_look_but_not_a_new_run() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[{"name":"a","readinessProbe":{"exec":{}}}]}}"#,
        )
        .unwrap();
        let mut seen = Observed::default();
        merge(&pod, &mut seen, Some(&sandbox(vec![run(0, 0, running(9000))])));
        assert!(!seen.containers["a"].ready);
        seen.containers.get_mut("a").unwrap().ready = true;
        merge(&pod, &mut seen, Some(&sandbox(vec![run(0, 0, running(9000))])));
        assert!(seen.containers["a"].ready);
        merge(
            &pod,
            &mut seen,
            Some(&sandbox(vec![run(0, 0, exited(1, SHORT)), run(1, 1, running(9500))])),
        );
        assert!(!seen.containers["a"].ready);
    }

    #[test]
    fn only_the_run_before_is_kept_for_its_log() {
        let box_ = sandbox(vec![
            run(0, 0, exited(1, SHORT)),
            run(1, 0, exited(1, SHORT)),
            run(2, 0, running(1)),
        ]);
        let names: Vec<u32> = surplus(&box_).iter().map(|it| it.attempt).collect();
        assert_eq!(names, [0]);
        assert_eq!(current(&box_, "a").unwrap().attempt, 2);
    }

    #[test]
    fn last_words_come_from_the_file_or_from_the_log_of_a_failure() {
        use TerminationMessagePolicy::{FallbackToLogsOnError, File};
        assert!(falls_back_to_log(FallbackToLogsOnError, 1, b""));
        assert!(!falls_back_to_log(FallbackToLogsOnError, 0, b""));
        assert!(!falls_back_to_log(FallbackToLogsOnError, 1, b"bye"));
        assert!(!falls_back_to_log(File, 1, b""));
        assert_eq!(termination_message(b"bye", b"log"), "bye");
        assert_eq!(termination_message(b"", b"log"), "log");
        assert_eq!(termination_message(&[b'x'; 9000], b"").len(), TERMINATION_MESSAGE_BYTES_MAX);
    }
}
