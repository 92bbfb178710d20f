//! A straightforward encoder of parsed JSON values, against which the tests compare the encoder of JSON text.

use kactor_json::{Map, Value};

use super::*;

/// Writes the members of an object as the fields of a message.
pub(super) fn put_message(
    out: &mut Vec<u8>,
    message_type: &ProtoDescriptor,
    object: &Map,
) -> Result<(), EncodeError> {
    for field in &message_type.fields {
        if let (true, FieldType::Message(type_index)) = (field.inline, field.field_type) {
            let start = wire::begin_message(out, field.number);
            put_message(out, type_index.get(), object)?;
            wire::end_message(out, start);
            continue;
        }
        let value = object.get(&field.json_name).unwrap_or(&Value::Null);
        put_field(out, field, value).map_err(|it| it.in_field(&field.json_name))?;
    }
    Ok(())
}

fn put_field(out: &mut Vec<u8>, field: &FieldDescriptor, value: &Value) -> Result<(), EncodeError> {
    match (field.cardinality, value) {
        (Cardinality::One, Value::Null) if field.pointer => Ok(()),
        (Cardinality::One, value) => put(out, field.number, field.field_type, value),
        (Cardinality::List | Cardinality::Map, Value::Null) => Ok(()),
        (Cardinality::List, Value::Array(items)) => {
            items.iter().try_for_each(|it| put(out, field.number, field.field_type, it))
        }
        (Cardinality::Map, Value::Object(entries)) => {
            for (key, value) in entries {
                let start = wire::begin_message(out, field.number);
                wire::put_bytes(out, 1, key.as_bytes());
                put(out, 2, field.field_type, value)?;
                wire::end_message(out, start);
            }
            Ok(())
        }
        _ => Err(EncodeError::type_mismatch()),
    }
}

/// Writes one value; null is written as the type's zero value.
fn put(
    out: &mut Vec<u8>,
    number: u32,
    field_type: FieldType,
    value: &Value,
) -> Result<(), EncodeError> {
    match (field_type, value) {
        (FieldType::String, _) => wire::put_bytes(out, number, text(value)?.as_bytes()),
        (FieldType::Int, _) => wire::put_int(out, number, int(value)?),
        (FieldType::Double, _) => wire::put_double(out, number, double(value)?),
        (FieldType::Bool, _) => wire::put_int(out, number, i64::from(boolean(value)?)),
        (FieldType::Bytes, Value::Null) => {} // Go's nil slice, which is not written.
        (FieldType::Bytes, _) => wire::put_bytes(out, number, &bytes(value)?),
        _ => {
            let start = wire::begin_message(out, number);
            put_message_fields(out, field_type, value)?;
            wire::end_message(out, start);
        }
    }
    Ok(())
}

/// Writes the fields of a value that is a message.
fn put_message_fields(
    out: &mut Vec<u8>,
    field_type: FieldType,
    value: &Value,
) -> Result<(), EncodeError> {
    match (field_type, value) {
        (FieldType::Quantity, Value::Null) => wire::put_bytes(out, 1, b"0"),
        (FieldType::Quantity, Value::Number(it)) => {
            wire::put_bytes(out, 1, it.to_string().as_bytes())
        }
        (FieldType::Quantity, _) => wire::put_bytes(out, 1, text(value)?.trim().as_bytes()),
        (FieldType::IntOrString, Value::String(it)) => put_int_or_string(out, 1, 0, it),
        (FieldType::IntOrString, _) => put_int_or_string(out, 0, int(value)?, ""),
        (FieldType::Time, _) => put_time(out, text(value)?, |_| 0),
        (FieldType::MicroTime, _) => put_time(out, text(value)?, |time| time.microsecond() * 1000),
        (FieldType::Raw, Value::Null) => {}
        (FieldType::Raw, _) => {
            let json = serde_json::to_vec(value).expect("a JSON value has only string keys");
            wire::put_bytes(out, 1, &json);
        }
        (FieldType::StringList, Value::Null) => {}
        (FieldType::StringList, Value::Array(items)) => {
            items.iter().try_for_each(|it| put(out, 1, FieldType::String, it))?;
        }
        (FieldType::Union(type_index), _) => put_union(out, type_index.get(), value)?,
        (FieldType::Message(type_index), Value::Null) => {
            put_message(out, type_index.get(), &Map::new())?
        }
        (FieldType::Message(type_index), Value::Object(object)) => {
            put_message(out, type_index.get(), object)?
        }
        _ => return Err(EncodeError::type_mismatch()),
    }
    Ok(())
}

/// Writes the field of a union whose type matches the value.
fn put_union(
    out: &mut Vec<u8>,
    message_type: &ProtoDescriptor,
    value: &Value,
) -> Result<(), EncodeError> {
    for field in &message_type.fields {
        match (field.cardinality, field.field_type, value) {
            // A `JSONSchemaPropsOrBool` with a schema also has `allows: true`.
            (Cardinality::One, FieldType::Bool, Value::Object(_)) => {
                wire::put_int(out, field.number, 1)
            }
            (Cardinality::One, FieldType::Bool, Value::Bool(_))
            | (Cardinality::One, FieldType::Message(_), Value::Object(_))
            | (Cardinality::List, _, Value::Array(_)) => put_field(out, field, value)?,
            _ => {}
        }
    }
    Ok(())
}

fn text(value: &Value) -> Result<&str, EncodeError> {
    match value {
        Value::Null => Ok(""),
        Value::String(it) => Ok(it),
        _ => Err(EncodeError::type_mismatch()),
    }
}

fn int(value: &Value) -> Result<i64, EncodeError> {
    match value {
        Value::Null => Ok(0),
        _ => value.as_i64().ok_or_else(EncodeError::type_mismatch),
    }
}

fn double(value: &Value) -> Result<f64, EncodeError> {
    match value {
        Value::Null => Ok(0.0),
        _ => value.as_f64().ok_or_else(EncodeError::type_mismatch),
    }
}

fn boolean(value: &Value) -> Result<bool, EncodeError> {
    match value {
        Value::Null => Ok(false),
        _ => value.as_bool().ok_or_else(EncodeError::type_mismatch),
    }
}

/// Decodes base64, allowing line breaks.
fn bytes(value: &Value) -> Result<Vec<u8>, EncodeError> {
    let text = text(value)?;
    let decoded = match text.contains(['\r', '\n']) {
        true => STANDARD.decode(text.replace(['\r', '\n'], "")),
        false => STANDARD.decode(text),
    };
    decoded.map_err(|_| EncodeError::type_mismatch())
}
