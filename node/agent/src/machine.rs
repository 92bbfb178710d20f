//! What to do next for one pod: a pure function of what is wanted, what is there, and the time.
//!
//! Level-triggered: the same picture gives the same actions, however it came about, so start-up, a restart of
//! the agent and the ordinary day are one path. Order: volumes → sandbox → init containers one by one (sidecars
//! stay) → containers; backwards for an end. Upstream: kubelet `computePodActions`, KEP-753 for sidecars.
//!
//! Invariants: one action per subject in flight (`busy`), which only a pod's end takes the place of; a stop under way is
//! shortened, never lengthened; a container is never started in a pod that ends; an ephemeral one is started once; a
//! pod's object is given up only after its sandbox is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use kactor_protocol::time::Timestamp;
use kactor_volumes::plan::Source;

use crate::spec::{Container, Pod, RestartPolicy};

pub mod rounds;

/// First wait of a container that keeps failing; doubles up to `BACKOFF_MAX` (kubelet MaxContainerBackOff).
pub const BACKOFF_FIRST: Duration = Duration::from_secs(10);
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A container that ran this long begins again with the first wait.
pub const BACKOFF_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// What is there, as the pod's actor last saw it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observed {
    pub volumes: Progress,
    /// What its claims got, by volume, once those are mounted: a container begins again without asking for them.
    pub claims: BTreeMap<String, Source>,
    pub sandbox: Sandbox,
    /// By container name, init containers among them.
    pub containers: BTreeMap<String, ContainerSeen>,
    /// Subjects of actions that were begun and have not answered.
    pub busy: BTreeSet<Subject>,
    /// Stops that are under way, by container: when each one kills.
    pub stopping: BTreeMap<String, Timestamp>,
    /// Subjects whose last action failed, when that left nothing else to wait for; and limits that were just changed.
    pub pauses: BTreeMap<Subject, Pause>,
    /// Set when this pod must end without its object being deleted (eviction, deadline, refusal).
    pub doomed: Option<Doom>,
    /// Its machine shuts down: what still runs then is killed, whatever grace the pod has.
    pub end_by: Option<Timestamp>,
    /// When the node took the pod on; the active deadline counts from it.
    pub started: Option<Timestamp>,
    /// What runs that begin now belong to; see `rounds`.
    pub round: u32,
}

/// Before the next action of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pause {
    /// Failures in a row.
    pub attempts: u32,
    pub until: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Progress {
    #[default]
    Absent,
    Ready,
    /// Try again at `retry_at`.
    Failed {
        message: String,
        retry_at: Timestamp,
        attempts: u32,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Sandbox {
    #[default]
    Absent,
    Ready {
        id: String,
        addresses: Vec<String>,
    },
    /// Its namespaces died under its containers: all end and begin anew.
    Dead {
        id: String,
    },
    Failed {
        message: String,
        retry_at: Timestamp,
        attempts: u32,
    },
}

/// One container of the pod.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ContainerSeen {
    pub image: Progress,
    /// Why `image` failed, if that is something that no waiting changes.
    pub image_reason: Option<&'static str>,
    /// The digest it runs from, once known.
    pub image_id: String,
    /// Of its newest run, if the driver tells.
    pub user: Option<kactor_drivers::ContainerUser>,
    pub run: Run,
    /// The run before this one.
    pub last: Option<Ended>,
    pub restarts: u32,
    /// Ends in a row, for the back-off.
    pub failures: u32,
    /// Its next run could not be made; until there is one.
    pub refused: Option<Refused>,
    pub ready: bool,
    /// Its startup probe, if any, has passed.
    pub startup_passed: bool,
    /// It runs with other limits than its pod has by now.
    pub resize: Option<Resize>,
    /// Why it could not be given them.
    pub resize_error: Option<String>,
    /// Each `mountPath` that its newest run has read-only with all below it.
    pub read_only_below: BTreeSet<String>,
    /// A probe asked for its end; it is started again if its policy says so.
    pub must_restart: Option<MustRestart>,
    /// Of its newest run, if the driver has told of that.
    pub round: Option<u32>,
    /// All containers have to begin anew since that run began.
    pub is_outdated: bool,
}

/// How a running container comes to other limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resize {
    InPlace,
    /// Its policy wants a new run.
    ByRestart,
}

