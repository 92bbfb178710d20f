//! Fuzzes request paths and queries.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_apiserver::fuzz::check_url(text));
