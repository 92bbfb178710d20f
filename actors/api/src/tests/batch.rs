//! Tests of batching small writes from many callers into one proposal.

use serde_json::json;

use super::fixture::ApiFixture;
use crate::{Operation, PatchType, Request, Resource, User};

fn lease(node: &str) -> Resource {
    Resource::new("coordination.k8s.io", "v1", "leases").in_namespace("kube-node-lease").named(node)
}

fn renewal(
    fixture: &ApiFixture,
    requesting_node: &str,
    lease_name: &str,
    seconds: &str,
) -> Request {
    let patch = json!({"spec": {"renewTime": format!("2026-01-01T00:00:{seconds}.000000Z")}});
    fixture.request(
        &User::node(requesting_node),
        Operation::Patch(PatchType::Merge),
        lease(lease_name),
        Some(patch),
    )
}

async fn fixture_with_leases(nodes: &[&str]) -> ApiFixture {
    let fixture = ApiFixture::new().await;
    for node in nodes {
        let body = json!({"metadata": {"name": node}, "spec": {"holderIdentity": node}});
        let mut leases = lease(node);
        leases.name = None;
        let request = fixture.request(&User::node(node), Operation::Create, leases, Some(body));
        fixture.send(request).await.unwrap();
    }
    fixture
}

#[tokio::test]
async fn renews_many_leases_in_one_proposal() {
    let fixture = fixture_with_leases(&["a", "b", "c"]).await;
    let renewals = ["a", "b", "c"].map(|it| renewal(&fixture, it, it, "07"));
    let before = fixture.api.store().status().last_index;
    let responses = fixture.api.merge_patch_batch(&renewals).await;
    assert_eq!(
        fixture.api.store().status().last_index,
        before + 1,
        "the batch is one Raft log entry"
    );
    let mut revisions = Vec::new();
    for (node, response) in ["a", "b", "c"].iter().zip(responses) {
        let response = response.unwrap();
        let read = fixture.request(&User::api_server(), Operation::Get, lease(node), None);
        let stored = fixture.send(read).await.unwrap();
        assert_eq!(response.object.to_json(), stored, "each response has its own object");
        assert_eq!(stored["spec"]["renewTime"], "2026-01-01T00:00:07.000000Z");
        assert_eq!(stored["metadata"]["name"], *node);
        revisions.push(response.revision.unwrap());
    }
    assert!(revisions.is_sorted() && revisions[0] < revisions[2], "{revisions:?}");
}

#[tokio::test]
async fn rejected_write_does_not_affect_batch() {
    let fixture = fixture_with_leases(&["a", "b"]).await;
    let renewals = [
        renewal(&fixture, "a", "a", "07"),
        renewal(&fixture, "a", "b", "08"),
        renewal(&fixture, "missing", "missing", "09"),
    ];
    let responses = fixture.api.merge_patch_batch(&renewals).await;
    let codes: Vec<u16> = responses
        .iter()
        .map(|it| it.as_ref().map_or_else(|status| status.code, |response| response.code))
        .collect();
    assert_eq!(codes, [200, 403, 404], "a node may renew only its own, existing Lease");
    let before = fixture.api.store().status().last_index;
    let unchanged = [renewal(&fixture, "a", "a", "07")];
    assert!(fixture.api.merge_patch_batch(&unchanged).await[0].is_ok());
    assert_eq!(fixture.api.store().status().last_index, before, "a no-op writes nothing");
    let records = fixture.activity.0.lock().unwrap();
    let recorded =
        records.iter().filter(|it| it.verb == "patch" && it.resource.resource == "leases").count();
    assert_eq!(recorded, 4, "each write has its own activity record");
}
