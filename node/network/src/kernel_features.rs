//! Describes a feature of the kernel that the pod network uses, and the result of trying it.

use std::error::Error;
use std::fmt;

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
