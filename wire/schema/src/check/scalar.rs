//! Checks whether a JSON value decodes into a scalar type of the API.
//!
//! Types with custom Go decoders (quantities, times, int-or-string, bytes) have their own messages, which do not name
//! the field.

use crate::bytes;
use crate::schema::Scalar;
use jiff::civil::Date;
use kactor_json::{Number, Value};

/// Why a value cannot be decoded.
pub(super) enum ScalarError {
    /// The value has this JSON type, which does not match the field.
    Type(String),
    /// The message of the type's custom decoder.
    Message(String),
}

pub(super) fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

pub(super) fn check(scalar: Scalar, value: &Value) -> Result<(), ScalarError> {
    match (scalar, value) {
        (Scalar::Any, _)
        | (Scalar::Object, Value::Object(_))
        | (Scalar::Boolean, Value::Bool(_))
        | (Scalar::Text, Value::String(_))
        | (Scalar::Double, Value::Number(_))
        | (Scalar::IntOrString, Value::String(_)) => Ok(()),
        (Scalar::Int32, Value::Number(number)) => {
            check_integer(number, i64::from(i32::MIN)..=i64::from(i32::MAX))
        }
        (Scalar::Int64, Value::Number(number)) => check_integer(number, i64::MIN..=i64::MAX),
        (Scalar::Bytes, Value::String(text)) => {
            bytes::decode_base64(text).map(drop).map_err(|offset| {
                ScalarError::Message(format!("illegal base64 data at input byte {offset}"))
            })
        }
        (Scalar::Bytes, Value::Array(items)) if bytes::decode_list(items).is_some() => Ok(()),
        (Scalar::Quantity, Value::String(text)) => check_quantity(text.trim()),
        (Scalar::Quantity, Value::Number(number)) => check_quantity(&number.to_string()),
        (Scalar::Quantity, _) => Err(message(QUANTITY_FORMAT)),
        (Scalar::Time, Value::String(text)) => check_time(text, Fraction::Optional),
        (Scalar::MicroTime, Value::String(text)) => check_time(text, Fraction::Micro),
        (Scalar::Time | Scalar::MicroTime, _) => Err(unmarshal_error(json_type(value), "string")),
        (Scalar::IntOrString, Value::Number(number)) => {
            check_integer(number, i64::from(i32::MIN)..=i64::from(i32::MAX))
                .map_err(|_| unmarshal_error(&format!("number {number}"), "int32"))
        }
        (Scalar::IntOrString, _) => Err(unmarshal_error(json_type(value), "int32")),
        _ => Err(ScalarError::Type(json_type(value).to_owned())),
    }
}

fn message(text: &str) -> ScalarError {
    ScalarError::Message(text.to_owned())
}

fn unmarshal_error(actual_type: &str, go_type: &str) -> ScalarError {
    ScalarError::Message(format!(
        "json: cannot unmarshal {actual_type} into Go value of type {go_type}"
    ))
}

fn check_integer(number: &Number, range: std::ops::RangeInclusive<i64>) -> Result<(), ScalarError> {
    match number.as_i64() {
        Some(value) if range.contains(&value) => Ok(()),
        _ => Err(ScalarError::Type(format!("number {number}"))),
    }
}

const QUANTITY_FORMAT: &str = "quantities must match the regular expression \
     '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

const QUANTITY_SUFFIXES: [&str; 17] =
    ["", "n", "u", "m", "k", "M", "G", "T", "P", "E", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei", "K"];

/// Checks only the syntax of a quantity.
fn check_quantity(text: &str) -> Result<(), ScalarError> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len());
    let (digits, suffix) = unsigned.split_at(end);
    if digits.is_empty() || !suffix.chars().all(|c| "eEinumkKMGTP+-0123456789".contains(c)) {
        return Err(message(QUANTITY_FORMAT));
    }
    if digits.matches('.').count() > 1 || digits == "." {
        return Err(message(QUANTITY_FORMAT));
    }
    let has_exponent = suffix
        .strip_prefix(['e', 'E'])
        .map(|rest| rest.strip_prefix(['+', '-']).unwrap_or(rest))
        .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()));
    match has_exponent || (suffix != "K" && QUANTITY_SUFFIXES.contains(&suffix)) {
        true => Ok(()),
        false => Err(message("unable to parse quantity's suffix")),
    }
}

