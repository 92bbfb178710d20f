//! Encodes JSON text as protobuf without parsing it into values, byte for byte as Go encodes the same object.
//!
//! Fields are ordered by number and map entries by key. A missing non-pointer field is written as its zero value, which
//! clients treat as set. Fields without a descriptor are omitted; a test compares the descriptors with the schemas of
//! all kinds.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{JsonIndex, JsonNode, JsonType};
use serde::de::DeserializeOwned;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::descriptors::{Cardinality, FieldDescriptor, FieldType, ProtoDescriptor};
use crate::wire;

/// Why a JSON value cannot be encoded. Stored objects have been validated, so this is never a client error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    #[error("no kind {kind:?} is known for version {api_version:?} in protobuf")]
    UnknownKind { api_version: String, kind: String },
    /// The value is not included, because it may be secret.
    #[error("the value of {path:?} does not match the type of its protobuf field")]
    TypeMismatch { path: String },
}

impl EncodeError {
    pub(super) fn type_mismatch() -> Self {
        Self::TypeMismatch { path: String::new() }
    }

    fn in_field(self, field: &str) -> Self {
        match self {
            Self::TypeMismatch { path } if path.is_empty() => {
                Self::TypeMismatch { path: field.to_owned() }
            }
            Self::TypeMismatch { path } => Self::TypeMismatch { path: format!("{field}.{path}") },
            other => other,
        }
    }
}

/// A field's value, or `None` if it is missing or null.
type FieldValue<'a> = Option<JsonNode<'a>>;

/// Writes the members of an object as the fields of a message.
fn put_message(
    out: &mut Vec<u8>,
    message_type: &ProtoDescriptor,
    object: JsonNode<'_>,
) -> Result<(), EncodeError> {
    Encoder { out, field_values: Vec::with_capacity(128) }.put_message(message_type, Some(object))
}

/// Writes the object in `index` as the field `number`.
pub(super) fn put_indexed(
    out: &mut Vec<u8>,
    number: u32,
    message_type: &ProtoDescriptor,
    index: &JsonIndex,
) -> Result<(), EncodeError> {
    let start = wire::begin_message(out, number);
    put_message(out, message_type, index.root().ok_or_else(EncodeError::type_mismatch)?)?;
    wire::end_message(out, start);
    Ok(())
}

/// Writes one field that is not inlined. `value` is `None` if the object lacks the field.
pub(super) fn put_field(
    out: &mut Vec<u8>,
    field: &FieldDescriptor,
    value: Option<JsonNode<'_>>,
) -> Result<(), EncodeError> {
    match value.and_then(non_null) {
        None if field.pointer => Ok(()),
        value => Encoder { out, field_values: Vec::new() }.put_field(field, value),
    }
}

struct Encoder<'a, 'o> {
    out: &'o mut Vec<u8>,
    /// A stack with the field values of each message that is being written. JSON orders fields by name and protobuf by
    /// number, so a message's values are collected first.
    field_values: Vec<FieldValue<'a>>,
}

