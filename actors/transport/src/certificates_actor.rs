//! The `certificates` actor, on every control host. It renews host certificates before they expire.
//!
//! The requester's identity comes from the authenticated mTLS connection, never from the request. The key must be the
//! one that the host's name is bound to, so that a renewal cannot take over a name.

use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_protocol::HostId;
use kactor_protocol::certificates::{RenewCertificate, RenewError, RenewedCertificate};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, MessageOrigin};

use crate::directory::HostDirectory;

/// The actor's registry name.
pub const CERTIFICATES: &str = "certificates";

/// A newly issued certificate.
#[derive(Debug, Clone)]
pub struct IssuedCertificate {
    pub certificate: String,
    /// The hash of the certified key.
    pub key_hash: [u8; 32],
    /// The cluster's CA bundle, in PEM.
    pub ca: String,
}

/// The part of the cluster's certificate authority that this actor needs.
pub trait HostCertificateIssuer: Send + Sync {
    fn issue(&self, host: &HostId, csr: &str) -> Result<IssuedCertificate, RenewError>;
}

pub struct CertificatesActor {
    host: HostId,
    issuer: Arc<dyn HostCertificateIssuer>,
    directory: HostDirectory,
    n_renewed: u64,
    last_rejection: Option<String>,
}

impl CertificatesActor {
    /// Starts the actor and exposes it to other hosts.
    pub fn start(
        system: &ActorSystem,
        issuer: &Arc<dyn HostCertificateIssuer>,
        directory: &HostDirectory,
    ) -> Result<ActorRef<Self>, ActorStartError> {
        let (host, issuer) = (system.host().clone(), issuer.clone());
        let directory = directory.clone();
        let actor =
            system.start(ChildSpec::new(CERTIFICATES, Executor::Control), move || Self {
                host: host.clone(),
                issuer: issuer.clone(),
                directory: directory.clone(),
                n_renewed: 0,
                last_rejection: None,
            })?;
        actor.accept_remote_asks::<RenewCertificate>();
        Ok(actor)
    }

    fn renew(&self, host: &HostId, csr: &str) -> Result<RenewedCertificate, RenewError> {
        let bound_key_hash = match self.directory.get(host) {
            Some(entry) => entry.key_hash,
            // The directory lists only peers, not this host, and no peer can connect under this host's name.
            None if *host == self.host => None,
            None => {
                let reason = format!("host {host} is not in this control host's directory yet");
                return Err(RenewError::Unavailable { reason });
            }
        };
        let issued = self.issuer.issue(host, csr)?;
        if bound_key_hash.is_some_and(|it| it != issued.key_hash) {
            let reason = format!("the name {host} is bound to another key");
            return Err(RenewError::Rejected { reason });
        }
        Ok(RenewedCertificate { certificate: issued.certificate, ca: issued.ca })
    }
}

impl Actor for CertificatesActor {
    type Context = Context<Self>;
}

impl Handler<Ask<RenewCertificate>> for CertificatesActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<RenewCertificate>, _: &mut Context<Self>) {
        let host = match &ask.trace_context.from {
            MessageOrigin::Peer { host, .. } => host.clone(),
            MessageOrigin::Local(_) => self.host.clone(),
        };
        let result = self.renew(&host, &ask.body.request);
        match &result {
            Ok(_) => {
                annotate(format!("renewed the certificate of {host}"));
                self.n_renewed += 1;
            }
            Err(error) => {
                tracing::warn!(%host, %error, "failed to renew a host's certificate");
                self.last_rejection = Some(format!("{host}: {error}"));
            }
        }
        ask.reply.reply(result);
    }
}

impl Inspect for CertificatesActor {
    const KIND: &'static str = "Certificates";

    fn state(&self) -> Value {
        json!({ "renewed": self.n_renewed, "last_refusal": self.last_rejection })
    }
}
