//! Tests for CertificateSigningRequest, FlowSchema and PriorityLevelConfiguration.

use kactor_json::{Value, json};

use super::{cells, create_errors, kind, write_status};
use crate::writes;

const CSR: &str = "certificatesigningrequests";

#[test]
fn validates_csrs() {
    let mut out = create_errors(
        CSR,
        json!({"spec": {"request": "AQ==", "signerName": "x", "usages": ["any", "any"], "expirationSeconds": 1}}),
    );
    out += &create_errors(CSR, json!({"spec": {"signerName": "com/a"}}));
    expect_test::expect![[r#"
        spec.request: Invalid value: "AQ==": PEM block type must be CERTIFICATE REQUEST
        spec.usages[1]: Duplicate value: "any"
        spec.signerName: Invalid value: "x": must be a fully qualified domain and path of the form 'example.com/signer-name'
        spec.expirationSeconds: Invalid value: 1: may not specify a duration less than 600 seconds (10 minutes)
        spec.request: Invalid value: "": PEM block type must be CERTIFICATE REQUEST
        spec.usages: Required value
        spec.signerName: Invalid value: "com": should be a domain with at least two segments separated by dots
    "#]]
    .assert_eq(&out);
}

#[test]
fn requestor_comes_from_authentication() {
    let mut request =
        json!({"spec": {"username": "admin", "uid": "1", "groups": ["system:masters"]}});
    (kind(CSR).strategy.prepare_create)(&mut request);
    assert_eq!(request["spec"], json!({}));
    let user = json!({"username": "eve", "uid": "", "groups": ["system:authenticated"]});
    super::super::certificate_signing_request::set_requestor(&mut request, &user);
    assert_eq!(request["spec"], json!({"username": "eve", "groups": ["system:authenticated"]}));
}

#[test]
fn approval_and_signing_use_separate_subresources() {
    let pending = json!({
        "metadata": {"name": "a", "uid": "u"},
        "spec": {"signerName": "example.com/a", "username": "eve", "expirationSeconds": 3600},
    });
    let time = "2027-01-15T08:00:00Z";
    let condition = |condition_type: &str| json!({"type": condition_type, "status": "True", "lastUpdateTime": time});
    let approval = json!({"conditions": [condition("Approved")], "certificate": "AQ=="});
    let (approved, errors) = write_status(CSR, "approval", &pending, approval);
    assert_eq!(errors, "");
    let approved_condition = condition("Approved");
    assert_eq!(
        approved["status"],
        json!({"conditions": [approved_condition]}),
        "approving does not sign"
    );

    let mut edited = approved_condition.clone();
    edited["message"] = json!("edited by the signer");
    let signed = json!({"conditions": [edited], "certificate": "AQ=="});
    let (signed, errors) = write_status(CSR, "status", &approved, signed);
    assert_eq!(errors, "");
    assert_eq!(
        signed["status"]["conditions"],
        json!([approved_condition]),
        "signing does not change the approval"
    );
    assert_eq!(cells(CSR, &signed), "a|example.com/a|eve|60m|Approved,Issued|");

    let mut out = String::new();
    for (subresource, old, status) in [
        ("status", &pending, json!({"conditions": [condition("Approved")]})),
        ("status", &approved, json!({"certificate": "AQ=="})),
        ("status", &signed, json!({"conditions": [approved_condition], "certificate": "Ag=="})),
        ("approval", &approved, json!({"conditions": [approved_condition, condition("Denied")]})),
    ] {
        out += &write_status(CSR, subresource, old, status).1;
    }
    expect_test::expect![[r#"
        status.conditions: Forbidden: updates may not add a condition of type "Approved"
        status.conditions: Forbidden: updates may not remove a condition of type "Approved"
        status.certificate: Forbidden: updates may not set certificate content when it is already set
        status.conditions[1].type: Invalid value: "Denied": Approved and Denied conditions are mutually exclusive
    "#]]
    .assert_eq(&out);
}

#[test]
fn subresources_may_change_annotations_but_not_spec() {
    let pending = json!({"metadata": {"name": "a", "uid": "u"}, "spec": {"signerName": "a.b/c"}});
    for subresource in ["approval", "status"] {
        let mut new = pending.clone();
        new["metadata"]["annotations"] = json!({"note": "test"});
        new["spec"]["signerName"] = json!("a.b/other");
        writes::prepare_subresource(kind(CSR), subresource, &mut new, &pending).expect("prepared");
        assert_eq!(new["metadata"]["annotations"], json!({"note": "test"}), "{subresource}");
        assert_eq!(new["spec"], pending["spec"], "{subresource}");
    }
}

#[test]
fn validates_flow_schemas() {
    let group = json!({"kind": "Group", "group": {"name": "g"}});
    let out = create_errors(
        "flowschemas",
        json!({"spec": {"matchingPrecedence": 1, "rules": [
            {"subjects": [{"kind": "User", "group": {"name": "g"}}, {"kind": "Bogus"}]},
            {
                "subjects": [group],
                "resourceRules": [{"verbs": ["*", "get"], "apiGroups": [""], "resources": ["pods"]}],
                "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["x"]}],
            },
        ]}}),
    );
    expect_test::expect![[r#"
        spec.matchingPrecedence: Invalid value: 1: only the schema named 'exempt' may have matchingPrecedence 1
        spec.priorityLevelConfiguration.name: Required value: must reference a priority level
        spec.rules[0].subjects[0].group: Forbidden: group is forbidden when subject kind is not 'Group'
        spec.rules[0].subjects[0].user: Required value: user is required when subject kind is 'User'
        spec.rules[0].subjects[1].kind: Unsupported value: "Bogus": supported values: "Group", "ServiceAccount", "User"
        spec.rules[0]: Required value: at least one of resourceRules and nonResourceRules has to be non-empty
        spec.rules[1].resourceRules[0].verbs: Invalid value: ["*","get"]: if '*' is present, must not specify other verbs
        spec.rules[1].resourceRules[0].namespaces: Required value: resource rules that are not cluster scoped must supply at least one namespace
        spec.rules[1].nonResourceRules[0].nonResourceURLs[0]: Invalid value: "x": must start with slash
    "#]]
    .assert_eq(&out);
}

#[test]
fn validates_priority_levels() {
    let queuing = |queuing: Value| json!({"type": "Queue", "queuing": queuing});
    let limited = |limited: Value| json!({"spec": {"type": "Limited", "limited": limited}});
    let mut out = String::new();
    for level in [
        json!({"spec": {"type": "Exempt"}}),
        json!({"spec": {"type": "Limited"}}),
        limited(json!({"lendablePercent": 101, "limitResponse": queuing(json!({"queues": 4}))})),
    ] {
        out += &create_errors("prioritylevelconfigurations", level);
    }
    expect_test::expect![[r#"
        spec.type: Invalid value: "Exempt": type must be 'Exempt' if and only if name is 'exempt'
        spec.limited: Required value: must not be empty when type is Limited
        spec.limited.lendablePercent: Invalid value: 101: must be between 0 and 100, inclusive
        spec.limited.limitResponse.queuing.handSize: Invalid value: 8: should not be greater than queues (4)
    "#]]
    .assert_eq(&out);
    let mut level = limited(json!({"limitResponse": queuing(json!({}))}));
    (kind("prioritylevelconfigurations").strategy.apply_defaults)(&mut level);
    assert_eq!(cells("prioritylevelconfigurations", &level), "|Limited|30|64|8|50|");
}
