//! Fuzzes eviction thresholds, such as `--eviction-hard`.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_agent::fuzz::thresholds(text));
