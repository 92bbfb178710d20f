//! Decides what to do about each requested certificate, and which order is next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use super::certificate::{CertificateId, IssuedCertificate, SecretContent};
use super::state::{AcmeState, SHARED_ACCOUNT};

const ORDERS_MAX: usize = 16;
const ORDERS_PER_NAMESPACE_MAX: usize = 2;
const READ_RETRY_DELAY: Duration = Duration::from_secs(30);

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
    /// An order is in progress, or waits for a free slot.
    Wait,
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
                if self.now < renew_at && !state.orders.contains_key(secret) {
                    return Decision::Keep(renew_at);
                }
                // Renewals go first and skip a limit, so a forged certificate must not count.
                let is_sealed_by = |account: &str| it.seal == state.seal(account, names);
                it.seal.is_some()
                    && (is_sealed_by(SHARED_ACCOUNT) || is_sealed_by(secret.namespace()))
            }
            SecretContent::Certificate(_) | SecretContent::Empty => false,
        };
        let blocked = |until: Timestamp, reason: &'static str, cause: &str| Decision::Blocked {
            until: Some(until),
            reason,
            message: format!("secret {name:?} gets no new certificate before {until}: {cause}"),
        };
        let backoff = state.backoff(secret, names).filter(|it| self.now < it.retry_at);
        if let Some(it) = backoff.or(state.active_pause(self.now)) {
            return blocked(it.retry_at, "CertificateFailed", &it.message);
        }
        if state.orders.contains_key(secret) {
            return Decision::Wait;
        }
        let (next_order, limit) = state.budgets.next_order(secret.namespace(), names, is_renewal);
        if self.now < next_order {
            return blocked(next_order, "CertificateDelayed", limit);
        }
        let n_own = state.orders.keys().filter(|it| it.namespace() == secret.namespace()).count();
        if state.orders.len() >= ORDERS_MAX || n_own >= ORDERS_PER_NAMESPACE_MAX {
            return Decision::Wait;
        }
        Decision::Order { is_renewal }
    }

    /// Picks from Secrets with `is_renewal`: renewals first, then the namespace that has ordered least.
    pub fn pick(&self, candidates: Vec<(Key, bool)>) -> Option<(Key, bool)> {
        candidates.into_iter().min_by_key(|(secret, is_renewal)| {
            let has_failed = self.state.failures.contains_key(secret);
            (!is_renewal, self.state.budgets.full_at(secret.namespace()), has_failed)
        })
    }
}