/// Why a container could not be made or started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refused {
    pub reason: &'static str,
    pub message: String,
    pub retry_at: Timestamp,
}

/// Why a running container has to begin anew.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MustRestart {
    pub why: String,
    /// What its probe gives it to end; `None`: what the pod does.
    pub grace: Option<Duration>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub enum Run {
    #[default]
    NotStarted,
    Running {
        id: String,
        started: Timestamp,
    },
    Ended(Ended),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ended {
    pub id: String,
    pub exit_code: i32,
    pub signal: Option<i32>,
    /// `Completed`, `Error`, `OOMKilled`, `ContainerStatusUnknown`.
    pub reason: String,
    pub message: String,
    pub started: Timestamp,
    pub finished: Timestamp,
}

/// Why a pod ends although its object stays.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Doom {
    /// `Evicted`, `DeadlineExceeded`, `UnexpectedAdmissionError`, …
    pub reason: String,
    pub message: String,
}

/// What an action works on; at most one action a subject at a time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Volumes,
    Sandbox,
    Container(String),
    /// Of a container that runs.
    Limits(String),
    Object,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    MountVolumes,
    UnmountVolumes,
    CreateSandbox,
    /// Ends the sandbox and everything left in it.
    RemoveSandbox,
    /// Makes the image present as the pull policy says.
    EnsureImage {
        container: String,
    },
    /// Makes and starts the container's run number `attempt`.
    Start {
        container: String,
        attempt: u32,
    },
    /// Asks it to end (hook, then signal) and kills it after `grace`.
    Stop {
        container: String,
        grace: Duration,
        why: String,
    },
    /// Gives a running container the limits that its pod has by now.
    Resize {
        container: String,
    },
    /// Tells the API that nothing of the pod is left here.
    GiveUpObject,
}

/// As `why` and `trace` tell it.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MountVolumes => f.write_str("mount volumes"),
            Self::UnmountVolumes => f.write_str("unmount volumes"),
            Self::CreateSandbox => f.write_str("create the sandbox"),
            Self::RemoveSandbox => f.write_str("remove the sandbox"),
            Self::EnsureImage { container } => write!(f, "have the image of {container}"),
            Self::Start { container, attempt: 0 } => write!(f, "start container {container}"),
            Self::Start { container, attempt } => {
                write!(f, "start container {container} again (restart {attempt})")
            }
            Self::Stop { container, grace, why } => {
                write!(f, "stop container {container} within {} s: {why}", grace.as_secs())
            }
            Self::Resize { container } => write!(f, "change the limits of {container}"),
            Self::GiveUpObject => f.write_str("tell the API that nothing of the pod is left here"),
        }
    }
}

impl Action {
    pub fn subject(&self) -> Subject {
        match self {
            Self::MountVolumes | Self::UnmountVolumes => Subject::Volumes,
            Self::CreateSandbox | Self::RemoveSandbox => Subject::Sandbox,
            Self::EnsureImage { container }
            | Self::Start { container, .. }
            | Self::Stop { container, .. } => Subject::Container(container.clone()),
            Self::Resize { container } => Subject::Limits(container.clone()),
            Self::GiveUpObject => Subject::Object,
        }
    }
}

/// A change to an action that is under way: made at once, without an answer of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Correction {
    /// Kills a container that is being stopped within `grace`, which is sooner than it was to be.
    Hurry { container: String, grace: Duration, why: String },
    /// Breaks off a pull that nobody needs any more.
    GiveUpImage { container: String },
}

