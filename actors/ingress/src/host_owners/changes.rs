//! Decides single hosts again, so that a new Ingress does not cost a pass over the claims of all others.

use std::collections::BTreeSet;

use super::{Claim, ClaimRecords, HostOwners, patterns};

impl HostOwners {
    /// Returns the hosts whose holders differ, or `None` if the administrator's rules do.
    pub fn changed_hosts(&self, old: &Self) -> Option<BTreeSet<String>> {
        let hosts = self.holders.keys().chain(old.holders.keys());
        let changed = hosts.filter(|it| self.holders.get(*it) != old.holders.get(*it));
        (self.rules == old.rules).then(|| changed.cloned().collect())
    }

    /// Returns the names whose claims decide about these hosts.
    pub fn related(hosts: &BTreeSet<String>) -> BTreeSet<String> {
        hosts.iter().flat_map(|it| patterns(it)).collect()
    }

    /// Other hosts depend on a wildcard, and the rank of a claim that is not recorded depends on all other claims.
    pub fn can_refresh(&self, host: &str, records: &ClaimRecords) -> bool {
        let is_recorded = |pattern: String| {
            self.holders_of(&pattern)
                .iter()
                .all(|it| records.get(&it.namespace, &pattern).is_some())
        };
        records.is_started
            && !host.is_empty()
            && !host.starts_with('*')
            && patterns(host).skip(1).all(is_recorded)
    }

    /// `records` and `claims` are those for the names that are `related` to the hosts. Returns the hosts that
    /// have changed.
    pub fn refresh(
        &mut self,
        hosts: &BTreeSet<String>,
        records: &ClaimRecords,
        claims: &[Claim<'_>],
    ) -> BTreeSet<String> {
        let Self { mut holders, mut refused, .. } = Self::new(self.rules.clone(), records, claims);
        refused.retain(|it| hosts.contains(&it.1));
        let old: BTreeSet<_> =
            self.refused.iter().filter(|it| hosts.contains(&it.1)).cloned().collect();
        let mut changed: BTreeSet<String> =
            old.symmetric_difference(&refused).map(|it| it.1.clone()).collect();
        self.refused.retain(|it| !old.contains(it));
        self.refused.extend(refused);
        for host in hosts {
            if self.holders.remove(host).as_ref() != holders.get(host) {
                changed.insert(host.clone());
            }
            self.holders.extend(holders.remove_entry(host));
        }
        changed
    }
}

impl ClaimRecords {
    pub fn contains(&self, namespace: &str, host: &str) -> bool {
        self.get(namespace, host).is_some()
    }
}
