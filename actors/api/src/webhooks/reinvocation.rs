//! Tracks which mutating webhooks and policies must be reinvoked.
//!
//! A change to the object reinvokes those that ran before it and have `reinvocationPolicy: IfNeeded`.

use std::collections::BTreeSet;

use super::webhook::ReinvocationPolicy;

/// Identifies a mutating policy invocation or webhook.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MutatorId {
    /// The policy, its binding and its parameter object.
    Policy(String),
    /// The index among the mutating webhooks.
    Webhook(usize),
}

#[derive(Debug, Clone, Default)]
pub(super) struct ReinvocationTracker {
    round: usize,
    /// The `IfNeeded` mutators that have run since the last change.
    invoked: BTreeSet<MutatorId>,
    to_reinvoke: BTreeSet<MutatorId>,
}

impl ReinvocationTracker {
    pub fn round(&self) -> usize {
        self.round
    }

    /// Whether the mutator runs in this round. All run in the first.
    pub fn should_invoke(&self, mutator: &MutatorId) -> bool {
        self.round == 0 || self.to_reinvoke.contains(mutator)
    }

    pub fn record_change(&mut self) {
        self.to_reinvoke.append(&mut self.invoked);
    }

    /// Records that the mutator has run.
    pub fn record_invocation(&mut self, mutator: MutatorId, reinvocation: ReinvocationPolicy) {
        if reinvocation == ReinvocationPolicy::IfNeeded {
            self.invoked.insert(mutator);
        }
    }

    pub fn finish_round(&mut self) {
        self.round += 1;
    }
}
