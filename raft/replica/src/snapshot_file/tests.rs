//! Tests that snapshot files round-trip and that invalid files are rejected.

#![allow(clippy::unwrap_used, reason = "test helpers report failures by panicking")]

use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_runtime::env::Env;

use super::*;

fn header() -> SnapshotFileHeader {
    SnapshotFileHeader {
        kactor_version: "0.1.0".into(),
        cluster: "c1".into(),
        saved_at: Timestamp(1),
        is_current: true,
        revision: Revision(0),
        n_objects: 0,
        host_flags: vec![("node".into(), "a".into())],
        keys: vec![KeyFile { name: "ca.key".into(), content: Bytes::from_static(b"PRIVATE") }],
    }
}

fn state(n_objects: usize) -> ClusterState {
    let mut state = ClusterState::new();
    for nth in 0..n_objects {
        let write = Write::Put {
            key: Key::new("", "configmaps", "default", &format!("c{nth}")).unwrap(),
            precondition: Precondition::None,
            value: StoreValue {
                storage_version: 1,
                flags: 0,
                uid: Uid::from("u"),
                body: Bytes::from(vec![b'x'; 300]),
            },
            expires_at: None,
        };
        let proposal = Propose::single_write(write);
        state.apply(nth as u64 + 1, Command::Transact { now: Timestamp(1), proposal });
    }
    state
}

fn encode_file(state: &ClusterState) -> Vec<u8> {
    encode(header(), state).flat_map(|it| it.to_vec()).collect()
}

fn read_bytes(bytes: &[u8]) -> Result<(SnapshotFileInfo, ClusterState), SnapshotFileError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("f");
    std::fs::write(&path, bytes).unwrap();
    read(Env::host().disk.as_ref(), &path)
}

#[test]
fn round_trips_state_and_header() {
    let state = state(2000);
    let bytes = encode_file(&state);
    let (info, read) = read_bytes(&bytes).unwrap();
    assert_eq!(read, state);
    assert_eq!((info.header.revision.0, info.header.n_objects), (2000, 2000));
    assert_eq!(info.header.keys, header().keys);
    assert_eq!(info.n_bytes, bytes.len() as u64);
    assert!(!format!("{:?}", info.header).contains("PRIVATE"), "the Debug output contains a key");
}

#[test]
fn parser_accepts_any_chunk_size() {
    let bytes = encode_file(&state(3));
    for size in [1, 7, 33, 4096] {
        let mut parser = SnapshotFileParser::default();
        let state: Vec<u8> =
            bytes.chunks(size).flat_map(|it| parser.push(it).unwrap().to_vec()).collect();
        assert_eq!(parser.finish().unwrap().header.n_objects, 3);
        assert!(state.starts_with(b"KACTSNAP"));
    }
}

#[test]
fn rejects_truncated_and_bit_flipped_files() {
    let bytes = encode_file(&state(3));
    for len in 0..bytes.len() {
        assert!(
            read_bytes(&bytes[..len]).is_err(),
            "truncated after {len} bytes of {}",
            bytes.len()
        );
    }
    for offset in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[offset] ^= 1 << (offset % 8);
        assert!(read_bytes(&flipped).is_err(), "a bit of byte {offset} flipped");
    }
    let mut longer = bytes;
    longer.push(0);
    assert!(read_bytes(&longer).is_err(), "a trailing byte must be rejected");
}

#[test]
fn errors_describe_the_invalid_file() {
    let error_message = |bytes: &[u8]| match read_bytes(bytes) {
        Err(SnapshotFileError::Content { source, .. }) => source.to_string(),
        other => panic!("{other:?}"),
    };
    let bytes = encode_file(&state(3));
    let mut newer = bytes.clone();
    newer[8] = 9;
    assert_eq!(
        error_message(&newer),
        "the file has format 9, but this kactor supports up to 1; use a newer kactor"
    );
    assert_eq!(error_message(b"apiVersion: v1\nkind: List\n"), "not a kactor snapshot");
    let half = bytes.len() / 2;
    assert_eq!(
        error_message(&bytes[..half]),
        format!("the file is truncated after {half} bytes; it may not have been copied completely")
    );
}
