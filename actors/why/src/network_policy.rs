//! Explains NetworkPolicies. `kactor_rules::network_policy` decides what they allow.

use kactor_json::Value;
pub use kactor_rules::network_policy::{
    Connection, Direction, Peer, allows_port, blocking, container_ports, isolating, matches_peer,
    named_port, protocol_of,
};

pub(crate) mod advice;
pub(crate) mod ingress_proxy;
pub(crate) mod review;

/// An absent selector selects everything here.
pub(crate) fn selects(selector: &Value, labels: &Value) -> bool {
    kactor_rules::network_policy::selector(selector).matches_set(labels)
}
