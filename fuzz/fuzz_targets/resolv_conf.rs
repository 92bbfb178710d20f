//! Fuzzes the parser of the host's resolv.conf.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| kactor_network::fuzz::resolv_conf(text));
