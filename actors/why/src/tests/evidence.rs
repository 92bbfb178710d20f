//! Tests of how evidence is read, and of what is reported when it cannot be.

use std::time::Duration;

use futures::executor::block_on;
use kactor_json::json;

use super::FakeApi;

use crate::cluster::Cluster;
use crate::evidence::{Run, describe_duration};
use crate::{Confidence, ObjectRef};

#[test]
fn output_is_bounded_and_unreadable_evidence_is_listed() {
    let text = "old\\n".repeat(60) + &"€".repeat(200);
    let mut api = FakeApi::new(&format!("- {{kind: Output, name: web, text: \"{text}\"}}"));
    api.forbidden = "denials";
    let (cluster, pod) = (Cluster::new(&api), json!({ "metadata": { "name": "web" } }));
    let lines = block_on(cluster.output(&pod, "app", Run::Current)).unwrap();
    assert_eq!((lines.len(), &lines[49]), (50, &format!("{}…", "€".repeat(166))));
    assert_eq!(block_on(cluster.listeners(&pod)), None);
    assert_eq!(block_on(cluster.denials("default", "web")), None);
    let expected = [
        "the ports that listen in pod web: the cluster does not provide this",
        "the denied requests of ServiceAccount web: denials is forbidden",
    ];
    assert_eq!(cluster.into_failed_reads(), expected);
}

#[test]
fn only_the_updates_and_deletions_of_users_have_an_undo() {
    for (entry, has_undo) in [
        ("operation: update, user: jane", true),
        ("operation: delete, user: 'system:serviceaccount:kube-system:ci', bySystem: false", true),
        ("operation: create, user: jane", false),
        ("operation: update, user: 'system:node:a'", false),
    ] {
        let api = FakeApi::new(&format!(
            "- {{kind: Change, name: a b, resource: roles, revision: 7, time: '2026-01-01T00:00:00Z', {entry}}}"
        ));
        let object = ObjectRef::from_key("/rbac/roles/shop/a b");
        let changes = block_on(Cluster::new(&api).changes(&object));
        let expected = has_undo.then_some("Run `kactor undo 'roles.rbac/shop/a b' --revision 7`.");
        let undo = changes[0].undo("Run", &object).map(|it| it.publish(Confidence::Proved).0);
        assert_eq!(undo.as_deref(), expected, "{entry}");
    }
}

#[test]
fn durations_are_rounded_down() {
    for (seconds, text) in
        [(1, "1 second"), (1079, "17 minutes"), (7200, "2 hours"), (259_200, "3 days")]
    {
        assert_eq!(describe_duration(Duration::from_secs(seconds)), text);
    }
}
