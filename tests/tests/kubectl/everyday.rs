//! Other everyday commands: edit, replace, wait, taint, run, expose, set, undo, explain, describe and whoami.

use std::cell::Cell;

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::{kubectl_binaries, with_each_kubectl};
use kactor_tests::harness::{is_full_run, wait_until};
use kactor_tests::{harness::Kubectl, harness::NodeRuntime, harness::TestCluster};

use crate::kubectl::discovery::assert_matches_kubernetes;
use crate::kubectl::reading::{WEB, pod, wait_running};

const ROLLOUT_STATUS: [&str; 4] = ["rollout", "status", "deployment/web", "--timeout=100s"];

#[test]
fn every_kind_can_be_explained_listed_and_described() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    // Each `explain` parses a whole OpenAPI document, so the kinds are split among the kubectl versions unless this is
    // a full run.
    let n_shards = if is_full_run() { 1 } else { kubectl_binaries().len() };
    let next_shard = Cell::new(0);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        kubectl.ok(&ROLLOUT_STATUS);
        kubectl.ok(&["create", "pdb", "web", "--min-available=1", "--selector=app=web"]);
        assert_matches_kubernetes(kubectl);
        let get_components = ["get", "componentstatuses"];
        kubectl.wait_for(&get_components, |it| it.matches(" Healthy ").count() == 3);
        let warning = "v1 ComponentStatus is deprecated in v1.19+\n";
        assert!(kubectl.run(&get_components).stderr.contains(warning));
        let resources = kubectl.ok(&["api-resources", "--no-headers"]);
        let mut n_kinds = 0;
        let shard = next_shard.replace(next_shard.get() + 1) % n_shards;
        let mut lines: Vec<&str> = resources.lines().collect();
        lines.sort_unstable();
        for line in lines.into_iter().skip(shard).step_by(n_shards) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [.., version, _, kind] = words.as_slice() else { panic!("{resources}") };
            let explain = ["explain", words[0], "--api-version", version, "--recursive"];
            let explained = kubectl.ok(&explain);
            for part in
                [&format!("KIND:       {kind}"), "DESCRIPTION:", "resourceVersion\t<string>"]
            {
                assert!(explained.contains(part), "{kind}: {part:?} not in {explained}");
            }
            n_kinds += 1;
        }
        assert!(n_kinds > 20, "{resources}");
        let listable = kubectl.ok(&["api-resources", "--verbs=list,get", "-o", "name"]);
        let mut names: Vec<&str> = listable.lines().collect();
        // Starting kubectl costs more than most of these requests, so each call takes several kinds.
        for chunk in names.chunks(8) {
            kubectl.ok(&["get", &chunk.join(","), "-A", "-o", "wide"]);
        }
        names.retain(|it| !it.starts_with("ipaddresses."));
        for chunk in names.chunks(8) {
            kubectl.ok(&["describe", &chunk.join(","), "-A"]);
        }
        // The oldest kubectl requests an alpha version of IPAddresses that Kubernetes does not serve either.
        let described = kubectl.run(&["describe", "ipaddresses.networking.k8s.io", "-A"]);
        let is_alpha = described.stderr.contains("could not find the requested resource");
        assert!(described.is_ok() || is_alpha, "{described:?}");
        kubectl.ok(&["delete", "pdb,service,deployment", "web"]);
        // The next kubectl's `describe` fails if an object disappears after it was listed.
        let dependents = ["get", "replicasets,pods,endpoints,endpointslices", "-o", "name"];
        kubectl.wait_for(&dependents, str::is_empty);
    });
}

#[test]
fn object_is_edited_and_replaced_in_place_or_by_force() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        let edit = ["edit", "deployment/web"];
        let edited = kubectl.ok_with_env(("KUBE_EDITOR", "sed -i s/demo:1/demo:2/"), &edit);
        assert_eq!(edited.trim(), "deployment.apps/web edited");
        let image = |kubectl: &Kubectl| {
            kubectl.field("deployment/web", ".spec.template.spec.containers[0].image")
        };
        assert_eq!(image(kubectl), "demo:2");
        let uid = kubectl.field("deployment/web", ".metadata.uid");
        let mut deployment = kubectl.json(&["get", "deployment", "web"]);
        // The controller also writes to the object concurrently.
        deployment["metadata"].as_object_mut().unwrap().remove("resourceVersion");
        let deployment = deployment.to_string();
        let replace = ["replace", "-f", "-"];
        let newer = deployment.replace("demo:2", "demo:3");
        // kubectl fills in the current resourceVersion, so a status write between its two requests is a conflict.
        let replaced = wait_until("the replacement does not conflict", || {
            let result = kubectl.run_with_stdin(&replace, &newer);
            if result.stderr.contains("(Conflict)") { Err(result.stderr) } else { Ok(result) }
        });
        assert!(replaced.is_ok(), "{replaced:?}");
        assert_eq!(replaced.stdout.trim(), "deployment.apps/web replaced");
        assert_eq!(
            (image(kubectl), kubectl.field("deployment/web", ".metadata.uid")),
            ("demo:3".into(), uid.clone())
        );
        let manifest = kubectl.write_file("web.yaml", WEB);
        let forced = kubectl.ok(&["replace", "--force", "-f", &manifest]);
        assert!(forced.contains("deployment.apps/web replaced"), "{forced}");
        assert_ne!(
            kubectl.field("deployment/web", ".metadata.uid"),
            uid,
            "the object was recreated"
        );
        let diff = kubectl.run_with_stdin(
            &["diff", "--server-side", "--force-conflicts", "-f", "-"],
            &WEB.replace("demo:1", "demo:4"),
        );
        assert!(diff.code == 1 && diff.stdout.contains("+      - image: demo:4"), "{diff:?}");
        assert_eq!(image(kubectl), "demo:1", "a diff changes nothing");
    });
}

