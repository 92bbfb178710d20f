//! Tests of constrained impersonation, which needs one permission on the identity and one on the request.

use kactor_json::{Value, json};
use kactor_protocol::ids::TraceId;

use super::fixture::ApiFixture;
use crate::{Attributes, Caller, User};

fn rules(mode: &str, identities: &[&str], names: &[&str]) -> Value {
    json!([
        {"apiGroups": [""], "resources": ["pods"], "verbs": [format!("impersonate-on:{mode}:list")]},
        {"apiGroups": ["authentication.k8s.io"], "resources": identities, "resourceNames": names,
         "verbs": [format!("impersonate:{mode}")]},
    ])
}

#[tokio::test]
async fn each_mode_allows_only_granted_identities_and_requests() {
    let fixture = ApiFixture::new().await;
    let mut agent = User::service_account("default", "agent");
    agent.extra.insert("authentication.kubernetes.io/node-name".into(), vec!["n1".into()]);
    let [helpdesk, ops, ci, legacy] =
        ["helpdesk", "ops", "ci", "legacy"].map(|it| User::authenticated(it, &[]));
    let identities = ["jane", "devs", "system:masters", "system:node:n1"];
    fixture.grant("helpdesk", rules("user-info", &["users", "groups"], &identities)).await;
    fixture.grant("ops", rules("arbitrary-node", &["nodes"], &["n2"])).await;
    fixture.grant("ci", rules("serviceaccount", &["serviceaccounts"], &["robot"])).await;
    fixture.grant(&agent.name, rules("associated-node", &["nodes"], &[])).await;
    let unconstrained =
        json!([{"apiGroups": [""], "resources": ["users"], "verbs": ["impersonate"]}]);
    fixture.grant("legacy", unconstrained).await;
    let robot = "system:serviceaccount:a:robot";
    for (user, verb, name, group, first_group) in [
        (&helpdesk, "list", "jane", "", Some("system:authenticated")),
        (&helpdesk, "list", "jane", "devs", Some("devs")),
        (&helpdesk, "delete", "jane", "", None),
        (&helpdesk, "list", "bob", "", None),
        (&helpdesk, "list", "jane", "admins", None),
        (&helpdesk, "list", "jane", "system:masters", None),
        (&helpdesk, "list", "system:node:n1", "", None),
        (&ops, "list", "system:node:n2", "", Some("system:nodes")),
        (&ops, "list", "system:node:n2", "system:nodes", None),
        (&ops, "list", "system:node:n1", "", None),
        (&ci, "list", robot, "", Some("system:serviceaccounts")),
        (&ci, "watch", robot, "", None),
        (&agent, "list", "system:node:n1", "", Some("system:nodes")),
        (&agent, "list", "system:node:n2", "", None),
        (&legacy, "delete", "system:node:n1", "", Some("system:authenticated")),
    ] {
        let groups = [group.to_owned()].into_iter().filter(|it| !it.is_empty()).collect();
        let impersonated = User { name: name.to_owned(), groups, ..User::default() };
        let caller = Caller::internal(user.clone(), "test", TraceId(7));
        let request = Attributes::new(user, verb, &fixture.resource("pods"));
        let effective =
            fixture.api.impersonate_for(&caller, &request, &impersonated, fixture.deadline()).await;
        let actual = effective.as_ref().map(|it| it.groups[0].as_str()).map_err(|it| it.code);
        assert_eq!(actual, first_group.ok_or(403), "{} {verb} as {name} {group}", user.name);
    }
}
