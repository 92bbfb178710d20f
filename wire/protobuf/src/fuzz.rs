//! Properties that hold for any body. Property tests sample some inputs, and cargo-fuzz searches for others (`fuzz/`).

use crate::envelope::{decode, encode};

/// Decoding a body, and encoding the result again, never panics.
pub fn check_decode(data: &[u8]) {
    if let Ok(decoded) = decode(data) {
        let _ = encode(&decoded.object);
    }
}
