//! The error of `NodeNetwork`'s operations.

use std::io;
use std::path::PathBuf;

use kactor_protocol::ErrorChain;

use crate::cidr::{Cidr, CidrError};
use crate::cni::{CniError, HostPortError};
use crate::ipam::IpamError;
use crate::links::LinkError;
use crate::nft::NftError;

/// Failure to configure the node's network, to sync its routes, or to attach or detach a pod.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeNetworkError {
    #[error("kactor is stopping")]
    Stopping,
    #[error("the node has no pod CIDR yet")]
    NoPodCidr,
    #[error(
        "the pod's NetworkPolicies have not arrived from the control plane; the pod starts once they have"
    )]
    PoliciesUnknown,
    #[error(
        "the node has not applied the pod's NetworkPolicies; if this persists, restart kactor on the node"
    )]
    PoliciesNotApplied,
    #[error("invalid pod CIDR")]
    InvalidPodCidr(#[source] CidrError),
    #[error("the pod CIDR {pod_cidr} overlaps the Service CIDR {service_cidr}")]
    PodCidrOverlap { pod_cidr: Cidr, service_cidr: Cidr },
    #[error(
        "the node's pod CIDR changed from {old_cidr} to {new_cidr}; restart kactor there, and its pods get new addresses"
    )]
    PodCidrChanged { old_cidr: String, new_cidr: String },
    #[error("the cluster is dual-stack, but this kernel's nftables does not support IPv6")]
    Ipv6Unsupported(#[source] NftError),
    #[error(transparent)]
    InvalidHostPort(#[from] HostPortError),
    #[error("{}", path.display())]
    IpamFileAccess { path: PathBuf, source: io::Error },
    #[error("{}", path.display())]
    IpamFileContents { path: PathBuf, source: IpamError },
    #[error(transparent)]
    IpamFileVersion(io::Error),
    #[error(transparent)]
    Ipam(#[from] IpamError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Nft(#[from] NftError),
    #[error(transparent)]
    Cni(#[from] CniError),
}

impl NodeNetworkError {
    /// Returns the error with all its causes, for an Event or a Node condition.
    pub(super) fn message(&self) -> String {
        ErrorChain(self).to_string()
    }
}
