//! The built-in Ingress and Gateway API controller, and the reverse proxy that serves them.
//!
//! `routes` builds a routing table from the cluster's objects, and `route_table` finds the route for a request; both
//! are pure. `proxy` forwards requests from `listener` (clients) to `upstreams` (backends). `controller` is the IO
//! layer that `controller_actor` runs when the cluster changes. rustls is only used in `listener` and `tls`.

#![forbid(unsafe_code)]

mod acme;
mod acme_requests;
mod addresses;
mod annotations;
mod client;
mod client_limiter;
mod conditions;
mod config;
mod controller;
mod controller_actor;
mod default_class;
mod encoding;
mod failure_events;
mod failure_log;
mod fairness;
mod gateway_api;
mod gateway_services;
mod host_owners;
mod listener;
mod listeners;
mod listening_sockets;
mod object_data;
mod object_quarantine;
mod passwords;
mod port_conflicts;
mod problems;
mod proxy;
mod proxy_error;
mod published_ports;
mod request_body;
mod request_line;
mod requests;
mod route_limits;
mod route_metrics;
mod route_table;
mod routes;
mod shared_address;
mod sockets;
mod status;
mod target_policy;
mod tls;
mod upstreams;
mod url_template;
mod withdrawal;
mod workers;
mod write_batcher;
mod writes;

pub use acme::{
    AcmeNetwork, AcmeSettings, AcmeSettingsError, ExternalAccount, asks_for_certificate,
};
pub use config::{ConfigSnapshot, ConfigUpdate, ProxyConfig, ProxySettings, UpdateMismatch};
pub use controller::IngressConfig;
pub use controller_actor::{start, start_with};
pub use failure_log::RouteFailure;
pub use gateway_api::is_within as is_host_within;
pub use listener::ProxyListener;
pub use listeners::{
    INGRESS_SPEC_FORMAT, IngressListen, IngressServer, IngressSpec, IngressUpdate, ListenerStatus,
    ProxyHandle,
};
pub use listening_sockets::{BindErrors, ListenAddress, ListeningSockets};
pub use problems::IngressProblems;
pub use proxy::IngressProxy;
pub use published_ports::{PUBLISHED_PORTS_CONFIG_MAP, PUBLISHED_PORTS_ENTRY};
pub use route_table::{Entrypoint, Route};
pub use routes::{GatewayPreview, IngressPorts, ReferencedData};
pub use sockets::local_addresses;
pub use tls::{IngressTlsError, load_system_roots};
pub use withdrawal::withdraw_address;
pub use workers::{
    IngressWorkers, TransferError, TransferProgress, UpdateChunk, UpdateReceiver,
    WORKER_CONFIG_ERROR, WORKER_LAG_MAX, WORKER_POLL_TIMEOUT, WorkerPoll, WorkerReply,
    WorkerReport,
};

#[cfg(test)]
mod tests;
