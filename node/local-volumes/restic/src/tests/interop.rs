//! Exchanges backups and locks with the real restic.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use kactor_skip::skip;

use super::{Fixture, PASSWORD, inventory, noise, populate};
use crate::lock::{LockFile, LockMode};
use crate::{ErrorKind, Operation};

fn has_restic() -> bool {
    Command::new("restic").arg("version").output().is_ok()
}

fn restic(fixture: &Fixture, dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new("restic");
    command.env_clear().envs(std::env::var_os("PATH").map(|it| ("PATH", it)));
    command.env("RESTIC_PASSWORD", PASSWORD).env("HOME", fixture.dir.path()).current_dir(dir);
    command.arg("--no-cache").arg("--repo").arg(&fixture.repository).args(args);
    command
}

#[track_caller]
fn run_restic(fixture: &Fixture, dir: &Path, args: &[&str]) -> String {
    let output = restic(fixture, dir, args).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn restic_reads_checks_and_prunes_a_repository_of_kactor() {
    if !has_restic() {
        return skip("restic is not in PATH");
    }
    let fixture = Fixture::new();
    let dir = fixture.dir.path();
    fs::remove_dir_all(&fixture.repository).unwrap(); // kactor creates the key too.
    populate(&fixture.volume);
    fixture.write("removed", &noise(1, 100_000));
    let first = fixture.back_up().backup.id;
    fs::remove_file(fixture.volume.join("removed")).unwrap();
    fixture.back_up();
    fixture.run(&Operation::Forget(vec![first])).unwrap();
    run_restic(&fixture, dir, &["check", "--read-data"]);
    run_restic(&fixture, dir, &["prune", "--max-unused=0"]);
    run_restic(&fixture, dir, &["restore", "latest", "--tag=claim=db", "--target=by-restic"]);
    assert_eq!(inventory(&dir.join("by-restic/volume")), inventory(&fixture.volume));
    assert_eq!(inventory(&fixture.restore(None).unwrap()), inventory(&fixture.volume));
}

#[test]
fn restores_backups_of_restic_and_adds_to_its_repository() {
    if !has_restic() {
        return skip("restic is not in PATH");
    }
    let fixture = Fixture::new();
    let dir = fixture.dir.path();
    fs::remove_dir_all(&fixture.repository).unwrap();
    populate(&fixture.volume);
    run_restic(&fixture, dir, &["init"]);
    for path in [fixture.volume.to_str().unwrap(), "data"] {
        run_restic(&fixture, dir, &["backup", path]);
        assert_eq!(
            inventory(&fixture.restore(None).unwrap()),
            inventory(&fixture.volume),
            "{path}"
        );
    }
    fixture.write("new", b"new");
    fixture.back_up();
    run_restic(&fixture, dir, &["check", "--read-data"]);
}

#[test]
fn restic_and_kactor_honor_the_locks_of_each_other() {
    if !has_restic() {
        return skip("restic is not in PATH");
    }
    let fixture = Fixture::new();
    let dir = fixture.dir.path();
    fixture.back_up();
    let lock = LockFile::of_this_process(LockMode::Shared);
    let name = lock.save(&*fixture.store, &fixture.cipher).unwrap();
    let refused = restic(&fixture, dir, &["prune"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("already locked"), "{refused:?}");
    fixture.store.remove(&format!("locks/{name}")).unwrap();

    // This is more than a pipe holds, so the write returns only once restic has its lock and reads.
    let mut backup = restic(&fixture, dir, &["backup", "--stdin", "--quiet"]);
    let mut backup = backup.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let written = backup.stdin.as_mut().unwrap().write_all(&vec![0; 2 << 20]);
    let pruned = fixture.run(&Operation::Forget(Vec::new()));
    assert!(backup.wait().unwrap().success() && written.is_ok());
    let error = pruned.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Locked);
    assert!(error.message.contains(&format!("PID {}", backup.id())), "{error}");
}

#[test]
fn description_and_size_survive_restic_copy_and_tag() {
    if !has_restic() {
        return skip("restic is not in PATH");
    }
    let (source, target) = (Fixture::new(), Fixture::new());
    for fixture in [&source, &target] {
        fs::remove_dir_all(&fixture.repository).unwrap();
    }
    source.write("file", b"data");
    let original = source.back_up().backup;
    let (dir, from) = (target.dir.path(), source.repository.to_str().unwrap());
    fs::write(dir.join("password"), PASSWORD).unwrap();
    run_restic(&target, dir, &["init"]);
    run_restic(&target, dir, &["copy", "--from-repo", from, "--from-password-file=password"]);
    run_restic(&target, dir, &["tag", "--add=copied"]);
    let copy = target.list().remove(0);
    assert_eq!(copy.tags, ["claim=db", "copied"]);
    assert_eq!((&copy.description, copy.bytes), (&source.request().description, Some(4)));
    assert_eq!(copy, crate::Backup { id: copy.id.clone(), tags: copy.tags.clone(), ..original });
}
