//! Defaults, validation and tables agree with kube-apiserver.

use kactor_tests::harness::cluster::{NodeRuntime, TestCluster};
use kactor_tests::harness::kubectl::{self, Kubectl};
use serde_json::{Value, json};

const CREATE: &[&str] = &["create", "-f", "-"];

fn object(api_version: &str, kind: &str, spec: Value) -> String {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a"}, "spec": spec})
        .to_string()
}

/// Runs the test with the pod `a`, which is never scheduled, so only the test writes its status.
fn with_pod(test: impl Fn(&Kubectl)) {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = kubectl::newest_kubectl(&cluster) else { return };
    let containers = ["one", "two"].map(|name| json!({"name": name, "image": "FILLED_IN_LATER"}));
    let spec = json!({
        "schedulerName": "nobody", "restartPolicy": "Never", "containers": containers,
        "schedulingGroup": {"podGroupName": "g"},
    });
    kubectl.ok_with_stdin(CREATE, &object("v1", "Pod", spec));
    test(&kubectl);
}

fn patch_status(kubectl: &Kubectl, status: Value) -> String {
    let patch = json!({"status": status}).to_string();
    kubectl.run(&["patch", "pod/a", "--subresource=status", "--type=merge", "-p", &patch]).stderr
}

#[test]
fn pod_defaults_match_kubernetes() {
    with_pod(|kubectl| {
        assert_eq!(kubectl.field("pod/a", ".spec.containers[0].imagePullPolicy"), "IfNotPresent");
        assert_eq!(kubectl.field("pod/a", ".spec.schedulingGroup"), "");
    });
}

#[test]
fn validates_pod_status_and_shows_failure_in_table() {
    with_pod(|kubectl| {
        let error = patch_status(kubectl, json!({"qosClass": "Guaranteed"}));
        assert!(error.contains("field is immutable"), "{error}");
        let statuses = [("one", 0, "Completed"), ("two", 3, "Error")].map(|(name, code, reason)| {
            json!({"name": name, "state": {"terminated": {"exitCode": code, "reason": reason}}})
        });
        let status = json!({"phase": "Failed", "podIP": "10.0.0.1", "containerStatuses": statuses});
        assert_eq!(patch_status(kubectl, status), "");
        assert_eq!(kubectl.field("pod/a", ".status.podIPs[0].ip"), "10.0.0.1");
        let table = kubectl.ok(&["get", "pod/a"]);
        assert!(table.contains(" Error "), "{table}");
    });
}

#[test]
fn spec_and_name_validation_matches_kubernetes() {
    with_pod(|kubectl| {
        let event = json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": "system:Viewer.18f"},
            "involvedObject": {"kind": "Role", "name": "system:Viewer", "namespace": kubectl.field("pod/a", ".metadata.namespace")},
        });
        kubectl.ok_with_stdin(CREATE, &event.to_string());
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
        let autoscaler = json!({"scaleTargetRef": target, "maxReplicas": 2, "behavior": {"scaleUp": {"policies": []}}});
        let policy = json!({"ingress": [{"from": [{"ipBlock": {"cidr": "198.51.100.9/24"}}]}]});
        for (manifest, field) in [
            (object("autoscaling/v2", "HorizontalPodAutoscaler", autoscaler), "scaleUp.policies"),
            (object("networking.k8s.io/v1", "NetworkPolicy", policy), "ipBlock.cidr"),
        ] {
            let error = kubectl.fails_with_stdin(CREATE, &manifest);
            assert!(error.contains(field), "{error}");
        }
    });
}

fn with_cluster(test: impl Fn(&Kubectl, &str)) {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    let Some(kubectl) = kubectl::newest_kubectl(&cluster) else { return };
    test(&kubectl, &kubectl.field("serviceaccount/default", ".metadata.namespace"));
}

fn create_raw(kubectl: &Kubectl, path: &str, body: &Value) -> Value {
    let response = kubectl.ok_with_stdin(&["create", "--raw", path, "-f", "-"], &body.to_string());
    serde_json::from_str(&response).expect("the response is JSON")
}

#[test]
fn unset_times_of_an_event_are_null_in_gets_lists_and_watches() {
    with_cluster(|kubectl, namespace| {
        let event = json!({
            "apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "newer-form"},
            "eventTime": "2026-01-02T03:04:05.000000Z", "reportingController": "example.com/placer",
            "reportingInstance": "placer-1", "action": "Binding", "reason": "Placed", "type": "Normal",
            "regarding": {"apiVersion": "v1", "kind": "Pod", "name": "web", "namespace": namespace},
        });
        kubectl.ok_with_stdin(CREATE, &event.to_string());
        for (prefix, keys) in [
            ("api/v1", ["firstTimestamp", "lastTimestamp"]),
            ("apis/events.k8s.io/v1", ["deprecatedFirstTimestamp", "deprecatedLastTimestamp"]),
        ] {
            for suffix in ["/newer-form", "", "?watch=1&timeoutSeconds=1"] {
                let path = format!("/{prefix}/namespaces/{namespace}/events{suffix}");
                let text = kubectl.ok(&["get", "--raw", &path]);
                for key in keys {
                    assert!(text.contains(&format!("\"{key}\":null")), "{path}: {text}");
                }
            }
        }
    });
}

