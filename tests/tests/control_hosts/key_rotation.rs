//! `kactor rotate` on three control hosts: under load, with a host down, and with a host killed in each phase.
//!
//! Rotation needs feature level 3 (the version of the commands in the Raft log); `KACTOR_TEST_LEVEL_MAX` makes a host
//! act as an older kactor. In the output of `kactor status -o json`, the field `wrong` is the summary of the host's
//! problems.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster, wait_until};
use serde_json::{Value, json};

use super::{create_join_args, join, run_cluster_command, wait_for_voters};
use crate::backup::{
    SECRETS, assert_fails, assert_secret, create, create_secret, send, stdout_of, try_send,
    wait_status,
};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
/// More Secrets than one transaction of a rotation rewrites.
const N_SECRETS: usize = 70;

/// The Secrets and tokens that a rotation must not break.
pub struct RotationFixture {
    /// The revision of the last Secret that was created.
    revision: u64,
    /// A token that the initial key signed.
    old_token: String,
    /// The first token in the token Secret.
    old_secret_token: String,
}

impl RotationFixture {
    pub fn create(host: &TestCluster) -> Self {
        create(host, ACCOUNTS, &json!({"metadata": {"name": "robot"}}));
        let annotations = json!({"kubernetes.io/service-account.name": "robot"});
        let metadata = json!({"name": "robot", "annotations": annotations});
        let token_secret =
            json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"});
        create(host, SECRETS, &token_secret);
        let old_secret_token = secret_token(host);
        (0..N_SECRETS).for_each(|it| create_secret(host, &format!("s{it}")));
        let revision = secrets(host).iter().map(revision_of).max().unwrap();
        Self { revision, old_token: issue_token(host), old_secret_token }
    }

    pub fn old_token(&self) -> &str {
        &self.old_token
    }

    #[track_caller]
    pub fn assert_intact(&self, host: &TestCluster) {
        let is_intact = |it: &&Value| it["data"]["value"] == "dHVsaXA=";
        assert_eq!(secrets(host).iter().filter(is_intact).count(), N_SECRETS);
        for token in [&self.old_token, &self.old_secret_token, &secret_token(host)] {
            assert!(is_valid(host, token));
        }
    }

    #[track_caller]
    pub fn assert_rotated_and_revoked(&self, host: &TestCluster) {
        let is_rewritten = |it: &Value| revision_of(it) > self.revision;
        assert!(secrets(host).iter().all(is_rewritten));
        assert_secret(host, "s0");
        assert!(!is_valid(host, &self.old_token) && !is_valid(host, &self.old_secret_token));
        assert!(is_valid(host, &secret_token(host)) && is_valid(host, &issue_token(host)));
    }
}

/// Lists the Secrets. The read is linearizable, so the host is up to date afterwards.
fn secrets(host: &TestCluster) -> Vec<Value> {
    send(host, &RestRequest::get(SECRETS)).object()["items"].as_array().unwrap().clone()
}

