//! Runs a pod's probes. Each container attempt has its own probe state, and the results update the observed state.

use std::sync::Arc;
use std::time::Duration;

use kactor_drivers::freeze_gate::{FreezeGate, PodAccess};
use kactor_drivers::spec::{ContainerId, SandboxId};
use kactor_drivers::status::SandboxStatus;
use kactor_pod::event::PodEvent;
use kactor_pod::observe;
use kactor_pod::probes::{ContainerProbes, ProbeChange, ProbeKind, ProbeOutcome};
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{
    AttemptState, KillRequest, LifecycleStage, is_awaiting_post_start, lifecycle_stage,
};
use kactor_pod::status::recovery::reported_status;
use kactor_protocol::work::RolloutStep;
use kactor_runtime::env::Env;
use kactor_runtime::prelude::*;

use super::PodActor;
use crate::lifecycle::hooks;

/// How long a thawed application gets to catch up before a failed probe is repeated.
const RECOVERY_TIME: Duration = Duration::from_secs(1);

/// A failure counts only if no backup has frozen the pod meanwhile.
async fn probe_unfrozen<F: Future<Output = ProbeOutcome>>(
    env: &Env,
    gate: &FreezeGate,
    pod: &SandboxId,
    mut probe: impl FnMut() -> F,
) -> ProbeOutcome {
    loop {
        let pass = gate.enter(pod, PodAccess::Probe).await;
        let outcome = probe().await;
        if outcome.is_success() || !pass.has_met_freeze() {
            return outcome;
        }
        env.sleep(RECOVERY_TIME).await;
    }
}

impl PodActor {
    /// Creates the probe state of each running container: fresh for a new attempt, or restored from the pod's status
    /// for one that was probed before an agent restart.
    pub(super) fn sync_probes(&mut self, pod: &Pod, sandbox: Option<&SandboxStatus>) {
        let Some(sandbox) = sandbox else { return self.probes.clear() };
        let (now, wall) = (self.deps.env.monotonic(), self.deps.env.wall());
        for container in pod.spec.all_containers() {
            let name = &container.name;
            let state = self.observed.containers.get_mut(name);
            let id = observe::latest_attempt(sandbox, name);
            let (Some(state), Some(id)) = (state, id) else {
                self.probes.remove(name);
                continue;
            };
            let AttemptState::Running { id: container_id, started } = &state.attempt else {
                self.probes.remove(name);
                continue;
            };
            if self.probes.get(name).is_some_and(|(probed_id, _)| *probed_id == id) {
                continue;
            }
            let mut probes = ContainerProbes::new(container, now, wall.since(*started));
            let published = self.published_status.to_value();
            if let Some(reported) = reported_status(&published, name, container_id) {
                let was_reported = |key: &str| reported[key] == true;
                probes.resume(was_reported("ready"), was_reported("started"));
            }
            (state.ready, state.startup_passed) = (probes.is_ready(), probes.startup_passed);
            self.probes.insert(name.clone(), (id, probes));
        }
    }

    /// Has the next sync probe the unready containers again. Returns whether there are any.
    pub(super) fn recheck_readiness(&mut self) -> bool {
        let (now, mut is_due) = (self.deps.env.monotonic(), false);
        for (_, probes) in self.probes.values_mut() {
            is_due |= probes.recheck_readiness(now);
        }
        is_due
    }

