//! Keeps this node's Services from taking the traffic of another kactor cluster on the same host.
//!
//! Each cluster has its own nftables table, and of two rules for one address and port, the kernel uses the newer
//! table's. So a node leaves out what another table already has, and reports it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::fair_share::list_names;
use crate::nft::NftError;
use crate::nft::table::other_clusters;
use crate::ruleset::planner::RulesetChange;
use crate::ruleset::{FrontendKey, Ruleset, is_host_port};

type Frontends = BTreeSet<FrontendKey>;

#[derive(Default)]
pub(super) struct ClusterConflicts {
    /// The Services' node ports and their addresses outside the Service range.
    wanted: Frontends,
    /// Those of them that another table has, with its name.
    taken: BTreeMap<FrontendKey, String>,
}

impl ClusterConflicts {
    /// Removes the conflicting frontends from the change. Returns whether all rules must be written again.
    pub(super) fn update(&mut self, change: &mut RulesetChange) -> Result<bool, NftError> {
        let after = Frontends::from_iter(external_frontends(&change.after));
        let has_new = !after.is_subset(&self.wanted);
        for frontend in external_frontends(&change.before) {
            self.wanted.remove(&frontend);
        }
        self.wanted.extend(after);
        if !has_new && self.taken.is_empty() {
            return Ok(false);
        }
        let tables = match self.wanted.is_empty() {
            true => BTreeMap::new(),
            false => other_clusters::read(&change.after)?,
        };
        let taken = find_taken(&self.wanted, &change.after.table, &tables);
        let has_changed = taken != self.taken;
        self.taken = taken;
        self.remove_from(&mut change.before);
        self.remove_from(&mut change.after);
        Ok(has_changed)
    }

    pub(super) fn remove_from(&self, rules: &mut Ruleset) {
        for &(address, protocol, port) in self.taken.keys() {
            let Some(address) = address else {
                rules.node_ports.remove(&(protocol, port));
                continue;
            };
            let frontend = (address, protocol, port);
            rules.addresses.remove(&frontend);
            rules.rejected.remove(&frontend);
            rules.source_ranges.remove(&frontend);
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        let describe = |&(address, protocol, port): &FrontendKey| match address {
            Some(address) => format!("{}/{protocol}", SocketAddr::new(address, port)),
            None => format!("the node port {port}/{protocol}"),
        };
        Some(format!(
            "this node does not serve {}, because another kactor cluster on this host does (nftables table {}); \
             give the Service another port, or if that cluster is gone, remove its table with `nft delete table`",
            list_names(self.taken.keys().map(describe))?,
            self.taken.values().next()?,
        ))
    }
}

fn external_frontends(rules: &Ruleset) -> impl Iterator<Item = FrontendKey> {
    let addresses = rules.addresses.keys().chain(&rules.rejected);
    let addresses = addresses.filter(|it| !rules.service_cidr.contains(it.0));
    let ports = rules.node_ports.iter().filter(|it| !is_host_port(it.1)).map(|it| it.0);
    addresses.map(|it| (Some(it.0), it.1, it.2)).chain(ports.map(|it| (None, it.0, it.1)))
}

/// A table that has a frontend keeps it, also if another has it too: that one's cluster may be long gone.
fn find_taken(
    wanted: &Frontends,
    own_table: &str,
    tables: &BTreeMap<String, Frontends>,
) -> BTreeMap<FrontendKey, String> {
    let other_owner = |frontend: &FrontendKey| {
        let has_it = tables.get(own_table).is_some_and(|it| it.contains(frontend));
        let (owner, _) = tables.iter().find(|it| !has_it && it.1.contains(frontend))?;
        Some((*frontend, owner.clone()))
    };
    wanted.iter().filter_map(other_owner).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipam::Protocol;

    #[test]
    fn yields_only_a_frontend_that_it_does_not_have_yet() {
        let wanted = Frontends::from([(None, Protocol::Tcp, 30_080)]);
        for (holders, yields_to) in
            [("", None), ("own", None), ("z", Some("z")), ("own z", None), ("a own", None)]
        {
            let tables = holders.split_whitespace().map(|it| (it.to_owned(), wanted.clone()));
            let taken = find_taken(&wanted, "own", &tables.collect());
            assert_eq!(taken.values().next().map(String::as_str), yields_to, "{holders}");
        }
    }
}
