//! Fuzzes container log parsing.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| kactor_agent::fuzz::log(data));
