//! Kubernetes' channels on a WebSocket (k8s.io/streaming wsstream): the first byte of each message is its channel.
//!
//! In the base64 subprotocols that byte is a digit, and the rest of the message is base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};

use super::{WebSocket, WebSocketMessage, WebSocketMessageKind};
use crate::remote_command::{ChannelEncoding, StreamSessionError};

pub(crate) enum ChannelMessage {
    /// A channel and its data. A long message arrives as several of these.
    Data(u8, Bytes),
    Close,
}

pub(crate) struct ChannelSocket {
    pub socket: WebSocket,
    encoding: ChannelEncoding,
    /// The channel of the last message, to which its continuation chunks belong.
    channel: u8,
}

impl ChannelSocket {
    pub fn new(encoding: ChannelEncoding) -> Self {
        Self { socket: WebSocket::new(), encoding, channel: 0 }
    }

    pub fn send(&mut self, channel: u8, bytes: &[u8]) {
        match self.encoding {
            ChannelEncoding::Binary => {
                self.socket.send(WebSocketMessageKind::Binary, &[&[channel], bytes])
            }
            ChannelEncoding::Base64 => {
                let text = STANDARD.encode(bytes);
                self.socket.send(WebSocketMessageKind::Text, &[&[b'0' + channel], text.as_bytes()]);
            }
        }
    }

    pub fn next_message(&mut self) -> Result<Option<ChannelMessage>, StreamSessionError> {
        let payload = loop {
            match self.socket.next_message() {
                None => return Ok(None),
                Some(WebSocketMessage::Close) => return Ok(Some(ChannelMessage::Close)),
                Some(WebSocketMessage::Continued(payload)) => break payload,
                Some(WebSocketMessage::Text(payload) | WebSocketMessage::Binary(payload))
                    if payload.is_empty() => {}
                Some(
                    WebSocketMessage::Text(mut payload) | WebSocketMessage::Binary(mut payload),
                ) => {
                    self.channel = match self.encoding {
                        ChannelEncoding::Binary => payload.get_u8(),
                        ChannelEncoding::Base64 => payload.get_u8().wrapping_sub(b'0'),
                    };
                    break payload;
                }
            }
        };
        let bytes = match self.encoding {
            ChannelEncoding::Binary => payload,
            ChannelEncoding::Base64 => {
                STANDARD.decode(&payload).map_err(|_| StreamSessionError::Base64)?.into()
            }
        };
        Ok(Some(ChannelMessage::Data(self.channel, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::websocket::tests::masked_frame;

    #[test]
    fn chunks_of_long_message_keep_their_channel() {
        let long: Vec<u8> = (0..400_000_u32).map(|it| (it % 251) as u8).collect();
        for (encoding, message) in [
            (ChannelEncoding::Binary, [&[4][..], &long].concat()),
            (ChannelEncoding::Base64, format!("4{}", STANDARD.encode(&long)).into_bytes()),
        ] {
            let mut channels = ChannelSocket::new(encoding);
            channels.socket.receive(&masked_frame(true, 2, &message)).unwrap();
            let mut joined = Vec::new();
            while let Some(ChannelMessage::Data(4, chunk)) = channels.next_message().unwrap() {
                joined.extend(chunk);
            }
            assert!(joined == long, "{encoding:?}");
        }
    }
}
