//! Registers accounts when orders need them.
//!
//! A key is stored before it is registered, and registering it again returns the same account. So a lost response costs
//! neither one of the CA's limited registrations nor an external account binding that works only once.

use super::{Issuer, IssuerPlan, Now};
use crate::acme::error::{FailureKind, IssueError};
use crate::acme::state::{AccountRecord, Backoff, SHARED_ACCOUNT};
use crate::acme::step::{AccountReply, AccountStep, Step};

/// The CA limits the registrations from one address.
const REGISTRATIONS_IN_FLIGHT_MAX: usize = 2;

/// What this leader knows about an account beyond its record.
#[derive(Default)]
pub(super) struct AccountWork {
    is_busy: bool,
    /// The CA has said that it does not know the account.
    is_doubted: bool,
    has_tried_contact: bool,
    /// After a failure of a namespace's own account, which must not stop the others.
    pub backoff: Option<Backoff>,
}

impl Issuer {
    /// Whether the account can be used. If not, plans what is missing.
    pub(super) fn prepare_account(&mut self, plan: &mut IssuerPlan, name: &str, now: Now) -> bool {
        let record = self.state.accounts.get(name).cloned();
        // If the binding works only once, a tenant must not get it.
        let binds = record.is_none() && self.settings.external_account.is_some();
        if binds && name != SHARED_ACCOUNT && !self.prepare_account(plan, SHARED_ACCOUNT, now) {
            return false;
        }
        let work = self.accounts.entry(name.to_owned()).or_default();
        let is_usable = record.is_some() && !work.is_doubted;
        let step = match (record, self.state.unregistered_keys.get(name)) {
            _ if work.is_busy => return is_usable,
            (Some(record), _) if work.is_doubted => AccountStep::Register { key: record.key },
            (Some(record), _) if record.email == self.settings.email || work.has_tried_contact => {
                return true;
            }
            (Some(record), _) => AccountStep::UpdateContact(record),
            (None, Some(key)) => AccountStep::Register { key: key.clone() },
            (None, None) => AccountStep::GenerateKey,
        };
        let retry_at = work.backoff.iter().chain(&self.state.pause).map(|it| it.retry_at).max();
        let n_busy = self.accounts.values().filter(|it| it.is_busy).count();
        if let Some(retry_at) = retry_at.filter(|it| now.wall < *it) {
            plan.wake_after(retry_at.since(now.wall));
        } else if name == SHARED_ACCOUNT || n_busy < REGISTRATIONS_IN_FLIGHT_MAX {
            self.accounts.entry(name.to_owned()).or_default().is_busy = true;
            plan.steps.push(Step::Account { name: name.to_owned(), step });
        }
        is_usable
    }

    /// Forgets the accounts that the state has dropped, and tells the CA a new contact address.
    pub(super) fn plan_accounts(&mut self, plan: &mut IssuerPlan, now: Now) {
        let state = &self.state;
        let is_due = |name: &str| self.due_since.keys().any(|it| it.namespace() == name);
        self.accounts.retain(|name, it| {
            it.is_busy
                || state.accounts.contains_key(name)
                || state.unregistered_keys.contains_key(name)
                || (it.backoff.is_some() && is_due(name))
        });
        if state.accounts.contains_key(SHARED_ACCOUNT) {
            self.prepare_account(plan, SHARED_ACCOUNT, now);
        }
    }

