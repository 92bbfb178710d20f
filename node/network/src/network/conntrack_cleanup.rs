//! Deletes the UDP conntrack entries of removed endpoints after each rule change, and retries later on failure.

use std::net::Ipv4Addr;

use kactor_protocol::ErrorChain;
use kactor_runtime::report;

use crate::cidr::IpFamily;
use crate::conntrack::UdpFrontends;
use crate::conntrack::kernel::{self, ConntrackError};
use crate::links::{self, LinkError};
use crate::ruleset::planner::RulesetChange;

const FAILURE: &str =
    "failed to delete stale UDP conntrack entries; clients of removed endpoints may hang";

/// The UDP frontends (Service or host addresses with a port) that may have stale conntrack entries.
#[derive(Default)]
pub(super) struct ConntrackCleanup {
    pending: UdpFrontends,
    has_warned: bool,
}

impl ConntrackCleanup {
    pub(super) fn record_change(&mut self, change: &RulesetChange) {
        self.pending.record_change(&change.before.udp_frontends, &change.after.udp_frontends);
    }

    /// Deletes the entries that point to endpoints that are no longer serving. `dns_address` is excluded from the
    /// host's addresses, because node ports and host ports do not apply to it.
    pub(super) fn clear(&mut self, family: IpFamily, dns_address: Ipv4Addr) -> Result<(), String> {
        if self.pending.is_empty() {
            return Ok(());
        }
        match delete_stale_entries(family, &self.pending, dns_address) {
            Ok(n_deleted) => {
                tracing::debug!(n_deleted, "deleted stale UDP conntrack entries");
                *self = Self::default();
            }
            Err(CleanupError::Delete(error)) if error.is_unsupported() => {
                if !std::mem::replace(&mut self.has_warned, true) {
                    report::warn(FAILURE, ErrorChain(&error));
                }
            }
            Err(error) => return Err(format!("{FAILURE}: {}", ErrorChain(&error))),
        }
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum CleanupError {
    #[error(transparent)]
    ListAddresses(#[from] LinkError),
    #[error(transparent)]
    Delete(#[from] ConntrackError),
}

fn delete_stale_entries(
    family: IpFamily,
    frontends: &UdpFrontends,
    dns_address: Ipv4Addr,
) -> Result<usize, CleanupError> {
    let mut host_addresses = links::local_addresses(family)?;
    host_addresses.remove(&dns_address.into());
    Ok(kernel::delete_stale(family, frontends, &host_addresses)?)
}
