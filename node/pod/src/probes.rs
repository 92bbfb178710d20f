//! Probe bookkeeping: when a probe is due, and when its outcomes change a container's state.
//!
//! Follows the kubelet's prober worker: `successThreshold` and `failureThreshold` count consecutive outcomes; a startup
//! probe suspends the others until it has succeeded once; readiness starts as failed, and liveness as succeeded.

use std::fmt;
use std::time::Duration;

use crate::spec::{Container, Probe};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    Startup,
    Liveness,
    Readiness,
}

impl ProbeKind {
    pub const ALL: [Self; 3] = [Self::Startup, Self::Liveness, Self::Readiness];

    pub fn probe_spec(self, container: &Container) -> Option<&Probe> {
        match self {
            Self::Startup => container.startup_probe.as_deref(),
            Self::Liveness => container.liveness_probe.as_deref(),
            Self::Readiness => container.readiness_probe.as_deref(),
        }
    }

    /// The name used in Events: `Liveness probe failed: …`.
    pub fn display_name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

/// The result of running a probe once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    Success,
    /// A success with a message that is recorded as a warning Event.
    Warning(String),
    /// A failure with the message for the Event.
    Failure(String),
}

impl ProbeOutcome {
    pub fn is_success(&self) -> bool {
        !matches!(self, Self::Failure(_))
    }
}

/// The state of one probe of one container attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ProbeCounter {
    passing: bool,
    n_consecutive: u32,
    last_was_success: bool,
    due_at: Duration,
    run: ProbeRun,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeRun {
    Idle,
    Running,
    /// Still running after its period has ended. The next run starts as soon as this one finishes.
    Overdue,
}

/// The probe state of one container attempt, recreated at each start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerProbes {
    counters: [Option<Box<ProbeCounter>>; 3],
    pub startup_passed: bool,
}

/// The state change that a probe outcome caused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeChange {
    None,
    BecameReady,
    BecameUnready,
    Started,
    /// The container must be restarted: its liveness or startup probe reached its failure threshold.
    MustRestart,
}

/// The text shown by `kactor why` and `kactor trace`.
impl fmt::Display for ProbeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "no change",
            Self::BecameReady => "became ready",
            Self::BecameUnready => "became unready",
            Self::Started => "started up",
            Self::MustRestart => "failure threshold reached; restarting the container",
        })
    }
}

impl ContainerProbes {
    /// `now` is monotonic time, and `age` is how long the container has been running.
    pub fn new(container: &Container, now: Duration, age: Duration) -> Self {
        let counters = ProbeKind::ALL.map(|kind| {
            kind.probe_spec(container).map(|probe| {
                Box::new(ProbeCounter {
                    passing: kind == ProbeKind::Liveness,
                    n_consecutive: 0,
                    last_was_success: false,
                    run: ProbeRun::Idle,
                    due_at: now
                        + Duration::from_secs(probe.initial_delay_seconds).saturating_sub(age),
                })
            })
        });
        Self { counters, startup_passed: container.startup_probe.is_none() }
    }

    /// Restores the state from the pod's status, so that restarting kactor neither removes a pod from its Services nor
    /// repeats a successful startup probe.
    pub fn resume(&mut self, ready: bool, started: bool) {
        self.startup_passed |= started;
        if let Some(counter) = self.counter_mut(ProbeKind::Readiness) {
            counter.passing |= ready;
        }
    }

    /// Whether the probes consider the running container ready.
    pub fn is_ready(&self) -> bool {
        self.startup_passed && self.counter(ProbeKind::Readiness).is_none_or(|it| it.passing)
    }

