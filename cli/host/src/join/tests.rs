//! Tests of the checks before a join, and of the request format fallback.

use kactor_cluster::host::KeyHash;

use super::*;

fn dir() -> (tempfile::TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::find(Some(temp.path())).unwrap();
    (temp, dir)
}

fn target(ca: [u8; 32]) -> JoinTarget {
    let token = Token { id: "00000000".into(), secret: "0".repeat(32), ca: KeyHash(ca) };
    JoinTarget { host: "192.0.2.1:6443".into(), token }
}

fn identity(joined: bool) -> HostIdentity {
    HostIdentity {
        joined,
        ca: String::new(),
        revision: 0,
        ..kactor_test_support::hosts::member_identity("n2")
    }
}

fn start_error(
    dir: &DataDir,
    identity: Option<&HostIdentity>,
    target: Option<&JoinTarget>,
) -> String {
    check_can_start(dir, identity, target).err().map(|it| it.to_string()).unwrap_or_default()
}

#[test]
fn directory_with_own_cluster_cannot_join() {
    let (_temp, dir) = dir();
    assert_eq!(start_error(&dir, None, Some(&target([0; 32]))), "");
    std::fs::create_dir_all(dir.store()).unwrap();
    let error = start_error(&dir, Some(&identity(false)), Some(&target([0; 32])));
    assert!(error.contains("another cluster") && error.contains("--data-dir"), "{error}");
    assert_eq!(
        start_error(&dir, Some(&identity(false)), None),
        "",
        "it keeps running its own cluster"
    );
}

#[test]
fn joined_host_needs_no_flags_and_rejects_other_cluster() {
    let (_temp, dir) = dir();
    std::fs::create_dir_all(dir.store()).unwrap();
    assert_eq!(start_error(&dir, Some(&identity(true)), None), "");
    let error = start_error(&dir, Some(&identity(true)), Some(&target([1; 32])));
    assert!(error.contains("different cluster than the token"), "{error}");
}

#[test]
fn trusts_only_the_ca_that_the_token_pins() {
    let [ours, other] = [dir(), dir()].map(|(_temp, dir)| {
        let pki = futures::executor::block_on(kactor_apiserver::open_pki(&Env::host(), &dir.pki()));
        pki.unwrap().ca_pem().to_owned()
    });
    let token = target(kactor_pki::key_hash(&ours).unwrap()).token;
    for bundle in
        [format!("{ours}{other}"), format!("{other}{ours}"), ours.replace('\n', "\r\n") + &other]
    {
        assert_eq!(find_ca(&bundle, &token).as_ref(), Some(&ours));
    }
    assert_eq!(find_ca(&other, &token), None);
}

#[test]
fn interrupted_join_requires_joining_again() {
    let (_temp, dir) = dir();
    std::fs::create_dir_all(dir.store()).unwrap();
    std::fs::write(dir.joining_marker(), "192.0.2.1:6443").unwrap();
    let error = start_error(&dir, None, None);
    assert!(error.contains("interrupted") && error.contains("--join"), "{error}");
    assert_eq!(start_error(&dir, None, Some(&target([0; 32]))), "");
    assert_eq!(
        start_error(&dir, Some(&identity(true)), None),
        "",
        "the join completed; only the marker was not removed"
    );
}

#[test]
fn no_refusal_suggests_a_purge_that_would_delete_a_volume() {
    for (entry, target) in [("left", None), ("joining", None), ("store", Some(target([0; 32])))] {
        let (_temp, dir) = dir();
        std::fs::write(dir.root().join(entry), "").unwrap();
        assert!(start_error(&dir, None, target.as_ref()).contains("--purge"), "{entry}");
        std::fs::create_dir_all(dir.kubelet().join("volumes/pvc-1")).unwrap();
        let error = start_error(&dir, None, target.as_ref());
        assert!(error.contains("data of volumes") && !error.contains("--purge"), "{error}");
    }
}

fn request() -> JoinRequest {
    JoinRequest {
        format: FORMAT_MAX,
        token: target([0; 32]).token.credential(),
        node: HostId::new("n2").unwrap(),
        csr: "CSR".to_owned(),
        listen: "127.0.0.1:7443".parse().unwrap(),
        version: "0.1.0".to_owned(),
        feature_level: 2,
        worker_unsupported_reason: Some("it has no node".to_owned()),
        kubelet_csr: Some("CSR".to_owned()),
        dry_run: false,
    }
}

/// Joins a control host that supports formats up to `format_max`. Returns the formats tried and the last status code.
fn formats_tried(format_max: u32) -> (Vec<u32>, u16) {
    let mut formats = Vec::new();
    let response = futures::executor::block_on(send_with_fallback(
        &request(),
        async |it: JoinRequest| {
            formats.push(it.format);
            let (code, message) = match it.format <= format_max {
                // The error of kactor 0.1.0.
                false => (
                    400,
                    "the body is no request to join: unknown field `format`, expected one of `token`",
                ),
                true => (403, "the token is not known to this cluster"),
            };
            let body = kactor_json::json!({ "kind": "Status", "message": message }).to_string();
            Ok(ApiResponse { code, body: body.into() })
        },
    ));
    (formats, response.unwrap().code)
}

#[test]
fn falls_back_to_older_formats_once_each() {
    assert_eq!(formats_tried(2), (vec![2], 403));
    assert_eq!(formats_tried(1), (vec![2, 1], 403));
    assert_eq!(formats_tried(0), (vec![2, 1], 400), "no format is supported");
}
