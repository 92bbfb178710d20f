//! Fuzzes CRD schemas with `[schema, object, old object]`.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok((schema, object, old)) = serde_json::from_slice(data) {
        kactor_objects::fuzz::schema(&schema, &object, &old);
    }
});
