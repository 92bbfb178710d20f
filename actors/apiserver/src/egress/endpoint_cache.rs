//! Remembers the ready endpoints of webhook Services briefly, so that each call can pick its own without a lookup.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// How long an endpoint may still be called after it has stopped being ready.
const LIFETIME: Duration = Duration::from_secs(1);

/// A Service's namespace, name and port.
pub(super) type ServicePort = (String, String, u16);

struct CachedEndpoints {
    addresses: Arc<[SocketAddr]>,
    expires_at: Duration,
}

#[derive(Default)]
pub(super) struct EndpointCache(Mutex<BTreeMap<ServicePort, CachedEndpoints>>);

impl EndpointCache {
    pub fn get(&self, service: &ServicePort, now: Duration) -> Option<Arc<[SocketAddr]>> {
        self.0.lock().get(service).filter(|it| now < it.expires_at).map(|it| it.addresses.clone())
    }

    pub fn put(&self, service: ServicePort, addresses: Arc<[SocketAddr]>, now: Duration) {
        let mut services = self.0.lock();
        services.retain(|_, it| now < it.expires_at);
        services.insert(service, CachedEndpoints { addresses, expires_at: now + LIFETIME });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_entries_are_neither_used_nor_kept() {
        let service = |name: &str| ("default".to_owned(), name.to_owned(), 443);
        let addresses: Arc<[SocketAddr]> = Arc::new([SocketAddr::from(([10, 0, 0, 1], 443))]);
        let cache = EndpointCache::default();
        cache.put(service("a"), addresses.clone(), Duration::ZERO);
        assert_eq!(cache.get(&service("a"), LIFETIME / 2), Some(addresses.clone()));
        assert_eq!(cache.get(&service("a"), LIFETIME), None);
        cache.put(service("b"), addresses, LIFETIME);
        assert_eq!(cache.0.lock().len(), 1);
    }
}
