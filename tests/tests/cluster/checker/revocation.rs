//! Checks that a host does not accept a revoked right or token again once it has refused it.
//!
//! Kubernetes promises no more than that. Its RBAC authorizer and its ServiceAccount token validator read informer
//! caches, which may lag without limit, and a valid token is cached for another ten seconds (`TokenSuccessCacheTTL`).
//! So a request right after a revocation may succeed. But an informer never goes back, and a new process fills its
//! caches from a consistent read.
//!
//! A host also refuses while it has not yet seen the grant, or while its caches are still empty. A refusal therefore
//! counts only if it follows the revocation, and the same process has accepted the credential before.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{AccessHistory, AccessProbe};
use super::violation::{Guarantee, Violations};

/// Returns the first refusal of each revoked grant by each host, and reports acceptances after it.
pub fn check(history: &AccessHistory, violations: &mut Violations) -> Vec<AccessProbe> {
    let revoked_at: BTreeMap<_, _> = history.revocations.iter().copied().collect();
    let mut accepting_connections = BTreeSet::new();
    let mut refusals: BTreeMap<_, AccessProbe> = BTreeMap::new();
    for probe in &history.probes {
        let AccessProbe { host, grant, connection, called, is_accepted } = *probe;
        if is_accepted {
            accepting_connections.insert((host, connection));
            if let Some(refusal) = refusals.get(&(host, grant)) {
                violations.add(Guarantee::LastingRevocations, called, || {
                    vec![
                        format!("{}, {grant:?} was revoked", revoked_at[&grant]),
                        format!("{}, {host} refused it", refusal.called),
                        format!("{called}, {host} accepted it"),
                    ]
                });
            }
        } else if accepting_connections.contains(&(host, connection))
            && revoked_at.get(&grant).is_some_and(|it| *it < called)
        {
            refusals.entry((host, grant)).or_insert(*probe);
        }
    }
    refusals.into_values().collect()
}