/// As `why` and `trace` tell it.
impl fmt::Display for Correction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hurry { container, grace, why } => {
                write!(f, "container {container} now has {} s to stop: {why}", grace.as_secs())
            }
            Self::GiveUpImage { container } => {
                write!(f, "the image of {container} is not fetched any more")
            }
        }
    }
}

/// What to begin now, and when to look again if nothing happens before.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Next {
    pub actions: Vec<Action>,
    pub corrections: Vec<Correction>,
    pub look_again: Option<Timestamp>,
}

/// Where the pod stands; `status.phase` follows from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Course {
    /// Being brought up or running.
    Alive,
    /// All containers ended for good.
    Done { succeeded: bool },
    /// Its object is being deleted, or it is doomed.
    Ending,
}

/// Decides the pod's course from what is wanted and seen.
pub fn course(pod: &Pod, seen: &Observed) -> Course {
    if pod.metadata.deletion_timestamp.is_some() || seen.doomed.is_some() {
        return Course::Ending;
    }
    let ended = |container: &Container| match seen.containers.get(&container.name).map(|it| &it.run)
    {
        _ if is_outdated(seen, &container.name) => None,
        Some(Run::Ended(end)) if !starts_again(pod, container, end) => Some(end.exit_code == 0),
        _ => None,
    };
    let failed_init = pod
        .spec
        .init_containers
        .iter()
        .filter(|it| !it.is_sidecar())
        .any(|it| ended(it) == Some(false));
    if failed_init {
        return Course::Done { succeeded: false };
    }
    let ends: Option<Vec<bool>> = pod.spec.containers.iter().map(ended).collect();
    match ends {
        Some(ends) if !ends.is_empty() => Course::Done { succeeded: ends.iter().all(|it| *it) },
        _ => Course::Alive,
    }
}

fn is_outdated(seen: &Observed, name: &str) -> bool {
    seen.containers.get(name).is_some_and(|it| it.is_outdated)
}

fn restarts(policy: RestartPolicy, exit_code: i32) -> bool {
    match policy {
        RestartPolicy::Always => true,
        RestartPolicy::OnFailure => exit_code != 0,
        RestartPolicy::Never => false,
    }
}

/// Whether a container is started again after this end while its pod lives.
pub fn starts_again(pod: &Pod, container: &Container, end: &Ended) -> bool {
    let spec = &pod.spec;
    if spec.ephemeral_containers.iter().any(|it| it.name == container.name) {
        return false;
    }
    if container.action_after(end.exit_code).is_some() {
        return true;
    }
    let policy = container.restart_policy.unwrap_or(match spec.restart_policy {
        // An init container of an Always pod is run again only when it failed.
        RestartPolicy::Always if is_plain_init(pod, container) => RestartPolicy::OnFailure,
        other => other,
    });
    restarts(policy, end.exit_code)
}

/// What to do now.
pub fn next(pod: &Pod, seen: &Observed, now: Timestamp) -> Next {
    let mut next = Next::default();
    let course = course(pod, seen);
    match course {
        Course::Alive => advance(pod, seen, now, &mut next),
        Course::Done { .. } => wind_down(pod, seen, now, &mut next),
        Course::Ending => {
            wind_down(pod, seen, now, &mut next);
            let gone = next.actions.is_empty() && seen.busy.is_empty();
            if gone && pod.metadata.deletion_timestamp.is_some() {
                next.actions.push(Action::GiveUpObject);
            }
        }
    }
    for action in std::mem::take(&mut next.actions) {
        let subject = action.subject();
        let may_begin = match &action {
            // A start may still wait for its hook, which may take as long as it likes.
            Action::Stop { .. } if course != Course::Alive => true,
            Action::Stop { container, .. } if is_outdated(seen, container) => true,
            _ => !seen.busy.contains(&subject),
        };
        match seen.pauses.get(&subject) {
            _ if !may_begin => {}
            Some(pause) if !is_over(pause.until, now) => next.again(pause.until, now),
            _ => next.actions.push(action),
        }
    }
    if let (Some(limit), Some(started)) = (pod.spec.active_deadline_seconds, seen.started) {
        next.again(Timestamp(started.0.saturating_add(limit.saturating_mul(1000))), now);
    }
    next
}

