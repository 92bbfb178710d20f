//! Compiles `src/lib.rs` a second time, as a small program for the same target.

#![forbid(unsafe_code)]

use std::env::var;
use std::process::Command;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=src");
    println!("cargo::rustc-check-cfg=cfg(program)");
    let mut rustc = Command::new(var("RUSTC")?);
    rustc.args(["src/lib.rs", "--crate-type=bin", "--crate-name=demo", "--edition=2024"]);
    rustc.args(["--cfg=program", "--target", &var("TARGET")?, "--out-dir", &var("OUT_DIR")?]);
    rustc.args(var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'));
    rustc.args(["-Copt-level=s", "-Cpanic=abort", "-Cstrip=symbols"]);
    rustc.args(var("RUSTC_LINKER").map(|it| format!("-Clinker={it}")));
    let status = rustc.status()?;
    assert!(status.success(), "{rustc:?} failed with {status}");
    Ok(())
}
