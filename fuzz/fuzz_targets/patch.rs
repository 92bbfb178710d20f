//! Fuzzes all patch types with `[document, patch]`.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok((document, patch)) = serde_json::from_slice(data) {
        kactor_schema::fuzz::patch(&document, &patch);
    }
});