impl<'a> Encoder<'a, '_> {
    fn put_message(
        &mut self,
        message_type: &ProtoDescriptor,
        object: FieldValue<'a>,
    ) -> Result<(), EncodeError> {
        let first = self.field_values.len();
        self.field_values.resize(first + message_type.fields.len(), None);
        if let Some(object) = object {
            for (name, value) in expect_type(object, JsonType::Object)?.members() {
                if let Some(position) = message_type.position_of(&string(Some(name))?) {
                    self.field_values[first + position] = non_null(value);
                }
            }
        }
        for (position, field) in message_type.fields.iter().enumerate() {
            if let (true, FieldType::Message(type_index)) = (field.inline, field.field_type) {
                let start = wire::begin_message(self.out, field.number);
                self.put_message(type_index.get(), object)?;
                wire::end_message(self.out, start);
                continue;
            }
            let value = self.field_values[first + position];
            if value.is_some() || (field.cardinality == Cardinality::One && !field.pointer) {
                self.put_field(field, value).map_err(|it| it.in_field(&field.json_name))?;
            }
        }
        self.field_values.truncate(first);
        Ok(())
    }

    fn put_field(
        &mut self,
        field: &FieldDescriptor,
        value: FieldValue<'a>,
    ) -> Result<(), EncodeError> {
        match (field.cardinality, value) {
            (Cardinality::One, _) => self.put(field.number, field.field_type, value),
            (_, None) => Ok(()),
            (Cardinality::List, Some(list)) => self.put_list(field.number, field.field_type, list),
            (Cardinality::Map, Some(map)) => {
                // The API writes maps sorted by key.
                for (key, value) in expect_type(map, JsonType::Object)?.members() {
                    let start = wire::begin_message(self.out, field.number);
                    wire::put_bytes(self.out, 1, &string(Some(key))?);
                    self.put(2, field.field_type, non_null(value))?;
                    wire::end_message(self.out, start);
                }
                Ok(())
            }
        }
    }

    fn put_list(
        &mut self,
        number: u32,
        item_type: FieldType,
        list: JsonNode<'a>,
    ) -> Result<(), EncodeError> {
        let mut items = expect_type(list, JsonType::Array)?.children();
        items.try_for_each(|it| self.put(number, item_type, non_null(it)))
    }

    /// Writes one value; `None` is written as the type's zero value.
    fn put(
        &mut self,
        number: u32,
        field_type: FieldType,
        value: FieldValue<'a>,
    ) -> Result<(), EncodeError> {
        match field_type {
            FieldType::String => wire::put_bytes(self.out, number, &string(value)?),
            FieldType::Int => wire::put_int(self.out, number, literal(value)?),
            FieldType::Double => wire::put_double(self.out, number, literal(value)?),
            FieldType::Bool => wire::put_int(self.out, number, i64::from(literal::<bool>(value)?)),
            FieldType::Bytes if value.is_none() => {} // Go's nil slice, which is not written.
            FieldType::Bytes => wire::put_bytes(self.out, number, &base64_bytes(value)?),
            _ => {
                let start = wire::begin_message(self.out, number);
                self.put_message_fields(field_type, value)?;
                wire::end_message(self.out, start);
            }
        }
        Ok(())
    }

    /// Writes the fields of a value that is a message.
    fn put_message_fields(
        &mut self,
        field_type: FieldType,
        value: FieldValue<'a>,
    ) -> Result<(), EncodeError> {
        let out = &mut *self.out;
        match (field_type, value) {
            (FieldType::Message(type_index), _) => self.put_message(type_index.get(), value)?,
            (FieldType::Quantity, None) => wire::put_bytes(out, 1, b"0"),
            (FieldType::Quantity, Some(it)) if it.json_type() == JsonType::Number => {
                wire::put_bytes(out, 1, it.text());
            }
            (FieldType::Quantity, _) => {
                wire::put_bytes(out, 1, utf8(&string(value)?)?.trim().as_bytes());
            }
            (FieldType::IntOrString, Some(it)) if it.json_type() == JsonType::String => {
                put_int_or_string(out, 1, 0, utf8(&string(value)?)?);
            }
            (FieldType::IntOrString, _) => put_int_or_string(out, 0, literal(value)?, ""),
            (FieldType::Time, _) => put_time(out, utf8(&string(value)?)?, |_| 0),
            (FieldType::MicroTime, _) => {
                put_time(out, utf8(&string(value)?)?, |time| time.microsecond() * 1000);
            }
            (FieldType::Raw | FieldType::StringList | FieldType::Union(_), None) => {}
            (FieldType::Raw, Some(it)) => wire::put_bytes(out, 1, it.text()),
            (FieldType::StringList, Some(list)) => self.put_list(1, FieldType::String, list)?,
            (FieldType::Union(type_index), Some(it)) => self.put_union(type_index.get(), it)?,
            _ => return Err(EncodeError::type_mismatch()),
        }
        Ok(())
    }

    /// Writes the field of a union whose type matches the value.
    fn put_union(
        &mut self,
        message_type: &ProtoDescriptor,
        value: JsonNode<'a>,
    ) -> Result<(), EncodeError> {
        for field in &message_type.fields {
            match (field.cardinality, field.field_type, value.json_type()) {
                // A `JSONSchemaPropsOrBool` with a schema also has `allows: true`.
                (Cardinality::One, FieldType::Bool, JsonType::Object) => {
                    wire::put_int(self.out, field.number, 1);
                }
                (Cardinality::One, FieldType::Bool, JsonType::Bool)
                | (Cardinality::One, FieldType::Message(_), JsonType::Object)
                | (Cardinality::List, _, JsonType::Array) => self.put_field(field, Some(value))?,
                _ => {}
            }
        }
        Ok(())
    }
}

fn put_int_or_string(out: &mut Vec<u8>, is_text: i64, number: i64, text: &str) {
    wire::put_int(out, 1, is_text);
    wire::put_int(out, 2, number);
    wire::put_bytes(out, 3, text.as_bytes());
}

/// A missing or invalid time is written as an empty message.
fn put_time(out: &mut Vec<u8>, text: &str, nanos: impl Fn(OffsetDateTime) -> u32) {
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        wire::put_int(out, 1, time.unix_timestamp());
        wire::put_int(out, 2, i64::from(nanos(time)));
    }
}

fn non_null(value: JsonNode<'_>) -> FieldValue<'_> {
    (value.json_type() != JsonType::Null).then_some(value)
}

fn expect_type(value: JsonNode<'_>, json_type: JsonType) -> Result<JsonNode<'_>, EncodeError> {
    if value.json_type() == json_type { Ok(value) } else { Err(EncodeError::type_mismatch()) }
}

fn string(value: FieldValue<'_>) -> Result<Cow<'_, [u8]>, EncodeError> {
    match value {
        None => Ok(Cow::Borrowed(&[])),
        Some(it) => it.string().ok_or_else(EncodeError::type_mismatch),
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, EncodeError> {
    std::str::from_utf8(bytes).map_err(|_| EncodeError::type_mismatch())
}

/// Parses a number or a boolean.
fn literal<T: DeserializeOwned + Default>(value: FieldValue<'_>) -> Result<T, EncodeError> {
    match value {
        None => Ok(T::default()),
        Some(it) => serde_json::from_slice(it.text()).map_err(|_| EncodeError::type_mismatch()),
    }
}

/// Decodes base64, allowing line breaks.
fn base64_bytes(value: FieldValue<'_>) -> Result<Vec<u8>, EncodeError> {
    let mut text = string(value)?;
    // Line breaks are escaped in JSON, so only a string that had to be copied can contain any.
    if let Cow::Owned(text) = &mut text {
        text.retain(|it| !matches!(it, b'\r' | b'\n'));
    }
    STANDARD.decode(text).map_err(|_| EncodeError::type_mismatch())
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
