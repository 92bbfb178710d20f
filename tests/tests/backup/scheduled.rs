//! Scheduled snapshots: retention, status and metrics, and a restore from S3, checked against SeaweedFS and `age`.
//!
//! In the output of `kactor status -o json`, the field `wrong` is the summary of the host's problems.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{NodeRuntime, RestRequest, TestCluster, skip, wait_until};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::s3_server::{ACCESS_KEY, BUCKET, S3Server, SECRET_KEY};
use super::{assert_fails, assert_secret, create_secret, send, stdout_of, wait_status};

const LAST_SUCCESS: &str = "kactor_snapshot_last_success_timestamp_seconds";
const FAILURES: &str = "kactor_snapshot_failures_total";
const OVERDUE_VARIABLE: &str = "KACTOR_TEST_SNAPSHOT_OVERDUE_SECONDS";

fn metric(host: &TestCluster, name: &str) -> Option<f64> {
    let page = send(host, &RestRequest::get("/metrics")).text();
    page.lines().find_map(|it| it.strip_prefix(name)?.trim().parse().ok())
}

/// Waits until `n` more snapshots have succeeded.
#[track_caller]
fn wait_for_snapshots(host: &TestCluster, n: usize) {
    for _ in 0..n {
        let before = metric(host, LAST_SUCCESS);
        wait_until("another snapshot succeeds", || match metric(host, LAST_SUCCESS) > before {
            true => Ok(()),
            false => Err(host.kactor(&["status"]).combined()),
        });
    }
}

/// Returns the locations in the output of `snapshot list -o json`, oldest first.
#[track_caller]
fn locations(output: ProcessOutput) -> Vec<String> {
    let list: Value = serde_json::from_str(&stdout_of(output)).unwrap();
    let snapshots = list["snapshots"].as_array().unwrap().iter();
    snapshots.map(|it| it["location"].as_str().unwrap().to_owned()).collect()
}