    /// Runs the probes that are due.
    pub(super) fn run_due_probes(&mut self, pod: &Arc<Pod>, ctx: &mut Context<Self>) {
        let now = self.deps.env.monotonic();
        let address = hooks::pod_address(&self.deps.addresses, pod, &self.observed);
        let mut due = Vec::new();
        let is_active = lifecycle_stage(pod, &self.observed) == LifecycleStage::Active;
        for container in
            pod.spec.all_containers().filter(|it| !is_awaiting_post_start(it, &self.observed))
        {
            let Some((id, probes)) = self.probes.get_mut(&container.name) else { continue };
            // A terminating pod is not restarted, so only readiness still matters (kubelet StopLivenessAndStartup).
            let due_now = probes.take_due(container, now).into_iter();
            for kind in due_now.filter(|it| is_active || *it == ProbeKind::Readiness) {
                due.push((container.clone(), id.clone(), kind));
            }
        }
        for (container, id, kind) in due {
            let (deps, address) = (self.deps.clone(), address.clone());
            let name = container.name.clone();
            let probed_id = id.clone();
            let run = async move {
                match kind.probe_spec(&container) {
                    Some(probe) => {
                        let run = || deps.prober.probe(&id, &container, probe, address.as_deref());
                        match deps.driver.freeze_gate() {
                            Some(gate) => probe_unfrozen(&deps.env, gate, &id.sandbox, run).await,
                            None => run().await,
                        }
                    }
                    None => ProbeOutcome::Success,
                }
            };
            ctx.spawn(run.into_actor(self).map(move |outcome, actor, ctx| {
                actor.handle_probe_result((&name, &probed_id), kind, &outcome, ctx);
            }));
        }
    }

    fn handle_probe_result(
        &mut self,
        target: (&str, &ContainerId),
        kind: ProbeKind,
        outcome: &ProbeOutcome,
        ctx: &mut Context<Self>,
    ) {
        let (name, id) = target;
        let Some(pod) = self.pod() else { return };
        let Some(container) = pod.spec.all_containers().find(|it| it.name == name) else { return };
        let Some((current, probes)) = self.probes.get_mut(name) else { return };
        if current != id {
            return; // The probed attempt has been replaced.
        }
        let (counts, was_due) = (probes.counts(kind, outcome), probes.next_due());
        let change = probes.record(container, kind, outcome, self.deps.env.monotonic());
        let (ready, started) = (probes.is_ready(), probes.startup_passed);
        let is_due_sooner = probes.next_due() < was_due;
        if counts {
            self.deps.probe_counts.count(id, kind, outcome);
        }
        let kind_name = kind.display_name();
        let event = match outcome {
            ProbeOutcome::Success => None,
            ProbeOutcome::Warning(output) => {
                Some(("ProbeWarning", format!("{kind_name} probe warning: {output}")))
            }
            ProbeOutcome::Failure(output) => {
                Some(("Unhealthy", format!("{kind_name} probe failed: {output}")))
            }
        };
        if let Some((reason, message)) = event.filter(|_| counts) {
            let container = Some(name.to_owned());
            self.record_event(&pod, PodEvent { is_normal: false, reason, message, container }, ctx);
        }
        if change == ProbeChange::None {
            if is_due_sooner && !self.is_syncing_new_spec(&pod) {
                self.run_state_machine(&pod, ctx);
            }
            return;
        }
        self.refresh_after_container_change();
        let step =
            (change == ProbeChange::BecameReady).then_some((RolloutStep::ContainerReady, name));
        self.trace_step(&pod, format!("{} probe of {name}: {change}", kind.display_name()), step);
        if let Some(state) = self.observed.containers.get_mut(name) {
            (state.ready, state.startup_passed) = (ready, started);
            if change == ProbeChange::MustRestart {
                let probe_name = kind.display_name().to_lowercase();
                let reason =
                    format!("Container {name} failed {probe_name} probe, will be restarted");
                let probe_grace =
                    kind.probe_spec(container).and_then(|it| it.termination_grace_period_seconds);
                let grace = probe_grace.map(Duration::from_secs);
                state.kill_request = Some(Box::new(KillRequest { reason, grace }));
                state.has_failed_probe = true;
            }
        }
        if !self.is_syncing_new_spec(&pod) {
            self.run_state_machine(&pod, ctx);
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn only_a_failure_during_a_freeze_is_repeated() {
        let (runtime, gate) = (HostRuntime::start(), FreezeGate::default());
        let (pod, mut n_runs) = (SandboxId("a".to_owned()), 0);
        let probe = || {
            n_runs += 1;
            if n_runs == 1 {
                drop(gate.close(&pod));
            }
            std::future::ready(ProbeOutcome::Failure(format!("run {n_runs}")))
        };
        let outcome = runtime.block_on(probe_unfrozen(runtime.env(), &gate, &pod, probe));
        assert_eq!(outcome.unwrap(), ProbeOutcome::Failure("run 2".to_owned()));
    }
}
