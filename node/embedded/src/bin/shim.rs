//! The shim as a standalone binary. Tests use it because they have no kactor binary to re-execute.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    kactor_embedded::shim_main(&args, || {})
}