fn text(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

#[test]
fn keeps_newest_snapshots_and_reports_failures() {
    let mut host = TestCluster::new_stopped(NodeRuntime::None);
    for (flags, expected) in [
        (["--snapshot-schedule", "daily"], "invalid --snapshot-schedule \"daily\""),
        (["--snapshot-retention", "0"], "--snapshot-retention"),
        (["--snapshot-age-recipient", "age1"], "invalid --snapshot-age-recipient"),
        (["--etcd-s3-bucket", "b"], "--s3-bucket requires --s3"),
    ] {
        assert_fails(&process::run(host.up_command().args(flags), ""), expected);
        assert!(!host.data_dir().exists(), "{flags:?} changed the data directory");
    }

    host.set_env(OVERDUE_VARIABLE, "3");
    let dir = host.dir().join("snapshots");
    let flags = ["--etcd-snapshot-retention=2", &format!("--snapshot-dir={}", text(&dir))];
    host.spawn_with(&[&flags[..], &["--snapshot-schedule=@every 1s"]].concat());
    host.wait_ready();
    create_secret(&host, "kept");
    wait_for_snapshots(&host, 1);

    // Without the directory, every attempt fails.
    let moved = host.dir().join("moved");
    std::fs::rename(&dir, &moved).unwrap();
    wait_status(&host, "the failure is reported", |status| {
        let mut problems = status["problems"].as_array().into_iter().flatten();
        problems.any(|it| it["kind"] == "Snapshot" && it.to_string().contains("are missing"))
            && status["snapshots"]["failures"] != 0
    });
    assert!(metric(&host, FAILURES).unwrap() >= 1.0);
    wait_status(&host, "the snapshot is reported as overdue", |status| {
        let is_reported = status["problems"].to_string().contains("is overdue (the last good one");
        is_reported && status["snapshots"]["overdue"] == true
    });
    std::fs::rename(&moved, &dir).unwrap();
    wait_for_snapshots(&host, 1);
    let other_cluster = dir.join("kactor-host-a-00000000-20000101T000000Z.snapshot");
    std::fs::write(&other_cluster, "").unwrap();
    wait_for_snapshots(&host, 3);
    wait_status(&host, "the problem is gone", |it| {
        it["snapshots"]["lastError"].is_null() && it["snapshots"]["overdue"] == false
    });
    wait_until("retention leaves two snapshots and the other cluster's", || {
        let paths = std::fs::read_dir(&dir).unwrap().flatten().map(|it| text(&it.path()));
        let files: Vec<String> = paths.filter(|it| it.ends_with(".snapshot")).collect();
        if files.len() == 3 { Ok(()) } else { Err(format!("{files:?}")) }
    });
    host.stop_with(Signal::SIGTERM);

    std::fs::remove_file(&other_cluster).expect("retention keeps other clusters' snapshots");
    let files = locations(host.kactor(&["snapshot", "list", "-o", "json"]));
    // The host may have stopped between saving a snapshot and deleting the oldest one.
    assert!(matches!(files.len(), 2 | 3), "{files:?}");
    assert_eq!(Path::new(&files[1]).metadata().unwrap().permissions().mode() & 0o777, 0o600);

    // Raise the overdue limit, or a restart just when the default schedule is due would report a problem.
    host.set_env(OVERDUE_VARIABLE, "1800");
    host.restart();
    let status = stdout_of(host.kactor(&["status"]));
    assert!(status.contains("backup   last snapshot "), "the age survives a restart: {status}");
    assert!(status.contains(":00:00Z\n"), "the default schedule applies: {status}");
    host.kill();

    stdout_of(host.kactor(&["snapshot", "restore", &files[1], "--force", "--yes"]));
    host.spawn_with(&["--disable-snapshots"]);
    host.wait_ready();
    assert_secret(&host, "kept");
    assert_eq!(metric(&host, FAILURES), None);
}

#[test]
fn restores_encrypted_snapshot_from_s3() {
    for (program, flag) in [("weed", "version"), ("age", "--version"), ("curl", "--version")] {
        if Command::new(program).arg(flag).output().is_err() {
            return skip(&format!("{program} is not in PATH"));
        }
    }
    let mut server = S3Server::new_stopped();
    let mut host = TestCluster::new_stopped(NodeRuntime::None);
    let [key, other_key, credentials, downloaded, plain, by_age] =
        ["key", "other-key", "credentials", "downloaded", "plain", "by-age"]
            .map(|it| text(&host.dir().join(it)));
    let run = |program: &str, args: &[&str]| {
        stdout_of(process::run(Command::new(program).args(args), "")).trim().to_owned()
    };
    run("age-keygen", &["-o", &key]);
    run("age-keygen", &["-o", &other_key]);
    let recipient = run("age-keygen", &["-y", &key]);
    let profile = format!(
        "\u{feff}[default]\r\naws_access_key_id = {ACCESS_KEY}\r\naws_secret_access_key = {SECRET_KEY}\r\n"
    );
    std::fs::write(&credentials, profile).unwrap();

    let (http, https, ca) =
        (server.http_endpoint(), server.https_endpoint(), text(&server.certificate()));
    let bucket = ["--s3", "--s3-bucket", BUCKET, "--s3-folder", "/edge/a b+é/"];
    let over_https = [&bucket[..], &["--s3-endpoint", &https, "--s3-endpoint-ca", &ca]].concat();
    let flags = [
        ["--snapshot-schedule", "@every 1s"],
        ["--s3-retention", "2"],
        ["--s3-credentials-file", &credentials],
        ["--snapshot-age-recipient", &recipient],
    ];
    host.set_env("NO_PROXY", "127.0.0.1");
    host.set_env("AWS_PROFILE", "default");
    host.spawn_with(&[&over_https[..], flags.as_flattened()].concat());
    host.wait_ready();
    create_secret(&host, "kept");
    wait_status(&host, "the failed upload is reported", |it| {
        it["wrong"].as_str().is_some_and(|it| it.contains("failed to upload s3://backups/edge/"))
    });
    assert_eq!(metric(&host, LAST_SUCCESS), None, "a failed upload must not count as a success");
    server.start();
    wait_for_snapshots(&host, 3);

    // From here on, only the bucket and the key are used.
    let mut new_host = TestCluster::new_stopped(NodeRuntime::None);
    let data_dir = text(&new_host.data_dir());
    let kactor = |args: &[&[&str]]| {
        let mut command = new_host.command(&args.concat());
        command.env("AWS_ACCESS_KEY_ID", ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        process::run(command.env("NO_PROXY", "127.0.0.1").env_remove("AWS_SESSION_TOKEN"), "")
    };
    let list = ["snapshot", "list", "-o", "json", "--data-dir", &data_dir];
    wait_until("retention leaves two objects", || match locations(kactor(&[&list, &over_https])) {
        objects if objects.len() == 2 => Ok(()),
        objects => Err(format!("{objects:?}")),
    });
    host.kill();
    let over_http = [&bucket[..], &["--s3-endpoint", &http, "--s3-insecure"]].concat();
    // The server may still be completing a request of the killed host, but that cannot delete the newest object.
    let object = locations(kactor(&[&list, &over_http])).pop().unwrap();
    let name = object.strip_prefix("s3://backups/edge/a b+é/").unwrap();

    assert_fails(&kactor(&[&list, &over_http, &["--s3-secret-key", "wrong"]]), "403 Forbidden");
    assert_fails(&kactor(&[&list, &bucket, &["--s3-endpoint", &https]]), "certificate");
    stdout_of(kactor(&[&list, &bucket, &["--s3-endpoint", &https, "--s3-skip-ssl-verify"]]));
    let restore = ["snapshot", "restore", "--yes", "--data-dir", &data_dir];
    for (args, expected) in [
        (&[name][..], "pass the private key with --age-identity"),
        (&[name, "--age-identity", &other_key], "not encrypted to any key"),
        (&["missing.snapshot"], "NoSuchKey"),
    ] {
        assert_fails(&kactor(&[&restore, &over_https, args]), expected);
        assert!(!Path::new(&data_dir).exists(), "{args:?} changed the data directory");
    }

    // age decrypts what kactor encrypted, and kactor decrypts what age encrypted.
    let bytes = server.curl("GET", &format!("/edge/a%20b%2B%C3%A9/{name}")).unwrap();
    assert!(bytes.len() > 64 << 10, "the file must span several chunks: {}", bytes.len());
    std::fs::write(&downloaded, bytes).unwrap();
    run("age", &["--decrypt", "-i", &key, "-o", &plain, &downloaded]);
    run("age", &["--encrypt", "-i", &other_key, "-i", &key, "-o", &by_age, &plain]);
    let inspected = stdout_of(kactor(&[&["snapshot", "inspect", &by_age, "--age-identity", &key]]));
    assert!(inspected.contains(&run("sha256sum", &[&plain])[..64]), "{inspected}");

    stdout_of(kactor(&[&restore, &over_https, &[&object, "--age-identity", &key]]));
    new_host.restart();
    assert_secret(&new_host, "kept");
}
