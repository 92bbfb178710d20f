//! Fuzzes `kactor sim` scenarios.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_simulations::fuzz::scenario(text));
