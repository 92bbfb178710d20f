//! Starts the orders that `schedule` allows, and reports why the others wait.

use kactor_protocol::store::Key;

use super::{Issuer, IssuerPlan, Now, REPORT_INTERVAL, REQUEST_INTERVAL};
use crate::acme::certificate::SecretContent;
use crate::acme::certificate_requests::{CertificateRequest, CertificateRequests};
use crate::acme::client::AcmeStatus;
use crate::acme::error::{FailureKind, IssueError};
use crate::acme::order::OrderReply;
use crate::acme::schedule::{self, Decision, Schedule};
use crate::acme::settings::AcmeSettings;
use crate::acme::state::{PendingOrder, account_name};
use crate::acme::step::{CreatedOrder, Step};
use crate::config::challenges::AcmeChallenges;

/// A CA may fail over a replaced certificate that it does not know, so later attempts do not name it.
const REPLACING_ATTEMPTS_MAX: u32 = 2;

impl Issuer {
    pub(super) fn plan_new_order(
        &mut self,
        plan: &mut IssuerPlan,
        requests: &CertificateRequests,
        now: Now,
    ) {
        self.plan_accounts(plan, now);
        let mut candidates = self.find_candidates(plan, requests, now);
        if candidates.is_empty() || !plan.is_due(self.next_order_at, now) {
            return;
        }
        candidates.retain(|(secret, _)| {
            let request = &requests[secret];
            let account = account_name(secret.namespace(), &request.private_names);
            self.has_room(secret, request) && self.prepare_account(plan, account, now)
        });
        let schedule = Schedule { state: &self.state, advice: &self.advice, now: now.wall };
        if let Some((secret, is_renewal)) = schedule.pick(candidates) {
            let request = &requests[&secret];
            let challenges = AcmeChallenges {
                namespace: secret.namespace().to_owned(),
                private_hosts: request.private_names.clone(),
                ..AcmeChallenges::default()
            };
            let (url, key, names) = (String::new(), String::new(), request.names.clone());
            self.start_order(
                plan,
                secret,
                PendingOrder { url, key, names, challenges, is_renewal },
                now,
            );
        }
    }

    /// Returns the Secrets that may get an order, each with whether that is a renewal.
    fn find_candidates(
        &mut self,
        plan: &mut IssuerPlan,
        requests: &CertificateRequests,
        now: Now,
    ) -> Vec<(Key, bool)> {
        let mut candidates = Vec::new();
        self.needs_ca = !self.state.orders.is_empty() || !self.drafts.is_empty();
        for (secret, content) in &self.contents {
            self.due_since.entry(secret.clone()).or_insert(now.monotonic);
            let has_order =
                self.state.orders.contains_key(secret) || self.drafts.contains_key(secret);
            if has_order || self.busy.contains(secret) {
                continue;
            }
            let request = &requests[secret];
            match self.decide(secret, request, content, now) {
                Decision::Keep(renew_at) => {
                    self.due_since.remove(secret);
                    plan.wake_after(renew_at.since(now.wall));
                    if self.reporter.has_warned(secret) {
                        let message = format!("secret {:?} has a valid certificate", secret.name());
                        self.reporter.inform((secret, request), "CertificateIssued", &message);
                    }
                }
                Decision::Order { is_renewal } => candidates.push((secret.clone(), is_renewal)),
                Decision::Blocked { until, reason, message } => {
                    self.needs_ca |= until.is_some();
                    plan.wake_after(until.map_or(REPORT_INTERVAL, |it| it.since(now.wall)));
                    self.reporter.warn((secret, request), reason, message, now.wall);
                }
            }
        }
        self.needs_ca |= !candidates.is_empty();
        candidates
    }

