//! The decisions of the actor `acme` during one leader epoch. No IO: `plan` returns steps, and `finish` takes their
//! outcomes in any order.
//!
//! Each Secret and each account has at most one step in flight, and none waits for the step of another. No step starts
//! before the state that led to it is stored, so neither a crash loop nor a change of leader can exceed a rate limit or
//! lose a key. What is only in memory can be found out again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use self::accounts::AccountWork;
use self::reporter::{CertificateReport, REPORT_INTERVAL, Reporter};
use self::storage::Storage;
use super::certificate::{CertificateId, SecretContent};
use super::certificate_requests::CertificateRequests;
use super::order::{OrderProgress, OrderStep};
use super::schedule::{READ_RETRY_DELAY, RenewalAdvice};
use super::settings::AcmeSettings;
use super::state::{AcmeState, PendingOrder, account_name};
use super::step::{Step, StepOutcome};

mod accounts;
mod inspection;
mod new_orders;
mod orders;
mod reporter;
mod storage;

/// A tenant can ask for any number of certificates, so new orders and requests for advice are spaced out.
const REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// Stored times are by the wall clock, and the others are monotonic.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub wall: Timestamp,
    pub monotonic: Duration,
}

#[derive(Default)]
pub(super) struct IssuerPlan {
    pub steps: Vec<Step>,
    pub reports: Vec<(Key, CertificateReport)>,
    /// When to plan again if nothing happens before.
    pub delay: Option<Duration>,
}

impl IssuerPlan {
    fn wake_after(&mut self, delay: Duration) {
        self.delay = Some(self.delay.unwrap_or(REPORT_INTERVAL).min(delay));
    }

    /// Whether the monotonic time `at` has come. If not, plans to wake up then.
    fn is_due(&mut self, at: Duration, now: Now) -> bool {
        if now.monotonic < at {
            self.wake_after(at.saturating_sub(now.monotonic));
        }
        now.monotonic >= at
    }
}

#[derive(Default)]
pub(super) struct Issuer {
    settings: AcmeSettings,
    state: AcmeState,
    storage: Storage,
    reporter: Reporter,
    /// `None` until the ingress controller has read all objects.
    requests: Option<Arc<CertificateRequests>>,
    /// Has no entry for a requested Secret that must be read.
    contents: BTreeMap<Key, SecretContent>,
    /// While Secrets are being read, those that have not changed in the meantime.
    reading: Option<BTreeSet<Key>>,
    reread_at: Option<Duration>,
    accounts: BTreeMap<String, AccountWork>,
    /// The orders that are being created.
    drafts: BTreeMap<Key, PendingOrder>,
    next_order_at: Duration,
    progress: BTreeMap<Key, OrderProgress>,
    /// The Secrets with an `OrderStep` in flight, even if the order has been dropped since.
    busy: BTreeSet<Key>,
    advice: BTreeMap<CertificateId, RenewalAdvice>,
    is_reading_advice: bool,
    next_advice_at: Duration,
    /// Whether a certificate is missing or due.
    needs_ca: bool,
    /// When this leader first saw that each such certificate was missing or due.
    due_since: BTreeMap<Key, Duration>,
}

impl Issuer {
    pub fn new(settings: &AcmeSettings, requests: Option<Arc<CertificateRequests>>) -> Self {
        Self { settings: settings.clone(), requests, ..Self::default() }
    }

    pub fn replace_requests(&mut self, requests: Option<Arc<CertificateRequests>>) {
        self.requests = requests;
    }

    /// The Secret has changed. Returns whether that matters.
    pub fn invalidate(&mut self, secret: &Key) -> bool {
        let was_reading = self.reading.as_mut().is_some_and(|it| it.remove(secret));
        self.contents.remove(secret).is_some() || was_reading
    }

    pub fn invalidate_all(&mut self) {
        self.contents.clear();
        self.reading.iter_mut().for_each(BTreeSet::clear);
    }

    /// Somebody else has changed or deleted the stored state, so a new `Issuer` must take over.
    pub fn is_outdated(&self) -> bool {
        self.storage.is_outdated()
    }

    pub fn plan(&mut self, now: Now) -> IssuerPlan {
        let mut plan = IssuerPlan::default();
        let Some(requests) = self.requests.clone() else { return plan };
        self.state.prune(&requests, now.wall);
        self.progress.retain(|key, _| self.state.orders.contains_key(key));
        self.due_since.retain(|key, _| requests.contains_key(key));
        self.reporter.retain(&requests);
        if self.storage.is_ready() {
            self.plan_reads(&mut plan, &requests, now);
            self.plan_orders(&mut plan, &requests, now);
            self.plan_new_order(&mut plan, &requests, now);
            self.plan_advice(&mut plan, now);
        }
        self.storage.hold_until_saved(&mut plan, &self.state, now);
        if let Some(error) = self.storage.lasting_error() {
            for (secret, request) in requests.iter() {
                let message =
                    format!("secret {:?} gets no new certificate: {error}", secret.name());
                self.reporter.warn((secret, request), "CertificateFailed", message, now.wall);
            }
        }
        plan.reports = self.reporter.take_reports();
        plan
    }

