//! Probe bookkeeping: when a probe is due, and when its outcomes change a container's state.
//!
//! Follows the kubelet's prober worker: `successThreshold` and `failureThreshold` count consecutive outcomes; a startup
//! probe suspends the others until it has succeeded once; readiness starts as failed, and liveness as succeeded.
//!
//! *Regular* runs are a period apart. The kubelet's timers start before the container does, so the first regular run
//! comes a period after the start. *Extra* runs come in between, while a startup or readiness probe has not passed. They
//! can only bring a success forward: their failures neither count nor are reported.

use std::fmt;
use std::time::Duration;

use crate::spec::{Container, Probe};

/// The first pause between extra runs. Each further one is a quarter longer, until they exceed the period.
const EXTRA_PAUSE_MIN: Duration = Duration::from_millis(100);
/// When a readiness probe without an initial delay first counts. The kubelet runs it at the syncs that follow a start.
const FIRST_READINESS_RUN: Duration = Duration::from_secs(2);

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
    /// When the next regular run is due.
    due_at: Duration,
    extra_at: Option<Duration>,
    /// The pause before the next extra run. `None` once the probe has passed, and for a liveness probe.
    extra_pause: Option<Duration>,
    run: ProbeRun,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeRun {
    Idle,
    /// `is_overdue` means that the next regular run is due, and starts as soon as this run finishes.
    Running {
        is_extra: bool,
        is_overdue: bool,
        since: Duration,
    },
}

fn period(probe: &Probe) -> Duration {
    Duration::from_secs(probe.period_seconds.max(1))
}

/// The time between a probe becoming active and its first regular run, unless its initial delay ends later.
fn lead_time(kind: ProbeKind, probe: &Probe) -> Duration {
    match kind {
        ProbeKind::Readiness if probe.initial_delay_seconds == 0 => {
            period(probe).min(FIRST_READINESS_RUN)
        }
        _ => period(probe),
    }
}

impl ProbeCounter {
    fn new(kind: ProbeKind, probe: &Probe, now: Duration, age: Duration) -> Self {
        let delay = Duration::from_secs(probe.initial_delay_seconds);
        let is_liveness = kind == ProbeKind::Liveness;
        let pause = EXTRA_PAUSE_MIN.max(age.saturating_sub(delay) / 4);
        Self {
            passing: is_liveness,
            n_consecutive: 0,
            last_was_success: false,
            due_at: now + delay.max(lead_time(kind, probe)).saturating_sub(age),
            extra_at: (!is_liveness).then(|| now + delay.saturating_sub(age)),
            extra_pause: (!is_liveness).then_some(pause),
            run: ProbeRun::Idle,
        }
    }

    /// Returns whether a run starts now.
    fn take_due(&mut self, period: Duration, now: Duration) -> bool {
        if self.next_due() > now {
            return false;
        }
        let is_extra = self.due_at > now;
        self.extra_at = None;
        if !is_extra {
            self.due_at = now + period;
        }
        if let ProbeRun::Running { is_overdue, .. } = &mut self.run {
            *is_overdue |= !is_extra;
            return false;
        }
        self.run = ProbeRun::Running { is_extra, is_overdue: false, since: now };
        true
    }

    fn next_due(&self) -> Duration {
        self.extra_at.map_or(self.due_at, |it| it.min(self.due_at))
    }

    fn counts(&self, success: bool) -> bool {
        success || !matches!(self.run, ProbeRun::Running { is_extra: true, .. })
    }

    /// Ends the run, and schedules the next one.
    fn finish_run(&mut self, success: bool, period: Duration, now: Duration) {
        let run = std::mem::replace(&mut self.run, ProbeRun::Idle);
        let ProbeRun::Running { is_extra, is_overdue, since } = run else { return };
        if is_extra && success {
            // The successes that `successThreshold` asks for are a period apart.
            self.due_at = since + period;
        } else if is_overdue {
            self.due_at = Duration::ZERO;
        }
        if let Some(pause) = self.extra_pause.filter(|it| !success && *it < period) {
            // A slow probe, such as one that starts an interpreter, runs for at most half of the time.
            self.extra_at = Some(now + pause.max(now.saturating_sub(since)));
            self.extra_pause = Some(pause + pause / 4);
        }
    }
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
            kind.probe_spec(container).map(|it| Box::new(ProbeCounter::new(kind, it, now, age)))
        });
        Self { counters, startup_passed: container.startup_probe.is_none() }
    }

    /// Restores the state from the pod's status, so that restarting kactor neither removes a pod from its Services nor
    /// repeats a successful startup probe.
    pub fn resume(&mut self, ready: bool, started: bool) {
        self.startup_passed |= started;
        if let Some(counter) = self.counter_mut(ProbeKind::Readiness).filter(|_| ready) {
            (counter.passing, counter.extra_at, counter.extra_pause) = (true, None, None);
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
            if self.counter_mut(kind).is_some_and(|it| it.take_due(period(probe), now)) {
                due.push(kind);
            }
        }
        due
    }

    /// Asks for an extra run of a failing readiness probe, as the kubelet does at each sync of the pod. Returns whether
    /// it is due now.
    pub fn recheck_readiness(&mut self, now: Duration) -> bool {
        let is_active = self.is_active(ProbeKind::Readiness);
        let Some(counter) = self.counter_mut(ProbeKind::Readiness) else { return false };
        // A probe that has failed is past its initial delay.
        let is_failing = !counter.passing && !counter.last_was_success && counter.n_consecutive > 0;
        let is_due = is_active && is_failing && counter.run == ProbeRun::Idle;
        if is_due {
            counter.extra_at = Some(now);
        }
        is_due
    }

    /// When the next probe is due.
    pub fn next_due(&self) -> Option<Duration> {
        let active = ProbeKind::ALL.into_iter().filter(|it| self.is_active(*it));
        active.filter_map(|it| self.counter(it)).map(ProbeCounter::next_due).min()
    }

    /// Whether this outcome of the running probe counts towards a threshold, and appears in Events and metrics.
    pub fn counts(&self, kind: ProbeKind, outcome: &ProbeOutcome) -> bool {
        self.counter(kind).is_none_or(|it| it.counts(outcome.is_success()))
    }

    pub fn record(
        &mut self,
        container: &Container,
        kind: ProbeKind,
        outcome: &ProbeOutcome,
        now: Duration,
    ) -> ProbeChange {
        let Some(probe) = kind.probe_spec(container) else { return ProbeChange::None };
        if !self.is_active(kind) {
            return ProbeChange::None; // A late result from a probe that is no longer active.
        }
        let success = outcome.is_success();
        let Some(counter) = self.counter_mut(kind) else { return ProbeChange::None };
        let counts = counter.counts(success);
        counter.finish_run(success, period(probe), now);
        if !counts {
            return ProbeChange::None;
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
        if success {
            counter.extra_pause = None;
        }
        match (kind, was_passing, success) {
            (ProbeKind::Startup, _, true) => {
                self.activate_after_startup(container, now);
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

    fn activate_after_startup(&mut self, container: &Container, now: Duration) {
        self.startup_passed = true;
        for kind in [ProbeKind::Liveness, ProbeKind::Readiness] {
            if let (Some(probe), Some(it)) = (kind.probe_spec(container), self.counter_mut(kind)) {
                it.due_at = it.due_at.max(now + lead_time(kind, probe));
            }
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
mod tests;
