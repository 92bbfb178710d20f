//! Snapshots on request, with the cluster's settings and with a directory whose disk is missing.

use std::fs;

use kactor_tests::harness::{NodeRuntime, TestCluster};
use serde_json::Value;

use super::s3_faults::start_bucket;
use super::{assert_fails, stdout_of, wait_status};
use crate::control_hosts::create_join_args;

const RECIPIENT: &str =
    "--snapshot-age-recipient=age1x7v8gvxy50wg3s4qh7hpsq0f9t43ck69edhvmyhh0gw0ycr26uzqss92n0";
/// Keeps scheduled snapshots out of the way.
const SCHEDULE: &str = "--snapshot-schedule=@every 100h";

fn new_host(name: &str) -> TestCluster {
    let mut host = TestCluster::new_stopped(NodeRuntime::None).with_node_name(name);
    host.set_env("NO_PROXY", "127.0.0.1");
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SHARED_CREDENTIALS_FILE", "AWS_PROFILE"] {
        host.set_env(name, "");
    }
    host
}

fn restart(host: &mut TestCluster, flags: &[&[&str]]) {
    host.kill_if_started();
    host.spawn_with(&flags.concat());
    host.wait_ready();
}

#[track_caller]
fn save(host: &TestCluster) -> Value {
    serde_json::from_str(&stdout_of(host.kactor(&["snapshot", "save", "-o", "json"]))).unwrap()
}

#[track_caller]
fn wait_problem(host: &TestCluster, text: &str) {
    wait_status(host, text, |it| it["problems"].to_string().contains(text));
}

#[test]
fn hosts_share_bucket_and_encryption_but_no_keys_and_a_trial_restore_uploads_nothing() {
    let (endpoint, bucket) = start_bucket();
    let s3 = ["--s3", "--s3-insecure", "--s3-bucket=b", &endpoint, SCHEDULE];
    let keys = ["--s3-access-key=k", "--s3-secret-key=hunter2"];
    let [mut a, mut b, mut trial] = ["host-a", "host-b", "trial"].map(new_host);
    restart(&mut a, &[&s3, &keys, &[RECIPIENT]]);
    assert_ne!(save(&a)["object"], save(&a)["object"], "each request gets a new snapshot");

    let join_args = create_join_args(&a, &[]);
    restart(&mut b, &[&Vec::from_iter(join_args.iter().map(String::as_str))]);
    wait_problem(&b, "no credentials for the cluster's bucket s3://b/");
    assert!(stdout_of(b.kactor(&["config"])).contains("@every 100h"));
    restart(&mut b, &[&keys]);
    assert!(save(&b)["object"].as_str().unwrap().starts_with("s3://b/kactor-host-b-"));

    let file = trial.dir().join("snapshot").display().to_string();
    stdout_of(a.kactor(&["snapshot", "save", &file]));
    assert!(!String::from_utf8_lossy(&fs::read(&file).unwrap()).contains("hunter2"));
    drop((a, b));
    stdout_of(trial.kactor(&["snapshot", "restore", &file, "--yes"]));
    restart(&mut trial, &[&keys]);
    wait_problem(&trial, "are paused");
    assert_fails(&trial.kactor(&["snapshot", "save"]), "nothing is written to s3://b/");
    assert_eq!(bucket.lock().objects.len(), 3);

    restart(&mut trial, &[&s3, &keys]);
    assert!(save(&trial)["object"].is_string());
    assert!(bucket.lock().objects.values().all(|it| it.starts_with(b"age-encryption.org/")));
    restart(&mut trial, &[&s3, &keys, &["--snapshot-age-recipient=none"]]);
    assert_eq!(save(&trial)["encrypted"], false);
    restart(&mut trial, &[&s3, &keys, &[RECIPIENT]]);
    wait_problem(&trial, "still holds unencrypted snapshots");
}

#[test]
fn nothing_is_written_in_place_of_a_missing_snapshot_disk() {
    let mut host = new_host("host-a");
    let (disk, away) = (host.dir().join("disk"), host.dir().join("away"));
    let dir = format!("--snapshot-dir={}/snapshots", disk.display());
    restart(&mut host, &[&[&dir, SCHEDULE]]);
    let first = save(&host);
    host.kill();
    fs::rename(&disk, &away).unwrap();

    restart(&mut host, &[&[&dir, SCHEDULE]]);
    wait_problem(&host, "the earlier snapshots in");
    assert_fails(&host.kactor(&["snapshot", "save"]), "mount their disk");
    assert!(!disk.exists());

    fs::rename(&away, &disk).unwrap();
    assert_ne!(save(&host)["file"], first["file"]);
    assert!(fs::exists(first["file"].as_str().unwrap()).unwrap());
    wait_status(&host, "the problem is gone", |it| {
        !it["problems"].to_string().contains("Snapshot")
    });
}