    /// Decides about a Secret that has no order in progress.
    pub(super) fn decide(
        &self,
        secret: &Key,
        request: &CertificateRequest,
        content: &SecretContent,
        now: Now,
    ) -> Decision {
        let schedule = Schedule { state: &self.state, advice: &self.advice, now: now.wall };
        let account = account_name(secret.namespace(), &request.private_names);
        let refusal = self.account_backoff(account).filter(|it| now.wall < it.retry_at);
        match (schedule.decide(secret, &request.names, content), refusal) {
            (Decision::Order { .. }, Some(it)) => {
                Decision::blocked(secret, it.retry_at, "CertificateFailed", &it.message)
            }
            (decision, _) => decision,
        }
    }

    fn has_room(&self, secret: &Key, request: &CertificateRequest) -> bool {
        let orders = || self.state.orders.iter().chain(&self.drafts);
        let account = account_name(secret.namespace(), &request.private_names);
        // Until it is finalized, Boulder would return that same order, and an order certifies only one key.
        let is_duplicate = orders().any(|(key, it)| {
            it.names == request.names
                && it.account() == account
                && !self.progress.get(key).is_some_and(|it| it.is_finalized)
        });
        let sizes = orders().map(|(key, it)| (key.namespace(), it.names.len()));
        !is_duplicate && schedule::has_slot(sizes, secret.namespace())
    }

    fn start_order(&mut self, plan: &mut IssuerPlan, secret: Key, draft: PendingOrder, now: Now) {
        let n_failures = self.state.failures.get(&secret).map_or(0, |it| it.n_temporary);
        let replaces = match &self.contents[&secret] {
            SecretContent::Certificate(it) if draft.is_renewal => it.id.clone(),
            _ => None,
        };
        let replaces = replaces.filter(|_| n_failures < REPLACING_ATTEMPTS_MAX);
        self.state.budgets.record_order(secret.namespace(), now.wall);
        // Other CAs have no such limit.
        if !draft.is_renewal && self.settings.directory == AcmeSettings::LETS_ENCRYPT {
            self.state.budgets.record_certificate(secret.namespace(), &draft.names, now.wall);
        }
        plan.steps.push(Step::CreateOrder { context: self.context(&secret, &draft), replaces });
        self.drafts.insert(secret, draft);
        self.next_order_at = now.monotonic + REQUEST_INTERVAL;
        plan.wake_after(REQUEST_INTERVAL);
    }

    pub(super) fn finish_creation(
        &mut self,
        secret: &Key,
        result: Result<Box<CreatedOrder>, IssueError>,
        now: Now,
    ) {
        let draft = self.drafts.remove(secret).expect("the order was being created");
        let is_taken = |it: &CreatedOrder| {
            matches!(it.resource.status, AcmeStatus::Processing | AcmeStatus::Valid)
                || self.state.orders.values().any(|other| other.url == it.url)
        };
        let error = match result {
            Ok(it) if is_taken(&it) => {
                IssueError::temporary("the CA returned the order of another key")
            }
            Ok(created) => {
                let CreatedOrder { url, key, resource } = *created;
                self.state.record_order(secret, PendingOrder { url, key, ..draft });
                if let Some(request) = self.requests.as_ref().and_then(|it| it.get(secret)) {
                    let message = format!("ordered a certificate for secret {:?}", secret.name());
                    self.reporter.inform((secret, request), "CertificateOrdered", &message);
                }
                return self.finish_order_step(secret, Ok(OrderReply::Order(resource)), now);
            }
            Err(error) => error,
        };
        if !draft.is_renewal {
            self.state.budgets.refund_certificate(secret.namespace(), &draft.names);
        }
        let is_outage = self.record_outage(draft.account(), &error, now);
        // The CA's own trouble must not use up a namespace's share. The delays limit the attempts.
        if is_outage || error.kind == FailureKind::Temporary {
            self.state.budgets.refund_order(secret.namespace());
        }
        if !is_outage {
            self.end_outage(draft.account(), now);
            self.state.record_failure((secret, &draft.names), &error, now.wall);
        }
    }
}
