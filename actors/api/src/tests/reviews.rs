//! Tests of selectors and validation in access reviews.

use kactor_json::{Value, json};

use super::fixture::ApiFixture;

fn review(field: &str, selector: &Value) -> Value {
    let attributes = json!({"verb": "list", "resource": "pods", field: selector});
    json!({"spec": {"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": attributes}})
}

#[tokio::test]
async fn selectors_apply_or_are_reported_as_ignored() {
    let fixture = ApiFixture::new().await;
    let own_node = json!({"key": "spec.nodeName", "operator": "In", "values": ["n1"]});
    let unknown = json!({"key": "a", "operator": "Invalid"});
    for (field, selector, is_allowed, error) in [
        ("fieldSelector", json!({"rawSelector": "spec.nodeName=n1"}), true, ""),
        ("fieldSelector", json!({"requirements": [own_node]}), true, ""),
        ("fieldSelector", json!({"requirements": [own_node, unknown]}), true, "partially ignored"),
        ("fieldSelector", json!({"rawSelector": "nonsense"}), false, "ignored"),
        ("labelSelector", json!({"requirements": [own_node]}), false, ""),
        ("labelSelector", json!({"requirements": [unknown]}), false, "ignored"),
    ] {
        let response =
            fixture.create("subjectaccessreviews", review(field, &selector)).await.unwrap();
        assert_eq!(response["metadata"]["managedFields"][0]["manager"], "test");
        assert_eq!(response["status"]["allowed"], is_allowed, "{selector}");
        let expected = format!("spec.resourceAttributes.{field} {error} due to parse error");
        let expected = if error.is_empty() { Value::Null } else { json!(expected) };
        assert_eq!(response["status"]["evaluationError"], expected, "{selector}");
    }
}

#[tokio::test]
async fn rejects_name_or_incomplete_selector() {
    let fixture = ApiFixture::new().await;
    let mut named = review("labelSelector", &Value::Null);
    named["metadata"] = json!({"name": "a"});
    let exists = json!([{"key": "a", "operator": "Exists"}]);
    for (body, field) in [
        (named, "metadata: Invalid"),
        (review("fieldSelector", &json!({})), "fieldSelector.requirements: Required"),
        (
            review("labelSelector", &json!({"rawSelector": "a", "requirements": exists})),
            "rawSelector: Invalid",
        ),
        (
            review("fieldSelector", &json!({"requirements": [{"operator": "Exists"}]})),
            "[0].key: Required",
        ),
        (
            review("labelSelector", &json!({"requirements": [{"key": "a", "operator": "In"}]})),
            "[0].values: Required",
        ),
    ] {
        let error = fixture.create("subjectaccessreviews", body).await.unwrap_err();
        assert!(error.code == 422 && error.message.contains(field), "{error}");
    }
}
