//! Exec and attach sessions, for each protocol version and transport.

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;
use crate::spdy::SpdyFrame;
use crate::websocket::tests::masked_frame;

const ALL: StdStreams = StdStreams { stdin: true, stdout: true, stderr: true, tty: false };
const TTY: StdStreams = StdStreams { stdin: true, stdout: true, stderr: true, tty: true };

fn events(session: &mut dyn CommandSession) -> Vec<CommandEvent> {
    std::iter::from_fn(|| session.next_event()).collect()
}

#[test]
fn protocols_are_chosen_in_the_clients_order() {
    let newest = choose_spdy(&["v9.channel.k8s.io", "v4.channel.k8s.io", "channel.k8s.io"]);
    assert_eq!(newest, Some((Some("v4.channel.k8s.io"), CommandProtocolVersion::V4)));
    assert_eq!(choose_spdy(&[]), Some((None, CommandProtocolVersion::V1)));
    assert_eq!(choose_spdy(&["v5.channel.k8s.io"]), None); // Version 5 is WebSocket only.
    let socket = choose_websocket(&["v5.channel.k8s.io"]);
    assert_eq!(
        socket,
        Some((Some("v5.channel.k8s.io"), CommandProtocolVersion::V5, ChannelEncoding::Binary))
    );
    assert_eq!(choose_websocket(&["chat"]), None);
}

#[test]
fn websocket_session_carries_stdin_resizes_output_and_exit_code() {
    let mut session =
        WebSocketCommand::new(CommandProtocolVersion::V5, ChannelEncoding::Binary, TTY);
    assert_eq!(&session.take_bytes()[..], [0x89, 0], "a ping");
    assert!(matches!(events(&mut session)[..], [CommandEvent::ReadyAfter(_)]));
    session.begin_output();
    assert_eq!(
        &session.take_bytes()[..],
        [0x82, 1, STDOUT],
        "an empty message on stdout comes first"
    );
    let mut bytes = masked_frame(true, 2, b"\x00ls\n");
    bytes.extend(masked_frame(true, 2, b"\x04{\"Width\":80,\"Height\":24}\n"));
    bytes.extend(masked_frame(true, 2, &[255, 0]));
    bytes.extend(masked_frame(true, 8, &[]));
    session.receive(&bytes).unwrap();
    assert_eq!(
        events(&mut session),
        [
            CommandEvent::Ready,
            CommandEvent::Stdin(Bytes::from("ls\n")),
            CommandEvent::Resize(TerminalSize { width: 80, height: 24 }),
            CommandEvent::StdinClosed,
            CommandEvent::Closed,
        ]
    );
    let mut session =
        WebSocketCommand::new(CommandProtocolVersion::V4, ChannelEncoding::Binary, ALL);
    session.write(ContainerOutput::Stderr(Bytes::from("no")));
    session.finish(&ExecOutcome::Exited(3));
    let out = session.take_bytes();
    assert_eq!(&out[..5], b"\x82\x03\x02no");
    let json = &out[out.iter().position(|it| *it == b'{').unwrap()..out.len() - 4];
    let status: Value = serde_json::from_slice(json).unwrap();
    assert_eq!(status["reason"], "NonZeroExitCode");
    assert_eq!(status["details"]["causes"][0], json!({"reason": "ExitCode", "message": "3"}));
    assert_eq!(&out[out.len() - 4..], b"\x88\x02\x03\xe8", "a close frame follows");
}

const STDOUT: u8 = 1;

#[test]
fn base64_channels_carry_stdin_and_output() {
    let mut session =
        WebSocketCommand::new(CommandProtocolVersion::V4, ChannelEncoding::Base64, ALL);
    session.begin_output();
    assert_eq!(&session.take_bytes()[..], b"\x81\x011");
    session.receive(&masked_frame(true, 1, b"0bHM=")).unwrap();
    assert_eq!(events(&mut session)[1], CommandEvent::Stdin(Bytes::from("ls")));
    session.write(ContainerOutput::Stdout(Bytes::from("ok")));
    assert_eq!(&session.take_bytes()[..], b"\x81\x051b2s=");
    assert_eq!(session.receive(&masked_frame(true, 1, b"0!")), Err(StreamSessionError::Base64));
}

