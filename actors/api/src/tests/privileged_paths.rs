//! Tests of the non-resource URLs that a wildcard does not match.

use kactor_json::{Value, json};

use super::fixture::ApiFixture;
use crate::{Attributes, Operation, User};

const SNAPSHOT: &str = "/kactor/v1/snapshot";

fn url_rule(url: &str) -> Value {
    json!({"verbs": ["*"], "nonResourceURLs": [url]})
}

fn resource_rule(verb: &str) -> Value {
    json!({"verbs": [verb], "apiGroups": ["*"], "resources": ["*"]})
}

#[tokio::test]
async fn wildcard_neither_opens_nor_grants_a_privileged_path() {
    let fixture = ApiFixture::new().await;
    for (name, url, verb, path, expected) in [
        ("a", "*", "create", SNAPSHOT, false),
        ("b", "/kactor/*", "create", "/kactor/v1/cluster", false),
        ("c", "/kactor/v1/images*", "create", "/kactor/v1/images", false),
        ("d", "*", "create", "/kactor/v1//%73napshot/", false),
        ("e", "*", "create", "/kactor/v1/insight", true),
        ("f", SNAPSHOT, "create", SNAPSHOT, true),
        ("g", "*", "*", SNAPSHOT, true),
    ] {
        fixture.grant(name, json!([url_rule(url), resource_rule(verb)])).await;
        let user = User::authenticated(name, &[]);
        let decision = fixture.api.authorize(&Attributes::path(&user, "post", path));
        assert_eq!(decision.is_allowed(), expected, "{name}");
        assert_eq!(decision.reason().contains("a wildcard in"), !expected, "{name}");

        let role = json!({"metadata": {"name": name}, "rules": [url_rule(path)]});
        let created = fixture.send_as(&user, Operation::Create, "clusterroles", Some(role)).await;
        assert_eq!(created.is_ok(), expected, "{name}: {created:?}");
    }
}
