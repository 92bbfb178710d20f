//! Port-forward over WebSocket channels, as used by the Python and JavaScript clients.
//!
//! The request lists the ports, and one connection is opened to each immediately. The port at index `i` uses channels
//! `2i` (data) and `2i + 1` (errors); the first message on both is the port number, little-endian. The session ends
//! when its last connection closes. Reference: k8s.io/cri-streaming pkg/streaming/portforward/websocket.go.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::{ForwardSession, PortForwardEvent};
use crate::remote_command::{ChannelEncoding, StreamSessionError};
use crate::spdy::SpdyStreamId;
use crate::websocket::{ChannelMessage, ChannelSocket};

/// The `Sec-WebSocket-Protocol` values. A client that offers no subprotocol gets the binary encoding.
pub const CHANNEL_PROTOCOLS: [(&str, ChannelEncoding); 2] = [
    ("v4.channel.k8s.io", ChannelEncoding::Binary),
    ("v4.base64.channel.k8s.io", ChannelEncoding::Base64),
];

/// With more ports, the channel byte of a base64 message would not be ASCII.
const PORTS_MAX: usize = 40;
const OUTPUT_BYTES_MAX: usize = 256 * 1024;

/// Parses the values of the query parameter `name`, each a comma-separated list of ports.
pub fn parse_ports<'a>(
    name: &str,
    values: impl Iterator<Item = &'a str>,
) -> Result<Vec<u16>, String> {
    let parse = |text: &str| match text.parse() {
        Ok(port @ 1..) => Ok(port),
        _ => Err(format!("unable to parse {text:?} as a port: expected 1 to 65535")),
    };
    let ports: Vec<u16> =
        values.flat_map(|it| it.split(',')).map(parse).collect::<Result<_, _>>()?;
    match ports.len() {
        0 => Err(format!("query parameter {name:?} is required")),
        1..=PORTS_MAX => Ok(ports),
        n => Err(format!("cannot forward {n} ports on one WebSocket: the limit is {PORTS_MAX}")),
    }
}

/// A connection is identified by its data channel.
pub struct ChannelForward {
    channels: ChannelSocket,
    open: BTreeSet<u8>,
    events: VecDeque<PortForwardEvent>,
}

impl ChannelForward {
    /// `ports` come from [`parse_ports`].
    pub fn new(encoding: ChannelEncoding, ports: &[u16]) -> Self {
        let channels = ChannelSocket::new(encoding);
        let mut session = Self { channels, open: BTreeSet::new(), events: VecDeque::new() };
        for (&port, data_channel) in ports.iter().take(PORTS_MAX).zip((0_u8..).step_by(2)) {
            session.channels.send(data_channel, &port.to_le_bytes());
            session.channels.send(data_channel + 1, &port.to_le_bytes());
            session.open.insert(data_channel);
            session
                .events
                .push_back(PortForwardEvent::Opened { connection: data_channel.into(), port });
        }
        session
    }

    fn data_channel(&self, connection: SpdyStreamId) -> Option<u8> {
        u8::try_from(connection).ok().filter(|it| self.open.contains(it))
    }
}

impl ForwardSession for ChannelForward {
    fn receive(&mut self, bytes: &[u8]) -> Result<(), StreamSessionError> {
        self.channels.socket.receive(bytes)?;
        while let Some(message) = self.channels.next_message()? {
            match message {
                ChannelMessage::Close => self.events.push_back(PortForwardEvent::Closed),
                ChannelMessage::Data(channel, bytes)
                    if self.open.contains(&channel) && !bytes.is_empty() =>
                {
                    self.events
                        .push_back(PortForwardEvent::Data { connection: channel.into(), bytes });
                }
                ChannelMessage::Data(..) => {} // Kubernetes ignores other channels too.
            }
        }
        Ok(())
    }

    fn next_event(&mut self) -> Option<PortForwardEvent> {
        self.events.pop_front()
    }

    fn can_send(&self) -> bool {
        self.channels.socket.output_len() < OUTPUT_BYTES_MAX
    }

    fn send(&mut self, connection: SpdyStreamId, bytes: Bytes) {
        if let Some(channel) = self.data_channel(connection) {
            self.channels.send(channel, &bytes);
        }
    }

    fn finish(&mut self, connection: SpdyStreamId) {
        if let Some(channel) = self.data_channel(connection) {
            self.open.remove(&channel);
        }
        if self.open.is_empty() {
            self.channels.socket.close(1000);
        }
    }

    fn fail(&mut self, connection: SpdyStreamId, message: &str) {
        if let Some(channel) = self.data_channel(connection) {
            self.channels.send(channel + 1, message.as_bytes());
        }
        self.finish(connection);
    }

    fn take_bytes(&mut self) -> Bytes {
        self.channels.socket.take_output()
    }

    fn is_finished(&self) -> bool {
        self.open.is_empty() && self.channels.socket.output_len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::websocket::tests::masked_frame;

    #[test]
    fn parses_comma_separated_and_repeated_ports() {
        let parse = |values: &[&str]| parse_ports("ports", values.iter().copied());
        assert_eq!(parse(&["80,443", "8080"]), Ok(vec![80, 443, 8080]));
        for invalid in [&[][..], &[""], &["0"], &["65536"], &["80,http"], &["1"; PORTS_MAX + 1]] {
            assert!(parse(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn each_port_has_two_channels_and_last_one_closes_socket() {
        let mut session = ChannelForward::new(ChannelEncoding::Binary, &[0x0150, 81]);
        let greeting =
            b"\x82\x03\0\x50\x01\x82\x03\x01\x50\x01\x82\x03\x02\x51\0\x82\x03\x03\x51\0";
        assert_eq!(&session.take_bytes()[..], greeting);
        session
            .receive(&[masked_frame(true, 2, b"\x02in"), masked_frame(true, 2, b"\x03no")].concat())
            .unwrap();
        let events: Vec<_> = std::iter::from_fn(|| session.next_event()).collect();
        let expected = [
            PortForwardEvent::Opened { connection: 0, port: 0x0150 },
            PortForwardEvent::Opened { connection: 2, port: 81 },
            PortForwardEvent::Data { connection: 2, bytes: Bytes::from("in") },
        ];
        assert_eq!(events, expected);
        session.fail(0, "why");
        session.send(2, Bytes::from("out"));
        assert_eq!(&session.take_bytes()[..], b"\x82\x04\x01why\x82\x04\x02out");
        assert!(!session.is_finished());
        session.finish(2);
        assert_eq!(&session.take_bytes()[..], b"\x88\x02\x03\xe8");
        assert!(session.is_finished());
    }
}
