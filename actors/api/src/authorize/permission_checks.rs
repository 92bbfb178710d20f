//! Permission checks inside synchronous admission (the verbs `bind` and `sign`, and CEL's `authorizer`).
//!
//! Synchronous code cannot await an authorization webhook. A check that needs one is provisionally rejected and queued.
//! The webhook is then called, and admission runs again with its responses. [`PermissionChecks::run_until_resolved`]
//! never returns a result that depends on a provisional rejection.

use futures::future::join_all;
use kactor_objects::status::Status;
use kactor_protocol::time::Deadline;
use parking_lot::{Mutex, MutexGuard};

use super::attributes::Attributes;
use super::authorizer::RequestAuthorizer;
use super::decision::AuthorizationDecision;

/// Limits on the webhook checks of one write. Each response can lead to further checks.
const CHECKS_MAX: usize = 256;
const ROUNDS_MAX: usize = 32;

/// The webhook decisions that have been collected during one write.
#[derive(Debug, Default)]
pub(crate) struct PermissionChecks(Mutex<CheckState>);

#[derive(Debug, Default)]
struct CheckState {
    decided: Vec<(Attributes, AuthorizationDecision)>,
    pending: Vec<Attributes>,
}

impl PermissionChecks {
    /// Authorizes a request. Call it only inside [`PermissionChecks::run_until_resolved`].
    pub fn authorize(
        &self,
        authorizer: &RequestAuthorizer,
        attributes: &Attributes,
    ) -> AuthorizationDecision {
        if let Some((_, decision)) = self.lock_state().decided.iter().find(|it| it.0 == *attributes)
        {
            return decision.clone();
        }
        authorizer.try_authorize(attributes).unwrap_or_else(|| {
            let pending = &mut self.lock_state().pending;
            if pending.len() <= CHECKS_MAX && !pending.contains(attributes) {
                pending.push(attributes.clone());
            }
            AuthorizationDecision::NoOpinion { reason: String::new() }
        })
    }

    /// Runs `check` until none of its permission checks is pending. `check` must change nothing but `state`.
    pub async fn run_until_resolved<S: Clone, T>(
        &self,
        (authorizer, deadline): (&RequestAuthorizer, Deadline),
        state: &mut S,
        check: impl Fn(&mut S) -> Result<T, Status>,
    ) -> Result<T, Status> {
        if !authorizer.has_webhook() {
            return check(state);
        }
        for _ in 0..ROUNDS_MAX {
            // There is no await between running `check` and taking its pending checks, so other users of this
            // `PermissionChecks` cannot interleave.
            let pending = {
                let mut attempt = state.clone();
                let outcome = check(&mut attempt);
                let pending = std::mem::take(&mut self.lock_state().pending);
                if pending.is_empty() {
                    *state = attempt;
                    return outcome;
                }
                pending
            };
            if self.lock_state().decided.len() + pending.len() > CHECKS_MAX {
                break;
            }
            Box::pin(self.resolve(authorizer, pending, deadline)).await?;
        }
        Err(Status::internal(&format!(
            "admission needs more than {CHECKS_MAX} authorization webhook calls, or more than \
                 {ROUNDS_MAX} consecutive rounds of them"
        )))
    }

    async fn resolve(
        &self,
        authorizer: &RequestAuthorizer,
        pending: Vec<Attributes>,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let mut calls = Vec::with_capacity(pending.len());
        for attributes in &pending {
            calls.push(authorizer.authorize_with_webhooks(attributes, deadline));
        }
        let decisions = join_all(calls).await;
        if deadline.is_past(authorizer.env().monotonic()) {
            return Err(Status::timeout("an authorization webhook timed out", 0));
        }
        self.lock_state().decided.extend(pending.into_iter().zip(decisions));
        Ok(())
    }

    fn lock_state(&self) -> MutexGuard<'_, CheckState> {
        self.0.lock()
    }
}
