//! Messages for renewing a host certificate before it expires. They are sent over the mTLS connection that uses the
//! current certificate. `SyncCa` belongs to the rotation of the cluster's CA.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// Requests a new certificate for the sender's key.
///
/// A host sends this to the `certificates` actor on a control host to renew its own certificate. An overloaded receiver
/// rejects it, and the host retries on another control host. The key must be the one bound to the host's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewCertificate {
    /// A PEM-encoded PKCS #10 CSR of at most 16 KiB.
    pub request: String,
}

/// The reply to `RenewCertificate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewedCertificate {
    /// The PEM-encoded certificate.
    pub certificate: String,
    /// The CA bundle that the cluster trusts from now on, in PEM.
    pub ca: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RenewError {
    /// Retrying does not help.
    #[error("certificate renewal rejected: {reason}")]
    Rejected { reason: String },
    /// Another control host may succeed.
    #[error("failed to issue certificate: {reason}")]
    Unavailable { reason: String },
}

/// Tells a host which version of the cluster's CAs it should have. A host that is behind fetches it in the background.
///
/// A control host sends this to the `cluster-ca` actor on every host during `kactor rotate ca`, which requires cluster
/// feature level 3 (like etcd's cluster version). An overloaded receiver rejects it, and the sender retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncCa {
    pub version: u64,
}

/// The reply to `SyncCa`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaSyncStatus {
    /// The version that the host has saved and uses.
    pub version: u64,
    /// Why the host's last attempt to fetch a newer version failed.
    pub last_error: Option<String>,
}

/// 2026-11-01, when kactor was released.
pub const EARLIEST_PLAUSIBLE_TIME: Timestamp = Timestamp::from_seconds(1_793_491_200);

/// A clock that is known to be wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the system date is {date}, which is before kactor was released; set the clock, because certificates depend on it"
)]
pub struct WrongClockError {
    date: String,
}

pub fn check_clock(now: Timestamp) -> Result<(), WrongClockError> {
    if now >= EARLIEST_PLAUSIBLE_TIME {
        return Ok(());
    }
    Err(WrongClockError { date: now.rfc3339().chars().take_while(|it| *it != 'T').collect() })
}

/// Returns a certificate's renewal time: after two thirds of its lifetime.
pub fn renewal_time(not_before: Timestamp, not_after: Timestamp) -> Timestamp {
    let lifetime_ms = not_after.0.saturating_sub(not_before.0);
    Timestamp(not_before.0.saturating_add(lifetime_ms - lifetime_ms / 3))
}

#[cfg(test)]
mod tests {
    use super::renewal_time;
    use crate::time::Timestamp;

    #[test]
    fn renews_after_two_thirds_of_lifetime_or_immediately_if_invalid() {
        assert_eq!(renewal_time(Timestamp(1_000), Timestamp(4_000)), Timestamp(3_000));
        assert_eq!(renewal_time(Timestamp(5_000), Timestamp(4_000)), Timestamp(5_000));
        assert_eq!(renewal_time(Timestamp(0), Timestamp(u64::MAX)).0 % 2, 0);
    }
}
