//! Tests from API objects to bytes on loopback sockets, with real clients and scripted backends.

mod access;
pub(crate) mod backend;
mod browser;
mod failures;
mod features;
mod forward_auth;
mod gateway_ports;
pub(crate) mod harness;
mod limits;
mod nginx;
mod nginx_class;
mod ownership;
mod panics;
mod refusals;
mod request_cost;
mod snippets;
mod tls;
mod traefik;
mod upstream_choice;