    /// Returns the probes to run now. Each is due again one period later, but not before its outcome is recorded.
    pub fn take_due(&mut self, container: &Container, now: Duration) -> Vec<ProbeKind> {
        let mut due = Vec::new();
        for kind in ProbeKind::ALL {
            if !self.is_active(kind) {
                continue;
            }
            let Some(probe) = kind.probe_spec(container) else { continue };
            let period = Duration::from_secs(probe.period_seconds.max(1));
            if let Some(counter) = self.counter_mut(kind).filter(|it| it.due_at <= now) {
                counter.due_at = now + period;
                if counter.run == ProbeRun::Idle {
                    counter.run = ProbeRun::Running;
                    due.push(kind);
                } else {
                    counter.run = ProbeRun::Overdue;
                }
            }
        }
        due
    }

    /// When the next probe is due.
    pub fn next_due(&self) -> Option<Duration> {
        let active = ProbeKind::ALL.into_iter().filter(|it| self.is_active(*it));
        active.filter_map(|it| self.counter(it)).map(|it| it.due_at).min()
    }

    pub fn record(
        &mut self,
        container: &Container,
        kind: ProbeKind,
        outcome: &ProbeOutcome,
    ) -> ProbeChange {
        let Some(probe) = kind.probe_spec(container) else { return ProbeChange::None };
        if !self.is_active(kind) {
            return ProbeChange::None; // A late result from a probe that is no longer active.
        }
        let success = outcome.is_success();
        let Some(counter) = self.counter_mut(kind) else { return ProbeChange::None };
        if std::mem::replace(&mut counter.run, ProbeRun::Idle) == ProbeRun::Overdue {
            counter.due_at = Duration::ZERO;
        }
        counter.n_consecutive = if counter.last_was_success == success {
            counter.n_consecutive.saturating_add(1)
        } else {
            1
        };
        counter.last_was_success = success;
        let threshold = if success { probe.success_threshold } else { probe.failure_threshold };
        if counter.n_consecutive < threshold.max(1) {
            return ProbeChange::None;
        }
        let was_passing = std::mem::replace(&mut counter.passing, success);
        match (kind, was_passing, success) {
            (ProbeKind::Startup, _, true) => {
                self.startup_passed = true;
                ProbeChange::Started
            }
            (ProbeKind::Startup | ProbeKind::Liveness, _, false) => {
                // Stop probing this attempt; the next one starts with fresh state (the kubelet's `onHold`).
                self.counters[kind as usize] = None;
                ProbeChange::MustRestart
            }
            (ProbeKind::Readiness, false, true) => ProbeChange::BecameReady,
            (ProbeKind::Readiness, true, false) => ProbeChange::BecameUnready,
            _ => ProbeChange::None,
        }
    }

    fn is_active(&self, kind: ProbeKind) -> bool {
        (kind == ProbeKind::Startup) != self.startup_passed
    }

    fn counter(&self, kind: ProbeKind) -> Option<&ProbeCounter> {
        self.counters[kind as usize].as_deref()
    }

