//! Fuzzes the JSONPaths of printer columns. The input is a JSON array `[path, object]`.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok((path, object)) = serde_json::from_slice::<(String, _)>(data) {
        kactor_objects::fuzz::json_path(&path, &object);
    }
});