impl Next {
    /// Asks to be looked at again at `at`, if that is still to come.
    fn again(&mut self, at: Timestamp, now: Timestamp) {
        if at > now {
            self.look_again = Some(self.look_again.map_or(at, |it| it.min(at)));
        }
    }

    /// Stops a container. One that is being stopped, for whatever reason, is killed at the earlier of both times.
    fn stop(
        &mut self,
        container: String,
        (grace, why): (Duration, &str),
        seen: &Observed,
        now: Timestamp,
    ) {
        let why = why.to_owned();
        match seen.stopping.get(&container) {
            None => self.actions.push(Action::Stop { container, grace, why }),
            Some(kill_at) if now.plus(grace) < *kill_at => {
                self.corrections.push(Correction::Hurry { container, grace, why });
            }
            Some(_) => {}
        }
    }
}

/// True once the pod has been active for longer than it may.
pub fn is_past_deadline(pod: &Pod, seen: &Observed, now: Timestamp) -> bool {
    match (pod.spec.active_deadline_seconds, seen.started) {
        (Some(limit), Some(started)) => {
            now.0 >= started.0.saturating_add(limit.saturating_mul(1000))
        }
        _ => false,
    }
}

fn advance(pod: &Pod, seen: &Observed, now: Timestamp, next: &mut Next) {
    match &seen.volumes {
        Progress::Ready => {}
        Progress::Absent => return next.actions.push(Action::MountVolumes),
        Progress::Failed { retry_at, .. } => {
            return retry(Action::MountVolumes, *retry_at, now, next);
        }
    }
    match &seen.sandbox {
        Sandbox::Ready { .. } => {}
        Sandbox::Absent => return next.actions.push(Action::CreateSandbox),
        Sandbox::Failed { retry_at, .. } => {
            return retry(Action::CreateSandbox, *retry_at, now, next);
        }
        Sandbox::Dead { .. } => return restart_sandbox(pod, seen, now, next),
    }
    // Before the others: they may be there to find out why those do not start.
    for container in &pod.spec.ephemeral_containers {
        advance_container(pod, container, seen, now, next);
    }
    if rounds::clear(pod, seen, now, next) && advance_init(pod, seen, now, next) {
        advance_main(pod, seen, now, next);
    }
}

fn is_up(container: &Container, seen: &Observed) -> bool {
    let state = seen.containers.get(&container.name);
    state.is_some_and(|it| matches!(it.run, Run::Running { .. }))
}

/// All at once; but a hook after a start holds back those that are named after its container, because service meshes have
/// theirs wait there until the network is ready.
fn advance_main(pod: &Pod, seen: &Observed, now: Timestamp, next: &mut Next) {
    let mut is_held = false;
    for container in &pod.spec.containers {
        if is_held && !is_up(container, seen) {
            continue;
        }
        advance_container(pod, container, seen, now, next);
        let begins = next.actions.iter().any(|it| match it {
            Action::EnsureImage { container: name } | Action::Start { container: name, .. } => {
                *name == container.name
            }
            _ => false,
        });
        is_held |= (begins && has_start_hook(container)) || awaits_hook(container, seen);
    }
}

fn has_start_hook(container: &Container) -> bool {
    container.lifecycle.as_ref().is_some_and(|it| it.post_start.is_some())
}

/// Whether it is being started and its hook after that has not ended: to everybody else it does not run yet.
pub fn awaits_hook(container: &Container, seen: &Observed) -> bool {
    has_start_hook(container)
        && seen.busy.contains(&Subject::Container(container.name.clone()))
        && !seen.stopping.contains_key(&container.name)
}

