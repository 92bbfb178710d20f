//! The interface to cluster membership: join requests, and admin requests about tokens and hosts.
//!
//! This crate only transports and limits these requests; `cli/host` implements them with `kactor-cluster`. Joining
//! is available to clients that have no identity yet, so attempts without a valid token are rate-limited per address.
//! Requests with a valid token bypass that limit.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use bytes::Bytes;
use kactor_api::{RotationStep, Status};
use kactor_json::Value;
use kactor_protocol::time::Deadline;
use kactor_streams::BoxFuture;
use parking_lot::Mutex;

/// Maximum size of a join request, which holds a token, a name and a CSR.
pub(crate) const JOIN_BYTES_MAX: usize = 64 * 1024;
/// The burst size for join attempts, and the interval at which one more is allowed.
const JOIN_BURST: u32 = 32;
const JOIN_REFILL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of addresses that are tracked separately; further ones share one bucket.
const ADDRESSES_MAX: usize = 1024;
const OVERFLOW_KEY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// An administrator's request about join tokens, hosts and keys.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum ClusterRequest {
    CreateToken {
        /// `any`, `control` or `worker`.
        role: String,
        ttl_seconds: u64,
        uses: u32,
    },
    ListTokens,
    RevokeToken {
        id: String,
    },
    /// Removes a host permanently. `None` means the host that receives the request.
    Leave {
        host: Option<String>,
    },
    /// Makes a control host of a worker.
    Promote {
        host: String,
    },
    /// Makes a worker of a control host.
    Demote {
        host: String,
    },
    /// Stops reporting that the cluster is down to one voter.
    KeepOneVoter,
    /// Checks whether all control hosts hold the same state.
    CompareStates,
    /// Makes this host save and upload a snapshot now. That can displace older ones.
    SaveSnapshot,
    /// Performs one step of a key rotation.
    RotateKey {
        step: RotationStep,
    },
    /// Advances the rotation of the CA as far as the hosts allow. It can be repeated at any time.
    RotateCa {
        revoke_old: bool,
        force: bool,
    },
}

/// Whether the host that presents a certificate is a member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HostMembership {
    /// The host is in the cluster, and the key is its own.
    Member,
    /// The host is no longer in the cluster, or its name is registered with another key. Holds the reason.
    Removed(String),
    /// This control host cannot determine the membership right now. Holds the reason.
    Unknown(String),
}

/// What a host does about an image layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LayerRole {
    /// It asks for the layer.
    Requester,
    /// It has asked already, and waits for another requester.
    Waiter,
    /// No other host has it.
    Downloader,
}

/// Accepts joining hosts, checks their membership, and handles admin requests about tokens and hosts.
pub trait ClusterHandler: Send + Sync {
    /// The cluster's trusted CA certificates, in PEM.
    fn ca_pem(&self) -> String;

    /// The CAs for verifying kubelet servers, in PEM: the cluster's CA and the one for workers' kubelets.
    fn kubelet_ca_pem(&self) -> String {
        self.ca_pem()
    }

    /// Checks whether the host `name` is a member, and `key_hash` is the SHA-256 of its public key. Called on every
    /// request from a host.
    fn membership(&self, name: &str, key_hash: &[u8; 32]) -> HostMembership;

    /// Whether a join request contains a currently valid token. This is only a cheap lookup.
    fn has_valid_token(&self, body: &[u8]) -> bool;

