//! Keeps the work on a pod apart from the time in which a backup has frozen it.
//!
//! runc refuses to start a process in a frozen cgroup, a frozen process handles no signal, and it answers no probe.

use std::collections::BTreeMap;

use kactor_runtime::watch;

use crate::spec::SandboxId;

/// Why a pass is held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodAccess {
    /// Waits for a freeze to end, and delays the next one.
    Call,
    /// Ends a freeze, and prevents the next one.
    Stop,
    /// Waits for a freeze to end, and only takes note of the next one.
    Probe,
}

#[derive(Debug, Clone, Copy, Default)]
struct GateState {
    is_closed: bool,
    n_openings: u64,
    /// By `PodAccess`.
    n_passes: [usize; 3],
}

impl GateState {
    fn has(self, access: PodAccess) -> bool {
        self.n_passes[access as usize] > 0
    }
}

/// Has an entry only for a pod that is closed or has a pass. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct FreezeGate(watch::Sender<BTreeMap<SandboxId, GateState>>);

impl FreezeGate {
    /// Returns once the pod is not frozen.
    pub async fn enter(&self, pod: &SandboxId, access: PodAccess) -> GatePass {
        loop {
            let state = self.update(pod, |it| it.n_passes[access as usize] += 1);
            let n_openings = state.n_openings;
            let pass = GatePass { gate: self.clone(), pod: pod.clone(), access, n_openings };
            if !state.is_closed {
                return pass;
            }
            // A call that waits must not delay the freeze that it waits for.
            let pass = (access != PodAccess::Call).then_some(pass);
            self.wait_for(pod, |it| !it.is_closed).await;
            if let Some(pass) = pass {
                return pass;
            }
        }
    }

    /// Lets nobody else enter. Returns `None` if the pod is closed already, or one of its containers is being stopped.
    pub fn close(&self, pod: &SandboxId) -> Option<ClosedGate> {
        let is_free = |it: GateState| !it.is_closed && !it.has(PodAccess::Stop);
        let before = self.update(pod, |it| it.is_closed |= is_free(*it));
        is_free(before).then(|| ClosedGate { gate: self.clone(), pod: pod.clone() })
    }

    /// Returns the state before the change.
    fn update(&self, pod: &SandboxId, change: impl FnOnce(&mut GateState)) -> GateState {
        let mut before = GateState::default();
        self.0.send_modify(|pods| {
            let state = pods.entry(pod.clone()).or_default();
            before = *state;
            change(state);
            if !state.is_closed && state.n_passes == [0; 3] {
                pods.remove(pod);
            }
        });
        before
    }

    async fn wait_for(&self, pod: &SandboxId, condition: fn(GateState) -> bool) {
        let mut changes = self.0.subscribe();
        while !condition(self.state(pod)) {
            changes.next_change().await;
        }
    }

    fn state(&self, pod: &SandboxId) -> GateState {
        self.0.borrow().get(pod).copied().unwrap_or_default()
    }
}

pub struct GatePass {
    gate: FreezeGate,
    pod: SandboxId,
    access: PodAccess,
    n_openings: u64,
}

impl GatePass {
    /// Whether the gate was closed at any time since a probe began to enter.
    pub fn has_met_freeze(&self) -> bool {
        let state = self.gate.state(&self.pod);
        state.is_closed || state.n_openings != self.n_openings
    }
}

impl Drop for GatePass {
    fn drop(&mut self) {
        self.gate.update(&self.pod, |it| it.n_passes[self.access as usize] -= 1);
    }
}

/// Dropping it opens the gate, so thaw the pod first.
pub struct ClosedGate {
    gate: FreezeGate,
    pod: SandboxId,
}

impl ClosedGate {
    /// Returns once the calls that had entered have ended.
    pub async fn drained(&self) {
        self.gate.wait_for(&self.pod, |it| !it.has(PodAccess::Call)).await;
    }

    /// Returns once a stop waits for the pod.
    pub async fn interrupted(&self) {
        self.gate.wait_for(&self.pod, |it| it.has(PodAccess::Stop)).await;
    }
}

impl Drop for ClosedGate {
    fn drop(&mut self) {
        self.gate.update(&self.pod, |it| {
            it.is_closed = false;
            it.n_openings += 1;
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::PodAccess::{Call, Probe, Stop};
    use super::*;

    #[test]
    fn calls_wait_for_a_freeze_and_a_stop_ends_it() {
        let (gate, [pod, other]) =
            (FreezeGate::default(), ["a", "b"].map(|it| SandboxId(it.into())));
        let [call, probe] = [Call, Probe].map(|it| gate.enter(&pod, it).now_or_never().unwrap());
        assert!(!probe.has_met_freeze());
        let closed = gate.close(&pod).unwrap();
        assert!(gate.close(&pod).is_none() && closed.drained().now_or_never().is_none());
        drop(call);
        assert!(gate.enter(&other, Call).now_or_never().is_some());

        let mut waiting = [Call, Probe, Stop].map(|it| gate.enter(&pod, it).boxed());
        for entering in &mut waiting {
            assert!(closed.interrupted().now_or_never().is_none());
            assert!(entering.now_or_never().is_none());
            assert!(closed.drained().now_or_never().is_some());
        }
        assert!(closed.interrupted().now_or_never().is_some());
        drop(closed);
        let passes = waiting.map(|it| it.now_or_never().unwrap());
        assert!(probe.has_met_freeze() && passes[1].has_met_freeze());
        assert!(gate.close(&pod).is_none(), "a stop is in progress");
        drop((passes, probe));
        assert!(gate.0.borrow().is_empty());
    }
}
