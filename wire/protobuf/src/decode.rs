//! Decodes protobuf into the JSON value that the same client would have sent as JSON.
//!
//! Go writes every non-pointer field, so zero values are omitted where JSON's `omitempty` would omit them. An unknown
//! field number is skipped and reported, as strict decoding reports unknown fields. This module limits the body's
//! depth; `read_body` limits its size.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Map, Number, Value, json};
use time::OffsetDateTime;

use crate::descriptors::{Cardinality, FieldDescriptor, FieldType, ProtoDescriptor};
use crate::wire::{self, WireValue};

const DEPTH_MAX: usize = 64;
/// Maximum number of warnings. A body may have a million unknown fields, and a response shows only a few.
const WARNINGS_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtobufError {
    #[error("the body is not Kubernetes protobuf: it does not start with \"k8s\\0\"")]
    MissingMagic,
    #[error("the protobuf message {0} is truncated or has a malformed field")]
    Malformed(String),
    #[error("the protobuf message {0} has a string that is not valid UTF-8")]
    InvalidUtf8(String),
    #[error("the protobuf message is nested deeper than {DEPTH_MAX} levels")]
    TooDeep,
    #[error("no kind {kind:?} is registered for version {api_version:?} in protobuf; send JSON")]
    UnknownKind { api_version: String, kind: String },
}

/// Decodes the messages of one body.
pub(super) struct Decoder {
    /// The body's top-level type, for errors.
    message_type: &'static ProtoDescriptor,
    /// For example `unknown field 42 of k8s.io/api/core/v1.PodSpec`.
    pub warnings: Vec<String>,
}

impl Decoder {
    pub fn new(message_type: &'static ProtoDescriptor) -> Self {
        Self { message_type, warnings: Vec::new() }
    }

    /// Decodes the top-level object.
    pub fn decode_object(&mut self, raw: &[u8]) -> Result<Map, ProtobufError> {
        self.decode_message(self.message_type, raw, 0)
    }

    fn malformed(&self) -> ProtobufError {
        ProtobufError::Malformed(self.message_type.name.clone())
    }

    fn text(&self, bytes: &[u8]) -> Result<String, ProtobufError> {
        String::from_utf8(bytes.to_vec())
            .map_err(|_| ProtobufError::InvalidUtf8(self.message_type.name.clone()))
    }

    fn decode_message(
        &mut self,
        message_type: &ProtoDescriptor,
        bytes: &[u8],
        depth: usize,
    ) -> Result<Map, ProtobufError> {
        if depth > DEPTH_MAX {
            return Err(ProtobufError::TooDeep);
        }
        let mut out = Map::new();
        for item in wire::fields(bytes) {
            let (number, value) =
                item.map_err(|()| ProtobufError::Malformed(message_type.name.clone()))?;
            match message_type.field(number) {
                Some(field) => self.decode_field(field, value, &mut out, depth)?,
                None if self.warnings.len() < WARNINGS_MAX => {
                    self.warnings.push(format!("unknown field {number} of {}", message_type.name));
                }
                None => {}
            }
        }
        Ok(out)
    }

    fn decode_field(
        &mut self,
        field: &FieldDescriptor,
        wire: WireValue<'_>,
        out: &mut Map,
        depth: usize,
    ) -> Result<(), ProtobufError> {
        if field.cardinality == Cardinality::Map {
            let (key, value) = self.decode_map_entry(field, wire, depth)?;
            let slot = out.get_or_insert(&field.json_name, json!({}));
            slot.as_object_mut().ok_or_else(|| self.malformed())?.insert(key, value);
            return Ok(());
        }
        let value = self.decode_value(field.field_type, wire, depth)?;
        if field.inline {
            if let Value::Object(members) = value {
                out.extend(members);
            }
            return Ok(());
        }
        if field.cardinality == Cardinality::List {
            let slot = out.get_or_insert(&field.json_name, json!([]));
            slot.as_array_mut().ok_or_else(|| self.malformed())?.push(value);
            return Ok(());
        }
        // Omit what JSON's omitempty omits: zero values, except structs and pointers that were set.
        let is_zero = match &value {
            Value::String(it) => it.is_empty(),
            Value::Number(it) => it.as_i64() == Some(0),
            Value::Bool(it) => !it,
            _ => false,
        };
        if !(is_zero && field.omit_empty && !field.pointer) {
            out.insert(field.json_name.clone(), value);
        }
        Ok(())
    }

    fn decode_map_entry(
        &mut self,
        field: &FieldDescriptor,
        entry: WireValue<'_>,
        depth: usize,
    ) -> Result<(String, Value), ProtobufError> {
        let WireValue::Bytes(bytes) = entry else {
            return Err(self.malformed());
        };
        let mut key = String::new();
        let mut value = None;
        for item in wire::fields(bytes) {
            match item.map_err(|()| self.malformed())? {
                (1, WireValue::Bytes(it)) => key = self.text(it)?,
                (2, it) => value = Some(self.decode_value(field.field_type, it, depth)?),
                _ => {}
            }
        }
        let value = match value {
            Some(value) => value,
            None => self.decode_value(field.field_type, WireValue::Bytes(&[]), depth)?,
        };
        Ok((key, value))
    }