#[test]
fn spdy_session_is_ready_when_all_streams_are_open() {
    let mut client = Client::new();
    let mut session = SpdyCommand::new(CommandProtocolVersion::V4, TTY);
    for (stream, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
        session.receive(&client.open(stream, kind)).unwrap();
        assert_eq!(events(&mut session), []);
    }
    session.receive(&client.open(7, "resize")).unwrap();
    assert_eq!(events(&mut session), [CommandEvent::Ready]);
    session.receive(&data(7, b"{\"Width\":8", false)).unwrap();
    session.receive(&data(7, b"0,\"Height\":24}\n{\"Width\":81,\"Height\":24}\n", false)).unwrap();
    session.receive(&data(3, b"ls\n", true)).unwrap();
    assert_eq!(
        events(&mut session),
        [
            CommandEvent::Resize(TerminalSize { width: 80, height: 24 }),
            CommandEvent::Resize(TerminalSize { width: 81, height: 24 }),
            CommandEvent::Stdin(Bytes::from("ls\n")),
            CommandEvent::StdinClosed,
        ]
    );
    session.take_bytes();
    session.write(ContainerOutput::Stdout(Bytes::from("out")));
    session.finish(&ExecOutcome::Exited(0));
    let mut bytes = BytesMut::from(&session.take_bytes()[..]);
    let received: Vec<SpdyFrame> =
        std::iter::from_fn(|| SpdyFrame::decode(&mut bytes).unwrap()).collect();
    let data_of = |stream: u32| -> Vec<u8> {
        let chunks = received.iter().filter_map(|it| match it {
            SpdyFrame::Data { stream: id, bytes, .. } if *id == stream => Some(bytes.to_vec()),
            _ => None,
        });
        chunks.flatten().collect()
    };
    assert_eq!(data_of(5), b"out");
    assert_eq!(data_of(1), br#"{"metadata":{},"status":"Success"}"#);
    let is_finished = |stream| {
        received.contains(&SpdyFrame::Data { stream, bytes: Bytes::new(), finished: true })
    };
    assert!(is_finished(1) && is_finished(5));
}

#[test]
fn before_v4_success_is_empty_and_failure_is_text() {
    assert_eq!(error_stream_payload(CommandProtocolVersion::V1, &ExecOutcome::Exited(0)), "");
    assert_eq!(
        error_stream_payload(CommandProtocolVersion::V3, &ExecOutcome::Exited(2)),
        "command terminated with non-zero exit code: exit status 2"
    );
    let lost = ExecOutcome::Failed("the container is gone".to_owned());
    assert_eq!(
        error_stream_payload(CommandProtocolVersion::V2, &lost),
        "Internal error occurred: error executing command in container: the container is gone"
    );
}

#[test]
fn rejects_streams_that_were_not_requested() {
    let mut client = Client::new();
    let mut session = SpdyCommand::new(
        CommandProtocolVersion::V4,
        StdStreams { stdout: true, ..StdStreams::default() },
    );
    session.receive(&client.open(1, "stdin")).unwrap();
    let mut bytes = BytesMut::from(&session.take_bytes()[..]);
    assert_eq!(
        SpdyFrame::decode(&mut bytes),
        Ok(Some(SpdyFrame::RstStream { stream: 1, status: 3 }))
    );
}

/// Opens streams like a real client, with a single zlib stream.
struct Client {
    zlib: flate2::Compress,
}

impl Client {
    fn new() -> Self {
        Self { zlib: flate2::Compress::new(flate2::Compression::default(), true) }
    }

    fn open(&mut self, stream: u32, kind: &str) -> BytesMut {
        let mut plain = 1_u32.to_be_bytes().to_vec();
        for text in ["streamtype", kind] {
            plain.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
            plain.extend(text.as_bytes());
        }
        let mut block = Vec::with_capacity(256);
        self.zlib.compress_vec(&plain, &mut block, flate2::FlushCompress::Sync).unwrap();
        let mut out = BytesMut::new();
        SpdyFrame::SynStream { stream, block: Bytes::from(block), finished: false }
            .encode(&mut out);
        out
    }
}

fn data(stream: u32, bytes: &[u8], finished: bool) -> BytesMut {
    let mut out = BytesMut::new();
    SpdyFrame::Data { stream, bytes: Bytes::copy_from_slice(bytes), finished }.encode(&mut out);
    out
}

proptest! {
    #[test]
    fn never_panics_on_arbitrary_messages(
        messages in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..8),
        base64 in any::<bool>(),
    ) {
        let encoding = if base64 { ChannelEncoding::Base64 } else { ChannelEncoding::Binary };
        let mut session = WebSocketCommand::new(CommandProtocolVersion::V5, encoding, ALL);
        for message in messages {
            if session.receive(&masked_frame(true, 2, &message)).is_err() {
                break;
            }
            while session.next_event().is_some() {}
        }
    }
}