    pub(super) fn finish_account_step(
        &mut self,
        name: &str,
        result: Result<AccountReply, IssueError>,
        now: Now,
    ) {
        let work = self.accounts.get_mut(name).expect("a busy account is kept");
        work.is_busy = false;
        let (state, email) = (&mut self.state, self.settings.email.clone());
        match result {
            Ok(AccountReply::Key(key)) => {
                drop(state.unregistered_keys.insert(name.to_owned(), key))
            }
            Ok(AccountReply::Registered { key, url }) => {
                // The delay must keep growing if the CA confirms an account and then denies it again.
                let backoff = work.backoff.take().filter(|_| work.is_doubted);
                *work = AccountWork { backoff, ..AccountWork::default() };
                if state.accounts.get(name).is_none_or(|it| it.url != url) {
                    state.remove_account(name);
                    state.accounts.insert(name.to_owned(), AccountRecord { url, key, email });
                }
            }
            Ok(AccountReply::Contact { is_updated }) => {
                work.has_tried_contact = true;
                if let Some(record) = state.accounts.get_mut(name).filter(|_| is_updated) {
                    record.email = email;
                }
            }
            Err(error) => {
                if error.kind == FailureKind::DeactivatedAccount {
                    state.remove_account(name);
                }
                self.back_off(name, &error, now);
            }
        }
    }

    fn back_off(&mut self, account: &str, error: &IssueError, now: Now) {
        if account == SHARED_ACCOUNT || error.kind == FailureKind::Outage {
            if error.retry_after.is_some() {
                self.state.paused_settings = None;
            } else if self.state.active_pause(now.wall).is_none() {
                self.state.paused_settings = Some(self.settings.fingerprint());
            }
            self.state.record_pause(error, now.wall);
        } else {
            let work = self.accounts.entry(account.to_owned()).or_default();
            Backoff::extend_outage(&mut work.backoff, error, now.wall);
        }
    }

    pub(super) fn account_backoff(&self, account: &str) -> Option<&Backoff> {
        self.accounts.get(account)?.backoff.as_ref()
    }

    /// A request got past the CA's and the account's trouble. A delay that still runs is from a later request.
    pub(super) fn end_outage(&mut self, account: &str, now: Now) {
        self.state.pause.take_if(|it| it.retry_at <= now.wall);
        if let Some(work) = self.accounts.get_mut(account) {
            work.backoff.take_if(|it| it.retry_at <= now.wall);
        }
    }

    /// Records a failure of the CA or of the account. Returns false if the failure is only that of one order.
    pub(super) fn record_outage(&mut self, account: &str, error: &IssueError, now: Now) -> bool {
        match error.kind {
            FailureKind::Outage | FailureKind::BlockedAccount => {}
            // The account and its orders are dropped only if the registration confirms this.
            FailureKind::UnknownAccount | FailureKind::DeactivatedAccount => {
                self.accounts.entry(account.to_owned()).or_default().is_doubted = true;
            }
            _ => return false,
        }
        self.back_off(account, error, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kactor_protocol::Timestamp;

    use super::*;
    use crate::acme::certificate::{new_secret, set_secret_entry};
    use crate::acme::settings::{AcmeSettings, ExternalAccount};
    use crate::acme::state::{STATE_ENTRY, state_key};
    use crate::acme::step::StepOutcome;

    #[test]
    fn corrected_settings_end_a_pause_that_the_ca_did_not_ask_for() {
        let now = Now { wall: Timestamp::from_seconds(1), monotonic: Duration::ZERO };
        let start = |key: &str, stored| {
            let external_account = Some(ExternalAccount::new("id", key).unwrap());
            let mut issuer =
                Issuer::new(&AcmeSettings { external_account, ..AcmeSettings::default() }, None);
            issuer.finish(StepOutcome::LoadState(Ok(stored)), now);
            issuer
        };
        let hour = Some(Duration::from_secs(3600));
        for (retry_after, key, is_paused) in
            [(None, "AAAA", true), (None, "BBBB", false), (hour, "BBBB", true)]
        {
            let mut issuer = start("AAAA", None);
            let error = IssueError {
                kind: FailureKind::BlockedAccount,
                message: String::new(),
                retry_after,
            };
            issuer.back_off(SHARED_ACCOUNT, &error, now);
            let mut secret = new_secret(&state_key(), "Opaque");
            set_secret_entry(
                &mut secret,
                STATE_ENTRY,
                &serde_json::to_string(&issuer.state).unwrap(),
            );
            assert_eq!(
                start(key, Some(secret)).state.pause.is_some(),
                is_paused,
                "{retry_after:?} {key}"
            );
        }
    }
}
