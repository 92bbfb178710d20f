//! What a directory is refused for before anybody is asked.

use kactor_cluster::host::KeyHash;

use super::*;

fn dir() -> (tempfile::TempDir, DataDir) {
    let temp = tempfile::tempdir().unwrap();
    let dir = DataDir::find(Some(temp.path())).unwrap();
    (temp, dir)
}

fn invitation(ca: [u8; 32]) -> Invitation {
    let token = Token { id: "00000000".into(), secret: "0".repeat(32), ca: KeyHash(ca) };
    Invitation { host: "192.0.2.1:6443".into(), token }
}

fn kept(joined: bool) -> Kept {
    Kept { joined, ca: String::new(), revision: 0, ..Kept::of_member("n2") }
}

fn refusal(dir: &DataDir, kept: Option<&Kept>, invitation: Option<&Invitation>) -> String {
    check(dir, kept, invitation).err().map(|it| it.to_string()).unwrap_or_default()
}

#[test]
fn a_directory_with_a_cluster_of_its_own_does_not_join_another() {
    let (_temp, dir) = dir();
    assert_eq!(refusal(&dir, None, Some(&invitation([0; 32]))), "");
    std::fs::create_dir_all(dir.store()).unwrap();
    let own = refusal(&dir, Some(&kept(false)), Some(&invitation([0; 32])));
    assert!(own.contains("cluster of its own") && own.contains("--data-dir"), "{own}");
    assert_eq!(refusal(&dir, Some(&kept(false)), None), "", "it goes on with its own");
}

#[test]
fn a_host_that_joined_needs_no_flags_and_is_not_moved_to_another_cluster() {
    let (_temp, dir) = dir();
    std::fs::create_dir_all(dir.store()).unwrap();
    assert_eq!(refusal(&dir, Some(&kept(true)), None), "");
    let other = refusal(&dir, Some(&kept(true)), Some(&invitation([1; 32])));
    assert!(other.contains("another cluster than the token"), "{other}");
}

#[test]
fn a_joining_that_was_cut_short_goes_on_only_by_joining() {
    let (_temp, dir) = dir();
    std::fs::create_dir_all(dir.store()).unwrap();
    std::fs::write(dir.joining(), "192.0.2.1:6443").unwrap();
    let alone = refusal(&dir, None, None);
    assert!(alone.contains("cut short") && alone.contains("--join"), "{alone}");
    assert_eq!(refusal(&dir, None, Some(&invitation([0; 32]))), "");
    assert_eq!(refusal(&dir, Some(&kept(true)), None), "", "all was written but the marker's end");
}

fn request() -> JoinRequest {
    JoinRequest {
        format: FORMAT_MAX,
        token: invitation([0; 32]).token.shown(),
        node: HostId::new("n2").unwrap(),
        csr: "CSR".to_owned(),
        listen: "127.0.0.1:7443".parse().unwrap(),
        version: "0.1.0".to_owned(),
        level: 2,
        no_worker: Some("it has no node".to_owned()),
        kubelet_csr: Some("CSR".to_owned()),
    }
}

/// Asks a door that knows formats up to `known`; answers the formats that were asked in, and the last answer's code.
fn asked_at(known: u32) -> (Vec<u32>, u16) {
    let mut formats = Vec::new();
    let answer = futures::executor::block_on(understood(&request(), async |it: JoinRequest| {
        formats.push(it.format);
        let (code, message) = match it.format <= known {
            // As kactor 0.1.0 says it.
            false => (
                400,
                "the body is no request to join: unknown field `format`, expected one of `token`",
            ),
            true => (403, "the token is not known to this cluster"),
        };
        let body = serde_json::json!({ "kind": "Status", "message": message }).to_string();
        Ok(Answer { code, body: body.into() })
    }));
    (formats, answer.unwrap().code)
}

#[test]
fn an_older_door_is_asked_in_its_own_format_and_no_door_twice_in_one() {
    assert_eq!(asked_at(2), (vec![2], 403));
    assert_eq!(asked_at(1), (vec![2, 1], 403));
    assert_eq!(asked_at(0), (vec![2, 1], 400), "not even the first");
}