    fn decode_value(
        &mut self,
        field_type: FieldType,
        wire: WireValue<'_>,
        depth: usize,
    ) -> Result<Value, ProtobufError> {
        match (field_type, wire) {
            // Negative numbers are sign-extended to 64 bits, 32-bit ones too.
            (FieldType::Int, WireValue::Varint(it)) => {
                Ok(Value::Number(Number::from(it.cast_signed())))
            }
            (FieldType::Double, WireValue::Double(it)) => self.double(it),
            (FieldType::Bool, WireValue::Varint(it)) => Ok(Value::Bool(it != 0)),
            (FieldType::String, WireValue::Bytes(it)) => Ok(Value::from(self.text(it)?)),
            (FieldType::Bytes, WireValue::Bytes(it)) => {
                Ok(Value::String(STANDARD.encode(it).into()))
            }
            (FieldType::Quantity, WireValue::Bytes(it)) => {
                let text = self.first_text(it)?;
                Ok(Value::String(if text.is_empty() { "0".into() } else { text.into() }))
            }
            (FieldType::IntOrString, WireValue::Bytes(it)) => self.int_or_string(it),
            (FieldType::Time, WireValue::Bytes(it)) => {
                self.time(it, |date_time, _| format!("{date_time}Z"))
            }
            (FieldType::MicroTime, WireValue::Bytes(it)) => {
                self.time(it, |date_time, nanos| format!("{date_time}.{:06}Z", nanos / 1000))
            }
            (FieldType::Raw, WireValue::Bytes(it)) => {
                let raw = wire::first_bytes(it).ok_or_else(|| self.malformed())?;
                if raw.is_empty() {
                    return Ok(Value::Null);
                }
                serde_json::from_slice(raw).map_err(|_| self.malformed())
            }
            (FieldType::StringList, WireValue::Bytes(it)) => {
                let texts: Result<Vec<Value>, ProtobufError> = wire::fields(it)
                    .map(|item| match item {
                        Ok((1, WireValue::Bytes(it))) => Ok(Value::from(self.text(it)?)),
                        _ => Err(self.malformed()),
                    })
                    .collect();
                Ok(Value::Array(texts?))
            }
            (FieldType::Union(type_index), WireValue::Bytes(it)) => {
                // Take the last field. A `JSONSchemaPropsOrBool` with a schema also has `allows: true`, which comes
                // first.
                let mut parts = self.decode_message(type_index.get(), it, depth)?.into_iter();
                Ok(parts.next_back().map_or(Value::Null, |(_, part)| part))
            }
            (FieldType::Message(type_index), WireValue::Bytes(it)) => {
                Ok(Value::Object(self.decode_message(type_index.get(), it, depth + 1)?))
            }
            _ => Err(self.malformed()),
        }
    }

    /// Go prints an integral float without a fraction.
    fn double(&self, value: f64) -> Result<Value, ProtobufError> {
        const EXACT_INTEGER_MAX: f64 = (1_u64 << 53) as f64;
        if value.fract() == 0.0 && value.abs() <= EXACT_INTEGER_MAX {
            return Ok(json!(value as i64));
        }
        Number::from_f64(value).map(Value::Number).ok_or_else(|| self.malformed())
    }

    fn first_text(&self, message: &[u8]) -> Result<String, ProtobufError> {
        let bytes = wire::first_bytes(message).ok_or_else(|| self.malformed())?;
        self.text(bytes)
    }

    /// `type` 0 selects the integer in field 2, and 1 the string in field 3.
    fn int_or_string(&self, message: &[u8]) -> Result<Value, ProtobufError> {
        let (mut is_text, mut number, mut text) = (false, 0, String::new());
        for item in wire::fields(message) {
            match item.map_err(|()| self.malformed())? {
                (1, WireValue::Varint(it)) => is_text = it == 1,
                (2, WireValue::Varint(it)) => number = it.cast_signed(),
                (3, WireValue::Bytes(it)) => text = self.text(it)?,
                _ => {}
            }
        }
        Ok(if is_text { Value::String(text.into()) } else { json!(number) })
    }

    /// Decodes seconds since 1970 (negative before) and nanoseconds. An empty message is Go's zero time, which is null
    /// in JSON.
    fn time(
        &self,
        message: &[u8],
        print: impl Fn(&str, u64) -> String,
    ) -> Result<Value, ProtobufError> {
        if message.is_empty() {
            return Ok(Value::Null);
        }
        let (mut seconds, mut nanos) = (0, 0);
        for item in wire::fields(message) {
            match item.map_err(|()| self.malformed())? {
                (1, WireValue::Varint(it)) => seconds = it.cast_signed(),
                (2, WireValue::Varint(it)) => nanos = it.min(999_999_999),
                _ => {}
            }
        }
        let timestamp =
            OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| self.malformed())?;
        let (year, month, day) = timestamp.to_calendar_date();
        if year < 0 {
            return Err(self.malformed()); // RFC 3339 has no such year.
        }
        let (hour, minute, second) = timestamp.to_hms();
        let month = u8::from(month);
        let date_time = format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}");
        Ok(Value::String(print(&date_time, nanos).into()))
    }
}
