//! SPDY/3.1 frames: an 8-byte header followed by the payload. Header blocks stay compressed at this layer.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{FRAME_BYTES_MAX, SpdyStreamId, complete_frame_len};

const CONTROL: u16 = 0x8000;
const VERSION: u16 = 3;
const FLAG_FIN: u8 = 1;
const ID_MASK: u32 = 0x7fff_ffff;
/// SETTINGS_INITIAL_WINDOW_SIZE
const SETTING_WINDOW: u32 = 7;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpdyFrame {
    SynStream {
        stream: SpdyStreamId,
        block: Bytes,
        finished: bool,
    },
    SynReply {
        stream: SpdyStreamId,
        block: Bytes,
    },
    RstStream {
        stream: SpdyStreamId,
        status: u32,
    },
    Settings {
        initial_window: Option<u32>,
    },
    Ping {
        id: u32,
    },
    GoAway {
        last_stream: SpdyStreamId,
        status: u32,
    },
    Headers {
        stream: SpdyStreamId,
        block: Bytes,
    },
    WindowUpdate {
        stream: SpdyStreamId,
        delta: u32,
    },
    Data {
        stream: SpdyStreamId,
        bytes: Bytes,
        finished: bool,
    },
    /// A control frame of an unknown type, which is ignored.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpdyFrameError {
    #[error("frame of {len} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLarge { len: usize },
    #[error("unsupported SPDY version {version}; expected 3")]
    Version { version: u16 },
    #[error("truncated frame of type {kind}")]
    Short { kind: u16 },
}

impl SpdyFrame {
    /// Removes and returns the first frame in `input`, or `None` if it is incomplete.
    pub fn decode(input: &mut BytesMut) -> Result<Option<SpdyFrame>, SpdyFrameError> {
        let Some(len) = complete_frame_len(input)? else {
            return Ok(None);
        };
        let first = input.get_u32();
        let flags = input.get_u8();
        input.advance(3);
        let payload = input.split_to(len).freeze();
        let finished = flags & FLAG_FIN != 0;
        if first & 0x8000_0000 == 0 {
            return Ok(Some(SpdyFrame::Data { stream: first, bytes: payload, finished }));
        }
        let version = (first >> 16) as u16 & !CONTROL;
        if version != VERSION {
            return Err(SpdyFrameError::Version { version });
        }
        decode_control(first as u16, finished, payload).map(Some)
    }

    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            SpdyFrame::Data { stream, bytes, finished } => {
                out.put_u32(stream & ID_MASK);
                put_length(out, u8::from(*finished) * FLAG_FIN, bytes.len());
                out.put_slice(bytes);
            }
            SpdyFrame::SynStream { stream, block, finished } => {
                put_control_header(out, 1, u8::from(*finished) * FLAG_FIN, 10 + block.len());
                out.put_u32(*stream);
                out.put_bytes(0, 6);
                out.put_slice(block);
            }
            SpdyFrame::SynReply { stream, block } => {
                put_control_header(out, 2, 0, 4 + block.len());
                out.put_u32(*stream);
                out.put_slice(block);
            }
            SpdyFrame::RstStream { stream, status } => put_u32_pair(out, 3, *stream, *status),
            SpdyFrame::Settings { initial_window } => {
                let entries = u32::from(initial_window.is_some());
                put_control_header(out, 4, 0, 4 + 8 * entries as usize);
                out.put_u32(entries);
                if let Some(window) = initial_window {
                    out.put_u32(SETTING_WINDOW);
                    out.put_u32(*window);
                }
            }
            SpdyFrame::Ping { id } => {
                put_control_header(out, 6, 0, 4);
                out.put_u32(*id);
            }
            SpdyFrame::GoAway { last_stream, status } => {
                put_u32_pair(out, 7, *last_stream, *status)
            }
            SpdyFrame::Headers { stream, block } => {
                put_control_header(out, 8, 0, 4 + block.len());
                out.put_u32(*stream);
                out.put_slice(block);
            }
            SpdyFrame::WindowUpdate { stream, delta } => put_u32_pair(out, 9, *stream, *delta),
            SpdyFrame::Unknown => put_control_header(out, 0x7fff, 0, 0),
        }
    }
}

fn decode_control(
    kind: u16,
    finished: bool,
    mut payload: Bytes,
) -> Result<SpdyFrame, SpdyFrameError> {
    let needed = match kind {
        1 => 10,
        2 | 4 | 6 | 8 => 4,
        3 | 7 | 9 => 8,
        _ => return Ok(SpdyFrame::Unknown),
    };
    if payload.len() < needed {
        return Err(SpdyFrameError::Short { kind });
    }
    let first = payload.get_u32();
    let stream = first & ID_MASK;
    Ok(match kind {
        1 => {
            payload.advance(6); // Skip the associated stream, priority and slot.
            SpdyFrame::SynStream { stream, block: payload, finished }
        }
        2 => SpdyFrame::SynReply { stream, block: payload },
        3 => SpdyFrame::RstStream { stream, status: payload.get_u32() },
        4 => SpdyFrame::Settings { initial_window: initial_window(first, payload)? },
        6 => SpdyFrame::Ping { id: first },
        7 => SpdyFrame::GoAway { last_stream: stream, status: payload.get_u32() },
        8 => SpdyFrame::Headers { stream, block: payload },
        _ => SpdyFrame::WindowUpdate { stream, delta: payload.get_u32() & ID_MASK },
    })
}

fn initial_window(n_entries: u32, mut entries: Bytes) -> Result<Option<u32>, SpdyFrameError> {
    let mut window = None;
    for _ in 0..n_entries {
        if entries.len() < 8 {
            return Err(SpdyFrameError::Short { kind: 4 });
        }
        let id = entries.get_u32() & 0x00ff_ffff;
        let value = entries.get_u32();
        if id == SETTING_WINDOW {
            window = Some(value & ID_MASK);
        }
    }
    Ok(window)
}

fn put_control_header(out: &mut BytesMut, kind: u16, flags: u8, len: usize) {
    out.put_u16(CONTROL | VERSION);
    out.put_u16(kind);
    put_length(out, flags, len);
}

fn put_length(out: &mut BytesMut, flags: u8, len: usize) {
    let len = u32::try_from(len).expect("frames are limited to FRAME_BYTES_MAX");
    assert!(len < 1 << 24, "a SPDY frame's length must fit in 24 bits");
    out.put_u32(u32::from(flags) << 24 | len);
}

fn put_u32_pair(out: &mut BytesMut, kind: u16, first: u32, second: u32) {
    put_control_header(out, kind, 0, 8);
    out.put_u32(first);
    out.put_u32(second);
}
