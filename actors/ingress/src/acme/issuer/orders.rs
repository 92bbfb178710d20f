//! Drives the state machine of each stored order, and records how the order ends.

use std::time::Duration;

use kactor_protocol::store::Key;

use super::{Issuer, IssuerPlan, Now};
use crate::acme::certificate_requests::CertificateRequests;
use crate::acme::error::{FailureKind, IssueError};
use crate::acme::order::{OrderProgress, OrderReply};
use crate::acme::state::{OUTAGE_RETRY, PendingOrder};
use crate::acme::step::{OrderContext, Step};

/// A failed step that is repeated sooner is not worth an Event.
const SILENT_DELAY_MAX: Duration = Duration::from_secs(3);

impl Issuer {
    pub(super) fn context(&self, secret: &Key, order: &PendingOrder) -> Box<OrderContext> {
        let seal = self.state.seal(order.account(), &order.names).expect("the account is prepared");
        let account = self.state.accounts[order.account()].clone();
        Box::new(OrderContext { secret: secret.clone(), order: order.clone(), account, seal })
    }

    pub(super) fn plan_orders(
        &mut self,
        plan: &mut IssuerPlan,
        requests: &CertificateRequests,
        now: Now,
    ) {
        let idle = self.state.orders.iter().filter(|it| !self.busy.contains(it.0));
        let idle: Vec<_> = idle.map(|(key, it)| (key.clone(), it.account().to_owned())).collect();
        for (secret, account) in idle {
            assert!(requests.contains_key(&secret), "other orders are pruned");
            let progress =
                self.progress.entry(secret.clone()).or_insert(OrderProgress::new(now.monotonic));
            if plan.is_due(progress.due_at, now) && self.prepare_account(plan, &account, now) {
                let context = self.context(&secret, &self.state.orders[&secret]);
                plan.steps.push(Step::Order { context, step: self.progress[&secret].step.clone() });
                self.busy.insert(secret);
            }
        }
    }

    pub(super) fn finish_order_step(
        &mut self,
        secret: &Key,
        result: Result<OrderReply, IssueError>,
        now: Now,
    ) {
        if matches!(result, Ok(OrderReply::Stored(_))) {
            // The next plan must see the write, or it would order again.
            self.invalidate(secret);
        }
        let requests = self.requests.clone().unwrap_or_default();
        let (Some(request), Some(mut order)) =
            (requests.get(secret), self.state.orders.remove(secret))
        else {
            return;
        };
        let mut progress =
            self.progress.remove(secret).unwrap_or(OrderProgress::new(now.monotonic));
        let (name, cause) = (secret.name(), result.as_ref().err().map(|it| it.message.clone()));
        let verdict = match result {
            Ok(OrderReply::Stored(validity)) => {
                self.state.failures.remove(secret);
                if let Some(it) = validity {
                    let message = format!(
                        "secret {name:?} has a new certificate, valid until {}",
                        it.not_after
                    );
                    self.reporter.inform((secret, request), "CertificateIssued", &message);
                }
                return;
            }
            Ok(reply) => {
                self.end_outage(order.account(), now);
                progress.advance(&mut order, &request.addresses, reply, now.monotonic)
            }
            Err(error) if self.record_outage(order.account(), &error, now) => {
                let backoffs = self.state.pause.iter().chain(self.account_backoff(order.account()));
                let attempts = backoffs.map(|it| it.attempts).max().unwrap_or(1);
                progress.suspend(now.monotonic + OUTAGE_RETRY.delay(attempts, error.retry_after));
                Ok(())
            }
            Err(error) => progress.retry(error, now.monotonic),
        };
        if let Err(error) = verdict {
            if !order.is_renewal && !progress.is_finalized {
                self.state.budgets.refund_certificate(secret.namespace(), &order.names);
            }
            let error = IssueError { kind: FailureKind::Fatal, ..error };
            return self.state.record_failure((secret, &order.names), &error, now.wall);
        }
        if let Some(cause) = cause.filter(|_| progress.due_at > now.monotonic + SILENT_DELAY_MAX) {
            let message =
                format!("secret {name:?} has no new certificate yet, but keeps its order: {cause}");
            self.reporter.warn((secret, request), "CertificateFailed", message, now.wall);
        }
        self.state.orders.insert(secret.clone(), order);
        self.progress.insert(secret.clone(), progress);
    }
}
