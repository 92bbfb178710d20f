//! gRPC with node plugins (CRI runtimes, CSI drivers, device plugins) over their Unix sockets.
//!
//! `PluginClient` is the client and `serve` the server. Messages are structs that derive `prost::Message`; no `.proto`
//! compiler is used. Each call uses its own connection, so a restarted plugin is reachable immediately. `registry`
//! discovers plugins that register themselves, `checkpoint` persists the node's state about them, and `versioned`
//! versions those files.

#![forbid(unsafe_code)]

mod authority;
mod call;
pub mod checkpoint;
mod frame;
mod keyed_mutex;
pub mod registry;
mod serve;
pub mod versioned;

pub use call::{GrpcCallError, PluginClient};
pub use frame::{GrpcCode, MESSAGE_BYTES_MAX};
pub use keyed_mutex::KeyedMutex;
pub use serve::{GrpcResponse, GrpcStreamSender, clear_sockets_and_bind, serve, serve_async};
