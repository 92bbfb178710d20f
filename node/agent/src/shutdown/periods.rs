//! How long graceful node shutdown may take.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_model::quantity::duration;
pub use kactor_model::well_known::SHUTDOWN_NOT_READY_MESSAGE;
use kactor_pod::termination::CRITICAL_PRIORITY;

/// Extra time after the pods' periods, to kill the remaining containers and report the final statuses.
pub(super) const FINALIZE_PERIOD: Duration = Duration::from_secs(5);

/// How long the API server may take to accept that a group's pods are not ready. It may be unreachable.
pub(super) const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long those pods then keep serving, while all nodes and proxies drop their endpoints and open requests finish.
pub(super) const ENDPOINT_PROPAGATION_DELAY: Duration = Duration::from_secs(2);

/// How long to wait for an actor's reply. An actor that takes longer is asked again at the next poll.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum shutdown period. It is longer than any host waits, and keeps sums of durations from overflowing.
const PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);

/// The maximum number of entries in `--shutdown-grace-period-by-pod-priority`.
const GROUPS_MAX: usize = 32;
const BY_PRIORITY_FLAG: &str = "shutdown-grace-period-by-pod-priority";

/// Without flags, regular pods get as long as systemd gives a service.
const DEFAULT_REGULAR_PERIOD: Duration = Duration::from_secs(90);
const DEFAULT_CRITICAL_PERIOD: Duration = Duration::from_secs(30);

/// What a shutdown does to the pods that it stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownEffect {
    /// Only their containers stop, and the restart policy applies after the boot.
    StopUntilBoot,
    /// They become `Failed`, as under the kubelet's graceful node shutdown.
    Fail,
}

/// The shutdown grace periods of a node's pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShutdownPeriods {
    /// No flag sets any.
    Default,
    Split {
        regular: Duration,
        critical: Duration,
    },
    /// Each period by the lowest pod priority that it applies to.
    ByPriority(BTreeMap<i32, Duration>),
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
    #[error(
        "--shutdown-grace-period-by-pod-priority: invalid entry {0:?}; expected PRIORITY=TIME, such as 1000=30s"
    )]
    InvalidEntry(String),
    #[error("--shutdown-grace-period-by-pod-priority lists priority {0} twice")]
    DuplicatePriority(i32),
    #[error("--shutdown-grace-period-by-pod-priority may have at most {} entries", GROUPS_MAX)]
    TooManyEntries,
    #[error(
        "--shutdown-grace-period-by-pod-priority cannot be combined with --shutdown-grace-period"
    )]
    BothForms,
}

fn parse_period(flag: &'static str, text: &str) -> Result<Duration, ShutdownPeriodError> {
    match duration::parse(text) {
        Some(it) if it.is_zero() || (Duration::from_secs(1)..=PERIOD_MAX).contains(&it) => Ok(it),
        Some(_) => Err(ShutdownPeriodError::OutOfRange { flag, text: text.to_owned() }),
        None => Err(ShutdownPeriodError::InvalidDuration { flag, text: text.to_owned() }),
    }
}

fn parse_by_priority(text: &str) -> Result<BTreeMap<i32, Duration>, ShutdownPeriodError> {
    let mut periods = BTreeMap::new();
    for entry in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let invalid = || ShutdownPeriodError::InvalidEntry(entry.to_owned());
        let (priority, period) = entry.split_once('=').ok_or_else(invalid)?;
        let priority: i32 = priority.parse().map_err(|_| invalid())?;
        if periods.insert(priority, parse_period(BY_PRIORITY_FLAG, period)?).is_some() {
            return Err(ShutdownPeriodError::DuplicatePriority(priority));
        }
    }
    if periods.len() > GROUPS_MAX { Err(ShutdownPeriodError::TooManyEntries) } else { Ok(periods) }
}

impl ShutdownPeriods {
    /// Parses `--shutdown-grace-period`, `--shutdown-grace-period-critical-pods` and
    /// `--shutdown-grace-period-by-pod-priority`. Returns `None` if graceful shutdown is disabled.
    pub fn parse(
        total_flag: Option<&str>,
        critical: &str,
        by_priority: &str,
    ) -> Result<Option<Self>, ShutdownPeriodError> {
        let total_text = total_flag.unwrap_or("0s");
        let total = parse_period("shutdown-grace-period", total_text)?;
        let critical_period = parse_period("shutdown-grace-period-critical-pods", critical)?;
        let regular = total.checked_sub(critical_period).ok_or_else(|| {
            ShutdownPeriodError::CriticalExceedsTotal {
                critical: critical.to_owned(),
                total: total_text.to_owned(),
            }
        })?;
        let by_priority = parse_by_priority(by_priority)?;
        match total.is_zero() {
            true if total_flag.is_none() && by_priority.is_empty() => Ok(Some(Self::Default)),
            true if by_priority.values().all(Duration::is_zero) => Ok(None),
            true => Ok(Some(Self::ByPriority(by_priority))),
            false if by_priority.is_empty() => {
                Ok(Some(Self::Split { regular, critical: critical_period }))
            }
            false => Err(ShutdownPeriodError::BothForms),
        }
    }

    pub fn effect(&self) -> ShutdownEffect {
        if *self == Self::Default { ShutdownEffect::StopUntilBoot } else { ShutdownEffect::Fail }
    }

    /// Returns the lowest priority and the period of each group of pods, in the order in which they terminate.
    pub fn groups(&self) -> Vec<(i32, Duration)> {
        match self {
            Self::Default => {
                vec![(0, DEFAULT_REGULAR_PERIOD), (CRITICAL_PRIORITY, DEFAULT_CRITICAL_PERIOD)]
            }
            Self::Split { regular, critical } => {
                vec![(0, *regular), (CRITICAL_PRIORITY, *critical)]
            }
            Self::ByPriority(periods) => periods.clone().into_iter().collect(),
        }
    }

    /// The maximum time that `terminate_pods` takes.
    pub fn max_duration(&self) -> Duration {
        // Each stage can overrun by two reply timeouts: one for the node agent and one for the pod actors.
        let withdrawal = WITHDRAWAL_TIMEOUT + ENDPOINT_PROPAGATION_DELAY;
        let periods = self.groups().into_iter().flat_map(|it| [withdrawal, it.1]);
        periods.chain([WITHDRAWAL_TIMEOUT, FINALIZE_PERIOD]).map(|it| it + REPLY_TIMEOUT * 2).sum()
    }
}
