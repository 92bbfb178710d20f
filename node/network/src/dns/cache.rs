//! Caches upstream DNS responses for their TTL, at most 30 seconds, like CoreDNS as configured by kubeadm.
//!
//! No IO. NXDOMAIN and NODATA are cached only if they have an SOA record, for its negative TTL (RFC 2308). Failures are
//! never cached. When the cache is full, the entries that expire soonest are evicted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, RData, Record};

const TTL_SECONDS_MAX: u32 = 30;
const ENTRIES_MAX: usize = 4096;
/// Limit on the total size of all cached responses.
const BYTES_MAX: usize = 2 << 20;

/// Everything that a response depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DnsCacheKey {
    /// Part of the key so that changing the upstream servers bypasses older entries.
    servers: Vec<SocketAddr>,
    /// Name (case-insensitive), type and class.
    queries: Vec<(Name, u16, u16)>,
    /// RD, AD, CD and DO.
    flags: [bool; 4],
}

impl DnsCacheKey {
    pub(super) fn new(servers: &[SocketAddr], request: &Message) -> Self {
        let queries = request.queries.iter();
        let queries =
            queries.map(|it| (it.name.clone(), it.query_type.into(), it.query_class.into()));
        let header = &request.metadata;
        let dnssec_ok = request.edns.as_ref().is_some_and(|it| it.flags().dnssec_ok);
        let flags =
            [header.recursion_desired, header.authentic_data, header.checking_disabled, dnssec_ok];
        Self { servers: servers.to_vec(), queries: queries.collect(), flags }
    }
}

/// The response cache. Times come from the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct DnsCache {
    entries: BTreeMap<DnsCacheKey, CachedResponse>,
    by_expiry: BTreeSet<(Duration, DnsCacheKey)>,
    bytes: usize,
}

#[derive(Debug)]
struct CachedResponse {
    response: Vec<u8>,
    stored_at: Duration,
    expires_at: Duration,
}

impl DnsCache {
    /// Returns the cached response, with its TTLs reduced by its age.
    pub(super) fn get(&self, key: &DnsCacheKey, now: Duration) -> Option<Message> {
        let entry = self.entries.get(key).filter(|it| now < it.expires_at)?;
        let age = u32::try_from(now.saturating_sub(entry.stored_at).as_secs()).ok()?;
        let mut out = Message::from_vec(&entry.response).ok()?;
        for record in out.answers.iter_mut().chain(&mut out.authorities).chain(&mut out.additionals)
        {
            record.ttl = record.ttl.saturating_sub(age);
        }
        Some(out)
    }

    pub(super) fn put(&mut self, key: DnsCacheKey, response: &Message, now: Duration) {
        let Some(seconds) = cache_ttl(response).filter(|it| *it > 0) else { return };
        let Ok(mut response) = response.to_vec() else { return };
        response.shrink_to_fit();
        self.remove(&key);
        let expires_at = now + Duration::from_secs(seconds.into());
        self.bytes += response.len();
        self.by_expiry.insert((expires_at, key.clone()));
        self.entries.insert(key, CachedResponse { response, stored_at: now, expires_at });
        while let Some((expiry, soonest_key)) = self.by_expiry.first()
            && (*expiry <= now || self.entries.len() > ENTRIES_MAX || self.bytes > BYTES_MAX)
        {
            let soonest_key = soonest_key.clone();
            self.remove(&soonest_key);
        }
    }

    fn remove(&mut self, key: &DnsCacheKey) {
        if let Some((key, entry)) = self.entries.remove_entry(key) {
            self.bytes -= entry.response.len();
            self.by_expiry.remove(&(entry.expires_at, key));
        }
    }
}

/// Returns how many seconds the response may be cached.
fn cache_ttl(response: &Message) -> Option<u32> {
    let soa_minimum = |it: &Record| match &it.data {
        RData::SOA(soa) => Some(soa.minimum),
        _ => None,
    };
    let negative_ttl = response.authorities.iter().find_map(soa_minimum);
    let ttl_limit = match response.metadata.response_code {
        _ if response.metadata.truncation => return None,
        ResponseCode::NoError if !response.answers.is_empty() => {
            negative_ttl.unwrap_or(TTL_SECONDS_MAX)
        }
        ResponseCode::NoError | ResponseCode::NXDomain => negative_ttl?,
        _ => return None,
    };
    response.all_sections().map(|it| it.ttl).chain([ttl_limit, TTL_SECONDS_MAX]).min()
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{OpCode, Query};
    use hickory_proto::rr::RecordType;
    use hickory_proto::rr::rdata::{A, SOA};

    use super::*;

    fn key(name: &str) -> DnsCacheKey {
        let mut request = Message::response(1, OpCode::Query);
        request.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        DnsCacheKey::new(&[], &request)
    }

    fn response(code: ResponseCode, ttls: &[u32], soa_minimum: Option<u32>) -> Message {
        let mut out = Message::error_msg(1, OpCode::Query, code);
        let record = |ttl, data| Record::from_rdata(Name::root(), ttl, data);
        out.answers.extend(ttls.iter().map(|it| record(*it, RData::A(A::new(192, 0, 2, 1)))));
        let soa = |it| RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, it));
        out.authorities.extend(soa_minimum.map(|it| record(20, soa(it))));
        out
    }

    #[test]
    fn ttl_is_lowest_record_ttl_or_soa_minimum() {
        use ResponseCode::{NXDomain, NoError, ServFail};
        for (message, expected) in [
            (response(NoError, &[300], None), Some(30)),
            (response(NoError, &[300, 7], None), Some(7)),
            (response(NoError, &[], Some(9)), Some(9)),
            (response(NXDomain, &[], Some(900)), Some(20)),
            (response(NXDomain, &[], None), None),
            (response(ServFail, &[300], None), None),
            (response(NoError, &[300], None).truncate(), None),
        ] {
            assert_eq!(cache_ttl(&message), expected, "{message}");
        }
    }

    #[test]
    fn entries_age_and_expire() {
        let (mut cache, seconds) = (DnsCache::default(), Duration::from_secs);
        cache.put(key("a.example."), &response(ResponseCode::NoError, &[10], None), seconds(100));
        let ttl = |name, now| cache.get(&key(name), seconds(now)).map(|it| it.answers[0].ttl);
        assert_eq!(ttl("A.example.", 104), Some(6));
        assert_eq!((ttl("a.example.", 110), ttl("b.example.", 104)), (None, None));
    }

    #[test]
    fn entry_count_and_size_are_bounded() {
        for (n_responses, n_records) in [(ENTRIES_MAX + 50, 1), (150, 1000)] {
            let mut cache = DnsCache::default();
            let response = response(ResponseCode::NoError, &vec![30; n_records], None);
            let now = Duration::from_secs(5);
            for index in 0..n_responses {
                let stored_at = Duration::from_millis(index.try_into().unwrap());
                cache.put(key(&format!("n{index}.example.")), &response, stored_at);
            }
            assert!(cache.entries.len() <= ENTRIES_MAX && cache.bytes <= BYTES_MAX);
            assert_eq!(cache.by_expiry.len(), cache.entries.len());
            assert!(cache.get(&key("n0.example."), now).is_none());
            assert!(cache.get(&key(&format!("n{}.example.", n_responses - 1)), now).is_some());
        }
    }
}
