//! The pause process as a standalone binary, for this crate's tests. In production it is `kactor pause`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    kactor_docker::pause_main()
}
