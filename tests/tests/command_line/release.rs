//! The checksums, the install script and the OCI image of a release, built from a fake binary.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::{fake_kactor, process, skip};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::is_root;
use super::packages::{artifact, build_release};

fn build(dir: &Path) -> PathBuf {
    fake_kactor::compile(&dir.join("program"), 1, "");
    build_release(&dir.join("program"), dir)
}

#[track_caller]
fn run_ok(command: &mut Command) -> String {
    let result = process::run(command, "");
    assert!(result.is_ok(), "{command:?}: {}", result.combined());
    result.stdout
}

#[test]
fn install_script_installs_only_a_verified_tarball() {
    let temp = tempfile::tempdir().unwrap();
    let release = build(temp.path());
    let checked =
        run_ok(Command::new("sha256sum").args(["-c", "SHA256SUMS"]).current_dir(&release));
    // The binary, the package, the tarball, the image and the script.
    assert_eq!(checked.matches(": OK").count(), 5, "{checked}");

    let root = temp.path().join("a root");
    let install = |args: &[&str]| {
        let mut command = Command::new("sh");
        process::run(
            command.arg(release.join("install.sh")).arg("--root").arg(&root).args(args),
            "",
        )
    };
    let tarball = artifact(&release, ".tar.gz");
    let content = fs::read(&tarball).unwrap();
    // Append zeros: tar would still accept the file, but its checksum changes.
    fs::write(&tarball, [&content[..], &[0; 512]].concat()).unwrap();
    for (args, error) in [
        (&[][..], "checksum mismatch"),
        (&["--from", "/nonexistent"], "failed to get /nonexistent/kactor-9.9.9"),
        (&["--form"], "unknown argument --form"),
    ] {
        let result = install(args);
        assert!(!result.is_ok() && result.stderr.contains(error), "{result:?}");
        assert!(!root.exists(), "{args:?} must install nothing");
    }

    fs::write(&tarball, content).unwrap();
    for _ in ["install", "upgrade"] {
        let result = install(&[]);
        assert!(result.stdout.contains("installed kactor 9.9.9"), "{result:?}");
    }
    assert_eq!(run_ok(Command::new(root.join("usr/bin/kactor")).arg("version")), "kactor 9.9.9\n");
    assert!(root.join("usr/lib/systemd/system/kactor.service").exists());
    assert_eq!(fs::read_dir(root.join("usr/bin")).unwrap().count(), 1, "no temporary file remains");
}

#[test]
fn image_has_valid_digests_and_the_libraries_of_the_binary() {
    if !is_root() {
        return skip::skip("chroot needs root");
    }
    let temp = tempfile::tempdir().unwrap();
    let image = artifact(&build(temp.path()), ".oci.tar");
    let extract = |archive: &Path, name: &str| {
        let dir = temp.path().join(name);
        fs::create_dir(&dir).unwrap();
        run_ok(Command::new("tar").arg("-xf").arg(archive).arg("-C").arg(&dir));
        dir
    };
    let layout = extract(&image, "layout");
    let blob = |descriptor: &Value| {
        let digest = descriptor["digest"].as_str().unwrap();
        let path = layout.join("blobs").join(digest.replace(':', "/"));
        let content = fs::read(&path).unwrap();
        assert_eq!(format!("sha256:{:x}", Sha256::digest(&content)), digest);
        assert_eq!(descriptor["size"], content.len());
        path
    };
    let json = |path: PathBuf| serde_json::from_slice::<Value>(&fs::read(path).unwrap()).unwrap();
    let manifest = json(blob(&json(layout.join("index.json"))["manifests"][0]));
    let config = json(blob(&manifest["config"]));
    assert_eq!(json(layout.join("manifest.json"))[0]["RepoTags"][0], "localhost/kactor:9.9.9");
    let root = extract(&blob(&manifest["layers"][0]), "root");
    let entrypoint = config["config"]["Entrypoint"][0].as_str().unwrap();
    let version = run_ok(Command::new("chroot").arg(root).args([entrypoint, "version"]));
    assert_eq!(version, "kactor 9.9.9\n");
}
