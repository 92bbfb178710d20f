//! Exec, attach, logs and port-forward: opening them (`open`), and relaying them to a control host (`streams_actor`).

pub(crate) mod open;
pub mod streams_actor;
