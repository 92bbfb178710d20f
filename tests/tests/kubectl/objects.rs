//! Writing objects: client-side and server-side apply, patches, labels, conflicts, strict validation, finalizers and
//! owner references.

use kactor_tests::harness::kubectl::with_each_kubectl;
use kactor_tests::{harness::NodeRuntime, harness::TestCluster};

const CONFIGMAP: &str =
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata: {x: '1', k: '1'}\n";

#[test]
fn apply_creates_changes_and_prunes_fields_that_left_the_manifest() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        assert_eq!(kubectl.apply(CONFIGMAP).trim(), "configmap/c created");
        assert_eq!(kubectl.apply(CONFIGMAP).trim(), "configmap/c unchanged");
        let without_k = CONFIGMAP.replace(", k: '1'", "");
        assert!(kubectl.ok_with_stdin(&["diff", "-f", "-"], CONFIGMAP).is_empty());
        let diff = kubectl.run_with_stdin(&["diff", "-f", "-"], &without_k);
        assert_eq!(diff.code, 1, "{diff:?}");
        assert!(diff.stdout.lines().any(|it| it == "-  k: \"1\""), "{diff:?}");
        assert_eq!(kubectl.apply(&without_k).trim(), "configmap/c configured");
        assert_eq!(kubectl.field("configmap/c", ".data"), r#"{"x":"1"}"#);
    });
}

#[test]
fn server_side_apply_tracks_managers_and_reports_conflicts() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        let apply = ["apply", "--server-side", "--field-manager=first", "-f", "-"];
        assert_eq!(
            kubectl.ok_with_stdin(&apply, CONFIGMAP).trim(),
            "configmap/c serverside-applied"
        );
        let other = ["apply", "--server-side", "--field-manager=second", "-f", "-"];
        let conflicting = CONFIGMAP.replace("x: '1', k: '1'", "x: '2'");
        let error = kubectl.fails_with_stdin(&other, &conflicting);
        assert!(error.contains("conflict with \"first\": .data.x"), "{error}");
        assert_eq!(kubectl.field("configmap/c", ".data.x"), "1");
        let forced =
            ["apply", "--server-side", "--force-conflicts", "--field-manager=second", "-f", "-"];
        kubectl.ok_with_stdin(&forced, &conflicting);
        assert_eq!(kubectl.field("configmap/c", ".data"), r#"{"k":"1","x":"2"}"#);
        kubectl.ok_with_stdin(&apply, &CONFIGMAP.replace("x: '1', k: '1'", "z: '1'"));
        assert_eq!(kubectl.field("configmap/c", ".data"), r#"{"x":"2","z":"1"}"#);
    });
}

#[test]
fn label_annotate_and_all_patch_types_work() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(CONFIGMAP);
        kubectl.ok(&["label", "configmap", "c", "tier=front"]);
        assert_eq!(
            kubectl.ok(&["get", "cm", "-l", "tier=front", "-o", "name"]).trim(),
            "configmap/c"
        );
        let overwrite_error = kubectl.fails(&["label", "configmap", "c", "tier=back"]);
        assert!(overwrite_error.contains("already has a value (front)"), "{overwrite_error}");
        kubectl.ok(&["label", "configmap", "c", "tier-"]);
        assert!(kubectl.ok(&["get", "cm", "-l", "tier", "-o", "name"]).is_empty());
        kubectl.ok(&["annotate", "configmap", "c", "note=hello"]);
        assert_eq!(kubectl.field("configmap/c", ".metadata.annotations.note"), "hello");
        for (kind, patch, expected) in [
            ("merge", r#"{"data":{"x":"m","k":null}}"#, r#"{"x":"m"}"#),
            ("json", r#"[{"op":"add","path":"/data/j","value":"1"}]"#, r#"{"j":"1","x":"m"}"#),
            ("strategic", r#"{"data":{"j":null,"s":"1"}}"#, r#"{"s":"1","x":"m"}"#),
        ] {
            kubectl.ok(&["patch", "configmap", "c", "--type", kind, "-p", patch]);
            assert_eq!(kubectl.field("configmap/c", ".data"), expected, "{kind}");
        }
    });
}

#[test]
fn stale_resource_version_conflicts() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(CONFIGMAP);
        let mut stale = kubectl.json(&["get", "configmap", "c"]);
        kubectl.ok(&["patch", "configmap", "c", "-p", r#"{"data":{"x":"new"}}"#]);
        stale["data"]["x"] = "old".into();
        let error = kubectl.fails_with_stdin(&["replace", "-f", "-"], &stale.to_string());
        assert!(error.contains("(Conflict)"), "{error}");
        assert!(
            error.contains("the object has been modified; please apply your changes"),
            "{error}"
        );
        assert_eq!(kubectl.field("configmap/c", ".data.x"), "new");
    });
}

#[test]
fn unknown_fields_fail_strict_validation_or_warn() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        let with_unknown_field = CONFIGMAP.replace("\ndata:", "\nnonsense: 1\ndata:");
        let strict = kubectl
            .fails_with_stdin(&["apply", "--validate=strict", "-f", "-"], &with_unknown_field);
        assert!(strict.contains("strict decoding error: unknown field \"nonsense\""), "{strict}");
        assert!(kubectl.fails(&["get", "configmap", "c"]).contains("not found"));
        let warned =
            kubectl.run_with_stdin(&["apply", "--validate=warn", "-f", "-"], &with_unknown_field);
        assert!(
            warned.is_ok() && warned.stderr.contains("Warning: unknown field \"nonsense\""),
            "{warned:?}"
        );
    });
}

#[test]
fn finalizer_blocks_deletion() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.apply(&CONFIGMAP.replace("{name: c}", "{name: c, finalizers: [example.com/hold]}"));
        kubectl.ok(&["delete", "configmap", "c", "--wait=false"]);
        assert!(!kubectl.field("configmap/c", ".metadata.deletionTimestamp").is_empty());
        let added = kubectl.fails(&[
            "patch",
            "configmap",
            "c",
            "--type=merge",
            "-p",
            r#"{"metadata":{"finalizers":["example.com/hold","example.com/more"]}}"#,
        ]);
        assert!(added.contains("no new finalizers can be added"), "{added}");
        kubectl.ok(&[
            "patch",
            "configmap",
            "c",
            "--type=merge",
            "-p",
            r#"{"metadata":{"finalizers":null}}"#,
        ]);
        kubectl.wait_for_failure(&["get", "configmap", "c"], "configmaps \"c\" not found");
    });
}

#[test]
fn dependents_are_deleted_unless_orphaned() {
    let cluster = TestCluster::start(NodeRuntime::None);
    with_each_kubectl(&cluster, |kubectl| {
        for (flag, is_kept) in [("background", false), ("foreground", false), ("orphan", true)] {
            kubectl.ok(&["create", "configmap", "owner"]);
            let uid = kubectl.field("configmap/owner", ".metadata.uid");
            kubectl.apply(&format!(
                "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: owned\n  ownerReferences:\n  \
                 - {{apiVersion: v1, kind: ConfigMap, name: owner, uid: {uid}, blockOwnerDeletion: true}}\n"
            ));
            kubectl.ok(&["delete", "configmap", "owner", &format!("--cascade={flag}")]);
            if is_kept {
                let owner_references = kubectl.wait_for(
                    &["get", "configmap", "owned", "-o", "jsonpath={.metadata.ownerReferences}"],
                    str::is_empty,
                );
                assert_eq!(owner_references, "");
            } else {
                kubectl.wait_for_failure(&["get", "configmap", "owned"], "not found");
            }
        }
    });
}
