//! String formatting: `'%s has %d'.format([name, count])`.

use std::fmt::Write;

use super::conversions::format_scalar;
use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Dyn, List, Str};
use crate::overload::{Overload, append, list_arg, method, string_arg};
use crate::time::format_duration;
use crate::value::{EvalResult, Value};

pub(super) const FUNCTIONS: &[Overload] =
    &[method("format", &[Str, List(&Dyn)], Str, CostRule::StringLength(0, 1), format)];

const DEFAULT_PRECISION: usize = 6;
const PRECISION_MAX: usize = 1000;

/// A segment of a format string.
pub(crate) enum FormatSegment<'s> {
    Literal(&'s str),
    Clause { verb: char, precision: usize },
}

/// An iterator over the segments of a format string. It ends after an error.
pub(crate) struct FormatSegments<'s> {
    rest: &'s str,
}

impl<'s> FormatSegments<'s> {
    pub(crate) fn new(text: &'s str) -> Self {
        Self { rest: text }
    }

    /// Parses the clause after a `%`.
    fn parse_clause(&mut self, text: &'s str) -> Result<FormatSegment<'s>, EvaluateError> {
        let (precision, after) = parse_precision(text)?;
        let unexpected_end = || EvaluateError::failed("unexpected end of string");
        let verb = after.chars().next().ok_or_else(unexpected_end)?;
        if !"sdfebxXo".contains(verb) {
            return Err(parse_error(&format!("unrecognized formatting clause \"{verb}\"")));
        }
        self.rest = &after[1..];
        Ok(FormatSegment::Clause { verb, precision })
    }
}

impl<'s> Iterator for FormatSegments<'s> {
    type Item = Result<FormatSegment<'s>, EvaluateError>;

    fn next(&mut self) -> Option<Self::Item> {
        let text = std::mem::take(&mut self.rest);
        if let Some(after) = text.strip_prefix("%%") {
            self.rest = after;
            return Some(Ok(FormatSegment::Literal("%")));
        }
        if let Some(after) = text.strip_prefix('%') {
            return Some(self.parse_clause(after));
        }
        let (literal, after) = text.split_at(text.find('%').unwrap_or(text.len()));
        self.rest = after;
        (!literal.is_empty()).then_some(Ok(FormatSegment::Literal(literal)))
    }
}

fn format<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let arguments = list_arg(args, 1)?;
    let (mut out, mut next_argument) = (String::new(), 0);
    for segment in FormatSegments::new(string_arg(args, 0)?) {
        match segment? {
            FormatSegment::Literal(text) => append(&mut out, text)?,
            FormatSegment::Clause { .. } if next_argument >= arguments.len() => {
                return Err(EvaluateError::failed(format!("index {next_argument} out of range")));
            }
            FormatSegment::Clause { verb, precision } => {
                append(&mut out, &format_value(verb, precision, &arguments.get(next_argument)?)?)?;
                next_argument += 1;
            }
        }
    }
    Ok(Value::text(out))
}

/// Parses an optional precision, such as `.3`, before the verb.
fn parse_precision(rest: &str) -> Result<(usize, &str), EvaluateError> {
    let Some(after) = rest.strip_prefix('.') else { return Ok((DEFAULT_PRECISION, rest)) };
    let len = after.bytes().take_while(u8::is_ascii_digit).count();
    let (digits, after) = after.split_at(len);
    match digits.parse::<usize>() {
        Ok(precision) if precision <= PRECISION_MAX => Ok((precision, after)),
        _ => Err(parse_error("error while parsing precision")),
    }
}

fn parse_error(detail: &str) -> EvaluateError {
    EvaluateError::failed(format!("could not parse formatting clause: {detail}"))
}

fn format_value(
    clause: char,
    precision: usize,
    value: &Value<'_>,
) -> Result<String, EvaluateError> {
    let number = match value {
        Value::Double(it) => Some(*it),
        Value::String(it) => match it.as_str() {
            "NaN" => Some(f64::NAN),
            "Infinity" => Some(f64::INFINITY),
            "-Infinity" => Some(f64::NEG_INFINITY),
            _ => None,
        },
        _ => None,
    };
    let out = match (clause, value) {
        ('s', _) => return format_string_clause(value, false),
        ('d', Value::Int(it)) => it.to_string(),
        ('d', Value::Uint(it)) => it.to_string(),
        ('b', Value::Int(it)) => with_sign(*it, format!("{:b}", it.unsigned_abs())),
        ('b', Value::Uint(it)) => format!("{it:b}"),
        ('b', Value::Bool(it)) => u8::from(*it).to_string(),
        ('o', Value::Int(it)) => with_sign(*it, format!("{:o}", it.unsigned_abs())),
        ('o', Value::Uint(it)) => format!("{it:o}"),
        ('x' | 'X', Value::Int(it)) => with_sign(*it, format!("{:x}", it.unsigned_abs())),
        ('x' | 'X', Value::Uint(it)) => format!("{it:x}"),
        ('x' | 'X', Value::String(it)) => format_hex(it.as_str().as_bytes())?,
        ('x' | 'X', Value::Bytes(it)) => format_hex(it)?,
        ('f' | 'e', _) => match number {
            Some(it) if it.is_nan() => "NaN".to_owned(),
            Some(f64::INFINITY) => "∞".to_owned(),
            Some(f64::NEG_INFINITY) => "-∞".to_owned(),
            Some(it) if clause == 'f' => group_thousands(&format!("{it:.precision$}")),
            Some(it) => format_scientific(it),
            None => return Err(type_error(clause, value)),
        },
        _ => return Err(type_error(clause, value)),
    };
    Ok(if clause == 'X' { out.to_uppercase() } else { out })
}

