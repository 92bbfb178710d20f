//! A host's connections, as the actors above them see them. The simulator has a model in place of QUIC.

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_protocol::HostId;
use kactor_quic::PeerConnectionStatus;

use crate::directory::HostDirectory;
use crate::host_transport::{
    HostTransport, PemCredentials, TransportStartError, Validity, parse_credentials,
};

pub trait HostLinks: Send + Sync {
    fn host(&self) -> &HostId;
    fn directory(&self) -> &HostDirectory;
    /// Both connections to each host in the directory that is dialed or was ever connected.
    fn status(&self) -> Vec<PeerConnectionStatus>;
    fn connected(&self) -> Arc<BTreeSet<HostId>>;
    /// The validity period of the certificate used for new handshakes.
    fn certificate_validity(&self) -> Validity;
    /// Checks that the credentials are this host's, and returns their validity period.
    fn check_credentials(&self, pems: &PemCredentials) -> Result<Validity, TransportStartError>;
    fn set_credentials(&self, pems: &PemCredentials) -> Result<(), TransportStartError>;
}

impl HostLinks for HostTransport {
    fn host(&self) -> &HostId {
        self.host()
    }

    fn directory(&self) -> &HostDirectory {
        self.directory()
    }

    fn status(&self) -> Vec<PeerConnectionStatus> {
        self.status()
    }

    fn connected(&self) -> Arc<BTreeSet<HostId>> {
        self.connected_hosts().borrow().clone()
    }

    fn certificate_validity(&self) -> Validity {
        self.certificate_validity()
    }

    fn check_credentials(&self, pems: &PemCredentials) -> Result<Validity, TransportStartError> {
        Ok(parse_credentials(self.host(), pems)?.1)
    }

    fn set_credentials(&self, pems: &PemCredentials) -> Result<(), TransportStartError> {
        self.set_credentials(pems)
    }
}