enum Fraction {
    Optional,
    Micro,
}

/// Checks an RFC 3339 time as Go's `time.Parse` does, with its error messages.
fn check_time(text: &str, fraction: Fraction) -> Result<(), ScalarError> {
    let layout = match fraction {
        Fraction::Optional => "2006-01-02T15:04:05Z07:00",
        Fraction::Micro => "2006-01-02T15:04:05.000000Z07:00",
    };
    parse_time(text, &fraction).map_err(|error| {
        ScalarError::Message(match error {
            TimeParseError::Syntax(cause) => {
                format!("parsing time {text:?} as {layout:?}: {cause}")
            }
            TimeParseError::OutOfRange(part) => {
                format!("parsing time {text:?}: {part} out of range")
            }
        })
    })
}

enum TimeParseError {
    Syntax(String),
    /// The name of the part, such as `month`.
    OutOfRange(&'static str),
}

fn cannot_parse(rest: &str, element: &str) -> TimeParseError {
    TimeParseError::Syntax(format!("cannot parse {rest:?} as {element:?}"))
}

fn parse_time(text: &str, fraction: &Fraction) -> Result<(), TimeParseError> {
    const DATE_AND_TIME: [(&str, usize); 11] = [
        ("2006", 4),
        ("-", 0),
        ("01", 2),
        ("-", 0),
        ("02", 2),
        ("T", 0),
        ("15", 2),
        (":", 0),
        ("04", 2),
        (":", 0),
        ("05", 2),
    ];
    let mut rest = text;
    let mut numbers = Vec::with_capacity(6);
    for (element, digits) in DATE_AND_TIME {
        let syntax_error = || cannot_parse(rest, element);
        let length = element.len();
        let part = rest.get(..length).ok_or_else(syntax_error)?;
        let is_valid = match digits {
            0 => part == element,
            _ => part.bytes().all(|byte| byte.is_ascii_digit()),
        };
        if !is_valid {
            return Err(syntax_error());
        }
        if digits > 0 {
            numbers.push(part.parse::<u32>().map_err(|_| syntax_error())?);
        }
        rest = &rest[length..];
    }
    let ranges = [
        ("month", 1, 1..=12),
        ("day", 2, 1..=31),
        ("hour", 3, 0..=23),
        ("minute", 4, 0..=59),
        ("second", 5, 0..=59),
    ];
    for (name, index, range) in ranges {
        if !range.contains(&numbers[index]) {
            return Err(TimeParseError::OutOfRange(name));
        }
    }
    // The year has four digits, and the ranges of the month and the day were just checked.
    if Date::new(numbers[0] as i16, numbers[1] as i8, numbers[2] as i8).is_err() {
        return Err(TimeParseError::OutOfRange("day"));
    }
    let digits = rest
        .strip_prefix('.')
        .map_or(0, |after| after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len()));
    if matches!(fraction, Fraction::Micro) && digits != 6 {
        return Err(cannot_parse(rest, ".000000"));
    }
    let zone = if digits > 0 { &rest[digits + 1..] } else { rest };
    let is_valid_offset = zone.len() == 6
        && zone.starts_with(['+', '-'])
        && zone.bytes().enumerate().skip(1).all(|(index, byte)| match index {
            3 => byte == b':',
            _ => byte.is_ascii_digit(),
        });
    match zone == "Z" || is_valid_offset {
        true => Ok(()),
        false => Err(cannot_parse(zone, "Z07:00")),
    }
}
