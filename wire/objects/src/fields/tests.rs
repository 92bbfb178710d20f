//! Tests for field selectors.

use super::*;
use crate::registry::registry;
use kactor_json::json;

fn pods() -> &'static Kind {
    registry().by_resource("", "v1", "pods").expect("pods")
}

fn parse_error(kind: &Kind, text: &str) -> String {
    FieldSelector::parse(kind, text).expect_err(text).message
}

#[test]
fn pods_are_selected_by_node_phase_and_flags() {
    let pod = json!({
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"nodeName": "n1", "restartPolicy": "Always"},
        "status": {"phase": "Running"},
    });
    for (text, expected) in [
        ("", true),
        ("spec.nodeName=n1", true),
        ("spec.nodeName==n1,status.phase!=Failed", true),
        ("spec.nodeName=", false),
        ("spec.hostNetwork=false", true),
        ("spec.hostNetwork=true", false),
        ("metadata.name=web,metadata.namespace=default", true),
        ("metadata.namespace!=default", false),
        ("status.podIP=", true),
        ("status.nominatedNodeName!=x", true),
    ] {
        let selector = FieldSelector::parse(pods(), text).expect(text);
        assert_eq!(selector.matches(&pod), expected, "{text}");
    }
}

#[test]
fn accepts_same_labels_as_kubernetes() {
    for (resource, label, is_accepted) in [
        ("pods", "spec.host", true),
        ("services", "spec.host", false),
        ("nodes", "metadata.namespace", false),
        ("namespaces", "metadata.namespace", false),
        ("persistentvolumes", "metadata.namespace", true),
    ] {
        let kind = registry().by_resource("", "v1", resource).expect(resource);
        let parsed = FieldSelector::parse(kind, &format!("{label}=x"));
        assert_eq!(parsed.is_ok(), is_accepted, "{resource} {label}");
    }
}

#[test]
fn rejects_unknown_fields_and_malformed_terms() {
    assert_eq!(parse_error(pods(), "spec.x=y"), "field label not supported: spec.x");
    assert_eq!(
        parse_error(pods(), "spec.nodeName"),
        "invalid selector: 'spec.nodeName'; can't understand 'spec.nodeName'"
    );
    assert!(parse_error(pods(), "spec.nodeName=a=b").contains("invalid escape"));
    let leases = registry().by_group_resource("coordination.k8s.io", "leases").expect("leases");
    assert_eq!(
        parse_error(leases, "spec.x=y"),
        "\"spec.x\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
    );
}

#[test]
fn escaped_commas_belong_to_the_value() {
    let selector = FieldSelector::parse(pods(), r"status.phase=a\,b\=c\\").expect("escaped");
    assert_eq!(selector.required_value("status.phase"), Some(r"a,b=c\"));
}

#[test]
fn every_selectable_field_of_every_kind_parses() {
    for kind in registry().iter() {
        for field in kind.selectable_fields {
            let text = format!("{}=x", field.label);
            FieldSelector::parse(kind, &text).expect(&text);
        }
    }
}

#[test]
fn event_source_falls_back_to_reporting_component() {
    let kind = registry().by_resource("", "v1", "events").expect("events");
    let selector = FieldSelector::parse(kind, "source=agent").expect("valid");
    assert!(selector.matches(&json!({"source": {"component": "agent"}})));
    assert!(selector.matches(&json!({"source": {}, "reportingComponent": "agent"})));
    assert!(
        !selector.matches(&json!({"source": {"component": "x"}, "reportingComponent": "agent"}))
    );
}

proptest::proptest! {
    #[test]
    fn parsing_never_panics(text in "(metadata[.]name|spec[.]nodeName|=|!|,|\\\\|\\PC){0,12}") {
        crate::fuzz::field_selector(&text);
    }
}