#[test]
fn pod_is_run_exposed_waited_for_and_deleted() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        assert_eq!(
            kubectl.ok(&["run", "q", "--image=demo:1", "--dry-run=server", "-o", "name"]).trim(),
            "pod/q"
        );
        let run = ["run", "p", "--image=demo:1", "--restart=Never", "--port=80", "--labels=a=b"];
        assert_eq!(kubectl.ok(&run).trim(), "pod/p created");
        wait_running(kubectl, "p");
        let phase = "--for=jsonpath={.status.phase}=Running";
        assert_eq!(
            kubectl.ok(&["wait", phase, "pod/p", "--timeout=100s"]).trim(),
            "pod/p condition met"
        );
        assert_eq!(kubectl.ok(&["expose", "pod", "p", "--name=s"]).trim(), "service/s exposed");
        assert_eq!(kubectl.field("service/s", ".spec.selector"), r#"{"a":"b"}"#);
        let timeout_error =
            kubectl.fails(&["wait", "--for=condition=Nonsense", "pod/p", "--timeout=1s"]);
        assert!(
            timeout_error.contains("timed out waiting for the condition on pods/p"),
            "{timeout_error}"
        );
        kubectl.ok(&["delete", "pod", "p", "--wait=false"]);
        kubectl.ok(&["wait", "--for=delete", "pod/p", "--timeout=100s"]);
        assert_eq!(
            kubectl.fails(&["delete", "pod", "p"]).trim(),
            "Error from server (NotFound): pods \"p\" not found"
        );
        kubectl.ok(&["delete", "pod", "p", "--ignore-not-found"]);
    });
}

#[test]
fn deployment_deletion_honors_orphan_and_foreground() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        kubectl.ok(&ROLLOUT_STATUS);
        kubectl.ok(&["delete", "deployment", "web", "--cascade=orphan"]);
        let owner_references = [
            "get",
            "replicasets",
            "-l",
            "app=web",
            "-o",
            "jsonpath={.items[*].metadata.ownerReferences}",
        ];
        kubectl.wait_for(&owner_references, str::is_empty);
        assert_eq!(kubectl.ok(&["get", "rs", "-l", "app=web", "-o", "name"]).lines().count(), 1);
        kubectl.apply(WEB);
        kubectl.wait_for(&owner_references, |it| it.contains("Deployment"));
        kubectl.ok(&ROLLOUT_STATUS);
        kubectl.ok(&["delete", "deployment", "web", "--cascade=foreground"]);
        let remaining = kubectl.ok(&["get", "replicasets,pods", "-l", "app=web", "-o", "name"]);
        assert_eq!(remaining, "", "foreground deletion removes dependents first");
    });
}

#[test]
fn set_changes_the_template_and_undo_goes_back_to_any_revision() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        kubectl.ok(&ROLLOUT_STATUS);
        let container = ".spec.template.spec.containers[0]";
        kubectl.ok(&["set", "env", "deployment/web", "A=b"]);
        kubectl.ok(&["set", "resources", "deployment/web", "--limits=cpu=100m"]);
        kubectl.ok(&ROLLOUT_STATUS);
        assert_eq!(
            kubectl.field("deployment/web", &format!("{container}.env")),
            r#"[{"name":"A","value":"b"}]"#
        );
        assert_eq!(
            kubectl.field("deployment/web", &format!("{container}.resources.limits.cpu")),
            "100m"
        );
        kubectl.ok(&["rollout", "undo", "deployment/web", "--to-revision=1"]);
        kubectl.ok(&ROLLOUT_STATUS);
        assert_eq!(kubectl.field("deployment/web", &format!("{container}.env")), "");
        let unknown_revision_error =
            kubectl.fails(&["rollout", "undo", "deployment/web", "--to-revision=99"]);
        assert!(
            unknown_revision_error.contains("unable to find specified revision 99"),
            "{unknown_revision_error}"
        );
        let precondition_error =
            kubectl.fails(&["scale", "deployment", "web", "--replicas=3", "--current-replicas=7"]);
        assert!(
            precondition_error.contains("xpected replicas to be 7, was 2"),
            "{precondition_error}"
        );
        let paused = kubectl.ok(&["rollout", "pause", "deployment/web"]);
        assert_eq!(paused.trim(), "deployment.apps/web paused");
        let already_paused_error = kubectl.fails(&["rollout", "pause", "deployment/web"]);
        assert!(already_paused_error.contains("is already paused"), "{already_paused_error}");
        let undo = kubectl.fails(&["rollout", "undo", "deployment/web"]);
        assert!(undo.contains("cannot rollback a paused deployment"), "{undo}");
    });
}