#[test]
fn response_to_a_create_has_the_default_status_of_the_crd() {
    with_cluster(|kubectl, namespace| {
        let phase = json!({"phase": {"type": "string"}});
        let status =
            json!({"type": "object", "default": {"phase": "Waiting"}, "properties": phase});
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "lamps.home.example.com"},
            "spec": {
                "group": "home.example.com", "scope": "Namespaced", "names": {"plural": "lamps", "kind": "Lamp"},
                "versions": [{
                    "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                    "schema": {"openAPIV3Schema": {"type": "object", "properties": {"status": status}}},
                }],
            },
        });
        kubectl.ok_with_stdin(CREATE, &crd.to_string());
        let lamps = format!("/apis/home.example.com/v1/namespaces/{namespace}/lamps");
        kubectl.wait_for(&["get", "--raw", &lamps], |it| it.contains("LampList"));
        let lamp =
            json!({"apiVersion": "home.example.com/v1", "kind": "Lamp", "metadata": {"name": "a"}});
        for query in ["?dryRun=All", ""] {
            let created = create_raw(kubectl, &format!("{lamps}{query}"), &lamp);
            assert_eq!(created["status"]["phase"], "Waiting", "{query}");
        }
    });
}

#[test]
fn dry_run_skips_the_checks_of_the_storage_layer() {
    with_cluster(|kubectl, namespace| {
        let path = format!("/api/v1/namespaces/{namespace}/configmaps");
        let copy = json!({"metadata": {"name": "copy", "resourceVersion": "7"}});
        let created = create_raw(kubectl, &format!("{path}?dryRun=All"), &copy);
        assert_eq!(created["metadata"]["resourceVersion"], "7");
        let error =
            kubectl.fails_with_stdin(&["create", "--raw", &path, "-f", "-"], &copy.to_string());
        assert!(error.contains("resourceVersion should not be set"), "{error}");
        assert!(kubectl.fails(&["get", "configmap/copy"]).contains("not found"));
    });
}

#[test]
fn update_with_a_uid_does_not_bring_back_a_deleted_object() {
    with_cluster(|kubectl, _| {
        let mut earlier = kubectl.json(&[
            "create",
            "rolebinding",
            "access",
            "--clusterrole=admin",
            "--user=someone",
        ]);
        kubectl.ok(&["delete", "rolebinding", "access"]);
        let error = kubectl.fails_with_stdin(&["replace", "-f", "-"], &earlier.to_string());
        assert!(error.contains("Precondition failed: UID in precondition"), "{error}");
        assert!(kubectl.fails(&["get", "rolebinding/access"]).contains("not found"));
        earlier["metadata"]["uid"] = "".into();
        kubectl.ok_with_stdin(&["replace", "-f", "-"], &earlier.to_string());
    });
}

#[test]
fn deployment_without_replicas_has_no_scaling_event() {
    with_cluster(|kubectl, _| {
        kubectl.ok(&["create", "deployment", "idle", "--image=idle:1", "--replicas=0"]);
        kubectl.wait_for(&["get", "replicasets"], |it| it.contains("idle-"));
        kubectl.ok(&["scale", "deployment", "idle", "--replicas=1"]);
        let events = kubectl.wait_for(&["get", "events"], |it| it.contains("from 0 to 1"));
        assert!(!events.contains("from 0 to 0"), "{events}");
    });
}

#[test]
fn name_of_a_disruption_budget_is_any_path_segment() {
    with_cluster(|kubectl, _| {
        let create =
            |name| kubectl.run(&["create", "pdb", name, "--selector=a=b", "--min-available=1"]);
        assert_eq!(create("My_budget").stderr, "");
        assert!(create("a%b").stderr.contains("may not contain '%'"));
    });
}

#[test]
fn error_for_a_deprecated_kind_has_the_warning() {
    with_cluster(|kubectl, _| {
        let error = kubectl.fails(&["get", "endpoints", "missing"]);
        assert!(error.contains("Endpoints is deprecated"), "{error}");
    });
}

#[test]
fn new_priority_level_has_metrics_and_its_flow_schema_a_condition() {
    with_cluster(|kubectl, _| {
        const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";
        let level = json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}});
        kubectl.ok_with_stdin(CREATE, &object(API_VERSION, "PriorityLevelConfiguration", level));
        let metrics = kubectl.ok(&["get", "--raw", "/metrics"]);
        assert!(metrics.contains(r#"nominal_limit_seats{priority_level="a"}"#));
        let schema = json!({"priorityLevelConfiguration": {"name": "a"}});
        kubectl.ok_with_stdin(CREATE, &object(API_VERSION, "FlowSchema", schema));
        let condition = kubectl.field("flowschema/a", ".status.conditions[0]['type','status']");
        assert_eq!(condition, "Dangling False");
    });
}

#[test]
fn cron_job_uses_the_time_zone_of_the_host_only_in_a_new_cluster() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster.set_env("TZ", "Asia/Tokyo");
    cluster.restart();
    let Some(kubectl) = kubectl::newest_kubectl(&cluster) else { return };
    let scheduled_time = |name: &str| {
        kubectl.ok(&["create", "cronjob", name, "--image=a", "--schedule=0 9 1 1 *"]);
        // The run of a past New Year's Day is then overdue, and starts at once.
        let status = r#"--patch={"status":{"lastScheduleTime":"2020-06-01T00:00:00Z"}}"#;
        kubectl.ok(&["patch", "cronjob", name, "--subresource=status", "--type=merge", status]);
        let path =
            r#"jsonpath={range .items[*]}{.metadata.name} {.metadata.annotations.*}{"\n"}{end}"#;
        let jobs = kubectl.wait_for(&["get", "jobs", "-o", path], |it| it.contains(name));
        jobs.lines().find(|it| it.starts_with(name)).unwrap().to_owned()
    };
    let time = scheduled_time("new");
    assert!(time.ends_with("-01-01T00:00:00Z"), "{time}");
    // A cluster of an earlier release differs only in this annotation.
    kubectl.ok(&["annotate", "namespace", "kube-system", "kactor.dev/cron-time-zone-"]);
    cluster.kill();
    cluster.restart();
    let time = scheduled_time("existing");
    assert!(time.ends_with("-01-01T09:00:00Z"), "{time}");
}
