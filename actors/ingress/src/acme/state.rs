//! What the issuer stores: the accounts, the orders in progress, and when it may try again.
//!
//! It is one Secret in kube-system, so it is replicated, encrypted at rest and in snapshots, and out of tenants' reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_runtime::retry::RetryPolicy;
use ring::digest::{SHA256, digest};
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::certificate_requests::CertificateRequests;
use super::error::{FailureKind, IssueError};
use super::limits::Budgets;
use crate::config::challenges::AcmeChallenges;

pub(super) const STATE_ENTRY: &str = "state.json";
/// The part of the state that every control host reads: the result of `AcmeState::challenges`.
pub(crate) const CHALLENGES_ENTRY: &str = "challenges.json";
const FORMAT: u32 = 1;
/// Keeps the state within the size of a Secret.
const FAILURES_MAX: usize = 300;
/// The delays after a failed order. Let's Encrypt allows five failures per name and hour.
const ORDER_RETRY: RetryPolicy = RetryPolicy::from_secs(5 * 60, 8 * 3600);
/// The delays after failures that the CA does not count.
pub(super) const OUTAGE_RETRY: RetryPolicy = RetryPolicy::from_secs(5, 15 * 60);
/// No delay or budget reaches this far, so a later time was stored while the clock was wrong.
const HORIZON: Duration = Duration::from_secs(8 * 24 * 3600);
/// The CA limits registrations, so unused accounts are dropped only beyond this number.
const ACCOUNTS_KEPT: usize = 200;
pub(super) const SHARED_ACCOUNT: &str = "*";

/// Returns the account for an order. A CA reuses an account's validations without a challenge, and a Gateway with its
/// own address may ask for any name. So such a Gateway must not share an account with other namespaces.
pub(super) fn account_name<'a>(namespace: &'a str, private_names: &BTreeSet<String>) -> &'a str {
    if private_names.is_empty() { SHARED_ACCOUNT } else { namespace }
}

