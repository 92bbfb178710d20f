//! The framing around objects: the `k8s\0` prefix and `runtime.Unknown` with version and kind, chunked lists, and watch
//! frames.

use bytes::Bytes;
use kactor_json::{JsonIndex, Value};

use crate::decode::{Decoder, ProtobufError};
use crate::descriptors::{ProtoDescriptor, list_meta, type_of};
use crate::encode::{EncodeError, put_indexed};
use crate::list_encoder::ListEncoder;
use crate::wire::{self, WireValue};

const MAGIC: &[u8] = b"k8s\0";
/// `contentEncoding` and `contentType`, fields 3 and 4, which Go writes although they are empty.
const TRAILER: &[u8] = b"\x1a\0\x22\0";
/// A list is split into chunks of about this size, a little less than TLS writes to the socket at a time.
const CHUNK_BYTES: usize = 56 << 10;

/// A decoded body, with warnings about unknown fields.
#[derive(Debug, Clone, PartialEq)]
pub struct DecodedBody {
    pub object: Value,
    pub warnings: Vec<String>,
}

/// Decodes a request body.
pub fn decode(body: &[u8]) -> Result<DecodedBody, ProtobufError> {
    let ProtobufEnvelope { mut api_version, kind, raw } = ProtobufEnvelope::parse(body)?;
    // Clients still send this version, whose message is the same as v1's.
    if kind == "Eviction" && api_version == "policy/v1beta1" {
        api_version = "policy/v1".to_owned();
    }
    let Some(message_type) = type_of(&api_version, &kind) else {
        return Err(ProtobufError::UnknownKind { api_version, kind });
    };
    let mut decoder = Decoder::new(message_type);
    let mut object = decoder.decode_object(raw)?;
    object.insert("apiVersion", Value::String(api_version.into()));
    object.insert("kind", Value::String(kind.into()));
    Ok(DecodedBody { object: Value::Object(object), warnings: decoder.warnings })
}

/// A body's version and kind, and the object's encoded message.
struct ProtobufEnvelope<'a> {
    api_version: String,
    kind: String,
    raw: &'a [u8],
}

impl<'a> ProtobufEnvelope<'a> {
    fn parse(body: &'a [u8]) -> Result<Self, ProtobufError> {
        const NAME: &str = "runtime.Unknown";
        let malformed = |()| ProtobufError::Malformed(NAME.to_owned());
        let text = |it: &[u8]| {
            String::from_utf8(it.to_vec()).map_err(|_| ProtobufError::InvalidUtf8(NAME.to_owned()))
        };
        let unknown = body.strip_prefix(MAGIC).ok_or(ProtobufError::MissingMagic)?;
        let mut envelope =
            ProtobufEnvelope { api_version: String::new(), kind: String::new(), raw: &[] };
        for item in wire::fields(unknown) {
            match item.map_err(malformed)? {
                (1, WireValue::Bytes(type_meta)) => {
                    for item in wire::fields(type_meta) {
                        match item.map_err(malformed)? {
                            (1, WireValue::Bytes(it)) => envelope.api_version = text(it)?,
                            (2, WireValue::Bytes(it)) => envelope.kind = text(it)?,
                            _ => {}
                        }
                    }
                }
                (2, WireValue::Bytes(it)) => envelope.raw = it,
                _ => {}
            }
        }
        Ok(envelope)
    }
}

/// Encodes one object.
pub fn encode(object: &Value) -> Result<Bytes, EncodeError> {
    encode_text(Bytes::from(object.to_string()))
}

/// Encodes one object without an envelope, like the `Marshal` method of its Go type.
pub fn encode_message(object: &Value) -> Result<Bytes, EncodeError> {
    let body = encode(object)?;
    let envelope = ProtobufEnvelope::parse(&body).map_err(|_| EncodeError::type_mismatch())?;
    Ok(body.slice_ref(envelope.raw))
}

