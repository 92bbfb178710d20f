//! Golden tests of the shim protocol, v1. Running shims depend on these bytes, so they must never change.
//!
//! Some JSON names therefore differ from the Rust names: `dies_with_client` is `kill_on_disconnect`, `first_user` is
//! `userns_host_id_base`, `refused` is `Rejected`, and `why` is `reason`.

use super::*;
use expect_test::expect;
use proptest::prelude::*;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

#[test]
fn golden_requests() {
    let requests = [
        ShimRequest::Hello,
        ShimRequest::Start { container: "web.0".to_owned() },
        ShimRequest::Kill { container: "web.0".to_owned(), signal: 15, scope: KillScope::All },
        ShimRequest::Wait { container: "web.0".to_owned() },
        ShimRequest::Watch,
        ShimRequest::Exec {
            container: "web.0".to_owned(),
            args: vec!["sh".to_owned()],
            stdin: true,
            terminal: true,
            columns: 80,
            rows: 24,
            kill_on_disconnect: false,
        },
        ShimRequest::Attach { container: "web.0".to_owned(), stdin: false },
        ShimRequest::RotateLog { container: "web.0".to_owned() },
        ShimRequest::Forget { container: "web.0".to_owned() },
    ];
    let lines: Vec<String> = requests.iter().map(|it| serde_json::to_string(it).unwrap()).collect();
    expect![[r#"
        {"op":"hello"}
        {"op":"start","container":"web.0"}
        {"op":"kill","container":"web.0","signal":15,"scope":"all"}
        {"op":"wait","container":"web.0"}
        {"op":"watch"}
        {"op":"exec","container":"web.0","args":["sh"],"stdin":true,"terminal":true,"columns":80,"rows":24}
        {"op":"attach","container":"web.0","stdin":false}
        {"op":"rotate_log","container":"web.0"}
        {"op":"forget","container":"web.0"}"#]]
    .assert_eq(&lines.join("\n"));
    for (line, request) in lines.iter().zip(requests) {
        assert_eq!(ShimRequest::decode(line.as_bytes()).unwrap(), request);
    }
}

#[test]
fn golden_exec_with_kill_on_disconnect() {
    let request = ShimRequest::Exec {
        container: "web.0".to_owned(),
        args: vec!["true".to_owned()],
        stdin: false,
        terminal: false,
        columns: 0,
        rows: 0,
        kill_on_disconnect: true,
    };
    let line = r#"{"op":"exec","container":"web.0","args":["true"],"stdin":false,"terminal":false,"columns":0,"rows":0,"dies_with_client":true}"#;
    assert_eq!(serde_json::to_string(&request).unwrap(), line);
    assert_eq!(ShimRequest::decode(line.as_bytes()).unwrap(), request);
}

#[test]
fn golden_shim_config_with_user_namespace() {
    const GOLDEN: &str = r#"{"version":1,"run":"/run/p","hostname":"web","network":"pod","ipc":"pod","pid":"container","sysctls":{},"cgroups":[],"first_user":268435456}"#;
    let config = ShimConfig {
        version: 1,
        run_dir: PathBuf::from("/run/p"),
        hostname: "web".to_owned(),
        network: NamespaceOwner::Pod,
        ipc: NamespaceOwner::Pod,
        pid: PidScope::Container,
        sysctls: BTreeMap::new(),
        cgroups: Vec::new(),
        pause_cgroups: Vec::new(),
        userns_host_id_base: Some(1 << 28),
        revision: 0,
        runtime: None,
    };
    assert_eq!(serde_json::to_string(&config).unwrap(), GOLDEN);
    assert_eq!(serde_json::from_str::<ShimConfig>(GOLDEN).unwrap(), config);

    let added = r#"{"revision":1,"runtime":{"program":"/bin/runsc","flavor":"gvisor"},"#;
    let read: ShimConfig = serde_json::from_str(&GOLDEN.replacen('{', added, 1)).unwrap();
    assert_eq!((read.revision, read.runsc()), (1, Some(Path::new("/bin/runsc"))));

    let added = r#"{"pause_cgroups":["/c/pause"],"#;
    let read: ShimConfig = serde_json::from_str(&GOLDEN.replacen('{', added, 1)).unwrap();
    assert_eq!(read.pause_cgroups, [Path::new("/c/pause")]);
}

#[test]
fn golden_replies() {
    let exit = ProcessExit { finished_ms: 7, code: 137, signal: Some(9), oom_killed: true };
    let replies = [
        ShimReply::Hello { version: 1, pid: 7 },
        ShimReply::Done,
        ShimReply::Streams { stdin: true, stdout: true, stderr: false, terminal: true },
        ShimReply::Exited { container: "web.0".to_owned(), exit },
        ShimReply::Rejected { kind: ShimErrorKind::StartFailed, reason: "no such file".to_owned() },
    ];
    let lines: Vec<String> = replies.iter().map(|it| serde_json::to_string(it).unwrap()).collect();
    expect![[r#"
        {"reply":"hello","version":1,"pid":7}
        {"reply":"done"}
        {"reply":"streams","stdin":true,"stdout":true,"stderr":false,"terminal":true}
        {"reply":"exited","container":"web.0","exit":{"finished_ms":7,"code":137,"signal":9,"oom_killed":true}}
        {"reply":"refused","kind":"start","why":"no such file"}"#]]
    .assert_eq(&lines.join("\n"));
}

#[test]
fn ignores_unknown_fields_and_rejects_unknown_requests() {
    let newer_request = br#"{"op":"start","container":"a.0","priority":3}"#;
    assert_eq!(
        ShimRequest::decode(newer_request).unwrap(),
        ShimRequest::Start { container: "a.0".to_owned() }
    );
    let reply = ShimRequest::decode(br#"{"op":"checkpoint"}"#).unwrap_err();
    assert!(matches!(reply, ShimReply::Rejected { kind: ShimErrorKind::Unsupported, .. }));
    let kind: ShimErrorKind = serde_json::from_str("\"brand_new\"").unwrap();
    assert_eq!(kind, ShimErrorKind::Other);
    let record: ShimRecord = serde_json::from_str(r#"{"pid":4,"new":[1]}"#).unwrap();
    assert_eq!(record.pid, Some(4));
}

#[test]
fn sends_descriptors_with_frames() {
    let (a, b) = UnixStream::pair().unwrap();
    let (local_end, sent_end) = UnixStream::pair().unwrap();
    let bytes = wire::frame(b"{}");
    assert_eq!(wire::send(a.as_fd(), &bytes, &[sent_end.as_fd()]).unwrap(), bytes.len());
    let mut reader = wire::FrameReader::default();
    assert!(reader.fill(b.as_fd()).unwrap());
    assert_eq!(reader.next_frame().unwrap().unwrap(), b"{}");
    let passed = UnixStream::from(reader.take_descriptor().unwrap());
    std::io::Write::write_all(&mut &passed, b"x").unwrap();
    let mut received = [0];
    std::io::Read::read_exact(&mut &local_end, &mut received).unwrap();
    assert_eq!(&received, b"x");
}

#[test]
fn rejects_oversized_frame_by_header() {
    let (a, b) = UnixStream::pair().unwrap();
    let header = u32::try_from(FRAME_BYTES_MAX + 1).unwrap().to_be_bytes();
    std::io::Write::write_all(&mut &a, &header).unwrap();
    let mut reader = wire::FrameReader::default();
    reader.fill(b.as_fd()).unwrap();
    assert!(reader.next_frame().is_err());
}

proptest! {
    #[test]
    fn decode_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = ShimRequest::decode(&bytes);
    }
}
