//! Fuzzes CEL expressions.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_cel::fuzz::expression(text));
