//! Locates the kactor binary of this build.
//!
//! `cargo test --workspace` builds it with the test binaries, because `cli` has an integration test. If only this
//! crate's tests run, it may be missing; the first test to need it then builds it into the same target directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use nix::fcntl::{Flock, FlockArg};

/// The environment variable that keeps kactor from reading the configuration file of the machine that runs the tests.
pub const NO_CONFIG_FILE: (&str, &str) = ("KACTOR_CONFIG_FILE", "/dev/null");

/// Returns the binary under test: `KACTOR_BIN` if set, otherwise the one from this build.
///
/// # Panics
/// If it is missing and cannot be built.
pub fn kactor() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        let Some(path) = std::env::var_os("KACTOR_BIN").map(PathBuf::from) else {
            return own_build().to_owned();
        };
        assert!(path.is_file(), "KACTOR_BIN is {}, which is not a file", path.display());
        path
    })
}

/// Returns the binary for a host with these variables.
pub(super) fn kactor_for(variables: &[(String, String)]) -> &'static Path {
    let has_hook = variables.iter().any(|(name, _)| name.starts_with("KACTOR_TEST_"));
    if has_hook { kactor_with_hooks() } else { kactor() }
}

/// Returns a binary that reads the `KACTOR_TEST_*` variables. Only debug builds do, so this is this build's binary
/// unless `KACTOR_BIN` is one too.
pub fn kactor_with_hooks() -> &'static Path {
    static READS_HOOKS: OnceLock<bool> = OnceLock::new();
    let reads_hooks = || {
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args(["-qF", "KACTOR_TEST_LEVEL_MAX"]).arg(kactor());
        std::env::var_os("KACTOR_BIN").is_none() || grep.status().expect("grep starts").success()
    };
    if *READS_HOOKS.get_or_init(reads_hooks) { kactor() } else { own_build() }
}

fn own_build() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(find_or_build)
}

fn find_or_build() -> PathBuf {
    let profile = profile_dir();
    let binary = profile.join("kactor");
    let lock =
        File::create(profile.join(".kactor-tests.lock")).expect("the build directory is writable");
    let _lock =
        Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, it)| it).expect("flock works");
    if !binary.is_file() {
        build(&profile);
    }
    assert!(binary.is_file(), "cargo did not produce {}", binary.display());
    binary
}

/// Returns the profile directory, such as `target/debug`. Test binaries are below its `build`.
fn profile_dir() -> PathBuf {
    let test_binary = std::env::current_exe().expect("the current executable has a path");
    let build = test_binary.ancestors().find(|it| it.ends_with("build"));
    let profile = build.and_then(Path::parent);
    profile.expect("cargo puts test binaries below `build`").to_path_buf()
}

fn build(profile: &Path) {
    let target = profile.parent().expect("the profile directory is in the target directory");
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command
        .args(["build", "--locked", "-p", "kactor", "--target-dir"])
        .arg(target)
        .current_dir(crate::tidy::root());
    if profile.ends_with("release") {
        command.arg("--release");
    }
    let status = command.status().expect("cargo starts");
    assert!(status.success(), "cargo could not build kactor");
}
