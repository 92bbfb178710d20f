//! Exec, attach, logs and port-forward: opening them (`open`), and carrying them over the session (`streams_actor`).

pub(crate) mod open;
pub mod streams_actor;
