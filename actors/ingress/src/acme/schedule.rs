//! Decides what to do about each requested certificate, and which order is next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use super::certificate::{CertificateId, IssuedCertificate, SecretContent};
use super::state::{AcmeState, SHARED_ACCOUNT};

/// The slots keep the stored orders within the size of a Secret.
const SLOTS_MAX: usize = 64;
const SLOTS_PER_NAMESPACE_MAX: usize = 8;
const SMALL_ORDER_NAMES_MAX: usize = 4;
const LARGE_ORDER_SLOTS: usize = 4;
pub(super) const READ_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The CA's advice on a certificate (ARI, RFC 9773).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RenewalAdvice {
    pub renew_at: Option<Timestamp>,
    pub refresh_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    /// The certificate is good until this time of renewal.
    Keep(Timestamp),
    Order {
        is_renewal: bool,
    },
    /// Nothing can be done before `until`, or before the Secret changes. The rest is for an Event.
    Blocked {
        until: Option<Timestamp>,
        reason: &'static str,
        message: String,
    },
}

impl Decision {
    pub fn blocked(secret: &Key, until: Timestamp, reason: &'static str, cause: &str) -> Self {
        let message =
            format!("secret {:?} gets no new certificate before {until}: {cause}", secret.name());
        Self::Blocked { until: Some(until), reason, message }
    }
}

/// Whether the namespace may start an order, given the namespace and the number of names of each one in progress. The
/// new order's size does not count, or small orders could keep a large one waiting forever.
pub(super) fn has_slot<'a>(
    orders: impl Iterator<Item = (&'a str, usize)>,
    namespace: &str,
) -> bool {
    let (mut n_all, mut n_own) = (0, 0);
    for (owner, n_names) in orders {
        let n_slots = if n_names <= SMALL_ORDER_NAMES_MAX { 1 } else { LARGE_ORDER_SLOTS };
        n_all += n_slots;
        n_own += if owner == namespace { n_slots } else { 0 };
    }
    n_all + LARGE_ORDER_SLOTS <= SLOTS_MAX && n_own < SLOTS_PER_NAMESPACE_MAX
}

pub(super) struct Schedule<'a> {
    pub state: &'a AcmeState,
    pub advice: &'a BTreeMap<CertificateId, RenewalAdvice>,
    pub now: Timestamp,
}

impl Schedule<'_> {
    /// The CA may advise any earlier time, but must leave a quarter of the lifetime for retries.
    fn renew_at(&self, certificate: &IssuedCertificate) -> Timestamp {
        let advice = certificate.id.as_ref().and_then(|it| self.advice.get(it)?.renew_at);
        let validity = certificate.validity;
        advice.map_or(validity.last_part(3), |it| it.min(validity.last_part(4)))
    }

    /// Decides about a Secret that has no order in progress.
    pub fn decide(
        &self,
        secret: &Key,
        names: &BTreeSet<String>,
        content: &SecretContent,
    ) -> Decision {
        let (state, name) = (self.state, secret.name());
        let is_renewal = match content {
            SecretContent::Foreign(cause) => {
                let message = format!(
                    "secret {name:?} is not written: {cause}; delete it or name another Secret, or remove the \
                     annotation that asks for a certificate"
                );
                return Decision::Blocked { until: None, reason: "CertificateRefused", message };
            }
            SecretContent::Unreadable(error) => {
                let message = format!("secret {name:?} cannot be read: {error}");
                let until = Some(self.now.plus(READ_RETRY_DELAY));
                return Decision::Blocked { until, reason: "CertificateFailed", message };
            }
            SecretContent::Certificate(it) if it.names == *names => {
                let renew_at = self.renew_at(it);
                if self.now < renew_at {
                    return Decision::Keep(renew_at);
                }
                // Renewals go first and skip a limit, so a forged certificate must not count.
                let is_sealed_by = |account: &str| it.seal == state.seal(account, names);
                it.seal.is_some()
                    && (is_sealed_by(SHARED_ACCOUNT) || is_sealed_by(secret.namespace()))
            }
            SecretContent::Certificate(_) | SecretContent::Empty => false,
        };
        let backoff = state.backoff(secret, names).filter(|it| self.now < it.retry_at);
        if let Some(it) = backoff.or(state.active_pause(self.now)) {
            return Decision::blocked(secret, it.retry_at, "CertificateFailed", &it.message);
        }
        let (next_order, limit) = state.budgets.next_order(secret.namespace(), names, is_renewal);
        if self.now < next_order {
            return Decision::blocked(secret, next_order, "CertificateDelayed", limit);
        }
        Decision::Order { is_renewal }
    }

    /// Picks from Secrets with `is_renewal`: renewals first, then the namespace that has ordered least.
    pub fn pick(&self, candidates: Vec<(Key, bool)>) -> Option<(Key, bool)> {
        candidates.into_iter().min_by_key(|(secret, is_renewal)| {
            let failure = self.state.failures.get(secret);
            // Such attempts are refunded, so the budget would not move them back.
            let is_retry = failure.is_some_and(|it| it.n_temporary > 0);
            (
                is_retry,
                !is_renewal,
                self.state.budgets.full_at(secret.namespace()),
                failure.is_some(),
            )
        })
    }
}
