//! How long graceful node shutdown may take.

use std::time::Duration;

/// The message of the node's `Ready` condition.
pub const SHUTDOWN_NOT_READY_MESSAGE: &str = "node is shutting down";

/// Extra time after the pods' periods, to kill the remaining containers and report the final statuses.
pub(super) const FINALIZE_PERIOD: Duration = Duration::from_secs(5);

/// How long to wait for an actor's reply. An actor that takes longer is asked again at the next poll.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum shutdown period. It is longer than any host waits, and keeps sums of durations from overflowing.
const PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);

/// The shutdown grace periods of regular and critical pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShutdownPeriods {
    pub regular: Duration,
    pub critical: Duration,
}

/// An invalid shutdown flag. The messages name the flag.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownPeriodError {
    #[error("--{flag}: invalid duration {text:?}; expected a value such as 90s or 1m30s")]
    InvalidDuration { flag: &'static str, text: String },
    #[error("--{flag} {text} must be 0, or from 1s to 24h")]
    OutOfRange { flag: &'static str, text: String },
    #[error(
        "--shutdown-grace-period-critical-pods {critical} must not be greater than --shutdown-grace-period, which \
         is {total}: the critical period is the last part of the total"
    )]
    CriticalExceedsTotal { critical: String, total: String },
}

impl ShutdownPeriods {
    /// Parses `--shutdown-grace-period` and `--shutdown-grace-period-critical-pods`. Returns `None` if graceful
    /// shutdown is disabled.
    pub fn parse(total_text: &str, critical: &str) -> Result<Option<Self>, ShutdownPeriodError> {
        let parse_period = |flag, text: &str| match kactor_model::quantity::duration::parse(text) {
            Some(it) if it.is_zero() || (Duration::from_secs(1)..=PERIOD_MAX).contains(&it) => {
                Ok(it)
            }
            Some(_) => Err(ShutdownPeriodError::OutOfRange { flag, text: text.to_owned() }),
            None => Err(ShutdownPeriodError::InvalidDuration { flag, text: text.to_owned() }),
        };
        let total = parse_period("shutdown-grace-period", total_text)?;
        let critical_period = parse_period("shutdown-grace-period-critical-pods", critical)?;
        let regular = total.checked_sub(critical_period).ok_or_else(|| {
            ShutdownPeriodError::CriticalExceedsTotal {
                critical: critical.to_owned(),
                total: total_text.to_owned(),
            }
        })?;
        Ok((!total.is_zero()).then_some(Self { regular, critical: critical_period }))
    }

    /// The maximum time that `terminate_pods` takes.
    pub fn max_duration(self) -> Duration {
        // Each stage (regular pods, critical pods, finalization) can overrun by two reply timeouts: one for the node
        // agent and one for the pod actors.
        self.regular + self.critical + FINALIZE_PERIOD + REPLY_TIMEOUT * 2 * 3
    }
}