fn revision_of(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

fn issue_token(host: &TestCluster) -> String {
    let request = RestRequest::post(&format!("{ACCOUNTS}/robot/token"), &json!({"spec": {}}));
    send(host, &request).object()["status"]["token"].as_str().unwrap().to_owned()
}

fn secret_token(host: &TestCluster) -> String {
    wait_until("the token Secret has a token", || {
        let secret = send(host, &RestRequest::get(&format!("{SECRETS}/robot"))).object();
        let token = secret["data"]["token"].as_str().ok_or_else(|| secret.to_string())?;
        Ok(String::from_utf8(STANDARD.decode(token).unwrap()).unwrap())
    })
}

fn is_valid(host: &TestCluster, token: &str) -> bool {
    let access = ClientAccess::with_token(&host.kubeconfig(), token).unwrap();
    wait_until("the token is accepted or rejected", || {
        let response = try_send(&access, &RestRequest::get("/api"))?;
        match response.code {
            200 | 401 => Ok(response.code == 200),
            _ => Err(response.text()),
        }
    })
}

/// Performs a single rotation step, as if `kactor rotate` were killed right after it.
fn run_step(host: &TestCluster, step: Value) {
    let request = RestRequest::post("/kactor/v1/cluster", &json!({"rotateKey": {"step": step}}));
    send(host, &request).object();
}

fn published_keys(host: &TestCluster) -> usize {
    let key_set = send(host, &RestRequest::get("/openid/v1/jwks")).object();
    key_set["keys"].as_array().unwrap().len()
}

pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs `work` while another thread updates and reads a Secret and uses a token on `host`.
fn under_load(host: &TestCluster, token: &str, work: impl FnOnce()) {
    let (should_stop, n_rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let path = format!("{SECRETS}/busy");
    create(host, SECRETS, &json!({"metadata": {"name": "busy"}}));
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&should_stop);
        scope.spawn(|| {
            while !should_stop.load(Ordering::SeqCst) {
                let value = STANDARD.encode(n_rounds.fetch_add(1, Ordering::SeqCst).to_string());
                let secret = json!({"metadata": {"name": "busy"}, "data": {"value": value}});
                send(host, &RestRequest::put(&path, &secret)).object();
                assert_eq!(send(host, &RestRequest::get(&path)).object()["data"]["value"], value);
                assert!(is_valid(host, token));
            }
        });
        wait_until("the load has started", || {
            (n_rounds.load(Ordering::SeqCst) > 0).then_some(()).ok_or_else(String::new)
        });
        work();
    });
}

#[test]
fn rotates_keys_under_load_and_resumes_after_kills() {
    let mut a = TestCluster::new_stopped(NodeRuntime::None);
    a.set_env("KACTOR_TEST_LEVEL_MAX", "2");
    a.restart();
    let join_args = create_join_args(&a, &[]);
    let (mut b, mut c) = (join("host-b", &join_args), join("host-c", &join_args));
    b.wait_ready();
    c.wait_ready();
    wait_for_voters(&a, 3);
    let fixture = RotationFixture::create(&a);
    assert_fails(&b.kactor(&["rotate", "secrets-key"]), "upgrade kactor on host-a first");
    a.kill();
    a.set_env("KACTOR_TEST_LEVEL_MAX", "3");
    a.restart();
    wait_status(&b, "the level is raised", |it| it["featureLevel"]["cluster"] == 3);

    // Each rotation is started on a host that is then killed, and another host completes it.
    run_step(&c, json!({"start": "secrets"}));
    c.kill();
    fixture.assert_intact(&a);
    wait_status(&a, "the unfinished rotation is reported", |it| {
        it["wrong"].as_str().is_some_and(|it| it.contains("`kactor rotate secrets-key` again"))
    });
    under_load(&b, &fixture.old_token, || {
        let output = stdout_of(a.kactor(&["rotate", "secrets-key"]));
        assert!(output.contains("resuming an unfinished rotation"), "{output}");
        run_step(&a, json!({"start": "token"}));
    });
    c.restart();
    a.kill();
    fixture.assert_intact(&c);
    assert_eq!(published_keys(&c), 2);
    let revoke = ["rotate", "token-key", "--revoke-old", "--force"];
    assert_fails(&c.kactor(&revoke), "is unfinished");
    run_step(&b, json!({"continue": "token"}));
    a.restart();
    b.kill();
    fixture.assert_intact(&a);
    under_load(&a, &fixture.old_token, || {
        stdout_of(c.kactor(&["rotate", "token-key"]));
        stdout_of(c.kactor(&["rotate", "secrets-key"]));
    });

    assert_fails(&c.kactor(&revoke[..3]), "pods may use tokens of the old key until");
    fixture.assert_intact(&c);
    run_cluster_command(&c, &revoke);
    b.restart();
    for host in [&a, &b, &c] {
        fixture.assert_rotated_and_revoked(host);
        assert_eq!(published_keys(host), 1);
    }

    // A snapshot carries the rotated keys to a new host.
    let file = a.dir().join("rotated.snapshot").to_str().unwrap().to_owned();
    run_cluster_command(&a, &["snapshot", "save", &file]);
    drop((b, c));
    a.kill();
    let mut restored = TestCluster::new_stopped(NodeRuntime::None);
    stdout_of(restored.kactor(&["snapshot", "restore", &file, "--yes"]));
    restored.restart();
    fixture.assert_rotated_and_revoked(&restored);
}
