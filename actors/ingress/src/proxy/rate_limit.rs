//! Limits the request rate and the concurrent requests of each client, with the generic cell rate algorithm.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;

use crate::fairness::{Slot, SlotPool, tenant_of};
use crate::proxy_error::ProxyError;
use crate::route_table::{RateLimit, client_key, is_in_networks};

/// Maximum clients that one limiter tracks. Further clients are limited together, under `OVERFLOW_KEY`.
const CLIENTS_MAX: usize = 10_000;
/// The clients that all limiters together track, by namespace.
static TRACKED: LazyLock<SlotPool> = LazyLock::new(|| SlotPool::new(20 * CLIENTS_MAX));
const OVERFLOW_KEY: IpAddr = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Usage {
    /// When the client has its full burst available again, for the per-second and the per-minute limit.
    restored_at: [Duration; 2],
    n_active: u32,
    _slot: Option<Slot>,
}

#[derive(Default)]
struct Clients {
    usage: BTreeMap<IpAddr, Usage>,
    next_sweep: Duration,
}

pub(super) struct RateLimiter {
    limit: RateLimit,
    clients: Mutex<Clients>,
}

/// Counts as a concurrent request until it is dropped.
pub(super) struct ConcurrencyPermit {
    limiter: Arc<RateLimiter>,
    key: IpAddr,
}

impl Drop for ConcurrencyPermit {
    fn drop(&mut self) {
        if let Some(usage) = self.limiter.clients.lock().usage.get_mut(&self.key) {
            usage.n_active -= 1;
        }
    }
}

impl RateLimiter {
    pub fn new(limit: &RateLimit) -> Arc<Self> {
        Arc::new(Self { limit: limit.clone(), clients: Mutex::default() })
    }

    pub fn admit(
        self: &Arc<Self>,
        source: &str,
        client: IpAddr,
        now: Duration,
    ) -> Result<Option<ConcurrencyPermit>, ProxyError> {
        if is_in_networks(client, &self.limit.exempt_sources) {
            return Ok(None);
        }
        let mut key = client_key(client);
        let mut clients = self.clients.lock();
        if now >= clients.next_sweep {
            clients
                .usage
                .retain(|_, it| it.n_active > 0 || it.restored_at.iter().any(|it| *it > now));
            clients.next_sweep = now + SWEEP_INTERVAL;
        }
        let mut slot = None;
        if !clients.usage.contains_key(&key) {
            slot =
                TRACKED.try_take(tenant_of(source)).filter(|_| clients.usage.len() < CLIENTS_MAX);
            if slot.is_none() {
                key = OVERFLOW_KEY;
            }
        }
        let usage =
            clients.usage.entry(key).or_insert_with(|| Usage { _slot: slot, ..Usage::default() });
        if self.limit.concurrent_requests.is_some_and(|it| usage.n_active >= it) {
            return Err(ProxyError::TOO_MANY_REQUESTS);
        }
        let rates = [(self.limit.per_second, 1), (self.limit.per_minute, 60)];
        let mut restored_at = usage.restored_at;
        for ((rate, seconds), restored_at) in rates.into_iter().zip(&mut restored_at) {
            let period = Duration::from_secs(seconds);
            let Some(interval) = rate.and_then(|it| period.checked_div(it)) else { continue };
            if *restored_at > now + period * self.limit.burst_multiplier {
                return Err(ProxyError::TOO_MANY_REQUESTS);
            }
            *restored_at = now.max(*restored_at) + interval;
        }
        (usage.restored_at, usage.n_active) = (restored_at, usage.n_active + 1);
        Ok(Some(ConcurrencyPermit { limiter: self.clone(), key }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admits_the_burst_and_then_the_rate_for_each_client() {
        let exempt_sources = vec!["192.0.2.9/32".parse().unwrap()];
        let limit = RateLimit {
            per_second: Some(2),
            burst_multiplier: 5,
            exempt_sources,
            ..RateLimit::default()
        };
        let limiter = RateLimiter::new(&limit);
        for (client, second, expected) in [
            ("192.0.2.1", 0, 11),
            ("192.0.2.1", 1, 2),
            ("192.0.2.2", 1, 11),
            ("192.0.2.9", 1, 20),
            ("2001:db8::1", 1, 11),
            ("2001:db8::2", 1, 0),
            ("192.0.2.1", 60, 11),
        ] {
            let admit = |_: &u32| {
                limiter
                    .admit("ingress a/web", client.parse().unwrap(), Duration::from_secs(second))
                    .is_ok()
            };
            assert_eq!((0..20).filter(admit).count(), expected, "{client} at {second}");
        }
    }

    #[test]
    fn limits_concurrent_requests_and_tracked_clients() {
        let limiter =
            RateLimiter::new(&RateLimit { concurrent_requests: Some(1), ..RateLimit::default() });
        let admit =
            |client: u32| limiter.admit("ingress a/web", IpAddr::V4(client.into()), Duration::ZERO);
        let first = admit(0).unwrap();
        assert!(admit(0).is_err());
        drop(first);
        let permits: Vec<_> = (0..20_000).filter_map(|it| admit(it).ok()).collect();
        assert_eq!(permits.len(), CLIENTS_MAX + 1);
    }
}