/// Whether a wait that ends at `at` is over. None is longer than `BACKOFF_MAX`: one that seems to be began before the
/// clock was set back, and would last as long as the clock had been ahead.
fn is_over(at: Timestamp, now: Timestamp) -> bool {
    at <= now || at.since(now) > BACKOFF_MAX
}

fn retry(action: Action, at: Timestamp, now: Timestamp, next: &mut Next) {
    if is_over(at, now) {
        next.actions.push(action);
    } else {
        next.again(at, now);
    }
}

/// Ends what still runs in a dead sandbox, then the sandbox; with it gone the ordinary path begins anew.
fn restart_sandbox(pod: &Pod, seen: &Observed, now: Timestamp, next: &mut Next) {
    let running = running(seen);
    if running.is_empty() {
        next.actions.push(Action::RemoveSandbox);
    }
    for container in running {
        next.stop(container, (pod.spec.grace(), "its sandbox died"), seen, now);
    }
}

/// Init containers in order; a sidecar lets the next begin once it has started. True when all are through. With a main
/// container up only sidecars are left to look after, each by itself.
fn advance_init(pod: &Pod, seen: &Observed, now: Timestamp, next: &mut Next) -> bool {
    if pod.spec.containers.iter().any(|it| is_up(it, seen)) {
        for sidecar in pod.spec.init_containers.iter().filter(|it| it.is_sidecar()) {
            advance_container(pod, sidecar, seen, now, next);
        }
        return true;
    }
    for container in &pod.spec.init_containers {
        let state = seen.containers.get(&container.name);
        let through = match state.filter(|it| !it.is_outdated).map(|it| &it.run) {
            Some(Run::Ended(end)) => !container.is_sidecar() && end.exit_code == 0,
            Some(Run::Running { .. }) => {
                container.is_sidecar()
                    && state.is_some_and(|it| it.startup_passed)
                    && !awaits_hook(container, seen)
            }
            _ => false,
        };
        if !through || container.is_sidecar() {
            advance_container(pod, container, seen, now, next);
        }
        if !through {
            return false;
        }
    }
    true
}

fn advance_container(
    pod: &Pod,
    container: &Container,
    seen: &Observed,
    now: Timestamp,
    next: &mut Next,
) {
    let name = &container.name;
    let absent = ContainerSeen::default();
    let state = seen.containers.get(name).unwrap_or(&absent);
    let begins = match &state.run {
        Run::Running { .. } => {
            if let Some(must) = &state.must_restart {
                let grace = must.grace.unwrap_or_else(|| pod.spec.grace());
                next.stop(name.clone(), (grace, &must.why), seen, now);
                return;
            }
            match state.resize {
                Some(Resize::InPlace) => {
                    next.actions.push(Action::Resize { container: name.clone() });
                }
                Some(Resize::ByRestart) => {
                    let why = format!("Container {name} resize requires restart");
                    next.stop(name.clone(), (pod.spec.grace(), &why), seen, now);
                }
                None => {}
            }
            return;
        }
        Run::NotStarted => None,
        Run::Ended(end) if state.is_outdated => Some(end.finished.plus(rounds::BREATH)),
        Run::Ended(end) if starts_again(pod, container, end) => {
            Some(end.finished.plus(backoff(state.failures)))
        }
        Run::Ended(_) => return,
    };
    let waits = [begins, state.refused.as_ref().map(|it| it.retry_at)];
    match waits.into_iter().flatten().filter(|it| !is_over(*it, now)).max() {
        Some(at) => next.again(at, now),
        None => start(container, state, now, next),
    }
}

/// An init container that has to end before the next one begins.
pub fn is_plain_init(pod: &Pod, container: &Container) -> bool {
    !container.is_sidecar() && pod.spec.init_containers.iter().any(|it| it.name == container.name)
}

