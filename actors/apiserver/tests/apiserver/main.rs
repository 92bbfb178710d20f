//! Black-box tests of the API server's HTTP layer: real connections and real kubectl binaries, against an API with an
//! in-memory store and a simulated node.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the test")]

mod aggregated;
mod audit;
mod crds;
mod fairness;
mod fixture;
mod http;
mod kubeconfig_webhooks;
mod kubectl;
mod limits;
mod node;
mod protobuf;
mod proxy;
mod usage;
mod webhook_service;
