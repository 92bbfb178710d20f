//! Pods that a shutdown of the node stops only until the next boot.
//!
//! The container runtime records just an exit code, which looks like a crash. So such an exit gets a reason of its own,
//! which the pod's status keeps across the boot.

use kactor_drivers::status::ExitReason;

use crate::exit_time::terminations;
use crate::spec::Pod;
use crate::state_machine::{
    AttemptState, ContainerTermination, LifecycleStage, ObservedPod, ObservedSandbox,
    lifecycle_stage,
};
use crate::termination::NODE_SHUTDOWN_REASON;

/// The exit codes for SIGKILL and SIGTERM.
const SIGNAL_EXIT_CODES: [i32; 2] = [137, 143];

/// Whether the node is shutting down, and the pod will run again afterward.
pub(crate) fn is_stopping_until_boot(pod: &Pod, observed: &ObservedPod) -> bool {
    observed.shutdown_deadline.is_some() && lifecycle_stage(pod, observed) == LifecycleStage::Active
}

/// Call it after `observe::merge`, with the state from before the merge as `previous`.
pub fn name_shutdown_exits(pod: &Pod, previous: &ObservedPod, observed: &mut ObservedPod) {
    let is_stopping = is_stopping_until_boot(pod, previous);
    // The API may have gone down first, so that the status still shows the containers as running.
    let has_booted = previous.sandbox == ObservedSandbox::Absent
        && matches!(observed.sandbox, ObservedSandbox::Dead { .. });
    let name_exit = |exit: &mut ContainerTermination| {
        let was_running = previous
            .containers
            .values()
            .any(|it| matches!(&it.attempt, AttemptState::Running { id, .. } if *id == exit.id));
        let is_ordinary =
            [ExitReason::Completed, ExitReason::Error].iter().any(|it| it.as_str() == exit.reason);
        let was_stopped =
            is_stopping || (has_booted && SIGNAL_EXIT_CODES.contains(&exit.exit_code));
        let mut known = previous.containers.values().flat_map(terminations);
        let is_shutdown = (was_running && is_ordinary && was_stopped)
            || known.any(|it| it.id == exit.id && it.reason == NODE_SHUTDOWN_REASON);
        if is_shutdown {
            NODE_SHUTDOWN_REASON.clone_into(&mut exit.reason);
        }
        is_shutdown
    };
    for state in observed.containers.values_mut() {
        if let AttemptState::Terminated(exit) = &mut state.attempt
            && name_exit(exit)
        {
            // It is no reason to back off.
            state.consecutive_exits = state.consecutive_exits.min(1);
        }
        if let Some(exit) = state.last_termination.as_deref_mut() {
            name_exit(exit);
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::time::Timestamp;

    use super::*;
    use crate::state_machine::ObservedContainer;

    fn observed(sandbox: &ObservedSandbox, attempt: AttemptState) -> ObservedPod {
        let container = ObservedContainer { attempt, consecutive_exits: 5, ..Default::default() };
        let containers = [("a".to_owned(), container)].into();
        ObservedPod { sandbox: sandbox.clone(), containers, ..ObservedPod::default() }
    }

    #[test]
    fn only_exits_that_a_shutdown_caused_get_its_reason_and_keep_it() {
        let pod = br#"{"metadata":{},"spec":{"containers":[{"name":"a"}]}}"#;
        let (pod, id, time) = (crate::spec::parse(pod).unwrap(), "1".to_owned(), Timestamp(1));
        let ready = ObservedSandbox::Ready { id: id.clone(), addresses: Vec::new() };
        let (absent, dead) = (ObservedSandbox::Absent, ObservedSandbox::Dead { id: id.clone() });
        for (shutdown_deadline, sandboxes, exit_code, reason, expected) in [
            (Some(time), [&ready, &ready], 0, "Completed", ("NodeShutdown", 1)),
            (Some(time), [&ready, &ready], 137, "OOMKilled", ("OOMKilled", 5)),
            (None, [&absent, &dead], 143, "Error", ("NodeShutdown", 1)),
            (None, [&absent, &dead], 1, "Error", ("Error", 5)),
            (None, [&absent, &ready], 137, "Error", ("Error", 5)),
            (None, [&ready, &dead], 137, "Error", ("Error", 5)),
        ] {
            let exit = AttemptState::Terminated(ContainerTermination {
                id: id.clone(),
                exit_code,
                signal: None,
                reason: reason.to_owned(),
                message: String::new(),
                started: time,
                finished: time,
            });
            let running = AttemptState::Running { id: id.clone(), started: time };
            let mut previous = ObservedPod { shutdown_deadline, ..observed(sandboxes[0], running) };
            for _ in ["first read", "later read"] {
                let mut next = observed(sandboxes[1], exit.clone());
                name_shutdown_exits(&pod, &previous, &mut next);
                let state = &next.containers["a"];
                let named = terminations(state).next().unwrap().reason.as_str();
                assert_eq!((named, state.consecutive_exits), expected, "{sandboxes:?} {reason}");
                previous = next;
            }
        }
    }
}
