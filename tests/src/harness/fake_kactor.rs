//! Tiny C programs that stand in for a new or broken kactor binary. Upgrades do not accept shell scripts.
//!
//! A feature level is a version number that determines which commands a cluster may write to its Raft log. In a trial
//! run, `kactor upgrade` runs a new binary before installing it.

use std::path::Path;
use std::process::Command;

use super::process;

/// Compiles a program that reports a version and this feature level. For any other command, such as `up`, it runs the C
/// statements in `body`.
///
/// # Panics
/// If there is no C compiler, which building kactor also needs.
pub fn compile(path: &Path, feature_level_max: u32, body: &str) {
    let source = format!(
        r#"#include <stdio.h>
#include <string.h>
#include <unistd.h>
int main(int argc, char **argv) {{
    if (!strcmp(argv[1], "version")) puts("kactor 9.9.9");
    else if (!strcmp(argv[1], "upgrade-check"))
        puts("{{\"version\":\"9.9.9\",\"feature_level_max\":{feature_level_max}}}");
    else {{ {body} }}
}}"#
    );
    run_compiler(path, &[], &source);
}

/// Compiles a library for `LD_PRELOAD` that makes kactor exit at the start of an upgrade's trial run if the file
/// `switch` exists.
pub fn compile_trial_crash(path: &Path, switch: &Path) {
    let source = format!(
        r#"#include <stdlib.h>
#include <unistd.h>
__attribute__((constructor)) static void crash(void) {{
    if (getenv("KACTOR_UPGRADE_TRIAL") && !access({switch:?}, F_OK)) _exit(3);
}}"#
    );
    run_compiler(path, &["-shared", "-fPIC"], &source);
}

fn run_compiler(path: &Path, flags: &[&str], source: &str) {
    let result =
        process::run(Command::new("cc").args(flags).args(["-xc", "-", "-o"]).arg(path), source);
    assert!(result.is_ok(), "{}", result.combined());
}
