//! Fuzzes field selectors.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_objects::fuzz::field_selector(text));
