//! The process that backs up volumes: killed, on a full disk, on XFS and Btrfs, and with a real S3 server.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use kactor_tests::harness::{binary, process, skip, wait_until};
use serde_json::{Value, json};

use super::s3_server::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};

const PASSWORD: &str = "tulip mania";

fn job(location: &Value, operation: &Value) -> String {
    let repositories = [json!({"location": location, "password": PASSWORD})];
    json!({"repositories": repositories, "operation": operation}).to_string()
}

pub(super) fn backup_of(volume: &Path) -> Value {
    json!({"Backup": {"volumes": [{"source": volume}]}})
}

pub(super) fn bucket_location(url: &str) -> Value {
    json!({"S3": {
        "bucket_url": url,
        "bucket": BUCKET,
        "folder": "volumes/db/",
        "region": "us-east-1",
        "credentials": {"Static": {"access_key": ACCESS_KEY, "secret_key": SECRET_KEY}},
        "skip_verification": false,
        "timeout": {"secs": 60, "nanos": 0},
    }})
}

fn engine() -> Command {
    let mut command = Command::new(binary::kactor());
    command.arg("backup-engine").env("NO_PROXY", "127.0.0.1");
    command
}

/// Returns `{"Ok": …}` or `{"Err": …}` from the last line of the process's output.
fn result_of(output: &str) -> Value {
    let line = output.lines().last().unwrap_or_default();
    serde_json::from_str::<Value>(line).expect(output)["Finished"].clone()
}

#[track_caller]
pub(super) fn succeed(location: &Value, operation: &Value) -> Value {
    let output = process::run(&mut engine(), &job(location, operation));
    assert!(output.is_ok(), "{}", output.combined());
    result_of(&output.stdout)["Ok"].clone()
}

fn random_file(path: &Path, mib: u32) {
    let mut command = Command::new("dd");
    command.args(["if=/dev/urandom", "bs=1M", &format!("count={mib}")]);
    assert!(process::run(command.arg(format!("of={}", path.display())), "").is_ok());
}

#[test]
fn volume_backup_survives_disk_faults_and_uses_snapshots() {
    if !process::run(Command::new("unshare").args(["--mount", "true"]), "").is_ok() {
        return skip("needs a mount namespace");
    }
    check_kill_and_full_disk();
    check_file_system("xfs", "Unchanged");
    check_file_system("btrfs", "Snapshot");
}

/// Makes two backups from a new file system, of which the second finds one file changed, and restores it.
fn check_file_system(kind: &str, consistency: &str) {
    let is_in_kernel = fs::read_to_string("/proc/filesystems").unwrap().contains(kind);
    if !is_in_kernel || Command::new(format!("mkfs.{kind}")).arg("-V").output().is_err() {
        return skip(&format!("needs {kind} in the kernel, and mkfs.{kind}"));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let location = json!({"Directory": path("repository")});
    let mut backup = backup_of(&path("disk/volume"));
    backup["Backup"]["volumes"][0]["scratch"] = json!(path("disk/scratch"));
    let restore = json!({"Restore": {"target": path("restored")}});
    // The first scratch directory stands for what a killed backup has left.
    let script = r#"set -e; run() { printf %s "$1" | "$0" backup-engine | tail -n 1; }
        truncate -s 320M image; "mkfs.$1" -q image >&2; mkdir disk restored; mount -o loop image disk
        mkdir -p disk/volume/dir disk/scratch/0; echo kept >disk/volume/dir/kept; echo first >disk/volume/rows
        run "$2"; echo second >disk/volume/rows; run "$2"; run "$3"; test ! -e disk/scratch"#;
    let mut shell = Command::new("unshare");
    shell.current_dir(dir.path()).args(["--mount", "sh", "-c", script]).arg(binary::kactor());
    shell.arg(kind).arg(job(&location, &backup)).arg(job(&location, &restore));
    let output = process::run(&mut shell, "");
    assert!(output.is_ok(), "{kind}: {}", output.combined());
    for result in output.stdout.lines().take(2).map(result_of) {
        let report = &result["Ok"]["Backup"][0]["Ok"];
        assert!(
            report["consistency"] == consistency && report["warnings"] == json!([]),
            "{result}"
        );
    }
    for (name, content) in [("restored/dir/kept", "kept\n"), ("restored/rows", "second\n")] {
        assert_eq!(fs::read_to_string(path(name)).expect(&output.stdout), content, "{kind}");
    }
}

fn check_kill_and_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let [volume, repository, small, restored] =
        ["volume", "repository", "small", "restored"].map(|it| dir.path().join(it));
    for path in [&volume, &small, &restored] {
        fs::create_dir(path).unwrap();
    }
    let location = json!({"Directory": repository});
    fs::write(volume.join("rows"), "first").unwrap();
    succeed(&location, &backup_of(&volume));

    // Reading this hole takes minutes, so the kill comes in the middle of the backup.
    fs::write(volume.join("rows"), "second").unwrap();
    fs::File::create(volume.join("large")).unwrap().set_len(500 << 30).unwrap();
    let mut child = engine().stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(job(&location, &backup_of(&volume)).as_bytes()).unwrap();
    wait_until("the backup reads the large file", || {
        let files =
            fs::read_dir(format!("/proc/{}/fd", child.id())).map_err(|it| it.to_string())?;
        let mut paths = files.flatten().filter_map(|it| fs::read_link(it.path()).ok());
        paths.find(|it| it.ends_with("large")).ok_or_else(|| "it is not open".to_owned())
    });
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(fs::read_dir(repository.join("locks")).unwrap().count(), 1);

    // The repository moves to a disk of 12 MiB, which only the shell's mount namespace has.
    random_file(&volume.join("large"), 16);
    let location = json!({"Directory": small});
    let script = r#"mount -t tmpfs -o size=12m tmpfs "$1" && cp -a "$2/." "$1" || exit
        small=$1; shift 2; for job; do printf %s "$job" | "$0" backup-engine | tail -n 1; du -sk "$small" >&2; done"#;
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "sh", "-c", script]).arg(binary::kactor()).arg(&small).arg(&repository);
    let operations =
        [backup_of(&volume), json!({"Forget": []}), json!({"Restore": {"target": restored}})];
    let output = process::run(shell.args(operations.map(|it| job(&location, &it))), "");
    let results: Vec<Value> = output.stdout.lines().map(result_of).collect();
    assert_eq!(results.len(), 3, "{}", output.combined());
    assert!(
        results[0]["Ok"]["Backup"][0]["Err"].to_string().contains("no space left"),
        "{}",
        results[0]
    );
    let used_kib = output.stderr.split_whitespace().next().and_then(|it| it.parse::<u64>().ok());
    assert!(used_kib.is_some_and(|it| it < 1000), "the failed backup has left {}", output.stderr);
    let stored = results[1]["Ok"]["Forget"]["stored_bytes"].as_u64();
    assert!(stored.is_some_and(|it| it < 10_000), "{}", results[1]);
    assert_eq!(fs::read_to_string(restored.join("rows")).unwrap(), "first", "{}", results[2]);
    assert_eq!(fs::read_to_string(volume.join("rows")).unwrap(), "second");
}

