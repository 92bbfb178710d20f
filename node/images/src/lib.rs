//! OCI images: registry pulls, tarball imports, images built at run time, and unpacking.
//!
//! One `ImageStore` per data directory stores content by SHA-256, so names are never trusted: bytes are hashed as they
//! are written, and a layer is hashed again as it is unpacked. Calls block, so the runtime driver runs them on the
//! blocking executor. All external input is checked against `ImageStoreLimits` before it is stored.

pub mod archive;
pub mod build;
pub mod busybox;
pub mod command;
pub mod digest;
pub mod elf;
pub mod error;
pub mod export;
mod go_json;
pub mod keyring;
pub mod layer;
pub mod manifest;
pub mod mount_tree;
pub mod node_credentials;
pub mod platform;
pub mod pull_failure;
pub mod pull_records;
pub mod reference;
pub mod registry;
pub mod rooted_dir;
pub mod rootfs;
pub mod store;
mod tar_reader;
pub mod user_namespace;

pub use digest::Digest;
pub use error::ImageError;
pub use keyring::PullKeyring;
pub use pull_failure::PullFailure;
pub use pull_records::PullRecords;
pub use reference::ImageReference;
pub use store::{ImageStore, ImageStoreLimits};