fn start(container: &Container, state: &ContainerSeen, now: Timestamp, next: &mut Next) {
    let name = container.name.clone();
    match &state.image {
        Progress::Ready => {
            let attempt = match state.run {
                Run::Ended(_) => state.restarts + 1,
                _ => state.restarts,
            };
            next.actions.push(Action::Start { container: name, attempt });
        }
        Progress::Absent => next.actions.push(Action::EnsureImage { container: name }),
        Progress::Failed { retry_at, .. } => {
            retry(Action::EnsureImage { container: name }, *retry_at, now, next)
        }
    }
}

/// How long a container waits after its `failures`-th end in a row; the first restart comes at once.
pub fn backoff(failures: u32) -> Duration {
    match failures {
        0 | 1 => Duration::ZERO,
        n => BACKOFF_FIRST.saturating_mul(1 << (n - 2).min(10)).min(BACKOFF_MAX),
    }
}

/// Ends containers, then the sandbox, then the volumes. Sidecars end after the others, last first.
fn wind_down(pod: &Pod, seen: &Observed, now: Timestamp, next: &mut Next) {
    let machine_left = seen.end_by.map(|it| it.since(now).max(Duration::from_secs(1)));
    let grace = grace_left(pod, now).min(machine_left.unwrap_or(Duration::MAX));
    let why = match &seen.doomed {
        Some(doom) => doom.message.clone(),
        None if pod.metadata.deletion_timestamp.is_some() => "the pod was deleted".to_owned(),
        None => "the pod is complete".to_owned(),
    };
    let sidecar = |name: &String| {
        pod.spec.init_containers.iter().any(|it| it.is_sidecar() && it.name == *name)
    };
    let (sidecars, others): (Vec<String>, Vec<String>) =
        running(seen).into_iter().partition(sidecar);
    let to_stop: Vec<String> = if others.is_empty() {
        let order = pod.spec.init_containers.iter().rev().map(|it| it.name.clone());
        order.filter(|it| sidecars.contains(it)).take(1).collect()
    } else {
        others
    };
    if !to_stop.is_empty() {
        for container in to_stop {
            next.stop(container, (grace, &why), seen, now);
        }
    } else if seen.busy.iter().any(|it| matches!(it, Subject::Container(_))) {
        // A start that is under way decides by its answer; a pull might take for ever.
        let pulls = seen.busy.iter().filter_map(|it| match it {
            Subject::Container(name) if is_pulling(seen, name) => Some(name.clone()),
            _ => None,
        });
        next.corrections.extend(pulls.map(|container| Correction::GiveUpImage { container }));
    } else if seen.sandbox != Sandbox::Absent {
        next.actions.push(Action::RemoveSandbox);
    } else if seen.volumes != Progress::Absent {
        next.actions.push(Action::UnmountVolumes);
    }
}

/// Of a container that is busy: only its image can be what it waits for before that is there.
fn is_pulling(seen: &Observed, name: &str) -> bool {
    seen.containers
        .get(name)
        .is_none_or(|it| it.image != Progress::Ready && !matches!(it.run, Run::Running { .. }))
}

fn running(seen: &Observed) -> Vec<String> {
    let is_running = |it: &ContainerSeen| matches!(it.run, Run::Running { .. });
    seen.containers.iter().filter(|(_, it)| is_running(it)).map(|(name, _)| name.clone()).collect()
}

/// The deletion timestamp is when the grace ends, so an agent that was away gives only what is left.
fn grace_left(pod: &Pod, now: Timestamp) -> Duration {
    let meta = &pod.metadata;
    let full = meta.deletion_grace_period_seconds.map_or(pod.spec.grace(), Duration::from_secs);
    match meta.deletion_timestamp.as_deref().and_then(|it| it.parse::<Timestamp>().ok()) {
        Some(end) => full.min(end.since(now).max(Duration::from_secs(1))),
        None => full,
    }
}

#[cfg(test)]
mod tests;
