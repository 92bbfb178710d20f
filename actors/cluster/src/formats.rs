//! Golden files (`formats/NAME.FORMAT.json`) for every released format of the cluster membership records and of join
//! requests and responses. All of them must stay readable, and current output must match one of them.
//!
//! The format 1 records were extracted from a kactor 0.1.0 store. Two files are named after their store keys:
//! `level-bar` is the minimum feature level for joining, and `began` is the record of the last restore or recovery. A
//! change that breaks a test here needs a new format with its own file, next to the old ones.

use std::collections::BTreeMap;

use kactor_protocol::ids::ReplicaId;
use kactor_protocol::{HostId, Timestamp};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::host::{HostRecord, HostRole, KeyHash, KnownHost};
use crate::join::{
    ControlCredentials, FORMAT_MAX, JoinPreview, JoinReply, JoinRequest, KubeletCredentials,
    UNPARSABLE_REQUEST_PREFIX,
};
use crate::old_cluster::RemovedHosts;
use crate::origin::{ClusterOrigin, OriginKind};
use crate::records::layer_holders::{HolderPlace, LayerBucket};
use crate::records::tolerance::ToleranceRecord;
use crate::records::{MinHostLevel, NextReplica};
use crate::token::{TokenRecord, TokenRole};

const CLUSTER: &str = "db4e36ca-255b-40da-8566-b0c9d24230c2";

#[track_caller]
fn check<T>(bytes: &str, expected: &T)
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    assert_eq!(serde_json::from_str::<T>(bytes).unwrap(), *expected);
    assert_eq!(serde_json::to_string(expected).unwrap(), bytes);
}

fn hash(text: &str) -> KeyHash {
    text.parse().unwrap()
}

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

#[test]
fn records_match_golden_files() {
    let record = HostRecord {
        key_hash: hash("c1a5947787a57b52846508a6ea4ff4639d35060dd70f72486255473692075f58"),
        role: HostRole::Control,
        replica: Some(ReplicaId(2)),
        cluster: CLUSTER.to_owned(),
        address: "127.0.0.1:9243".parse().unwrap(),
        version: "0.1.0".to_owned(),
        feature_level: 2,
        joined_at: Timestamp(1_797_639_480_208),
        started_at: Timestamp(1_797_639_480_208),
        leaving: false,
        is_pending: false,
        next_role: None,
    };
    check(include_str!("formats/host.1.json"), &record);
    let demoted = HostRecord { next_role: Some(HostRole::Worker), ..record.clone() };
    check(include_str!("formats/host-next-role.1.json"), &demoted);
    let tolerance = ToleranceRecord { expected_of: Some(CLUSTER.to_owned()) };
    check(include_str!("formats/tolerance.1.json"), &tolerance);
    let layers = LayerBucket::default().with("sha256:00", &host("c2"), HolderPlace::Last);
    check(include_str!("formats/layers.1.json"), &layers);
    let removed = RemovedHosts { cluster: CLUSTER.to_owned(), keys: vec![record.key_hash] };
    check(include_str!("formats/removed-hosts.1.json"), &removed);
    let token = TokenRecord {
        secret_hash: hash("5c84010376c7deadf66cb7db8fda890449f5306c554efd4cce35ca6ba8711347"),
        role: TokenRole::Control,
        created_at: Timestamp(1_797_639_480_101),
        expires_at: Timestamp(1_797_643_080_101),
        uses_max: 100,
        used_by: vec![host("c2")],
        revoked: false,
    };
    check(include_str!("formats/token.1.json"), &token);
    check(include_str!("formats/next-replica.1.json"), &NextReplica { next: 4 });
    check(include_str!("formats/level-bar.1.json"), &MinHostLevel { level: 2 });
    let (at, previous_cluster_id) = (Timestamp(1_797_639_480_208), CLUSTER.to_owned());
    check(
        include_str!("formats/began.1.json"),
        &ClusterOrigin { kind: OriginKind::Restored, at, previous_cluster: previous_cluster_id },
    );
}