    /// Handles a join request. The client is unauthenticated; the body is all that it has presented.
    fn join(
        &self,
        body: Bytes,
        source: IpAddr,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>>;

    /// Records that `host` is getting an image layer, and returns the hosts to ask for it. Fails for any other node.
    fn add_layer_holder<'a>(
        &'a self,
        _digest: &'a str,
        _host: &'a str,
        _role: LayerRole,
        _deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<String>, Status>> {
        Box::pin(async { Err(Status::path_not_found()) })
    }

    /// Handles an administrator's request. The caller is already authorized.
    fn handle_request(
        &self,
        request: ClusterRequest,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<Value, Status>>;
}

/// Rate-limits join attempts without a valid token, with one token bucket per address.
#[derive(Default)]
pub(crate) struct JoinRateLimiter(Mutex<BTreeMap<IpAddr, TokenBucket>>);

struct TokenBucket {
    n_tokens: u32,
    filled_at: Duration,
}

impl JoinRateLimiter {
    /// Consumes one attempt for an address. `now` is monotonic time.
    pub fn acquire(&self, client_ip: IpAddr, now: Duration) -> Result<(), Status> {
        let mut buckets = self.0.lock();
        let mut client_ip = client_key(client_ip);
        if buckets.len() >= ADDRESSES_MAX && !buckets.contains_key(&client_ip) {
            // A bucket that has had time to refill completely can be dropped.
            buckets.retain(|_, it| {
                now.saturating_sub(it.filled_at) < JOIN_REFILL_INTERVAL * JOIN_BURST
            });
            if buckets.len() >= ADDRESSES_MAX {
                client_ip = OVERFLOW_KEY;
            }
        }
        let bucket = buckets
            .entry(client_ip)
            .or_insert(TokenBucket { n_tokens: JOIN_BURST, filled_at: now });
        let elapsed = now.saturating_sub(bucket.filled_at);
        let n_refilled = u32::try_from(elapsed.as_millis() / JOIN_REFILL_INTERVAL.as_millis())
            .unwrap_or(u32::MAX);
        if n_refilled > 0 {
            bucket.n_tokens = bucket.n_tokens.saturating_add(n_refilled).min(JOIN_BURST);
            bucket.filled_at = now;
        }
        let Some(n_left) = bucket.n_tokens.checked_sub(1) else {
            let message = "too many join requests without a valid token from this address; try again in a second";
            return Err(Status::too_many_requests(message, 1));
        };
        bucket.n_tokens = n_left;
        Ok(())
    }
}

/// Returns the address range that one client is assumed to control: an IPv4 address, or an IPv6 /64.
pub(crate) fn client_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(it) => Ipv6Addr::from(it.to_bits() & !u128::from(u64::MAX)).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(9);

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn rate_limits_join_attempts_per_address() {
        let limiter = JoinRateLimiter::default();
        let client_ip = address("192.0.2.1");
        let n_allowed = (0..100).filter(|_| limiter.acquire(client_ip, NOW).is_ok()).count();
        assert_eq!(n_allowed, JOIN_BURST as usize);
        assert_eq!(limiter.acquire(client_ip, NOW).unwrap_err().code, 429);
        assert_eq!(limiter.acquire(address("::ffff:192.0.2.1"), NOW).unwrap_err().code, 429);
        assert!(
            limiter.acquire(address("192.0.2.2"), NOW).is_ok(),
            "other addresses have their own bucket"
        );
        assert!(limiter.acquire(client_ip, NOW + JOIN_REFILL_INTERVAL / 2).is_err());
        assert!(limiter.acquire(client_ip, NOW + JOIN_REFILL_INTERVAL).is_ok());
        assert!(
            limiter.acquire(client_ip, NOW + JOIN_REFILL_INTERVAL).is_err(),
            "only one attempt was refilled"
        );
    }

    #[test]
    fn ipv6_prefix_shares_bucket_and_table_is_bounded() {
        let limiter = JoinRateLimiter::default();
        let in_same_prefix = |index: u32| address(&format!("2001:db8::{index:x}"));
        let n = (0..100).filter(|it| limiter.acquire(in_same_prefix(*it), NOW).is_ok()).count();
        assert_eq!(n, JOIN_BURST as usize);
        let n_others = 2 * ADDRESSES_MAX as u32;
        let other = |index: u32| IpAddr::from(Ipv4Addr::from_bits(0xc612_0000 + index));
        let n = (0..n_others).filter(|it| limiter.acquire(other(*it), NOW).is_ok()).count();
        assert!(n < ADDRESSES_MAX + JOIN_BURST as usize, "{n}");
        assert!(limiter.0.lock().len() <= ADDRESSES_MAX + 1);
        let later = NOW + JOIN_REFILL_INTERVAL * JOIN_BURST;
        assert!(limiter.acquire(other(n_others + 1), later).is_ok(), "old buckets expire");
        assert_eq!(limiter.0.lock().len(), 1);
    }
}
