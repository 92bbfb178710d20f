//! Finds out which of the features that the pod network uses this kernel has, by using each once.
//!
//! The trials run in a new network namespace, which ends with them, so they change nothing on the host except that the
//! kernel may load modules.

use std::error::Error;
use std::fmt;

use crate::cidr::IpFamily;
use crate::netns::{self, NetnsError};
use crate::nft::message::NftFamily;
use crate::nft::table::trials as nft_trials;
use crate::{conntrack, links};

/// What does not work without a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Pods,
    DualStack,
    OtherSubnets,
    Encryption,
    AntiSpoofing,
    HostFirewall,
    IptablesListing,
    UdpEndpoints,
    HandOver,
    FailedConnections,
}

impl Purpose {
    /// Completes "needed for".
    pub fn describe(self) -> &'static str {
        match self {
            Self::Pods => "pods and Services",
            Self::DualStack => "dual-stack clusters",
            Self::OtherSubnets => "pod traffic between subnets",
            Self::Encryption => "encrypted pod traffic",
            Self::AntiSpoofing => "the anti-spoofing rules of NetworkPolicies",
            Self::HostFirewall => "passing the host's firewall",
            Self::IptablesListing => "rules that iptables can list",
            Self::UdpEndpoints => "moving UDP clients off a removed endpoint",
            Self::HandOver => "open connections while a load balancer address moves",
            Self::FailedConnections => "the failed connections in `kactor why`",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KernelFeature {
    pub name: String,
    /// The options of the kernel's configuration that provide it, separated by commas.
    pub options: &'static str,
    pub purpose: Purpose,
}

impl fmt::Display for KernelFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.options)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrialResult {
    pub feature: KernelFeature,
    /// The kernel's answer, if the trial failed.
    pub error: Option<String>,
}

impl TrialResult {
    pub(crate) fn new<T>(feature: KernelFeature, outcome: Result<T, impl Error + 'static>) -> Self {
        let root_cause = |error: &(dyn Error + 'static)| {
            std::iter::successors(Some(error), |it| (*it).source()).last().map(ToString::to_string)
        };
        Self { feature, error: outcome.err().and_then(|it| root_cause(&it)) }
    }
}

/// Tries every feature. Needs root, which may be that of a user namespace.
pub fn try_all() -> Result<Vec<TrialResult>, NetnsError> {
    netns::run_in_new(|| {
        let conntrack = KernelFeature {
            name: "conntrack over netlink".to_owned(),
            options: "CONFIG_NF_CT_NETLINK",
            purpose: Purpose::UdpEndpoints,
        };
        let listed = conntrack::kernel::delete_matching(IpFamily::V4, &|_| false);
        let mut results = links::trials::run_all();
        results.extend(nft_trials::run_all());
        results.push(TrialResult::new(conntrack, listed));
        results
    })
}

/// Returns the features that an nftables message uses and that the kernel lacks.
pub(crate) fn missing_for_message(family: NftFamily, message: &[u8]) -> Vec<KernelFeature> {
    let results = netns::run_in_new(|| nft_trials::run_for_message(family, message));
    let failed = results.unwrap_or_default().into_iter().filter(|it| it.error.is_some());
    failed.map(|it| it.feature).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::tests::in_test_namespace;

    #[test]
    fn trials_pass_here_change_nothing_and_are_in_the_manual() {
        in_test_namespace(&[], &[], || {
            let before = crate::nft::generation().unwrap();
            let results = try_all().unwrap();
            assert_eq!(crate::nft::generation().unwrap(), before);
            assert!(!links::foreign::link_exists("bridge").unwrap());
            let manual = include_str!("../../../docs/install.md");
            for TrialResult { feature, error } in results {
                assert_eq!(error, None, "{feature}");
                for option in feature.options.split(", ") {
                    assert!(manual.contains(&format!("`{option}`")), "{option} is not documented");
                }
            }
        });
    }
}