fn pem(label: &str, body: &str) -> String {
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

fn request() -> JoinRequest {
    JoinRequest {
        format: 2,
        token: "2b796132.0123456789abcdef0123456789abcdef".to_owned(),
        node: host("c2"),
        csr: pem("CERTIFICATE REQUEST", "MIIB"),
        listen: "127.0.0.1:9243".parse().unwrap(),
        version: "0.1.0".to_owned(),
        feature_level: 2,
        worker_unsupported_reason: Some("--runtime none has no node".to_owned()),
        kubelet_csr: Some(pem("CERTIFICATE REQUEST", "MIIC")),
        dry_run: false,
    }
}

#[test]
fn join_requests_match_golden_files_and_unknown_formats_are_rejected() {
    let (first, second) =
        (include_str!("formats/join-request.1.json"), include_str!("formats/join-request.2.json"));
    check(first, &request().to_format(1));
    check(second, &request());
    assert_eq!(JoinRequest::parse(first.as_bytes()).unwrap(), request().to_format(1));
    assert_eq!(JoinRequest::parse(second.as_bytes()).unwrap(), request());
    let newer = second.replace("\"format\":2", "\"format\":3,\"futureField\":true");
    let error = JoinRequest::parse(newer.as_bytes()).unwrap_err().to_string();
    assert!(error.starts_with(UNPARSABLE_REQUEST_PREFIX) && error.contains("format 3"), "{error}");
    assert_eq!(FORMAT_MAX, 2, "a new format needs its own golden file");
    // The token can be extracted from every format, including unknown ones.
    for body in [first, second, &newer] {
        assert_eq!(JoinRequest::parse_token(body.as_bytes()), Some(request().token));
    }
    let unknown = first.replace("\"level\"", "\"futureField\":1,\"level\"");
    let error = JoinRequest::parse(unknown.as_bytes()).unwrap_err().to_string();
    assert!(error.starts_with(UNPARSABLE_REQUEST_PREFIX), "{error}");
}

#[test]
fn join_replies_match_golden_files() {
    let keys = [("ca.crt", "Q0E="), ("ca.key", "S0VZ")];
    let keys: BTreeMap<String, String> = keys.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let known_host = KnownHost {
        host: host("c1"),
        address: "127.0.0.1:9143".parse().unwrap(),
        key_hash: hash("f1fdecbd1564e1982cb5565545130c711197f333e85770a424dc453fb70e0b50"),
        role: HostRole::Control,
    };
    let first = JoinReply {
        format: 1,
        cluster: CLUSTER.to_owned(),
        role: HostRole::Control,
        certificate: pem("CERTIFICATE", "MIIB"),
        hosts: vec![known_host],
        pod_cidr: "10.61.0.0/16".to_owned(),
        service_cidr: "10.62.0.0/16".to_owned(),
        control: Some(ControlCredentials { replica: ReplicaId(2), keys }),
        kubelet: None,
        handled_by: None,
    };
    check(include_str!("formats/join-reply.1.json"), &first);
    let kubelet = KubeletCredentials {
        certificate: pem("CERTIFICATE", "MIIC"),
        ca: pem("CERTIFICATE", "MIID"),
    };
    let (role, control, kubelet) = (HostRole::Worker, None, Some(kubelet));
    let second = JoinReply { format: 2, role, control, kubelet, ..first };
    check(include_str!("formats/join-reply.2.json"), &second);
    let named = JoinReply { handled_by: Some(host("c1")), ..second };
    check(include_str!("formats/join-reply-handled-by.2.json"), &named);
}

#[test]
fn dry_run_and_preview_match_golden_files() {
    let dry_run = JoinRequest { csr: String::new(), kubelet_csr: None, dry_run: true, ..request() };
    check(include_str!("formats/join-dry-run.2.json"), &dry_run);
    let preview = JoinPreview {
        role: HostRole::Worker,
        pod_cidr: "10.61.0.0/16".to_owned(),
        service_cidr: "10.62.0.0/16".to_owned(),
        pod_encryption: false,
        behind_nat: false,
        control_hosts: Vec::new(),
        is_new_member: false,
    };
    check(include_str!("formats/join-preview.2.json"), &preview);
    let control_hosts = vec!["192.0.2.1:6443".parse().unwrap()];
    let with_hosts = JoinPreview { control_hosts, is_new_member: true, ..preview.clone() };
    check(include_str!("formats/join-preview-hosts.2.json"), &with_hosts);
    let encrypting = JoinPreview { pod_encryption: true, behind_nat: true, ..preview };
    check(include_str!("formats/join-preview-encrypted.2.json"), &encrypting);
}