#[test]
fn taint_blocks_scheduling_until_removed() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        // Wait until the node has registered and its not-ready taint is gone. `kubectl taint` overwrites the whole
        // taint list, so it would race with the node lifecycle controller.
        kubectl.wait_for(&["get", "node", NODE, "-o", "jsonpath={.spec.taints}"], |it| {
            !it.contains("not-ready")
        });
        let taint = ["taint", "nodes", NODE, "only=others:NoSchedule"];
        assert_eq!(kubectl.ok(&taint).trim(), format!("node/{NODE} tainted"));
        assert!(kubectl.fails(&taint).contains("taint(s) with same effect(s)"));
        kubectl.apply(&pod("pending"));
        let message = "jsonpath={.status.conditions[?(@.type==\"PodScheduled\")].message}";
        kubectl.wait_for(&["get", "pod", "pending", "-o", message], |it| {
            it.contains("0/1 nodes are available") && it.contains("untolerated taint")
        });
        assert_eq!(
            kubectl.ok(&["taint", "nodes", NODE, "only-"]).trim(),
            format!("node/{NODE} untainted")
        );
        wait_running(kubectl, "pending");
        kubectl.wait_for(&["describe", "pod", "pending"], |it| it.contains("FailedScheduling"));
    });
}

/// Returns the output of `auth whoami`. The oldest kubectl requests beta APIs that Kubernetes does not serve
/// either, so for it this returns the raw SelfSubjectReview.
fn who_am_i(kubectl: &Kubectl) -> String {
    let result = kubectl.run(&["auth", "whoami"]);
    if result.is_ok() {
        return result.stdout;
    }
    assert!(result.stderr.contains("selfsubjectreviews API is not enabled"), "{result:?}");
    let review = r#"{"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}"#;
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    kubectl.ok_with_stdin(&["create", "--raw", path, "-f", "-"], review)
}

#[test]
fn whoami_can_i_and_cluster_info_commands_work() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    with_each_kubectl(&cluster, |kubectl| {
        let identity = who_am_i(kubectl);
        assert!(
            identity.contains("kubernetes-admin") && identity.contains("system:masters"),
            "{identity}"
        );
        let admin_rules = kubectl.ok(&["auth", "can-i", "--list"]);
        assert!(
            admin_rules.lines().any(|it| it.starts_with("*.*") && it.contains("[*]")),
            "{admin_rules}"
        );
        let token = kubectl.ok(&["create", "token", "default", "--duration=1h"]);
        let account = kubectl.with_token("account", token.trim());
        let identity = who_am_i(&account);
        assert!(
            identity.contains(&format!("system:serviceaccount:{}:default", kubectl.namespace)),
            "{identity}"
        );
        let account_rules = account.ok(&["auth", "can-i", "--list"]);
        assert!(
            !account_rules.contains("*.*") && account_rules.contains("selfsubjectaccessreviews"),
            "{account_rules}"
        );
        let too_short_error = kubectl.fails(&["create", "token", "default", "--duration=1m"]);
        assert!(
            too_short_error.contains("may not specify a duration less than 10 minutes"),
            "{too_short_error}"
        );
        let version = kubectl.ok(&["version"]);
        assert!(
            version.contains("Server Version:")
                && version.contains(kactor_model::version::GIT_VERSION),
            "{version}"
        );
        assert!(kubectl.ok(&["cluster-info"]).contains("control plane"));
        let versions = kubectl.ok(&["api-versions"]);
        assert!(
            ["v1", "apps/v1", "policy/v1"]
                .iter()
                .all(|it| versions.lines().any(|line| line == *it)),
            "{versions}"
        );
        assert!(kubectl.ok(&["config", "view"]).contains("DATA+OMITTED"));
        let metrics = kubectl.ok(&["get", "--raw", "/metrics"]);
        assert!(metrics.contains("apiserver_request_total{"), "{metrics}");
    });
}

#[test]
fn invalid_patch_error_names_the_field() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(WEB);
        let patch = ["patch", "deployment", "web", "-p", r#"{"spec":{"replicas":"many"}}"#];
        let error = kubectl.fails(&patch);
        assert!(error.contains("The request is invalid: patch: Invalid value"), "{error}");
        assert!(error.contains("spec.replicas"), "{error}");
        let missing = r#"[{"op":"remove","path":"/spec/nothing"}]"#;
        let error = kubectl.fails(&["patch", "deployment", "web", "--type=json", "-p", missing]);
        assert!(error.contains("the server rejected our request"), "{error}");
        assert_eq!(kubectl.field("deployment/web", ".spec.replicas"), "2");
    });
}
