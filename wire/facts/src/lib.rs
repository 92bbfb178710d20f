//! What a node has observed of a pod, as `/kactor/v1/evidence/facts` serves it to `kactor why` and `kactor try`.
//!
//! The facts come from the node's DNS server, packet filter and runtime, so they are the same for a program in any
//! language. `None` means "not observed", which is never the same as an empty list.

#![forbid(unsafe_code)]

use std::net::IpAddr;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodFacts {
    pub failed_lookups: Option<Vec<FailedLookup>>,
    pub failed_connections: Option<Vec<FailedConnection>>,
    pub containers: Vec<ContainerFacts>,
    /// The oldest first. The first time that the pod becomes ready is no change.
    pub readiness_changes: Vec<ReadinessChange>,
    /// Of this pod, and of earlier pods with its name on its node. The oldest first.
    pub evictions: Vec<Eviction>,
    /// The images that the pod is waiting for, if its runtime can tell how far they are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited_images: Vec<AwaitedImage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AwaitedImage {
    pub image: String,
    pub step: ImageStep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum ImageStep {
    /// `idle_seconds` is for how long nothing has arrived.
    Downloading {
        received_bytes: u64,
        total_bytes: u64,
        idle_seconds: u64,
    },
    Unpacking {
        unpacked_layers: usize,
        layers: usize,
    },
}

/// A name for which the pod got no address. The misses of a search path that ends in an answer are left out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedLookup {
    /// As the program asked for it: without a search domain, and without the final dot.
    pub name: String,
    pub failure: LookupFailure,
    pub count: u64,
    #[serde(with = "rfc3339")]
    pub last_seen: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LookupFailure {
    NotFound,
    /// The name is outside the cluster, and no upstream server answered.
    UpstreamFailed,
}

/// Packets of the pod that its node stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailedConnection {
    pub failure: ConnectionFailure,
    pub protocol: Protocol,
    /// The other end: the source for `IngressDenied`, and otherwise the destination, which may be a Service's address.
    pub peer: IpAddr,
    /// The destination port.
    pub port: u16,
    pub count: u64,
    #[serde(with = "rfc3339")]
    pub last_seen: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ConnectionFailure {
    /// A NetworkPolicy that selects this pod dropped what it sent.
    EgressDenied,
    /// A NetworkPolicy that selects this pod dropped what was sent to it.
    IngressDenied,
    /// A NetworkPolicy that selects the destination dropped it. This is seen only if both pods are on one node.
    DeniedByPeer,
    /// The pod called a Service that has no ready endpoint, or that lacks the port.
    NoEndpoints,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

/// The facts of a container's current run, or of its last one if it does not run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContainerFacts {
    pub name: String,
    /// Memory that the kernel cannot take back without swap, so a lower limit kills the container.
    pub unreclaimable_memory_bytes: Option<u64>,
    /// The highest use, which includes the page cache.
    pub peak_memory_bytes: Option<u64>,
    pub throttling: Option<Throttling>,
    /// The `User` of the image's configuration. It is empty if the image names none, and so runs as root.
    pub image_user: Option<String>,
}

/// The scheduler periods in which a container with a CPU limit ran, and those in which it reached the limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Throttling {
    pub periods: u64,
    pub throttled_periods: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReadinessChange {
    #[serde(with = "rfc3339")]
    pub time: Timestamp,
    pub ready: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Eviction {
    #[serde(with = "rfc3339")]
    pub time: Timestamp,
    pub cause: EvictionCause,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum EvictionCause {
    /// An emptyDir grew past its `sizeLimit`.
    VolumeLimit { volume: String },
    /// The pod or a container wrote more than its limit of `ephemeral-storage`.
    StorageLimit,
    /// The node ran short of a resource, such as `memory`.
    NodePressure { resource: String },
}

mod rfc3339 {
    use kactor_protocol::Timestamp;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(time: &Timestamp, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&time.rfc3339())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}
