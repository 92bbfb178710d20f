//! Port-forward stream pairs, plain and tunneled in a WebSocket.

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;
use crate::spdy::SpdyFrame;
use crate::websocket::tests::masked_frame;

struct Client {
    zlib: flate2::Compress,
    transport: SpdyTransport,
    server: PortForward,
}

impl Client {
    fn new(transport: SpdyTransport) -> Self {
        let zlib = flate2::Compress::new(flate2::Compression::default(), true);
        Self { zlib, transport, server: PortForward::new(transport) }
    }

    fn open(&mut self, stream: u32, pairs: &[(&str, &str)]) {
        let mut plain = u32::try_from(pairs.len()).unwrap().to_be_bytes().to_vec();
        for text in pairs.iter().flat_map(|(name, value)| [name, value]) {
            plain.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
            plain.extend(text.as_bytes());
        }
        let mut block = Vec::with_capacity(512);
        self.zlib.compress_vec(&plain, &mut block, flate2::FlushCompress::Sync).unwrap();
        self.send(&SpdyFrame::SynStream { stream, block: Bytes::from(block), finished: false });
    }

    fn send(&mut self, frame: &SpdyFrame) {
        let mut bytes = BytesMut::new();
        frame.encode(&mut bytes);
        match self.transport {
            SpdyTransport::Plain => self.server.receive(&bytes).unwrap(),
            // Split the frame: a tunnel message need not contain a complete frame.
            SpdyTransport::WebSocket => {
                let (left, right) = bytes.split_at(bytes.len() / 2);
                self.server.receive(&masked_frame(true, 2, left)).unwrap();
                self.server.receive(&masked_frame(true, 2, right)).unwrap();
            }
        }
    }

    fn events(&mut self) -> Vec<PortForwardEvent> {
        std::iter::from_fn(|| self.server.next_event()).collect()
    }

    fn received(&mut self) -> Vec<SpdyFrame> {
        let bytes = self.server.take_bytes();
        let mut bytes = match self.transport {
            SpdyTransport::Plain => BytesMut::from(&bytes[..]),
            SpdyTransport::WebSocket => {
                assert_eq!(bytes[0], 0x82, "one binary message");
                let header_len = if bytes[1] < 126 { 2 } else { 4 };
                BytesMut::from(&bytes[header_len..])
            }
        };
        std::iter::from_fn(|| SpdyFrame::decode(&mut bytes).unwrap()).collect()
    }
}

#[test]
fn connection_is_a_stream_pair_on_both_transports() {
    for transport in [SpdyTransport::Plain, SpdyTransport::WebSocket] {
        let mut client = Client::new(transport);
        client.open(1, &[("streamtype", "error"), ("port", "80"), ("requestid", "0")]);
        client.open(3, &[("streamtype", "data"), ("port", "80"), ("requestid", "0")]);
        client.send(&SpdyFrame::Data { stream: 1, bytes: Bytes::new(), finished: true });
        client.send(&SpdyFrame::Data { stream: 3, bytes: Bytes::from("GET /"), finished: true });
        assert_eq!(
            client.events(),
            [
                PortForwardEvent::Opened { connection: 3, port: 80 },
                PortForwardEvent::Data { connection: 3, bytes: Bytes::from("GET /") },
                PortForwardEvent::Finished { connection: 3 },
            ],
            "{transport:?}"
        );
        client.received();
        client.server.send(3, Bytes::from("200"));
        client.server.finish(3);
        assert_eq!(
            client.received(),
            [
                SpdyFrame::Data { stream: 3, bytes: Bytes::from("200"), finished: false },
                SpdyFrame::Data { stream: 3, bytes: Bytes::new(), finished: true },
                SpdyFrame::Data { stream: 1, bytes: Bytes::new(), finished: true },
            ],
            "{transport:?}"
        );
    }
}

#[test]
fn reports_connection_failure_on_error_stream() {
    let mut client = Client::new(SpdyTransport::Plain);
    client.open(1, &[("streamtype", "error"), ("port", "80")]);
    client.open(3, &[("streamtype", "data"), ("port", "80")]);
    assert_eq!(client.events(), [PortForwardEvent::Opened { connection: 3, port: 80 }]);
    client.received();
    client.server.fail(3, "connection refused");
    let received = client.received();
    assert_eq!(
        received[0],
        SpdyFrame::Data { stream: 1, bytes: Bytes::from("connection refused"), finished: false }
    );
}

#[test]
fn resets_stream_without_partner_or_port() {
    let mut client = Client::new(SpdyTransport::Plain);
    for (stream, headers) in [
        (1, vec![("streamtype", "data"), ("port", "80"), ("requestid", "9")]),
        (3, vec![("streamtype", "error"), ("port", "0")]),
        (5, vec![("streamtype", "other"), ("port", "80")]),
    ] {
        client.open(stream, &headers);
        assert_eq!(client.received(), [SpdyFrame::RstStream { stream, status: 1 }]);
    }
    assert_eq!(client.events(), []);
}

proptest! {
    #[test]
    fn never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let _ = PortForward::new(SpdyTransport::Plain).receive(&bytes);
        let _ = PortForward::new(SpdyTransport::WebSocket).receive(&masked_frame(true, 2, &bytes));
    }
}
