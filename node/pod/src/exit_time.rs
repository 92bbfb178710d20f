//! Dates the container exits that nothing witnessed, such as those caused by a power cut.
//!
//! The start time stands in for such an exit's time until here. It is replaced with the time at which the node noticed
//! the exit, which `kubectl get pods` shows as the time of the restart. The pod's status keeps it across agent restarts.

use kactor_drivers::status::ExitReason;
use kactor_protocol::time::Timestamp;

use crate::state_machine::{
    AttemptState, BACKOFF_RESET_AFTER, ContainerTermination, ObservedContainer, ObservedPod,
};

/// Call it after `observe::merge`, with the state from before the merge as `previous`.
pub fn date_unknown_exits(previous: &ObservedPod, observed: &mut ObservedPod, now: Timestamp) {
    let set_time = |exit: &mut ContainerTermination, noticed: Timestamp| {
        let mut known = previous.containers.values().flat_map(terminations);
        let known = known.find(|it| it.id == exit.id);
        exit.finished = known.map_or(noticed.max(exit.started), |it| it.finished);
    };
    for state in observed.containers.values_mut() {
        let next_start = match &mut state.attempt {
            AttemptState::NotStarted => now,
            AttemptState::Running { started, .. } => *started,
            AttemptState::Terminated(exit) => {
                if is_undated(exit) {
                    set_time(exit, now);
                    if exit.finished.since(exit.started) >= BACKOFF_RESET_AFTER {
                        state.consecutive_exits = state.consecutive_exits.min(1);
                    }
                }
                exit.started
            }
        };
        if let Some(exit) = state.last_termination.as_deref_mut().filter(|it| is_undated(it)) {
            set_time(exit, next_start);
        }
    }
}

/// A runtime that has lost even the start time can only have guessed the time of the exit.
fn is_undated(exit: &ContainerTermination) -> bool {
    exit.reason == ExitReason::Unknown.as_str()
        && (exit.finished <= exit.started || exit.started == Timestamp::EPOCH)
}

pub(crate) fn terminations(
    state: &ObservedContainer,
) -> impl Iterator<Item = &ContainerTermination> {
    let latest = match &state.attempt {
        AttemptState::Terminated(exit) => Some(exit),
        _ => None,
    };
    latest.into_iter().chain(state.last_termination.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exited(reason: ExitReason, finished_seconds: u64, consecutive_exits: u32) -> ObservedPod {
        let attempt = AttemptState::Terminated(ContainerTermination {
            id: "c".to_owned(),
            exit_code: 255,
            signal: None,
            reason: reason.as_str().to_owned(),
            message: String::new(),
            started: Timestamp::from_seconds(100),
            finished: Timestamp::from_seconds(finished_seconds),
        });
        let state = ObservedContainer { attempt, consecutive_exits, ..Default::default() };
        ObservedPod { containers: [("a".to_owned(), state)].into(), ..Default::default() }
    }

    #[test]
    fn unknown_exit_keeps_the_time_at_which_it_was_first_noticed() {
        use ExitReason::{Error, Unknown};
        for (case, reason, reported, now, (finished, n_exits)) in [
            ("a short run", Unknown, 100, 160, (160, 5)),
            ("a long run ends the backoff", Unknown, 100, 900, (900, 1)),
            ("the clock is behind", Unknown, 100, 7, (100, 5)),
            ("the runtime knows the time", Unknown, 130, 900, (130, 5)),
            ("an immediate exit", Error, 100, 900, (100, 5)),
        ] {
            let mut previous = ObservedPod::default();
            for now in [now, now + 1000].map(Timestamp::from_seconds) {
                let mut observed = exited(reason, reported, 5);
                date_unknown_exits(&previous, &mut observed, now);
                assert_eq!(observed, exited(reason, finished, n_exits), "{case}");
                previous = observed;
            }
        }
    }
}
