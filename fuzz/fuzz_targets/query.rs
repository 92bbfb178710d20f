//! Fuzzes URL queries and percent-decoding.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_streams::fuzz::query(text));
