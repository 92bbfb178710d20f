//! Tests of batching small writes from many callers into one proposal.

use kactor_json::json;
use kactor_protocol::store::Guard;

use super::fixture::{ApiFixture, pod};
use crate::{Operation, PatchType, Request, Resource, User, allocation_key};

fn lease(node: &str) -> Resource {
    Resource::new("coordination.k8s.io", "v1", "leases").in_namespace("kube-node-lease").named(node)
}

pub(super) fn renewal(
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

pub(super) async fn fixture_with_leases(nodes: &[&str]) -> ApiFixture {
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
    let records = fixture.activity.0.lock();
    let recorded =
        records.iter().filter(|it| it.verb == "patch" && it.resource.resource == "leases").count();
    assert_eq!(recorded, 4, "each write has its own activity record");
}

/// A binding that requires that nothing was ever bound to the node.
fn binding(fixture: &ApiFixture, name: &str) -> Request {
    let body = json!({"metadata": {"name": name}, "target": {"name": "n1"}});
    let resource = fixture.resource(&format!("pods/{name}/binding"));
    let mut request = fixture.request(&User::api_server(), Operation::Create, resource, Some(body));
    request.options.guards = vec![Guard::Absent { key: allocation_key("n1").unwrap() }];
    request
}

/// Returns the status codes and the number of new log entries.
async fn bind_all(fixture: &ApiFixture, requests: &[Request]) -> (Vec<u16>, u64) {
    let before = fixture.api.store().status().last_index;
    let responses = fixture.api.bind_batch(requests.to_vec()).await;
    let codes = responses.into_iter().map(|it| it.map_or_else(|it| it.code, |it| it.code));
    (codes.collect(), fixture.api.store().status().last_index - before)
}

#[tokio::test]
async fn bindings_share_one_guard_and_fail_separately() {
    let fixture = ApiFixture::new().await;
    for name in ["a", "b", "c", "d"] {
        fixture.create("pods", pod(name)).await.unwrap();
    }
    let mut requests = ["c", "a", "missing", "b"].map(|it| binding(&fixture, it));
    requests[0].caller.user = User::authenticated("nobody", &[]);
    assert_eq!(bind_all(&fixture, &requests).await, (vec![403, 201, 404, 201], 1));

    let mut stale = ["c", "d"].map(|it| binding(&fixture, it));
    assert_eq!(bind_all(&fixture, &stale).await, (vec![409, 409], 0));
    assert_eq!(bind_all(&fixture, &stale[..1]).await, (vec![409], 0));
    // Only the store checks this kind of guard, so the result shows that guards reach it.
    for request in &mut stale {
        request.options.guards = vec![Guard::Present { key: allocation_key("n2").unwrap() }];
    }
    assert_eq!(bind_all(&fixture, &stale).await.0, [409, 409]);
    for (name, node) in [("a", Some("n1")), ("b", Some("n1")), ("c", None), ("d", None)] {
        let stored = fixture.get(&format!("pods/{name}")).await.unwrap();
        assert_eq!(stored["spec"]["nodeName"].as_str(), node, "{name}");
    }
}

#[tokio::test]
async fn bindings_beyond_transaction_size_get_conflict() {
    let fixture = ApiFixture::new().await;
    for name in ["a", "b", "c"] {
        let mut large = pod(name);
        large["spec"]["containers"][0]["args"] = json!(["x".repeat(400_000)]);
        fixture.create("pods", large).await.unwrap();
    }
    let requests = ["a", "b", "c"].map(|it| binding(&fixture, it));
    assert_eq!(bind_all(&fixture, &requests).await, (vec![201, 201, 409], 1));
}
