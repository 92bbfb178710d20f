//! Reads fields of JSON values by RFC 6901 pointer. As in Kubernetes, a missing field has its zero value.
//!
//! These functions never fail: a field of the wrong type is treated as missing. The API validates what it stores, and
//! an object stored by an older or newer version must not stop a controller.

use serde_json::Value;

pub use kactor_model::json::{
    find, integer as int, is_true, list, opt_text, text, text_map, texts, time,
};

/// Canonical encoding: sorted keys (serde_json without `preserve_order`) and no whitespace.
pub fn canonical(root: &Value) -> Vec<u8> {
    serde_json::to_vec(root).expect("a JSON value always serializes")
}

/// 64-bit FNV-1a hash, stable across hosts and versions.
pub fn fingerprint(bytes: &[u8]) -> u64 {
    extend_fingerprint(0xcbf2_9ce4_8422_2325, bytes)
}

/// Continues the hash `previous` with more bytes.
pub fn extend_fingerprint(previous: u64, bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(previous, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3))
}
