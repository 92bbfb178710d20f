//! gRPC with the programs that people plug into a node (runtimes, storage and device drivers), over their unix sockets.
//!
//! `Plugin` calls, `serve` answers. Messages are structs that derive `prost::Message`; there is no compiler of `.proto` files.
//! Each call has a connection of its own: a program that was restarted is reached again at once. `registry` finds plugins that
//! introduce themselves, `book` is what a node remembers of them, in files that `versioned` numbers.

pub mod book;
mod call;
mod frame;
pub mod registry;
mod serve;
mod turns;
pub mod versioned;

pub use call::{CallError, Plugin};
pub use frame::{Code, MESSAGE_BYTES_MAX};
pub use serve::{Answered, Teller, listen_anew, serve, serve_later};
pub use turns::Turns;
