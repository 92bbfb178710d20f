//! What `kactor inspect` and `kactor queue` show of the issuer: no key, and nothing else that is in a requested Secret.

use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::store::Key;
use kactor_protocol::work::{QueueItem, QueueItemState};
use kactor_runtime::work::clip;

use super::{Issuer, Now};
use crate::acme::certificate_requests::CertificateRequest;
use crate::acme::schedule::Decision;
use crate::acme::state::account_name;

impl Issuer {
    pub fn summary(&self, now: Now) -> Value {
        let drafts = self.drafts.keys().map(|secret| (secret, "CreateOrder"));
        let steps = drafts.chain(self.progress.iter().map(|(secret, it)| (secret, it.step.name())));
        let orders = steps.map(|(secret, step)| {
            json!({"secret": format!("{}/{}", secret.namespace(), secret.name()), "step": step})
        });
        json!({
            "requested": self.requests.as_ref().map(|it| it.len()),
            "accounts": self.state.accounts.len(),
            "orders": orders.collect::<Vec<_>>(),
            "pausedUntil": self.state.active_pause(now.wall).map(|it| it.retry_at.rfc3339()),
        })
    }

    /// One item for each requested Secret.
    pub fn queue(&self, now: Now) -> Vec<QueueItem> {
        let requests = self.requests.iter().flat_map(|it| it.iter());
        requests.map(|(secret, request)| self.queue_item(secret, request, now)).collect()
    }

    fn queue_item(&self, secret: &Key, request: &CertificateRequest, now: Now) -> QueueItem {
        let (progress, failure) = (self.progress.get(secret), self.state.failures.get(secret));
        let step_error = progress.and_then(|it| Some(it.failure.as_ref()?.1.clone()));
        let (state, delay, error) = if self.busy.contains(secret)
            || self.drafts.contains_key(secret)
        {
            (QueueItemState::Running, None, step_error)
        } else if let Some(progress) = progress {
            let state =
                if step_error.is_some() { QueueItemState::Retrying } else { QueueItemState::Timer };
            (state, Some(progress.due_at.saturating_sub(now.monotonic)), step_error)
        } else {
            match self.contents.get(secret).map(|it| self.decide(secret, request, it, now)) {
                Some(Decision::Keep(at)) => (QueueItemState::Timer, Some(at.since(now.wall)), None),
                Some(Decision::Blocked { until, message, .. }) => {
                    (QueueItemState::Retrying, until.map(|it| it.since(now.wall)), Some(message))
                }
                Some(Decision::Order { .. }) | None => {
                    (QueueItemState::Queued, None, self.storage.lasting_error().map(str::to_owned))
                }
            }
        };
        let account =
            self.account_backoff(account_name(secret.namespace(), &request.private_names));
        let outage = account.or(self.state.pause.as_ref()).filter(|_| state.is_pending());
        let retries = [
            outage.map(|it| it.attempts),
            progress.map(|it| it.retries.n_failures()),
            failure.map(|it| it.backoff.attempts),
            failure.map(|it| it.n_temporary),
        ];
        let ms = |time: Duration| time.as_millis() as u64;
        QueueItem {
            key: secret.clone(),
            state,
            age_ms: self
                .due_since
                .get(secret)
                .map_or(0, |it| ms(now.monotonic.saturating_sub(*it))),
            retries: retries.into_iter().flatten().fold(0, u32::saturating_add),
            last_error: error.map(|it| clip(&it).to_owned()),
            next_attempt_ms: delay.map(ms),
            waits_for: None,
        }
    }
}