#[test]
fn restic_reads_a_volume_backup_in_s3() {
    for (program, flag) in [("weed", "version"), ("restic", "version"), ("curl", "--version")] {
        if Command::new(program).arg(flag).output().is_err() {
            return skip(&format!("{program} is not in PATH"));
        }
    }
    let (dir, mut server) = (tempfile::tempdir().unwrap(), S3Server::new_stopped());
    server.start();
    let [volume, restored] = ["volume", "restored"].map(|it| dir.path().join(it));
    for path in [&volume, &restored] {
        fs::create_dir(path).unwrap();
    }
    let url = format!("http://{}/{BUCKET}/", server.http_endpoint());
    let location = bucket_location(&url);
    random_file(&volume.join("large"), 2);
    fs::write(volume.join("rows"), "first").unwrap();
    let first = succeed(&location, &backup_of(&volume))["Backup"][0]["Ok"]["backup"]["id"].clone();
    fs::write(volume.join("rows"), "second").unwrap();
    succeed(&location, &backup_of(&volume));
    assert_eq!(succeed(&location, &json!({"Forget": [first]}))["Forget"]["n_removed"], 1);
    succeed(&location, &json!({"Restore": {"target": restored}}));
    assert!(fs::read(restored.join("large")).unwrap() == fs::read(volume.join("large")).unwrap());

    let mut restic = Command::new("restic");
    restic.args(["--no-cache", "--repo", &format!("s3:{url}volumes/db")]);
    restic.args(["-o", "s3.region=us-east-1", "dump", "latest", "/volume/rows"]);
    restic.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
    restic.env("RESTIC_PASSWORD", PASSWORD).env("HOME", dir.path()).env("NO_PROXY", "127.0.0.1");
    let output = process::run(&mut restic, "");
    assert_eq!(output.stdout, "second", "{}", output.stderr);
}

#[test]
fn next_backup_has_a_write_through_a_memory_map() {
    if Command::new("python3").arg("-V").output().is_err() {
        return skip("python3 is not in PATH");
    }
    // The second write goes to a page that the first has made writable. The wait lets the file count as settled.
    let script = "
import mmap, os, subprocess, sys, time
kactor, path, job = sys.argv[1:]
data = mmap.mmap(os.open(path, os.O_RDWR), 0)
for text, seconds in (b'one', 3.5), (b'two', 0):
    data[:] = text
    time.sleep(seconds)
    subprocess.run([kactor, 'backup-engine'], input=job.encode(), check=True)";
    for parent in [std::env::temp_dir(), "/dev/shm".into()] {
        let [volume, repository, restored] =
            [(); 3].map(|()| tempfile::tempdir_in(&parent).unwrap());
        let (file, location) =
            (volume.path().join("file"), json!({"Directory": repository.path()}));
        fs::write(&file, "old").unwrap();
        let mut python = Command::new("python3");
        python.args(["-c", script]).arg(binary::kactor()).arg(&file);
        let output = process::run(python.arg(job(&location, &backup_of(volume.path()))), "");
        assert!(output.is_ok(), "{}", output.combined());
        succeed(&location, &json!({"Restore": {"target": restored.path()}}));
        assert_eq!(fs::read_to_string(restored.path().join("file")).unwrap(), "two", "{parent:?}");
    }
}

#[test]
fn freeze_guard_survives_a_signal_and_thaws_when_its_host_is_gone_or_silent() {
    for (limit_ms, is_host_killed) in [("600000", true), ("100", false)] {
        let cgroup = tempfile::tempdir().unwrap();
        let state = cgroup.path().join("freezer.state");
        fs::write(&state, "").unwrap();
        let mut command = Command::new(binary::kactor());
        command.args(["freeze-guard", limit_ms, ""]).arg(cgroup.path());
        let mut guard = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (stdin, mut line) = (guard.stdin.take(), String::new());
        BufReader::new(guard.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let pid = nix::unistd::Pid::from_raw(guard.id().cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        let _open = stdin.filter(|_| !is_host_killed);
        assert!(guard.wait().unwrap().success());
        assert_eq!(line.trim(), r#""Frozen""#);
        assert_eq!(fs::read_to_string(&state).unwrap(), "THAWED");
    }
}