/// Encodes one object from JSON that the API wrote.
pub fn encode_text(json: Bytes) -> Result<Bytes, EncodeError> {
    let (mut index, json_len) = (JsonIndex::default(), json.len());
    index.load(json);
    let object = index.root().ok_or_else(EncodeError::type_mismatch)?;
    let text = |name| object.get(name).and_then(|it| it.string()).unwrap_or_default();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let (api_version, kind) =
        (String::from_utf8_lossy(&api_version), String::from_utf8_lossy(&kind));
    let message_type = require_type(&api_version, &kind)?;
    let mut out = envelope_header(&api_version, &kind);
    out.reserve(json_len);
    put_indexed(&mut out, 2, message_type, &index)?;
    out.extend_from_slice(TRAILER);
    Ok(Bytes::from(out))
}

/// Encodes a list item by item, into chunks that must be sent in order.
pub struct ListWriter {
    header: Vec<u8>,
    /// The first is a placeholder for the header, which contains the total length.
    chunks: Vec<Bytes>,
    buffer: Vec<u8>,
    encoder: ListEncoder,
}

impl ListWriter {
    /// Starts with the version, kind and metadata of `list`.
    pub fn new(list: &Value) -> Result<Self, EncodeError> {
        let (api_version, kind) = (text(list, "apiVersion"), text(list, "kind"));
        let message_type = require_type(api_version, kind.strip_suffix("List").unwrap_or(kind))?;
        let (mut buffer, mut index) = (Vec::new(), JsonIndex::default());
        index.load(Bytes::from(list["metadata"].to_string()));
        put_indexed(&mut buffer, 1, list_meta(), &index)?;
        let (header, encoder) =
            (envelope_header(api_version, kind), ListEncoder::new(message_type));
        Ok(Self { header, chunks: vec![Bytes::new()], buffer, encoder })
    }

    /// Adds the item that `json` starts with, and returns the length of its JSON.
    pub fn put_item(&mut self, json: &Bytes) -> Result<usize, EncodeError> {
        self.encoder.put_item(&mut self.buffer, 2, json)
    }

    /// Returns whether it ended a chunk.
    pub fn end_chunk_if_full(&mut self) -> bool {
        let is_full = self.buffer.len() >= CHUNK_BYTES;
        if is_full {
            self.chunks.push(Bytes::copy_from_slice(&self.buffer));
            self.buffer.clear();
        }
        is_full
    }

    pub fn finish(self) -> Vec<Bytes> {
        let Self { mut header, mut chunks, buffer, .. } = self;
        chunks.push(Bytes::from(buffer));
        wire::put_length(&mut header, 2, chunks.iter().map(Bytes::len).sum());
        chunks[0] = Bytes::from(header);
        chunks.push(Bytes::from_static(TRAILER));
        chunks
    }
}

/// Encodes one watch event: a four-byte length, then a `WatchEvent`. The event has no envelope, but its object does.
pub fn encode_watch_frame(event_type: &str, json: Bytes) -> Result<Bytes, EncodeError> {
    let object = encode_text(json)?;
    let mut out = Vec::with_capacity(object.len() + 32);
    out.extend_from_slice(&[0; 4]);
    wire::put_bytes(&mut out, 1, event_type.as_bytes());
    let extension = wire::begin_message(&mut out, 2);
    wire::put_bytes(&mut out, 1, &object);
    wire::end_message(&mut out, extension);
    let len = u32::try_from(out.len() - 4).expect("an object is smaller than 4 GiB");
    out[..4].copy_from_slice(&len.to_be_bytes());
    Ok(Bytes::from(out))
}

fn require_type(api_version: &str, kind: &str) -> Result<&'static ProtoDescriptor, EncodeError> {
    type_of(api_version, kind).ok_or_else(|| EncodeError::UnknownKind {
        api_version: api_version.to_owned(),
        kind: kind.to_owned(),
    })
}

fn envelope_header(api_version: &str, kind: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(1024);
    out.extend_from_slice(MAGIC);
    let type_meta = wire::begin_message(&mut out, 1);
    wire::put_bytes(&mut out, 1, api_version.as_bytes());
    wire::put_bytes(&mut out, 2, kind.as_bytes());
    wire::end_message(&mut out, type_meta);
    out
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
