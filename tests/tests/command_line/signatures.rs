//! Signed releases, with keys and signatures from OpenSSL: the install script and `kactor upgrade` accept only what
//! the key signed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{NodeRuntime, TestCluster, fake_kactor};

use super::packages::{artifact, build_command};
use super::release::run_ok;

/// Runs a shell script in a directory.
#[track_caller]
fn shell(dir: &Path, script: &str) -> String {
    run_ok(Command::new("sh").args(["-ec", script]).current_dir(dir))
}

/// Creates the keys `ours` and `other`, each with its `.pub`, and the fake kactor `program`.
fn create_inputs(dir: &Path) {
    for name in ["ours", "other"] {
        shell(dir, &format!("openssl genpkey -algorithm ed25519 -out {name}"));
        shell(dir, &format!("openssl pkey -in {name} -pubout -out {name}.pub"));
    }
    fake_kactor::compile(&dir.join("program"), 99, "");
}

/// Signs a directory that has only `program`, under this name, and returns the copy's path.
fn sign_as(dir: &Path, name: &str) -> PathBuf {
    let release = format!("release-of-{name}");
    shell(dir, &format!("install -D -m 755 program {release}/{name}"));
    let sign = "openssl pkeyutl -sign -inkey ../ours -rawin -in SHA256SUMS -out SHA256SUMS.sig";
    shell(&dir.join(&release), &format!("sha256sum {name} >SHA256SUMS; {sign}"));
    dir.join(release).join(name)
}

#[track_caller]
fn assert_rejected(result: &ProcessOutput, error: &str) {
    assert!(result.code == 1 && result.stderr.contains(error), "{error:?}: {result:?}");
}

#[test]
fn install_script_requires_the_signature_of_its_own_release() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, release) = (temp.path(), temp.path().join("package"));
    create_inputs(dir);
    let mut build = build_command(&dir.join("program"), dir);
    run_ok(build.args(["--no-advisories", "--signing-key", "ours"]).current_dir(dir));
    let verify = "openssl pkeyutl -verify -pubin -inkey ../ours.pub -rawin -in SHA256SUMS -sigfile SHA256SUMS.sig";
    shell(&release, &format!("{verify}; sha256sum -c SHA256SUMS"));

    let install = |args: &[&str]| {
        let mut command = Command::new("sh");
        command.args(["package/install.sh", "--root", "root", "--public-key"]).args(args);
        process::run(command.current_dir(dir), "")
    };
    // This mirror has the right tarball, and the valid signature of another release.
    let mirror = sign_as(dir, "kactor-1.0.0-linux-amd64").with_file_name("");
    let tarball = artifact(&release, ".tar.gz");
    fs::copy(&tarball, mirror.join(tarball.file_name().unwrap())).unwrap();
    let from_mirror = ["ours.pub", "--from", mirror.to_str().unwrap()];
    assert_rejected(&install(&from_mirror), "does not list kactor-9.9.9");
    fs::remove_file(mirror.join("SHA256SUMS.sig")).unwrap();
    assert_rejected(&install(&from_mirror), "SHA256SUMS.sig, which --public-key needs");
    assert_rejected(&install(&["other.pub"]), "failed to verify the signature");
    assert_rejected(&install(&["missing.pub"]), "not an Ed25519 public key");
    assert!(!dir.join("root").exists(), "nothing is installed");

    assert!(install(&["ours.pub"]).stdout.contains("installed kactor 9.9.9"));
    shell(dir, "printf '#!/bin/sh\\necho kactor 9.10.0\\n' >root/usr/bin/kactor");
    assert_rejected(&install(&["ours.pub"]), "9.9.9 is older than the installed 9.10.0");
    assert!(install(&["ours.pub", "--allow-downgrade"]).is_ok());
}

#[test]
fn upgrade_requires_the_signed_name_and_rejects_a_downgrade() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let dir = cluster.dir().join("releases");
    fs::create_dir(&dir).unwrap();
    create_inputs(&dir);
    let upgrade = |binary: &Path, key: &str, flags: &[&str]| {
        let key = dir.join(key);
        let args = ["upgrade", binary.to_str().unwrap(), "--public-key", key.to_str().unwrap()];
        cluster.kactor(&[&args[..], &["--dry-run"], flags].concat())
    };
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let new = sign_as(&dir, &format!("kactor-9.9.9-linux-{architecture}"));
    let old = sign_as(&dir, &format!("kactor-0.0.1-linux-{architecture}"));
    assert_rejected(&upgrade(&new, "other.pub", &[]), "is not a signature of SHA256SUMS");
    assert_rejected(&upgrade(&new, "ours", &[]), "not an Ed25519 public key");
    assert_rejected(&upgrade(&old, "ours.pub", &[]), "0.0.1 would be a downgrade");
    for (binary, flags) in [(&new, &[][..]), (&old, &["--allow-downgrade"])] {
        let result = upgrade(binary, "ours.pub", flags);
        assert!(result.stdout.contains("1 host(s) can be upgraded"), "{result:?}");
    }

    let renamed = old.with_file_name(new.file_name().unwrap());
    fs::copy(&old, &renamed).unwrap();
    assert_rejected(&upgrade(&renamed, "ours.pub", &[]), "does not list kactor-9.9.9");
    fs::remove_file(new.with_file_name("SHA256SUMS.sig")).unwrap();
    assert_rejected(&upgrade(&new, "ours.pub", &[]), "which --public-key needs");
}
