//! Compares what is read from the files of a real etcd with what that etcd served.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_json::Value;
use kactor_model::json;

use super::*;

/// A Unix socket in the working directory.
const ENDPOINT: &str = "unix://localhost:1";

/// The revision, and each key's creation, last change, version and value.
type Content = (u64, BTreeMap<Vec<u8>, ([u64; 3], Vec<u8>)>);

struct Etcd {
    dir: tempfile::TempDir,
    child: Child,
}

impl Etcd {
    /// It commits its database only for a compaction, a snapshot or a clean stop.
    fn start() -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("etcd");
        command.args([
            "--data-dir=data",
            "--backend-batch-interval=1h",
            "--listen-peer-urls=unix://localhost:2",
        ]);
        command.args(["--listen-client-urls", ENDPOINT, "--advertise-client-urls", ENDPOINT]);
        let Ok(child) = command.current_dir(dir.path()).stderr(Stdio::null()).spawn() else {
            kactor_skip::skip("this needs etcd and etcdctl");
            return None;
        };
        Some(Self { dir, child })
    }

    /// The client waits until etcd listens.
    fn try_run(&self, args: &str, input: &str) -> Result<Value, String> {
        let mut command = Command::new("etcdctl");
        command.args([
            "--endpoints",
            ENDPOINT,
            "--dial-timeout=60s",
            "--command-timeout=60s",
            "-w",
            "json",
        ]);
        command.args(args.split(' ')).current_dir(self.dir.path());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        match output.status.success() {
            true => Ok(kactor_json::parse(&output.stdout).unwrap_or_default()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    fn run(&self, args: &str) -> Value {
        self.try_run(args, "").unwrap()
    }

    fn grant_lease(&self) -> String {
        format!("{:x}", self.run("lease grant 3600")["ID"].as_i64().unwrap())
    }

    fn content(&self) -> Content {
        let response = self.run("get --prefix /");
        let keys = json::list(&response, "kvs").iter().map(|it| {
            let bytes = |field| BASE64_STANDARD.decode(json::text(it, field)).unwrap();
            let numbers = ["create_revision", "mod_revision", "version"]
                .map(|field| it[field].as_u64().unwrap());
            (bytes("key"), (numbers, bytes("value")))
        });
        (response["header"]["revision"].as_u64().unwrap(), keys.collect())
    }

    fn kill(&mut self) -> PathBuf {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.dir.path().join("data/member")
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill();
    }
}

fn content_of(Keyspace { revision, keys, .. }: Keyspace) -> Content {
    let keys =
        keys.into_iter().map(|(key, it)| (key, ([it.created, it.modified, it.version], it.value)));
    (revision, keys.collect())
}

fn error_of(result: anyhow::Result<EtcdStore>) -> String {
    format!("{:#}", result.err().expect("the damage was not noticed"))
}

#[test]
fn reads_a_snapshot_and_the_writes_that_only_the_log_has() {
    let Some(mut etcd) = Etcd::start() else { return };
    // Enough for branch pages, and a value that overflows its page.
    let puts: String =
        (0..100).map(|it| format!("put /old/{it} {}\n", "x".repeat(it * 60 + 1))).collect();
    etcd.try_run("txn", &format!("\n{puts}\n\n")).unwrap();
    let old_lease = etcd.grant_lease();
    etcd.run(&format!("put /leased/old 1 --lease={old_lease}"));
    etcd.run("del /old/7");
    etcd.run("compaction --physical 4");
    etcd.run("del /old/8");
    etcd.run("snapshot save snapshot");
    let snapshot = etcd.dir.path().join("snapshot");
    assert!(content_of(EtcdStore::read_snapshot(&snapshot).unwrap().0) == etcd.content());

    for (condition, name) in
        [("mod(\"/a\") = \"0\"", "a"), ("mod(\"/a\") = \"6\"", "b"), ("mod(\"/a\") = \"5\"", "c")]
    {
        etcd.try_run("txn", &format!("{condition}\n\nput /{name} won\n\nput /lost/{name} 1\n\n"))
            .unwrap();
    }
    etcd.try_run(
        "txn",
        "value(\"/a\") = \"won\"\nver(\"/a\") < \"2\"\n\ndel /b\nput /a again\n\n\n",
    )
    .unwrap();
    etcd.run("del --prefix /old/1");
    etcd.run("del /missing");
    etcd.run(&format!("put /leased/new 1 --lease={}", etcd.grant_lease()));
    etcd.run("put /leased/new 2 --ignore-lease");
    etcd.run(&format!("lease revoke {old_lease}"));
    etcd.try_run(&format!("put /rejected 1 --lease={old_lease}"), "").unwrap_err();
    etcd.run("alarm list");
    etcd.run("put /last 1");
    let expected = etcd.content();
    let member = etcd.kill();
    assert!(read_database(&member.join("snap/db")).unwrap().0.revision < expected.0);
    assert!(content_of(EtcdStore::read_member(&member).unwrap().0) == expected);

    let mut bytes = fs::read(&snapshot).unwrap();
    bytes[9000] ^= 1;
    fs::write(&snapshot, bytes).unwrap();
    assert!(error_of(EtcdStore::read_snapshot(&snapshot)).contains("SHA-256"));
}

fn log_files(member: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(member.join("wal")).unwrap().map(|it| it.unwrap().path());
    let mut paths: Vec<PathBuf> =
        paths.filter(|it| it.extension().is_some_and(|it| it == "wal")).collect();
    paths.sort();
    paths
}

#[test]
fn damage_never_passes_as_the_end_of_the_log() {
    let Some(mut etcd) = Etcd::start() else { return };
    etcd.run("put /first 1");
    etcd.run("snapshot save snapshot");
    for name in ["second", "third"] {
        etcd.run(&format!("put /{name} 1"));
    }
    let member = etcd.kill();
    let path = log_files(&member).remove(0);
    let original = fs::read(&path).unwrap()[..1 << 16].to_vec();
    let frame_of = |text: &[u8]| {
        let position = original.windows(text.len()).position(|it| it == text).unwrap();
        let mut start = 0;
        loop {
            let len = usize::from(u16::from_le_bytes([original[start], original[start + 1]]));
            let end = start + 8 + len.next_multiple_of(8);
            if end > position {
                return start..end;
            }
            start = end;
        }
    };
    let (first, second) = (frame_of(b"/first"), frame_of(b"/second"));
    let damaged = |damage: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = original.clone();
        damage(&mut bytes);
        fs::write(&path, bytes).unwrap();
        EtcdStore::read_member(&member)
    };
    assert_eq!(damaged(&|_| {}).unwrap().into_values().len(), 3);
    for (result, expected) in [
        (damaged(&|it| it[second.clone()].fill(0)), "has a gap"),
        (damaged(&|it| it[second.start + 30] ^= 1), "is damaged"),
        (damaged(&|it| it[second.start + 1] ^= 0x10), "is damaged"),
        (damaged(&|it| drop(it.drain(second.clone()))), "is damaged"),
        (damaged(&|it| it.truncate(second.start + 20)), "is cut short"),
        (damaged(&|it| it[first.start..].fill(0)), "lacks the newest writes"),
    ] {
        let error = error_of(result);
        assert!(error.contains(expected), "{expected}: {error}");
    }
    fs::remove_file(&path).unwrap();
    assert!(error_of(EtcdStore::read_member(&member)).contains("log is missing"));
    let database = member.join("snap/db");
    fs::write(&database, &fs::read(&database).unwrap()[..9000]).unwrap();
    assert!(error_of(EtcdStore::read_member(&member)).contains("cut short"));
}

#[test]
fn log_continues_in_the_next_file() {
    let Some(mut etcd) = Etcd::start() else { return };
    let (member, value) = (etcd.dir.path().join("data/member"), "x".repeat(1_400_000));
    etcd.run("put /first 1");
    while log_files(&member).len() < 2 {
        etcd.try_run("put /large", &value).unwrap();
    }
    etcd.run("put /last 1");
    let expected = etcd.content();
    etcd.kill();
    assert!(content_of(EtcdStore::read_member(&member).unwrap().0) == expected);
    let files = log_files(&member);
    fs::remove_file(&files[1]).unwrap();
    assert!(error_of(EtcdStore::read_member(&member)).contains("is missing"));
}
