//! Kubernetes protobuf, converted to and from the JSON value of the same object. Since 1.33, client-go uses protobuf by
//! default.
//!
//! The `envelope` holds the version and kind. The object inside has no field names, so field numbers and types come
//! from `descriptors`. `decode` and `encode` use them to walk a message or JSON text, on top of the untyped `wire`
//! format.

#![forbid(unsafe_code)]

mod decode;
mod descriptors;
mod encode;
mod envelope;
pub mod fuzz;
mod list_encoder;
mod wire;

pub use decode::ProtobufError;
pub use descriptors::supports;
pub use encode::EncodeError;
pub use envelope::{
    DecodedBody, ListWriter, decode, encode, encode_message, encode_text, encode_watch_frame,
};

pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

#[cfg(test)]
mod tests;
