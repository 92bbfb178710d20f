//! Fuzzes resource quantities.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_quantity::fuzz::quantity(text));
