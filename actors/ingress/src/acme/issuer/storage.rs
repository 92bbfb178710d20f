//! Loads and saves the issuer's state, and holds each step back until the state that led to it is stored.
//!
//! A failed write discards nothing. It may have taken effect, so the Secret is read before it is written again.

use std::time::Duration;

use kactor_api::Status;
use kactor_json::Value;
use kactor_runtime::retry::RetryPolicy;

use super::{IssuerPlan, Now};
use crate::acme::certificate::{new_secret, secret_entry, set_secret_entry};
use crate::acme::state::{AcmeState, CHALLENGES_ENTRY, STATE_ENTRY, state_key};
use crate::acme::step::Step;

const RETRY: RetryPolicy = RetryPolicy::from_secs(1, 5);
/// Fewer failures are usually a change of leader, or a role that is not yet stored after an upgrade.
const LASTING_FAILURES_MIN: u32 = 4;

#[derive(Default)]
enum StoragePhase {
    #[default]
    Unread,
    InFlight,
    /// Has the Secret as it is stored.
    Ready(Value),
    Outdated,
}

#[derive(Default)]
pub(super) struct Storage {
    phase: StoragePhase,
    /// `None` before the first read.
    stored: Option<AcmeState>,
    /// The content of the last write, until it is known to be stored.
    written: Option<AcmeState>,
    held: Vec<Step>,
    released: Vec<Step>,
    n_failures: u32,
    last_error: String,
    retry_at: Duration,
}

impl Storage {
    pub fn is_ready(&self) -> bool {
        matches!(self.phase, StoragePhase::Ready(_)) && self.n_failures == 0
    }

    pub fn is_outdated(&self) -> bool {
        matches!(self.phase, StoragePhase::Outdated)
    }

    pub fn lasting_error(&self) -> Option<&str> {
        (self.n_failures >= LASTING_FAILURES_MIN).then_some(&self.last_error)
    }

    /// Replaces the plan's steps with those that may start now.
    pub fn hold_until_saved(&mut self, plan: &mut IssuerPlan, state: &AcmeState, now: Now) {
        self.held.append(&mut plan.steps);
        plan.steps.append(&mut self.released);
        let step = match &self.phase {
            StoragePhase::Unread if plan.is_due(self.retry_at, now) => Step::LoadState,
            StoragePhase::Ready(_) if self.stored.as_ref() == Some(state) => {
                if std::mem::take(&mut self.n_failures) > 0 {
                    plan.wake_after(Duration::ZERO);
                }
                return plan.steps.append(&mut self.held);
            }
            StoragePhase::Ready(secret) => {
                let mut secret = secret.clone();
                let text = serde_json::to_string(state).expect("the state serializes");
                set_secret_entry(&mut secret, STATE_ENTRY, &text);
                let text =
                    serde_json::to_string(&state.challenges()).expect("challenges serialize");
                set_secret_entry(&mut secret, CHALLENGES_ENTRY, &text);
                self.written = Some(state.clone());
                Step::SaveState(secret)
            }
            _ => return,
        };
        self.phase = StoragePhase::InFlight;
        plan.steps.push(step);
    }

    /// Returns the state after the first successful read.
    pub fn finish_load(
        &mut self,
        result: Result<Option<Value>, Status>,
        directory: &str,
        now: Now,
    ) -> Option<AcmeState> {
        let (state, secret) = match result.map_err(|it| self.fail(&it, now)).ok()? {
            Some(it) => (AcmeState::parse(&secret_entry(&it, STATE_ENTRY), directory), it),
            None => (Ok(AcmeState::new(directory)), new_secret(&state_key(), "Opaque")),
        };
        let state = state.map_err(|it| self.fail(&it, now)).ok()?;
        let previous = self.stored.replace(state.clone());
        let is_own = previous.is_none() || previous == self.stored || self.written == self.stored;
        self.phase = if is_own { StoragePhase::Ready(secret) } else { StoragePhase::Outdated };
        previous.is_none().then_some(state)
    }

    pub fn finish_save(&mut self, result: Result<Value, Status>, now: Now) {
        match result {
            Ok(secret) => {
                assert!(self.written.is_some(), "a write was in flight");
                (self.phase, self.stored) = (StoragePhase::Ready(secret), self.written.take());
                self.n_failures = 0;
                self.released.append(&mut self.held);
            }
            Err(status) => self.fail(&status, now),
        }
    }

    fn fail(&mut self, cause: &dyn std::error::Error, now: Now) {
        self.phase = StoragePhase::Unread;
        self.n_failures = self.n_failures.saturating_add(1);
        self.last_error = format!("the Secret kube-system/kactor-acme cannot be used: {cause}");
        self.retry_at = now.monotonic + RETRY.delay(self.n_failures, None);
    }
}
