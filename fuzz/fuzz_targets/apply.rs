//! Fuzzes server-side apply with `[live, configuration]`.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok((live, configuration)) = serde_json::from_slice(data) {
        kactor_schema::fuzz::apply_to(&live, &configuration);
    }
});
