//! Lets UDP clients go when their endpoint does: after each change of the rules, and again later if it failed.

use std::net::Ipv4Addr;

use kactor_drivers::error::chain;

use crate::cidr::Family;
use crate::conntrack::{Fronts, kernel};
use crate::links;
use crate::ruleset::planner::Change;

/// Whose entries in the kernel may be stale.
#[derive(Default)]
pub(super) struct Flows {
    due: Fronts,
    /// What was last complained of, so that it is said once.
    problem: Option<String>,
}

impl Flows {
    pub(super) fn note(&mut self, change: &Change) {
        self.due.note(&change.before.udp, &change.after.udp);
    }

    /// Forgets what leads to endpoints that serve no more. The nameserver's address is the host's, but serves for itself.
    pub(super) fn clear(&mut self, family: Family, dns_address: Ipv4Addr) {
        if self.due.is_empty() {
            return;
        }
        match clear(family, &self.due, dns_address) {
            Ok(n_cleared) => {
                tracing::debug!(n_cleared, "UDP connections to endpoints that are gone");
                *self = Self::default();
            }
            Err(text) if self.problem.as_ref() != Some(&text) => {
                tracing::warn!(text, "UDP clients of endpoints that are gone may wait for long");
                self.problem = Some(text);
            }
            Err(_) => {}
        }
    }
}

fn clear(family: Family, touched: &Fronts, dns_address: Ipv4Addr) -> Result<usize, String> {
    let mut own = links::own_addresses_in(family).map_err(|it| chain(&it))?;
    own.remove(&dns_address.into());
    kernel::clear_in(family, touched, &own).map_err(|it| chain(&it))
}
