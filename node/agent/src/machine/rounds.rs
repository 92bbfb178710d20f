//! Restart rules with the action `RestartAllContainers`: a pod begins anew in its sandbox. Pure.
//!
//! Each run of a container belongs to a round, whose number travels in its annotations. An end that such a rule names opens the
//! next round, and outdates all runs before it: those that go on are killed, and none counts for the pod's course. The kubelet
//! (KEP-5532) removes the containers instead, and keeps a condition in the API meanwhile. Here the driver's picture alone says how
//! far a restart has come, also to an agent that began in the middle of it, and `logs --previous` has the run before.

use std::time::Duration;

use kactor_protocol::time::Timestamp;

use super::{
    ContainerSeen, Course, Ended, Next, Observed, Run, Subject, course, is_plain_init, is_pulling,
    starts_again,
};
use crate::spec::{Container, Pod, RestartAction};

/// Annotation of a container: the round of its run, unless that is the first.
pub const ROUND: &str = "kactor.io/round";
/// The pod's condition.
pub const RESTARTING: &str = "AllContainersRestarting";
/// Between a container's outdated run and its next. The kubelet has no back-off there either, but takes about so long to look.
pub(super) const BREATH: Duration = Duration::from_secs(1);

/// Ephemeral containers have no part in it.
fn members(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.init_containers.iter().chain(&pod.spec.containers)
}

/// Those that have had a run.
fn begun<'a>(
    pod: &'a Pod,
    seen: &'a Observed,
) -> impl Iterator<Item = (&'a Container, &'a ContainerSeen)> {
    let known = members(pod).filter_map(|it| Some((it, seen.containers.get(&it.name)?)));
    known.filter(|(_, it)| it.run != Run::NotStarted)
}

/// Whether the pod has such a rule.
pub fn could_restart(pod: &Pod) -> bool {
    let mut rules = members(pod).flat_map(|it| &it.restart_policy_rules);
    rules.any(|it| it.action == RestartAction::RestartAllContainers)
}

/// From the end that opened a round until its first run.
pub fn is_restarting(pod: &Pod, seen: &Observed) -> bool {
    begun(pod, seen).next().is_some() && begun(pod, seen).all(|(_, it)| it.is_outdated)
}

/// Says which round it is and which runs are outdated, after a look. `before` is the pod's course before that look.
pub fn follow(pod: &Pod, seen: &mut Observed, before: Course) {
    if !could_restart(pod) {
        return;
    }
    let newest = begun(pod, seen).filter_map(|(_, it)| it.round).max();
    seen.round = seen.round.max(newest.unwrap_or(0));
    outdate(pod, seen, |it| it.is_outdated);
    // What we end ourselves because the pod is over asks for nothing.
    if before == Course::Alive && is_asked_for(pod, seen) {
        seen.round = seen.round.saturating_add(1);
        outdate(pod, seen, |_| true);
    }
}

/// `unknown` decides of a run that only the pod's status remembers.
fn outdate(pod: &Pod, seen: &mut Observed, unknown: fn(&ContainerSeen) -> bool) {
    for container in members(pod) {
        let Some(it) = seen.containers.get_mut(&container.name) else { continue };
        let is_earlier = it.round.map_or(unknown(it), |round| round < seen.round);
        it.is_outdated = it.run != Run::NotStarted && is_earlier;
        if it.is_outdated {
            it.failures = 0;
        }
    }
}

/// Whether a run of this round has ended as a rule says, while the pod lived.
fn is_asked_for(pod: &Pod, seen: &Observed) -> bool {
    let ends = || {
        begun(pod, seen).filter_map(|(container, it)| match &it.run {
            Run::Ended(end) if !it.is_outdated => Some((container, end)),
            _ => None,
        })
    };
    // To a new agent a sidecar that was stopped after the others looks like one that had them killed, but for the times.
    let decides = |(container, end): &(&Container, &Ended)| {
        let is_main = pod.spec.containers.iter().any(|it| it.name == container.name);
        (is_main || is_plain_init(pod, container)) && !starts_again(pod, container, end)
    };
    let over_at = match course(pod, seen) {
        Course::Alive => None,
        Course::Done { .. } => ends().filter(decides).map(|(_, end)| end.finished).max(),
        Course::Ending => return false,
    };
    ends().any(|(container, end)| {
        container.action_after(end.exit_code) == Some(RestartAction::RestartAllContainers)
            && over_at.is_none_or(|it| end.finished <= it)
    })
}

/// Kills outdated runs, without hook and signal. True when nothing of the round before is left, or on its way.
pub(super) fn clear(pod: &Pod, seen: &Observed, now: Timestamp, next: &mut Next) -> bool {
    const WHY: &str = "a restart rule has all containers of the pod begin anew";
    let mut is_clear = true;
    for (container, it) in begun(pod, seen) {
        if it.is_outdated && matches!(it.run, Run::Running { .. }) {
            next.stop(container.name.clone(), (Duration::ZERO, WHY), seen, now);
            is_clear = false;
        }
    }
    let may_start = |it: &Container| {
        seen.busy.contains(&Subject::Container(it.name.clone())) && !is_pulling(seen, &it.name)
    };
    is_clear && !(is_restarting(pod, seen) && members(pod).any(may_start))
}

#[cfg(test)]
mod tests;
