//! Fuzzes YAML request bodies and files.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_api::fuzz::yaml(text));
