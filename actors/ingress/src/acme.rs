//! Gets and renews certificates from an ACME certificate authority (CA), with the HTTP-01 challenge (RFC 8555).
//!
//! ```text
//! Ingresses, Gateways ─► certificate_requests ─► issuer (leader only) ◄─► client ◄─► CA
//!                                                ├─► the requested Secrets
//!                                                └─► state (a Secret) ─► challenges ─► every proxy
//! ```
//!
//! `certificate_requests`, `certificate`, `limits`, `schedule` and `state` are pure. `issuer` performs the IO.

mod certificate;
mod certificate_requests;
mod client;
mod issuer;
mod limits;
mod schedule;
mod secrets;
mod self_check;
mod settings;
mod state;
mod transport;

pub(crate) use self::certificate::overdue_message;
pub(crate) use self::certificate_requests::{HostAccess, RequestCollector};
pub(crate) use self::issuer::{IssuerConfig, IssuerHandle};
pub use self::settings::{AcmeSettings, AcmeSettingsError};
pub(crate) use self::state::{CHALLENGES_ENTRY, state_key};

#[cfg(test)]
mod tests;
