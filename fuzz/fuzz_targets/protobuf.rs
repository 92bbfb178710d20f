//! Fuzzes request bodies in Kubernetes' protobuf encoding.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| kactor_protobuf::fuzz::check_decode(data));
