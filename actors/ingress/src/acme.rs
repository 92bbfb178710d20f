//! Gets and renews certificates from an ACME certificate authority (CA), with the HTTP-01 challenge (RFC 8555).
//!
//! ```text
//! Ingresses, Gateways ─► certificate_requests ─► issuer_actor (leader only) ◄─► issuer, order
//!                                                └─► step_runner ─┬─► client ─► network ─► CA
//!                                                                 ├─► the requested Secrets
//!                                                                 └─► state (a Secret) ─► challenges ─► every proxy
//! ```
//!
//! `issuer` and `order` decide, with `schedule`, `limits` and `state`, and are pure. `step_runner` performs the IO.

mod certificate;
mod certificate_requests;
mod client;
mod error;
mod issuer;
mod issuer_actor;
mod jws;
mod limits;
mod network;
mod order;
mod schedule;
mod secrets;
mod self_check;
mod settings;
mod state;
mod step;
mod step_runner;

pub(crate) use self::certificate::overdue_message;
pub use self::certificate_requests::asks_for_certificate;
pub(crate) use self::certificate_requests::{HostAccess, RequestCollector};
pub(crate) use self::issuer_actor::{IssuerConfig, IssuerHandle};
pub use self::network::AcmeNetwork;
pub use self::settings::{AcmeSettings, AcmeSettingsError, ExternalAccount};
pub(crate) use self::state::{CHALLENGES_ENTRY, state_key};

#[cfg(test)]
mod tests;
