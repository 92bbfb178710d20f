//! Tests of the server against a client that uses the same frame codec.

use proptest::prelude::*;

use super::*;

struct Client {
    deflate: Compressor,
    server: Spdy,
}

impl Client {
    fn new() -> Self {
        Self { deflate: Compressor::new(), server: Spdy::new() }
    }

    fn open(&mut self, stream: SpdyStreamId, headers: &[(&str, &str)]) -> Result<(), SpdyError> {
        let block = self.deflate.compress(&SpdyHeaders::new(headers));
        self.send(&SpdyFrame::SynStream { stream, block, finished: false })
    }

    fn send(&mut self, frame: &SpdyFrame) -> Result<(), SpdyError> {
        let mut bytes = BytesMut::new();
        frame.encode(&mut bytes);
        // Send one byte at a time: frames may be split anywhere.
        bytes.iter().try_for_each(|it| self.server.receive(&[*it]))
    }

    fn received(&mut self) -> Vec<SpdyFrame> {
        let mut bytes = BytesMut::from(&self.server.take_output()[..]);
        std::iter::from_fn(|| SpdyFrame::decode(&mut bytes).unwrap()).collect()
    }

    fn sent_bytes(&mut self) -> usize {
        self.received()
            .iter()
            .map(|it| match it {
                SpdyFrame::Data { bytes, .. } => bytes.len(),
                _ => 0,
            })
            .sum()
    }
}

#[test]
fn streams_open_carry_data_both_ways_and_close() {
    let mut client = Client::new();
    client.open(1, &[("streamType", "stdin")]).unwrap();
    client
        .send(&SpdyFrame::Data { stream: 1, bytes: Bytes::from("hello"), finished: true })
        .unwrap();
    let headers = SpdyHeaders::new(&[("streamtype", "stdin")]);
    let events: Vec<SpdyEvent> = std::iter::from_fn(|| client.server.next_event()).collect();
    assert_eq!(
        events,
        [
            SpdyEvent::Opened { stream: 1, headers },
            SpdyEvent::Data { stream: 1, bytes: Bytes::from("hello") },
            SpdyEvent::Finished { stream: 1 },
        ]
    );
    client.server.accept(1);
    client.server.send(1, Bytes::from("back"));
    client.server.finish(1);
    let received = client.received();
    let [
        SpdyFrame::WindowUpdate { stream: 1, delta: 5 },
        SpdyFrame::WindowUpdate { stream: 0, delta: 5 },
        reply,
        data,
        fin,
    ] = received.as_slice()
    else {
        panic!("{received:?}");
    };
    assert!(matches!(reply, SpdyFrame::SynReply { stream: 1, .. }));
    assert_eq!(*data, SpdyFrame::Data { stream: 1, bytes: Bytes::from("back"), finished: false });
    assert_eq!(*fin, SpdyFrame::Data { stream: 1, bytes: Bytes::new(), finished: true });
    assert_eq!(client.server.open_streams(), 0);
}

#[test]
fn client_without_flow_control_receives_everything() {
    let mut client = Client::new();
    client.open(1, &[]).unwrap();
    client.server.send(1, Bytes::from(vec![0; 200_000]));
    assert_eq!(client.sent_bytes(), 200_000);
}

#[test]
fn respects_window_of_client_with_flow_control() {
    let mut client = Client::new();
    client.send(&SpdyFrame::Settings { initial_window: Some(1000) }).unwrap();
    client.open(1, &[]).unwrap();
    client.server.send(1, Bytes::from(vec![0; 5000]));
    client.server.finish(1);
    assert_eq!(client.sent_bytes(), 1000);
    client.send(&SpdyFrame::WindowUpdate { stream: 1, delta: 1500 }).unwrap();
    assert_eq!(client.sent_bytes(), 1500);
    client.send(&SpdyFrame::WindowUpdate { stream: 1, delta: 9999 }).unwrap();
    let received = client.received();
    assert!(
        matches!(received.last(), Some(SpdyFrame::Data { finished: true, .. })),
        "{received:?}"
    );
}

#[test]
fn echoes_pings_and_removes_reset_streams() {
    let mut client = Client::new();
    client.send(&SpdyFrame::Ping { id: 7 }).unwrap();
    client.send(&SpdyFrame::Ping { id: 8 }).unwrap();
    assert_eq!(client.received(), [SpdyFrame::Ping { id: 7 }]);
    client.open(1, &[]).unwrap();
    client.server.send(1, Bytes::from("x"));
    client.send(&SpdyFrame::RstStream { stream: 1, status: 5 }).unwrap();
    assert!(!client.server.is_open(1));
    client.server.send(1, Bytes::from("dropped"));
    assert!(client.server.can_send());
}

