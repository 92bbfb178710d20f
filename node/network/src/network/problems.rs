//! Tracks what currently breaks pod networking on this host, for the Node condition `HostNetworkProblem`.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// A part of the node's network. Each reports at most one problem, and clears only its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NetworkComponent {
    ServiceRules,
    ServiceLimits,
    PolicyLimits,
    DnsUnderPlugin,
    NodePorts,
    LoadBalancers,
    OtherCluster,
    Routes,
    EncryptionRefusal,
    Encryption,
    Paths,
    PathPin,
    Dns,
    Nameservers,
    Firewall,
    LegacyFirewall,
    Leftovers,
    Sysctls,
}

#[derive(Default)]
pub(super) struct NetworkProblems(Mutex<BTreeMap<NetworkComponent, String>>);

impl NetworkProblems {
    /// Sets or clears a component's problem. Returns whether it changed.
    pub(super) fn set(&self, component: NetworkComponent, problem: Option<String>) -> bool {
        let mut problems = self.0.lock();
        let before = match problem.clone() {
            Some(message) => problems.insert(component, message),
            None => problems.remove(&component),
        };
        before != problem
    }

    pub(super) fn message(&self) -> Option<String> {
        let problems = self.0.lock();
        (!problems.is_empty()).then(|| problems.values().cloned().collect::<Vec<_>>().join("; "))
    }
}