    pub fn finish(&mut self, outcome: StepOutcome, now: Now) {
        match outcome {
            StepOutcome::LoadState(result) => {
                if let Some(state) = self.storage.finish_load(result, &self.settings.directory, now)
                {
                    self.state = state;
                    // Corrected settings are tried at once.
                    let settings = self.settings.fingerprint();
                    if self.state.paused_settings.take_if(|it| *it != settings).is_some() {
                        self.state.pause = None;
                    }
                }
            }
            StepOutcome::SaveState(result) => self.storage.finish_save(result, now),
            StepOutcome::ReadSecrets(contents) => {
                let unchanged = self.reading.take().expect("a read was in flight");
                if contents.iter().any(|it| matches!(it.1, SecretContent::Unreadable(_))) {
                    self.reread_at.get_or_insert(now.monotonic + READ_RETRY_DELAY);
                }
                self.contents.extend(contents.into_iter().filter(|it| unchanged.contains(&it.0)));
            }
            StepOutcome::Account { name, result } => self.finish_account_step(&name, result, now),
            StepOutcome::CreateOrder { secret, result } => {
                self.finish_creation(&secret, result, now)
            }
            StepOutcome::Order { secret, result } => {
                assert!(self.busy.remove(&secret), "a step was in flight");
                self.finish_order_step(&secret, result, now);
            }
            StepOutcome::ReadAdvice(id, mut advice) => {
                advice.renew_at =
                    advice.renew_at.or(self.advice.get(&id).and_then(|it| it.renew_at));
                self.advice.insert(id, advice);
                (self.is_reading_advice, self.next_advice_at) =
                    (false, now.monotonic + REQUEST_INTERVAL);
            }
        }
    }

    fn plan_reads(&mut self, plan: &mut IssuerPlan, requests: &CertificateRequests, now: Now) {
        self.contents.retain(|key, _| requests.contains_key(key));
        if self.reread_at.take_if(|it| plan.is_due(*it, now)).is_some() {
            self.contents.retain(|_, it| !matches!(it, SecretContent::Unreadable(_)));
        }
        if self.reading.is_none() && self.contents.len() < requests.len() {
            let unread = requests.keys().filter(|it| !self.contents.contains_key(*it));
            plan.steps
                .push(Step::ReadSecrets(self.reading.insert(unread.cloned().collect()).clone()));
        }
    }

    /// Refreshes the renewal information of at most one certificate.
    fn plan_advice(&mut self, plan: &mut IssuerPlan, now: Now) {
        if self.is_reading_advice
            || self.reading.is_some()
            || !plan.is_due(self.next_advice_at, now)
        {
            return;
        }
        let ids = self.contents.values().filter_map(|content| match content {
            SecretContent::Certificate(it) if now.wall < it.validity.not_after => it.id.as_ref(),
            _ => None,
        });
        let ids: BTreeSet<&CertificateId> = ids.collect();
        self.advice.retain(|id, _| ids.contains(id));
        let paused_until =
            self.state.active_pause(now.wall).map_or(Timestamp::EPOCH, |it| it.retry_at);
        let due_at =
            |id| self.advice.get(id).map_or(now.wall, |it| it.refresh_at).max(paused_until);
        match ids.into_iter().map(|id| (due_at(id), id)).min() {
            Some((at, _)) if now.wall < at => plan.wake_after(at.since(now.wall)),
            Some((_, id)) => {
                self.is_reading_advice = true;
                plan.steps.push(Step::ReadAdvice(id.clone()));
            }
            None => {}
        }
    }

    /// What an administrator should know if it lasts. A name that the CA refuses, or a Secret that cannot be written,
    /// is its tenant's matter, and has an Event.
    pub fn problem(&self) -> Option<String> {
        let pause =
            self.state.pause.as_ref().filter(|_| self.needs_ca).map(|it| it.message.as_str());
        if let Some(message) = self.storage.lasting_error().or(pause) {
            return Some(format!("no certificate can be ordered: {message}"));
        }
        let steps = self.progress.iter().filter_map(|(key, it)| match it.failure.as_ref()? {
            (OrderStep::Store { .. }, _) => None,
            (_, message) => Some((key, message)),
        });
        let creations = self.due_since.keys().filter_map(|key| {
            if matches!(self.contents.get(key), Some(SecretContent::Foreign(_))) {
                return None;
            }
            let request = self.requests.as_ref()?.get(key)?;
            let account = account_name(key.namespace(), &request.private_names);
            let failure = self.state.failures.get(key).filter(|it| it.n_temporary > 0);
            let backoff = self.account_backoff(account).or(failure.map(|it| &it.backoff))?;
            Some((key, &backoff.message))
        });
        let (secret, message) = steps.chain(creations).next()?;
        Some(format!(
            "failed to get a certificate for secret {}/{}: {message}",
            secret.namespace(),
            secret.name()
        ))
    }
}
