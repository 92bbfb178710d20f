//! Selects an endpoint by a hash of the request (`upstream-hash-by`), with rendezvous hashing.
//!
//! The endpoint with the highest score for the key wins, so a change of endpoints moves only the keys of those that
//! were added or removed. It needs no table, and all hosts agree. Changing the hash function would move every key.

use std::net::{IpAddr, SocketAddr};

use http::HeaderValue;

use super::headers::cookie;
use super::request::ProxyRequest;
use crate::route_table::HashKeyPart;

/// The state of a 64-bit FNV-1a hash.
#[derive(Clone, Copy)]
struct KeyHash(u64);

impl KeyHash {
    const EMPTY: Self = Self(0xcbf2_9ce4_8422_2325);

    fn with(self, bytes: &[u8]) -> Self {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        Self(bytes.iter().fold(self.0, step))
    }

    fn with_address(self, address: IpAddr) -> Self {
        match address {
            IpAddr::V4(it) => self.with(&it.octets()),
            IpAddr::V6(it) => self.with(&it.octets()),
        }
    }

    /// Ends with the finalizer of SplitMix64, because FNV alone ranks similar addresses alike.
    fn score(self, endpoint: SocketAddr) -> u64 {
        let Self(hash) = self.with_address(endpoint.ip()).with(&endpoint.port().to_be_bytes());
        let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^ (hash >> 31)
    }

    fn best(self, endpoints: &[SocketAddr]) -> Option<usize> {
        (0..endpoints.len()).max_by_key(|it| self.score(endpoints[*it]))
    }
}

/// Returns the index of the request's endpoint. As in nginx, a missing header, cookie or parameter counts as empty.
pub(super) fn choose_endpoint(
    key: &[HashKeyPart],
    request: &ProxyRequest,
    endpoints: &[SocketAddr],
) -> Option<usize> {
    let (path, query) = (request.uri.path(), request.uri.query().unwrap_or_default());
    let add = |hash: KeyHash, part: &HashKeyPart| match part {
        HashKeyPart::Target => hash.with(path.as_bytes()).with(b"?").with(query.as_bytes()),
        HashKeyPart::Path => hash.with(path.as_bytes()),
        HashKeyPart::Query => hash.with(query.as_bytes()),
        HashKeyPart::Host => hash.with(request.host().as_bytes()),
        HashKeyPart::Authority => hash.with(request.authority.as_str().as_bytes()),
        HashKeyPart::Scheme => hash.with(request.origin.entrypoint.scheme().as_bytes()),
        HashKeyPart::Method => hash.with(request.method.as_str().as_bytes()),
        HashKeyPart::ClientAddress => hash.with_address(request.origin.address),
        HashKeyPart::Header(name) => {
            hash.with(request.headers.get(name).map(HeaderValue::as_bytes).unwrap_or_default())
        }
        HashKeyPart::Cookie(name) => hash.with(cookie(&request.headers, name).unwrap_or_default()),
        HashKeyPart::Parameter(name) => {
            let mut parameters = query.split('&').filter_map(|it| it.split_once('='));
            let found = parameters.find(|it| it.0.eq_ignore_ascii_case(name));
            hash.with(found.map_or("", |it| it.1).as_bytes())
        }
        HashKeyPart::Variable(name) => {
            let value = request.snippets.as_ref().and_then(|it| it.scope.custom.get(name));
            hash.with(value.map_or("", String::as_str).as_bytes())
        }
        HashKeyPart::Text(text) => hash.with(text.as_bytes()),
    };
    key.iter().fold(KeyHash::EMPTY, add).best(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_spread_evenly_and_move_only_from_a_removed_endpoint() {
        let endpoints = [1, 2, 3, 4].map(|it: u8| SocketAddr::from(([10, 0, 0, it], 80)));
        let mut counts = [0; 4];
        for number in 0..4000 {
            let hash = KeyHash::EMPTY.with(format!("user-{number}").as_bytes());
            let index = hash.best(&endpoints).unwrap();
            counts[index] += 1;
            assert!(index == 3 || hash.best(&endpoints[..3]) == Some(index), "{number}");
        }
        assert!(counts.iter().all(|it| (850..1150).contains(it)), "{counts:?}");
        assert_eq!(KeyHash::EMPTY.best(&[]), None);
    }
}
