//! Nothing is lost between a request and its forms on the wire.

use kactor_protocol::volumes::Fence;

use super::*;
use crate::identity::{CopyIdentity, GenerationId};
use crate::transfer::TransferIdentities;
use crate::transfer::TransferStep::*;

#[test]
fn each_step_arrives_as_it_was_sent() {
    let source = CopyIdentity::first(Some("us".to_owned()), "pvc-1");
    let (copy, next) = (source.copied_at(Point(5)), source.moved(Point(5), GenerationId(6)));
    let identities = TransferIdentities { source, copy, next };
    let with_fields = [
        Depart { target: "b".to_owned() },
        Retire { inode: 7 },
        Prepare { quota_bytes: 1, needed_bytes: 2, needed_inodes: 3 },
        CopyFrom(json!({ "metadata": { "name": "pvc-2" } })),
    ];
    let others = [Status, Measure, Read, Digest, Write, Verify, Seal, Publish, Discard, Close];
    for step in with_fields.into_iter().chain(others) {
        let request = Box::new(TransferRequest {
            transfer: "pvc-1".to_owned(),
            attempt: 3,
            volume: json!({ "metadata": { "name": "pvc-1" } }),
            step,
            sequence: 4,
            fence: Some(Fence { store: "s".to_owned(), epoch: 9 }),
            identities: Some(identities.clone()),
        });
        let sent = HostRequest::Transfer { request, data: Bytes::from_static(b"rows") };
        let received = HostRequest::from_message(sent.to_message()).unwrap();
        assert_eq!(format!("{received:?}"), format!("{sent:?}"));
    }
}

#[test]
fn reply_to_a_step_arrives_as_it_was_sent() {
    let sent = Box::new(TransferReply {
        is_done: true,
        bytes: 1,
        digest: "d".to_owned(),
        inode: 2,
        is_verifying: false,
        pod_uids: vec!["u".to_owned()],
        inodes: 3,
        identity: Some(CopyIdentity::first(None, "pvc-1")),
        point: Point(4),
        last_backup: Some(Point(5)),
    });
    let received = HostReply::from_message(HostReply::Step(sent.clone()).into_message());
    assert!(matches!(received, Ok(HostReply::Step(reply)) if reply == sent));
}

#[test]
fn host_of_0_3_gets_the_json_that_it_knows() {
    let claim = ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() };
    for (request, operation, body) in [
        (HostRequest::ListCopies, "copies", json!({ "withSizes": false })),
        (HostRequest::StartRestores, "backups", json!("StartRestores")),
        (
            HostRequest::ListBackups(claim),
            "backups",
            json!({ "ListBackups": { "claim": { "namespace": "shop", "name": "db" } } }),
        ),
    ] {
        let sent = request.to_kubelet().unwrap();
        assert_eq!((sent.operation, sent.body), (operation, body));
    }
}
