//! The framing around objects: the `k8s\0` prefix and `runtime.Unknown` with version and kind, chunked lists, and watch
//! frames.

use bytes::Bytes;
use serde_json::{Map, Value};

use super::decode::{Decoder, ProtobufError};
use super::descriptors::{MessageDescriptor, list_meta, type_of};
use super::encode::{EncodeError, put_message};
use super::wire::{self, WireValue};

const MAGIC: &[u8] = b"k8s\0";
/// `contentEncoding` and `contentType`, fields 3 and 4, which Go writes although they are empty.
const TRAILER: &[u8] = b"\x1a\0\x22\0";
/// A list is split into chunks of about this size.
const CHUNK_BYTES: usize = 64 << 10;

/// A decoded body, with warnings about unknown fields.
#[derive(Debug, Clone, PartialEq)]
pub struct DecodedBody {
    pub object: Value,
    pub warnings: Vec<String>,
}

/// Decodes a request body.
pub fn decode(body: &[u8]) -> Result<DecodedBody, ProtobufError> {
    let Envelope { mut api_version, kind, raw } = Envelope::parse(body)?;
    // Clients still send this version, whose message is the same as v1's.
    if kind == "Eviction" && api_version == "policy/v1beta1" {
        api_version = "policy/v1".to_owned();
    }
    let Some(message_type) = type_of(&api_version, &kind) else {
        return Err(ProtobufError::UnknownKind { api_version, kind });
    };
    let mut decoder = Decoder::new(message_type);
    let mut object = decoder.decode_object(raw)?;
    object.insert("apiVersion".to_owned(), Value::String(api_version));
    object.insert("kind".to_owned(), Value::String(kind));
    Ok(DecodedBody { object: Value::Object(object), warnings: decoder.warnings })
}

/// A body's version and kind, and the object's encoded message.
struct Envelope<'a> {
    api_version: String,
    kind: String,
    raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    fn parse(body: &'a [u8]) -> Result<Self, ProtobufError> {
        const NAME: &str = "runtime.Unknown";
        let malformed = |()| ProtobufError::Malformed(NAME.to_owned());
        let text = |it: &[u8]| {
            String::from_utf8(it.to_vec()).map_err(|_| ProtobufError::InvalidUtf8(NAME.to_owned()))
        };
        let unknown = body.strip_prefix(MAGIC).ok_or(ProtobufError::MissingMagic)?;
        let mut envelope = Envelope { api_version: String::new(), kind: String::new(), raw: &[] };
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
    let (api_version, kind) = (text(object, "apiVersion"), text(object, "kind"));
    let message_type = require_type(api_version, kind)?;
    let mut out = envelope_header(api_version, kind);
    let raw = wire::begin_message(&mut out, 2);
    put_message(&mut out, message_type, members(object)?)?;
    wire::end_message(&mut out, raw);
    out.extend_from_slice(TRAILER);
    Ok(Bytes::from(out))
}

/// Encodes a list without ever holding it as one JSON value: `list` has its kind and metadata, and each item is dropped
/// once it is written. The chunks must be sent in order. Yields to other tasks between chunks.
pub async fn encode_list(
    list: &Value,
    items: impl Iterator<Item = Value>,
) -> Result<Vec<Bytes>, EncodeError> {
    let (api_version, kind) = (text(list, "apiVersion"), text(list, "kind"));
    let message_type = require_type(api_version, kind.strip_suffix("List").unwrap_or(kind))?;
    let mut chunks = vec![Bytes::new()]; // A placeholder for the header, which contains the total length.
    let mut buffer = Vec::new();
    let metadata = wire::begin_message(&mut buffer, 1);
    put_message(&mut buffer, list_meta(), members(&list["metadata"])?)?;
    wire::end_message(&mut buffer, metadata);
    for item in items {
        let start = wire::begin_message(&mut buffer, 2);
        put_message(&mut buffer, message_type, members(&item)?)?;
        wire::end_message(&mut buffer, start);
        if buffer.len() >= CHUNK_BYTES {
            chunks.push(Bytes::copy_from_slice(&buffer));
            buffer.clear();
            tokio::task::yield_now().await;
        }
    }
    chunks.push(Bytes::from(buffer));
    let mut header = envelope_header(api_version, kind);
    wire::put_length(&mut header, 2, chunks.iter().map(Bytes::len).sum());
    chunks[0] = Bytes::from(header);
    chunks.push(Bytes::from_static(TRAILER));
    Ok(chunks)
}

/// Encodes one watch event: a four-byte length, then a `WatchEvent`. The event has no envelope, but its object does.
pub fn encode_watch_frame(event_type: &str, object: &Value) -> Result<Bytes, EncodeError> {
    let object = encode(object)?;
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

fn require_type(api_version: &str, kind: &str) -> Result<&'static MessageDescriptor, EncodeError> {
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

fn members(object: &Value) -> Result<&Map<String, Value>, EncodeError> {
    object.as_object().ok_or_else(EncodeError::type_mismatch)
}
