//! Fuzzes the WebSocket framing of exec and port-forward.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| kactor_streams::fuzz::websocket(data));
