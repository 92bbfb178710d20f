//! Compares API discovery with that of Kubernetes.

use std::collections::BTreeSet;

use kactor_tests::harness::Kubectl;
use kactor_tests::tidy::root;

/// Asserts that every stable kind is listed exactly as in Kubernetes.
#[track_caller]
pub fn assert_matches_kubernetes(kubectl: &Kubectl) {
    let table = std::fs::read_to_string(root().join("tests/data/api-resources.txt")).unwrap();
    let expected: BTreeSet<String> = table.lines().skip(1).map(str::to_owned).collect();
    let listed = kubectl.ok(&["api-resources", "--no-headers", "-o", "wide"]);
    let listed: BTreeSet<String> = listed
        .lines()
        .map(|it| it.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|it| !it.contains(" metrics.k8s.io/")) // In Kubernetes, an add-on provides this group.
        .collect();
    let differences: Vec<&String> = listed.symmetric_difference(&expected).collect();
    assert!(
        differences.is_empty(),
        "the listed and the expected resources differ: {differences:#?}"
    );
}