#[test]
fn refuses_streams_beyond_limit_and_fails_on_invalid_ids() {
    let mut client = Client::new();
    for n in 0..STREAMS_MAX {
        client.open(u32::try_from(2 * n + 1).unwrap(), &[]).unwrap();
    }
    client.received();
    let next = u32::try_from(2 * STREAMS_MAX + 1).unwrap();
    client.open(next, &[]).unwrap();
    assert_eq!(client.received(), [SpdyFrame::RstStream { stream: next, status: 3 }]);
    assert_eq!(client.open(3, &[]), Err(SpdyError::StreamOrder { stream: 3, last: next }));
}

#[test]
fn rejects_oversized_frame_from_its_header() {
    let mut spdy = Spdy::new();
    let error = spdy.receive(&[0, 0, 0, 1, 0, 0xff, 0xff, 0xff]).unwrap_err();
    assert_eq!(error, SpdyError::Frame(SpdyFrameError::TooLarge { len: 0x00ff_ffff }));
}

#[test]
fn client_and_server_interoperate() {
    let (mut client, mut server) = (Spdy::client(), Spdy::new());
    let streams =
        ["error", "stdout"].map(|it| client.open(&SpdyHeaders::new(&[("streamtype", it)])));
    assert_eq!(streams, [1, 3]);
    server.receive(&client.take_output()).unwrap();
    for (stream, kind) in [(1, "error"), (3, "stdout")] {
        let headers = SpdyHeaders::new(&[("streamtype", kind)]);
        assert_eq!(server.next_event(), Some(SpdyEvent::Opened { stream, headers }));
        server.accept(stream);
    }
    client.send(1, Bytes::from("in"));
    client.finish(1);
    server.receive(&client.take_output()).unwrap();
    assert_eq!(server.next_event(), Some(SpdyEvent::Data { stream: 1, bytes: Bytes::from("in") }));
    assert_eq!(server.next_event(), Some(SpdyEvent::Finished { stream: 1 }));
    server.send(3, Bytes::from("out"));
    client.receive(&server.take_output()).unwrap();
    assert_eq!(client.next_event(), Some(SpdyEvent::Data { stream: 3, bytes: Bytes::from("out") }));
    assert!(!client.has_output(), "the client sends no window updates");
}

fn any_frame() -> impl Strategy<Value = SpdyFrame> {
    let id = 0_u32..0x7fff_ffff;
    let block = proptest::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from);
    prop_oneof![
        (id.clone(), block.clone(), any::<bool>())
            .prop_map(|(stream, block, finished)| SpdyFrame::SynStream { stream, block, finished }),
        (id.clone(), block.clone())
            .prop_map(|(stream, block)| SpdyFrame::SynReply { stream, block }),
        (id.clone(), block.clone(), any::<bool>())
            .prop_map(|(stream, bytes, finished)| SpdyFrame::Data { stream, bytes, finished }),
        (id.clone(), any::<u32>())
            .prop_map(|(stream, status)| SpdyFrame::RstStream { stream, status }),
        proptest::option::of(id.clone())
            .prop_map(|initial_window| SpdyFrame::Settings { initial_window }),
        any::<u32>().prop_map(|id| SpdyFrame::Ping { id }),
        (id.clone(), any::<u32>())
            .prop_map(|(last_stream, status)| SpdyFrame::GoAway { last_stream, status }),
        (id.clone(), id).prop_map(|(stream, delta)| SpdyFrame::WindowUpdate { stream, delta }),
    ]
}

proptest! {
    #[test]
    fn frames_round_trip(frames in proptest::collection::vec(any_frame(), 0..8)) {
        let mut bytes = BytesMut::new();
        frames.iter().for_each(|it| it.encode(&mut bytes));
        let back: Vec<SpdyFrame> = std::iter::from_fn(|| SpdyFrame::decode(&mut bytes).unwrap()).collect();
        prop_assert_eq!(back, frames);
        prop_assert!(bytes.is_empty());
    }

    #[test]
    fn never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        crate::fuzz::spdy(&bytes);
    }

    #[test]
    fn never_panics_on_arbitrary_frames(frames in proptest::collection::vec(any_frame(), 0..20)) {
        let mut spdy = Spdy::new();
        for frame in frames {
            let mut bytes = BytesMut::new();
            frame.encode(&mut bytes);
            if spdy.receive(&bytes).is_err() {
                break;
            }
        }
        while let Some(event) = spdy.next_event() {
            if let SpdyEvent::Opened { stream, .. } = event {
                spdy.accept(stream);
                spdy.send(stream, Bytes::from("x"));
                spdy.finish(stream);
            }
        }
    }
}
