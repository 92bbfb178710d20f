//! Token buckets that keep the cluster below the rate limits of Let's Encrypt, and give each namespace only a share.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy)]
struct Rate {
    burst: u32,
    interval: Duration,
}

/// Let's Encrypt allows an account 300 orders, and one more every 36 s.
const ACCOUNT_RENEWALS: Rate = Rate { burst: 250, interval: Duration::from_secs(40) };
/// First orders stop earlier, which leaves a reserve for renewals.
const ACCOUNT_ORDERS: Rate = Rate { burst: 200, ..ACCOUNT_RENEWALS };
/// Renewals count too, because a tenant can make its own Secret look as if it were due.
const NAMESPACE_ORDERS: Rate = Rate { burst: 30, interval: Duration::from_secs(4 * 60) };
/// Half of the 50 new certificates per week that Let's Encrypt allows for a registered domain.
const DOMAIN_CERTIFICATES: Rate = Rate { burst: 25, interval: Duration::from_secs(404 * 60) };
const ACCOUNT_BUCKET: &str = "*";

/// For each bucket that is not full, the time at which it is full again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Budgets(BTreeMap<String, Timestamp>);

/// The last two labels stand for the registered domain. Below a suffix such as `co.uk`, that is stricter than the CA.
fn domain_buckets(namespace: &str, names: &BTreeSet<String>) -> BTreeSet<String> {
    let bucket = |name: &String| {
        let start = name.rmatch_indices('.').nth(1).map_or(0, |it| it.0 + 1);
        format!("{namespace}/{}", &name[start..])
    };
    names.iter().map(bucket).collect()
}

impl Budgets {
    /// The earlier this is, the fewer tokens of the bucket are used. A namespace's bucket has the namespace's name.
    pub fn full_at(&self, bucket: &str) -> Timestamp {
        self.0.get(bucket).copied().unwrap_or(Timestamp::EPOCH)
    }

    fn next_token(&self, bucket: &str, rate: Rate) -> Timestamp {
        self.full_at(bucket).minus(rate.interval * (rate.burst - 1))
    }

    fn take_token(&mut self, bucket: &str, rate: Rate, now: Timestamp) {
        self.0.insert(bucket.to_owned(), self.full_at(bucket).max(now).plus(rate.interval));
    }

    fn return_token(&mut self, bucket: &str, rate: Rate) {
        if let Some(full_at) = self.0.get_mut(bucket) {
            *full_at = full_at.minus(rate.interval);
        }
    }

    /// Returns the earliest time for an order, and the limit that determines it.
    pub fn next_order(
        &self,
        namespace: &str,
        names: &BTreeSet<String>,
        is_renewal: bool,
    ) -> (Timestamp, &'static str) {
        let account = if is_renewal { ACCOUNT_RENEWALS } else { ACCOUNT_ORDERS };
        let mut next =
            (self.next_token(ACCOUNT_BUCKET, account), "the cluster has used up its orders");
        let cause = "the namespace has used up its share of the orders";
        next = next.max((self.next_token(namespace, NAMESPACE_ORDERS), cause));
        if !is_renewal {
            let cause = "the namespace has used up its share of the domain's new certificates";
            for bucket in domain_buckets(namespace, names) {
                next = next.max((self.next_token(&bucket, DOMAIN_CERTIFICATES), cause));
            }
        }
        next
    }

    pub fn record_order(&mut self, namespace: &str, now: Timestamp) {
        self.0.retain(|_, full_at| *full_at > now);
        self.take_token(ACCOUNT_BUCKET, ACCOUNT_ORDERS, now);
        self.take_token(namespace, NAMESPACE_ORDERS, now);
    }

    /// Undoes `record_order` for an order that the CA has not created.
    pub fn refund_order(&mut self, namespace: &str) {
        self.return_token(ACCOUNT_BUCKET, ACCOUNT_ORDERS);
        self.return_token(namespace, NAMESPACE_ORDERS);
    }

    pub fn forget_after(&mut self, horizon: Timestamp) {
        self.0.retain(|_, full_at| *full_at < horizon);
    }

    /// Undoes `record_certificate` for an order that has failed.
    pub fn refund_certificate(&mut self, namespace: &str, names: &BTreeSet<String>) {
        for bucket in domain_buckets(namespace, names) {
            self.return_token(&bucket, DOMAIN_CERTIFICATES);
        }
    }

    /// Counts a certificate that is not a renewal when it is ordered, because a tenant can keep it from being stored.
    pub fn record_certificate(
        &mut self,
        namespace: &str,
        names: &BTreeSet<String>,
        now: Timestamp,
    ) {
        for bucket in domain_buckets(namespace, names) {
            self.take_token(&bucket, DOMAIN_CERTIFICATES, now);
        }
    }
}