    fn counter_mut(&mut self, kind: ProbeKind) -> Option<&mut ProbeCounter> {
        self.counters[kind as usize].as_deref_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(probes: &str) -> Container {
        serde_json::from_str(&format!(r#"{{"name":"a"{probes}}}"#)).unwrap()
    }

    fn failed() -> ProbeOutcome {
        ProbeOutcome::Failure("HTTP probe failed with statuscode: 500".to_owned())
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn container_without_probes_is_ready() {
        let probes = ContainerProbes::new(&container(""), SECOND, Duration::ZERO);
        assert!(probes.is_ready());
        assert_eq!(probes.next_due(), None);
    }

    #[test]
    fn readiness_changes_only_at_thresholds() {
        let it =
            container(r#","readinessProbe":{"exec":{},"successThreshold":2,"failureThreshold":3}"#);
        let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
        let mut record = |outcome: &ProbeOutcome| probes.record(&it, ProbeKind::Readiness, outcome);
        assert_eq!(record(&ProbeOutcome::Success), ProbeChange::None);
        assert_eq!(record(&ProbeOutcome::Success), ProbeChange::BecameReady);
        assert_eq!(record(&failed()), ProbeChange::None);
        assert_eq!(record(&ProbeOutcome::Success), ProbeChange::None);
        assert_eq!(record(&failed()), ProbeChange::None);
        assert_eq!(record(&failed()), ProbeChange::None);
        assert_eq!(record(&failed()), ProbeChange::BecameUnready);
    }

    #[test]
    fn startup_probe_suspends_other_probes() {
        let it = container(
            r#","startupProbe":{"exec":{},"failureThreshold":2},"livenessProbe":{"exec":{},"failureThreshold":1}"#,
        );
        let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
        assert_eq!(probes.take_due(&it, SECOND), [ProbeKind::Startup]);
        assert_eq!(probes.take_due(&it, SECOND), []);
        assert!(!probes.is_ready());
        assert_eq!(probes.record(&it, ProbeKind::Liveness, &failed()), ProbeChange::None);
        assert_eq!(
            probes.record(&it, ProbeKind::Startup, &ProbeOutcome::Success),
            ProbeChange::Started
        );
        assert!(probes.is_ready());
        assert_eq!(probes.take_due(&it, SECOND * 2), [ProbeKind::Liveness]);
        assert_eq!(probes.record(&it, ProbeKind::Liveness, &failed()), ProbeChange::MustRestart);
    }

    #[test]
    fn failing_startup_probe_restarts_container() {
        let it = container(r#","startupProbe":{"exec":{},"failureThreshold":2}"#);
        let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
        assert_eq!(probes.record(&it, ProbeKind::Startup, &failed()), ProbeChange::None);
        assert_eq!(probes.record(&it, ProbeKind::Startup, &failed()), ProbeChange::MustRestart);
        assert_eq!(probes.next_due(), None, "a container that is being stopped is not probed");
    }

    #[test]
    fn honors_initial_delay_and_period() {
        let it =
            container(r#","livenessProbe":{"exec":{},"initialDelaySeconds":5,"periodSeconds":2}"#);
        let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
        assert_eq!(probes.next_due(), Some(SECOND * 6));
        assert_eq!(probes.take_due(&it, SECOND * 5), []);
        assert_eq!(probes.take_due(&it, SECOND * 6), [ProbeKind::Liveness]);
        assert_eq!(probes.next_due(), Some(SECOND * 8));
    }

    #[test]
    fn slow_probe_delays_its_next_run() {
        let it = container(r#","livenessProbe":{"exec":{},"periodSeconds":2,"timeoutSeconds":9}"#);
        let mut probes = ContainerProbes::new(&it, SECOND, Duration::ZERO);
        assert_eq!(probes.take_due(&it, SECOND), [ProbeKind::Liveness]);
        assert_eq!(probes.take_due(&it, SECOND * 3), []);
        assert_eq!(probes.next_due(), Some(SECOND * 5), "the timer must not spin");
        probes.record(&it, ProbeKind::Liveness, &ProbeOutcome::Success);
        assert_eq!(probes.take_due(&it, SECOND * 4), [ProbeKind::Liveness]);
    }

    #[test]
    fn resumes_from_pod_status_after_agent_restart() {
        let it = container(
            r#","startupProbe":{"exec":{}},"readinessProbe":{"exec":{},"initialDelaySeconds":30,"failureThreshold":2}"#,
        );
        let mut probes = ContainerProbes::new(&it, SECOND, SECOND * 20);
        probes.resume(true, true);
        assert!(probes.is_ready(), "restarting kactor must not make the pod unready");
        assert_eq!(
            probes.next_due(),
            Some(SECOND * 11),
            "the delay counts from the container's start"
        );
        assert_eq!(probes.record(&it, ProbeKind::Readiness, &failed()), ProbeChange::None);
        let change = probes.record(&it, ProbeKind::Readiness, &failed());
        assert_eq!(change, ProbeChange::BecameUnready);
    }
}
