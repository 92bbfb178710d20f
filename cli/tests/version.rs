//! Runs the binary itself. This also makes `cargo test --workspace` build it: the black-box tests in `tests/` use the
//! binary in the target directory, which would otherwise be missing or outdated.

use std::process::Command;

#[test]
fn prints_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_kactor")).arg("version").output();
    let output = output.expect("the binary starts");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains(env!("CARGO_PKG_VERSION")), "{stdout}");
}
