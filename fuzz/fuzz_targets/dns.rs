//! Fuzzes queries to cluster DNS.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| kactor_network::fuzz::dns(data));
