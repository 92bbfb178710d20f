//! The API server's HTTP layer: the Kubernetes REST API over HTTPS, with connections, authentication and routing, on
//! top of kactor-api.
//!
//! `listener` owns the sockets and TLS, `pipeline` drives each request, and `resources` implements the verbs. `route`,
//! `query`, `options` and `negotiate` are pure and have table-driven tests. Nothing here knows about specific kinds or
//! writes state; that is up to kactor-api. rustls is used only in `listener`, `rotation` and `tls*`. `egress` makes the
//! API server's own outgoing requests.

#![forbid(unsafe_code)]

pub mod activity_sink;
mod actor_metrics;
mod admin_backend;
mod api_server;
mod authn;
mod bulk_executors;
mod classify;
mod cluster_handler;
mod dependency_metrics;
mod discovery;
mod evidence;
mod fairness;
pub mod fuzz;
pub mod health;
pub mod host_pressure;
mod host_upgrade;
mod http_request;
mod image_requests;
mod in_flight;
pub mod kubeconfig;
mod kubelet_post;
mod listener;
mod logs;
mod merged;
mod metrics;
pub mod negotiate;
mod node_router;
pub mod options;
mod pipeline;
mod pki_files;
mod pretty;
mod proxy;
mod read_body;
mod remote_documents;
mod request_audit;
mod stale_state_gate;
mod stream_target;
mod system_endpoints;
mod user_limiter;
pub use kactor_streams::query;
mod egress;
mod embedded_registry;
mod image_sources;
mod reply;
mod request_body;
mod resources;
pub mod rotation;
pub mod route;
pub mod tls;
mod tls_outgoing;
mod tls_trust;
mod ui;
mod upgrade;
mod usage;
pub mod version;
mod watch;
mod what_if;
pub mod work_inspection;

pub use admin_backend::{ALL_HOSTS, AdminBackend, ByteStream, ImageRequest, WhatIfScope};
pub use api_server::{ApiServer, ApiServerConfig};
pub use bulk_executors::bulk_executors;
pub use cluster_handler::{ClusterHandler, ClusterRequest, HostMembership, LayerRole};
pub use egress::{EgressClient, InvalidUrlError, WebhookEndpointError};
pub use evidence::{DENIAL_ACTOR, describe_denial};
pub use fairness::ApiServerLimits;
pub use health::{CheckScope, HealthCheck, HealthError};
pub use kubelet_post::post_to_kubelet;
pub use listener::{
    ConnectionInfo, ConnectionTimeouts, HttpHandler, ListenError, Listener, serve_stream,
};
pub use node_router::{KubeletTls, NodeRouter};
pub use pki_files::{GENERATED_KEY_MARKER, PkiFileError, open_host_key, open_pki};
pub use read_body::BODY_BYTES_MAX;
pub use reply::ReplyBody;
pub use resources::error_reply;
pub use tls_outgoing::{SkipVerification, client_config as tls_client_config, system_roots_pem};
pub use ui::{UiFile, UiSessionClient, WebUi};
pub use usage::KubeletScraper;
pub use user_limiter::UserLimits;