fn type_error(clause: char, value: &Value<'_>) -> EvaluateError {
    EvaluateError::failed(type_error_message(clause, value.type_name()))
}

/// The message for a clause that cannot format a value of this type.
pub(crate) fn type_error_message(clause: char, type_name: &str) -> String {
    let accepted = match clause {
        's' => {
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps"
        }
        'd' => "decimal clause can only be used on integers",
        'b' => "only integers and bools can be formatted as binary",
        'o' => "octal clause can only be used on integers",
        'f' => "fixed-point clause can only be used on doubles",
        'e' => "scientific clause can only be used on doubles",
        _ => "only integers, byte buffers, and strings can be formatted as hex",
    };
    format!("error during formatting: {accepted}, was given {type_name}")
}

fn with_sign(value: i64, digits: String) -> String {
    if value < 0 { format!("-{digits}") } else { digits }
}

fn format_hex(bytes: &[u8]) -> Result<String, EvaluateError> {
    let mut out = String::new();
    for byte in bytes {
        append(&mut out, &format!("{byte:02x}"))?;
    }
    Ok(out)
}

/// Adds thousands separators, because cel-go formats doubles in the en_US locale.
fn group_thousands(number: &str) -> String {
    let (sign, unsigned) = number.split_at(usize::from(number.starts_with('-')));
    let (integer_part, fraction) = unsigned.split_at(unsigned.find('.').unwrap_or(unsigned.len()));
    let mut out = sign.to_owned();
    for (index, digit) in integer_part.char_indices() {
        if index > 0 && (integer_part.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out + fraction
}

/// Formats like `1.234500 × 10⁰³`, with narrow spaces. cel-go passes the precision as the width, so there are always
/// six decimals.
fn format_scientific(value: f64) -> String {
    const SUPERSCRIPTS: [char; 10] = ['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'];
    let formatted = format!("{value:.DEFAULT_PRECISION$e}");
    let (number, exponent) = formatted.split_once('e').unwrap_or((&formatted, "0"));
    let (sign, digits) = exponent.strip_prefix('-').map_or(("", exponent), |it| ("⁻", it));
    let digits: String =
        format!("{digits:0>2}").bytes().map(|it| SUPERSCRIPTS[usize::from(it - b'0')]).collect();
    format!("{number}\u{202f}×\u{202f}10{sign}{digits}")
}

/// Formats a value for `%s`. Strings inside lists and maps are quoted.
fn format_string_clause(value: &Value<'_>, is_nested: bool) -> Result<String, EvaluateError> {
    let mut out = String::new();
    match value {
        Value::Null => out.push_str("null"),
        Value::List(list) => {
            out.push('[');
            for (index, inner) in list.values()?.iter().enumerate() {
                append(&mut out, if index > 0 { ", " } else { "" })?;
                append(&mut out, &format_string_clause(inner, true)?)?;
            }
            out.push(']');
        }
        Value::Map(map) => {
            out.push('{');
            for (index, key) in map.keys().iter().enumerate() {
                append(&mut out, if index > 0 { ", " } else { "" })?;
                append(&mut out, &format_string_clause(key, true)?)?;
                out.push(':');
                let inner = map.get(key)?.unwrap_or(Value::Null);
                append(&mut out, &format_string_clause(&inner, true)?)?;
            }
            out.push('}');
        }
        Value::String(it) if is_nested => {
            let _ = write!(out, "{:?}", it.as_str()); // Writing to a `String` cannot fail.
        }
        Value::Double(it) if is_nested => out = format!("{it:.DEFAULT_PRECISION$}"),
        Value::Timestamp(it) if is_nested => out = format!("timestamp(\"{it}\")"),
        Value::Duration(it) if is_nested => out = format!("duration(\"{}\")", format_duration(*it)),
        _ => out = format_scalar(value).ok_or_else(|| type_error('s', value))?,
    }
    Ok(out)
}
