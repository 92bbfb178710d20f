//! Authorization: can-i, impersonation, service account tokens, RBAC's exact messages and Secret confidentiality.

use base64::Engine;
use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::NodeRuntime, harness::TestCluster};

#[test]
fn can_i_works_for_admin_and_impersonated_users() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        assert_eq!(kubectl.ok(&["auth", "can-i", "*", "*", "--all-namespaces"]).trim(), "yes");
        let account = format!("--as=system:serviceaccount:{}:default", kubectl.namespace);
        let denied = kubectl.run(&["auth", "can-i", "delete", "pods", &account]);
        assert_eq!((denied.code, denied.stdout.trim()), (1, "no"));
        let listed = kubectl.ok(&["auth", "can-i", "--list"]);
        assert!(listed.contains("*.*"), "{listed}");
    });
}

#[test]
fn service_account_is_forbidden_until_bound() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.ok(&["create", "serviceaccount", "robot"]);
        let token = kubectl.ok(&["create", "token", "robot"]);
        assert_eq!(token.trim().split('.').count(), 3, "{token}");
        let robot = kubectl.with_token("robot", token.trim());
        let namespace = &kubectl.namespace;
        let name = format!("system:serviceaccount:{namespace}:robot");
        let message = format!(
            "Error from server (Forbidden): pods is forbidden: User \"{name}\" cannot list resource \
             \"pods\" in API group \"\" in the namespace \"{namespace}\""
        );
        assert_eq!(robot.fails(&["get", "pods"]).trim(), message);
        kubectl.ok(&["create", "role", "reader", "--verb=get,list,watch", "--resource=pods"]);
        let account = format!("--serviceaccount={namespace}:robot");
        kubectl.ok(&["create", "rolebinding", "robot-reads", "--role=reader", &account]);
        robot.wait_for(&["get", "pods", "-o", "name"], str::is_empty);
        let error = robot.fails(&["create", "configmap", "c"]);
        assert!(error.contains("cannot create resource \"configmaps\""), "{error}");
        assert!(robot.fails(&["get", "pods", "-n", "kube-system"]).contains("is forbidden"));
        kubectl.ok(&["delete", "rolebinding", "robot-reads"]);
        robot.wait_for_failure(&["get", "pods"], &message);
    });
}

#[test]
fn token_of_deleted_service_account_is_invalid() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.ok(&["create", "serviceaccount", "robot"]);
        let token = kubectl.ok(&["create", "token", "robot"]);
        kubectl.ok(&["delete", "serviceaccount", "robot"]);
        let robot = kubectl.with_token("robot", token.trim());
        robot.wait_for_failure(&["get", "pods"], "You must be logged in to the server");
        let with_invalid_token = kubectl.with_token("nobody", "a.b.c");
        assert!(with_invalid_token.fails(&["get", "pods"]).contains("You must be logged in"));
    });
}

#[test]
fn prevents_privilege_escalation() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.ok(&[
            "create",
            "role",
            "granter",
            "--verb=create",
            "--resource=roles.rbac.authorization.k8s.io",
        ]);
        kubectl.ok(&["create", "rolebinding", "jo", "--role=granter", "--user=jo"]);
        let escalate = ["create", "role", "all", "--verb=*", "--resource=secrets", "--as=jo"];
        kubectl
            .wait_for_failure(&escalate, "attempting to grant RBAC permissions not currently held");
    });
}

/// A string that only occurs in the Secrets of the test below.
const SECRET_VALUE: &str = "xq7ZrPb2-hidden-Wk93vTbQ";

#[test]
fn secret_is_never_in_plaintext_on_disk_in_inspection_or_logs() {
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let literal = format!("--from-literal=password={SECRET_VALUE}");
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.ok(&["create", "secret", "generic", "s", &literal]);
        let decode = "go-template={{.data.password | base64decode}}";
        assert_eq!(kubectl.ok(&["get", "secret", "s", "-o", decode]), SECRET_VALUE);
        kubectl.ok(&["patch", "secret", "s", "-p", r#"{"metadata":{"labels":{"a":"b"}}}"#]);
        kubectl.ok(&["create", "configmap", "plain", "--from-literal=seen=in-clear-on-disk"]);
    });
    let output = inspection_output(&cluster);
    assert!(cluster.stop_with(nix::sys::signal::Signal::SIGTERM).success());
    let encodings =
        [SECRET_VALUE.to_owned(), base64::engine::general_purpose::STANDARD.encode(SECRET_VALUE)];
    for needle in &encodings {
        assert!(!output.contains(needle.as_str()), "inspection exposes {needle}:\n{output}");
        assert!(!cluster.output().contains(needle.as_str()), "the log exposes {needle}");
    }
    let mut plain_seen = false;
    visit_files(&cluster.data_dir(), &mut |path, bytes| {
        let contains = |needle: &str| bytes.windows(needle.len()).any(|it| it == needle.as_bytes());
        encodings
            .iter()
            .for_each(|needle| assert!(!contains(needle), "{} holds {needle}", path.display()));
        plain_seen |= contains("in-clear-on-disk");
    });
    assert!(plain_seen, "the disk search did not even find the plaintext ConfigMap");
}

/// Collects everything that actors recorded about the first namespace's Secret and about themselves.
fn inspection_output(cluster: &TestCluster) -> String {
    let mut output = String::new();
    for args in [["why", "secret/test-0/s"], ["trace", "secret/test-0/s"]] {
        for format in ["text", "json"] {
            let result = cluster.kactor(&[args[0], args[1], "-v", "-o", format]);
            assert!(
                result.stdout.contains("secrets by kubernetes-admin"),
                "{args:?} shows nothing: {result:?}"
            );
            output.push_str(&result.combined());
        }
    }
    let actors = cluster.kactor(&["actors"]);
    assert!(actors.is_ok() && actors.stdout.lines().count() > 1, "{actors:?}");
    for actor in actors.stdout.lines().skip(1).filter_map(|it| it.split_whitespace().next()) {
        let result = cluster.kactor(&["inspect", actor]);
        // A short-lived actor may have stopped since it was listed.
        let has_stopped =
            || !cluster.kactor(&["actors"]).stdout.split_whitespace().any(|it| it == actor);
        assert!(result.is_ok() || has_stopped(), "{actor}: {result:?}");
        output.push_str(&result.stdout);
    }
    output
}

fn visit_files(dir: &std::path::Path, visitor: &mut impl FnMut(&std::path::Path, &[u8])) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => visit_files(&path, visitor),
            false => {
                if let Ok(bytes) = std::fs::read(&path) {
                    visitor(&path, &bytes);
                }
            }
        }
    }
}