pub(crate) fn state_key() -> Key {
    // Each change of any Secret or ConfigMap is compared with it.
    static KEY: LazyLock<Key> = LazyLock::new(|| {
        Key::new("", "secrets", "kube-system", "kactor-acme").expect("the key is valid")
    });
    KEY.clone()
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct AcmeState {
    format: u32,
    /// The CA that everything else refers to.
    directory: String,
    /// Keyed by `account_name`.
    pub accounts: BTreeMap<String, AccountRecord>,
    /// The keys of the accounts whose registration has not been confirmed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unregistered_keys: BTreeMap<String, String>,
    /// Keyed by Secret.
    pub orders: BTreeMap<Key, PendingOrder>,
    /// Keyed by Secret.
    pub failures: BTreeMap<Key, OrderFailure>,
    /// Set while the CA is unavailable or refuses the shared account.
    pub pause: Option<Backoff>,
    /// The fingerprint of the settings that led to the last pause, unless the CA itself asked for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_settings: Option<String>,
    pub budgets: Budgets,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AccountRecord {
    pub url: String,
    /// The private key: PKCS #8 in base64.
    pub key: String,
    /// The contact address that the CA has.
    pub email: String,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PendingOrder {
    pub url: String,
    /// The certificate's private key, in PEM.
    pub key: String,
    pub names: BTreeSet<String>,
    /// For the names that the CA has yet to validate.
    pub challenges: AcmeChallenges,
    pub is_renewal: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Backoff {
    pub attempts: u32,
    pub retry_at: Timestamp,
    pub message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OrderFailure {
    names_hash: String,
    /// The CA's Retry-After. Until then, the failure is kept even if nothing asks for the certificate.
    blocked_until: Timestamp,
    pub backoff: Backoff,
    /// The attempts to create the next order that failed for a passing reason. They do not count in `backoff`.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub n_temporary: u32,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StateError {
    #[error("it has the format {0}, which this version of kactor does not support")]
    Format(u32),
    /// Without the parser's message, which may quote a key.
    #[error("it is damaged; delete it to start again with a new account")]
    Damaged,
}

fn join_names(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(",")
}

fn hash_names(names: &BTreeSet<String>) -> String {
    hex::encode(&digest(&SHA256, join_names(names).as_bytes()).as_ref()[..8])
}

impl PendingOrder {
    pub fn account(&self) -> &str {
        account_name(&self.challenges.namespace, &self.challenges.private_hosts)
    }
}

impl Backoff {
    /// Requests that were in flight together count as one attempt.
    pub fn extend_outage(backoff: &mut Option<Self>, error: &IssueError, now: Timestamp) {
        let asked_until = now.plus(error.retry_after.unwrap_or_default());
        match backoff {
            Some(it) if now < it.retry_at => it.retry_at = it.retry_at.max(asked_until),
            _ => {
                let attempts = backoff.as_ref().map_or(0, |it| it.attempts);
                *backoff = Some(Self::next(OUTAGE_RETRY, attempts, error, now));
            }
        }
    }

    /// Returns the backoff after one more failure than `attempts`.
    pub fn next(policy: RetryPolicy, attempts: u32, error: &IssueError, now: Timestamp) -> Self {
        let attempts = attempts.saturating_add(1);
        let retry_at = now.plus(policy.delay(attempts, error.retry_after));
        Self { attempts, retry_at, message: error.message.clone() }
    }
}

impl AcmeState {
    pub fn new(directory: &str) -> Self {
        Self { format: FORMAT, directory: directory.to_owned(), ..Self::default() }
    }

    /// The state of another CA is discarded.
    pub fn parse(text: &str, directory: &str) -> Result<Self, StateError> {
        #[derive(Deserialize)]
        struct Header {
            format: u32,
        }
        let header: Header = serde_json::from_str(text).map_err(|_| StateError::Damaged)?;
        if header.format != FORMAT {
            return Err(StateError::Format(header.format));
        }
        let state: Self = serde_json::from_str(text).map_err(|_| StateError::Damaged)?;
        Ok(if state.directory == directory { state } else { Self::new(directory) })
    }

    /// Returns what the proxies serve.
    pub fn challenges(&self) -> Vec<&AcmeChallenges> {
        self.orders.values().map(|it| &it.challenges).filter(|it| !it.answers.is_empty()).collect()
    }

    /// Forgets what is no longer requested. This also withdraws the challenges of a host that changed its owner.
    pub fn prune(&mut self, requests: &CertificateRequests, now: Timestamp) {
        self.orders.retain(|key, order| {
            requests.get(key).is_some_and(|it| {
                it.names == order.names && it.private_names == order.challenges.private_hosts
            })
        });
        self.failures.retain(|key, it| requests.contains_key(key) || now < it.blocked_until);
        let horizon = now.plus(HORIZON);
        self.failures.retain(|_, it| it.backoff.retry_at < horizon);
        self.pause.take_if(|it| it.retry_at >= horizon);
        self.budgets.forget_after(horizon);
        if self.accounts.len() + self.unregistered_keys.len() > ACCOUNTS_KEPT {
            let used =
                requests.iter().map(|(key, it)| account_name(key.namespace(), &it.private_names));
            let used: BTreeSet<&str> = used.chain([SHARED_ACCOUNT]).collect();
            self.accounts.retain(|name, _| used.contains(name.as_str()));
            self.unregistered_keys.retain(|name, _| used.contains(name.as_str()));
        }
    }

    /// Returns the proof that the account got a certificate for these names. A tenant can forge the rest of a Secret.
    pub fn seal(&self, account: &str, names: &BTreeSet<String>) -> Option<String> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.accounts.get(account)?.key.as_bytes());
        Some(hex::encode(hmac::sign(&key, join_names(names).as_bytes())))
    }

    /// Returns the last failure of an order for exactly these names.
    pub fn backoff(&self, secret: &Key, names: &BTreeSet<String>) -> Option<&Backoff> {
        let failure = self.failures.get(secret)?;
        (failure.names_hash == hash_names(names)).then_some(&failure.backoff)
    }

    pub fn remove_account(&mut self, name: &str) {
        self.accounts.remove(name);
        self.unregistered_keys.remove(name);
        self.orders.retain(|_, it| it.account() != name);
    }

    pub fn record_order(&mut self, secret: &Key, order: PendingOrder) {
        assert!(self.orders.insert(secret.clone(), order).is_none(), "a Secret has one order");
        self.failures.entry(secret.clone()).and_modify(|it| it.n_temporary = 0);
    }

    /// Delays the Secret's next order.
    pub fn record_failure(
        &mut self,
        (secret, names): (&Key, &BTreeSet<String>),
        error: &IssueError,
        now: Timestamp,
    ) {
        let names_hash = hash_names(names);
        let previous = self.failures.remove(secret).filter(|it| it.names_hash == names_hash);
        let (attempts, n_temporary) =
            previous.map_or((0, 0), |it| (it.backoff.attempts, it.n_temporary));
        let is_temporary = match error.kind {
            FailureKind::RateLimited => {
                error.retry_after.is_some_and(|it| it < ORDER_RETRY.first_delay)
            }
            kind => matches!(kind, FailureKind::Temporary | FailureKind::NoResponse),
        };
        let (n_temporary, backoff) = if is_temporary {
            let next = Backoff::next(OUTAGE_RETRY, n_temporary, error, now);
            (next.attempts, Backoff { attempts, ..next })
        } else {
            (0, Backoff::next(ORDER_RETRY, attempts, error, now))
        };
        let blocked_until = error.retry_after.map_or(Timestamp::EPOCH, |it| now.plus(it));
        if self.failures.len() >= FAILURES_MAX {
            self.evict_failure();
        }
        let failure = OrderFailure { names_hash, blocked_until, backoff, n_temporary };
        self.failures.insert(secret.clone(), failure);
    }

    /// Forgets a failure of the namespace that has the most. Its budget still limits that namespace.
    fn evict_failure(&mut self) {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for key in self.failures.keys() {
            *counts.entry(key.namespace()).or_default() += 1;
        }
        let failures = self.failures.iter();
        let victim = failures.max_by_key(|(key, it)| {
            (counts[key.namespace()], std::cmp::Reverse(it.backoff.retry_at))
        });
        if let Some(key) = victim.map(|it| it.0.clone()) {
            self.failures.remove(&key);
        }
    }

    /// Delays all new orders. Requests that fail together count as one failure.
    pub fn record_pause(&mut self, error: &IssueError, now: Timestamp) {
        Backoff::extend_outage(&mut self.pause, error, now);
    }

    pub fn active_pause(&self, now: Timestamp) -> Option<&Backoff> {
        self.pause.as_ref().filter(|it| now < it.retry_at)
    }
}
