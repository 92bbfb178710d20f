//! Custom resources: CRDs, defaulting, validation, scaling, listing, and deletion with their CRD.

use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::tidy::root;
use kactor_tests::{harness::Kubectl, harness::NodeRuntime, harness::TestCluster};

/// A CRD with two versions.
const SHIRTS: &str = "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: shirts.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: shirts, singular: shirt, kind: Shirt}
  versions:
  - name: v1beta1
    served: true
    storage: false
    deprecated: true
    schema: &schema
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              color: {type: string}
              size: {type: integer, default: 38}
            x-kubernetes-validations:
            - {rule: 'self.size % 2 == 0', message: size must be even}
  - name: v1
    served: true
    storage: true
    schema: *schema
";

const SHIRT: &str = "\
apiVersion: example.com/v1beta1
kind: Shirt
metadata: {name: a}
spec: {color: red}
";

/// A custom resource of the CRD from the test chart.
const DATABASE: &str = "\
apiVersion: shop.example.com/v1
kind: Database
metadata: {name: main}
spec:
  engine: {postgres: {version: '17'}}
  storage: {size: 1Gi}
  users: [{name: bill}]
";

#[track_caller]
fn wait_established(kubectl: &Kubectl, crd: &str) {
    let crd = format!("crd/{crd}");
    kubectl.ok(&["wait", "--for=condition=Established", &crd, "--timeout=100s"]);
}

#[test]
fn custom_resources_follow_their_crd_and_are_deleted_with_it() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    check_two_versions(&kubectl);
    check_nested_schema(&kubectl);
}

fn check_two_versions(kubectl: &Kubectl) {
    kubectl.apply(SHIRTS);
    wait_established(kubectl, "shirts.example.com");
    let applied = kubectl.run_with_stdin(&["apply", "-f", "-"], SHIRT);
    let warning = "Warning: example.com/v1beta1 Shirt is deprecated; use example.com/v1 Shirt";
    assert!(applied.is_ok() && applied.stderr.contains(warning), "{applied:?}");
    let shirt = kubectl.json(&["get", "shirt", "a"]);
    assert_eq!(shirt["apiVersion"], "example.com/v1");
    assert_eq!(shirt["spec"], serde_json::json!({"color": "red", "size": 38}));

    let odd = ["patch", "shirt", "a", "--type=merge", "-p", r#"{"spec":{"size":39}}"#];
    let error = kubectl.fails(&odd);
    assert!(error.contains("The Shirt \"a\" is invalid: spec: Invalid value: "), "{error}");
    assert!(error.trim().ends_with("size must be even"), "{error}");

    kubectl.ok(&["delete", "crd", "shirts.example.com", "--timeout=100s"]);
    kubectl.wait_for_failure(&["get", "--raw", "/apis/example.com/v1"], "(NotFound)");
    kubectl.apply(SHIRTS);
    wait_established(kubectl, "shirts.example.com");
    assert_eq!(
        kubectl.ok(&["get", "shirts", "-o", "name"]),
        "",
        "custom resources are deleted with their CRD"
    );
}

fn check_nested_schema(kubectl: &Kubectl) {
    let crd = root().join("tests/data/charts/shop/crds/databases.yaml");
    kubectl.ok(&["apply", "--server-side", "-f", crd.to_str().unwrap()]);
    wait_established(kubectl, "databases.shop.example.com");
    let misspelled = DATABASE.replace("size:", "sise:");
    let error = kubectl.fails_with_stdin(&["apply", "-f", "-"], &misspelled);
    assert!(error.contains("unknown field \"spec.storage.sise\""), "{error}");
    // Each field manager owns one list item.
    for (manager, user) in [("billing", "bill"), ("search", "sam")] {
        let apply = ["apply", "--server-side", "--field-manager", manager, "-f", "-"];
        kubectl.ok_with_stdin(&apply, &DATABASE.replace("bill", user));
    }
    let spec = |path: &str| kubectl.field("database/main", &format!(".spec{path}"));
    assert_eq!(spec(".users[*].name"), "bill sam");
    assert_eq!(spec(".users[*].privileges"), "read read");
    assert_eq!(spec(".backup"), r#"{"retention":"720h","schedule":"0 3 * * *"}"#);

    for (patch, expected) in [
        (r#"{"instances":12}"#, "spec.instances in body should be less than or equal to 9"),
        (
            r#"{"engine":{"mariadb":{"version":"11"}}}"#,
            "must validate one and only one schema (oneOf). Found 2 valid alternatives",
        ),
        (r#"{"storage":{"size":"1Mi"}}"#, "storage never shrinks"),
        (
            r#"{"users":[{"name":"eve","databases":["lost"]}]}"#,
            "spec.users: Forbidden: there are only these databases: app",
        ),
    ] {
        let patch = format!(r#"{{"spec":{patch}}}"#);
        let error = kubectl.fails(&["patch", "dbs", "main", "--type=merge", "-p", &patch]);
        assert!(error.contains(expected), "{expected:?} not in {error}");
    }

    let scaled = kubectl.ok(&["scale", "database", "main", "--replicas=3"]);
    assert_eq!(scaled.trim(), "database.shop.example.com/main scaled");
    let ready = r#"{"type":"Ready","status":"True","reason":"Up","message":"","lastTransitionTime":"2026-01-01T00:00:00Z"}"#;
    let status = format!(r#"{{"spec":{{"instances":9}},"status":{{"conditions":[{ready}]}}}}"#);
    let patch_status = ["patch", "database", "main", "--subresource=status", "--type=merge", "-p"];
    kubectl.ok(&[&patch_status[..], &[status.as_str()]].concat());
    let listed = kubectl.ok(&["get", "all"]);
    let mut rows = listed.lines().map(|it| it.split_whitespace().take(3).collect::<Vec<_>>());
    assert!(rows.any(|it| it == ["NAME", "INSTANCES", "READY"]), "{listed}");
    assert_eq!(rows.next().unwrap(), ["database.shop.example.com/main", "3", "True"]);
}
