//! The actors' transport between hosts: `kactor_runtime::remote` frames over QUIC connections.
//!
//! The [`HostDirectory`], filled from the cluster's host records, determines which hosts are connected, at which
//! address, and what each may send. A certificate grants no permissions. It only authenticates a host, by the key that
//! the host's name is bound to. A lost connection is reported as `PeerDown`.

#![forbid(unsafe_code)]

mod address_book;
mod certificates_actor;
mod connections_actor;
mod directory;
mod host_links;
mod host_transport;
mod peer_discovery_actor;
mod quic_env;
mod remote_inspection;
mod renewal_actor;
mod report;

pub use address_book::PeerAddresses;
pub use certificates_actor::{
    CERTIFICATES, CertificatesActor, HostCertificateIssuer, IssuedCertificate,
};
pub use connections_actor::{CONNECTIONS, ConnectionsActor};
pub use directory::{DirectoryChanges, HostDirectory, HostEntry};
pub use host_links::HostLinks;
pub use host_transport::{
    HostTransport, HostTransportConfig, PemCredentials, RejectedHost, TransportStartError, Validity,
};
pub use kactor_protocol::cluster::ProvedAddress;
pub use kactor_protocol::message::Priority;
pub use kactor_quic::{DuplicateHost, LinkError, LinkErrorKind, PeerConnectionStatus};
pub use peer_discovery_actor::{PEER_DISCOVERY, PeerDiscoveryActor, PeerHints};
pub use remote_inspection::{InspectTarget, merge_inspections};
pub use renewal_actor::{
    HOST_CERTIFICATE, KubeletRenewal, RenewalActor, RenewalConfig, SaveCredentialsFn,
    SaveServingCertFn,
};
pub use report::{CertificateReport, ConnectionsReport, PeerConnectionReport};
