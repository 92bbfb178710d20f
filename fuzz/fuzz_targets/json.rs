//! Fuzzes JSON request bodies.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    kactor_json::fuzz::agrees_with_serde_json(data);
    kactor_schema::fuzz::json(data);
});
