//! Decides when a task is activated next.

use std::time::Duration;

use super::{Next, TaskResult, TaskSpec};

/// How a task waits for its next activation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wait {
    pub timer: Option<Duration>,
    /// Changes take effect only after this time, so that a stream of them cannot make a failing task spin.
    pub pause: Duration,
}

/// `n_failures` counts the failures in a row, including `result`. Returns `None` if the task is complete.
pub(super) fn next_wait(spec: &TaskSpec, result: &TaskResult, n_failures: u32) -> Option<Wait> {
    assert_eq!(result.is_err(), n_failures > 0);
    match result {
        Ok(Next::Stop) => None,
        Ok(Next::OnChange) => Some(Wait { timer: None, pause: Duration::ZERO }),
        Ok(Next::After(delay)) => Some(Wait { timer: Some(*delay), pause: Duration::ZERO }),
        Err(error) => {
            let backoff = spec.retry_min.saturating_mul(1 << (n_failures - 1).min(31));
            let delay = error.retry_after.unwrap_or(backoff.min(spec.retry_max));
            Some(Wait { timer: Some(delay), pause: spec.retry_min })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Executor;
    use crate::task::TaskError;

    #[test]
    fn success_follows_the_task_and_failure_backs_off() {
        let (spec, seconds) = (TaskSpec::new("t", Executor::Node, ""), Duration::from_secs);
        let error = || TaskError::new("no");
        for (result, n_failures, expected) in [
            (Ok(Next::Stop), 0, None),
            (Ok(Next::OnChange), 0, Some((None, 0))),
            (Ok(Next::After(seconds(7))), 0, Some((Some(7), 0))),
            (Err(error()), 1, Some((Some(1), 1))),
            (Err(error()), 4, Some((Some(8), 1))),
            (Err(error()), u32::MAX, Some((Some(30), 1))),
            (Err(error().retry_after(seconds(90))), 2, Some((Some(90), 1))),
        ] {
            let expected = expected
                .map(|(timer, pause)| Wait { timer: timer.map(seconds), pause: seconds(pause) });
            assert_eq!(next_wait(&spec, &result, n_failures), expected, "{result:?}");
        }
    }
}
