//! Fuzzes the messages and frames between hosts.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| kactor_protocol::fuzz::fuzz_decoders(data));
