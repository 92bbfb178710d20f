//! Type conversion functions, `dyn()`, `type()` and `size()`.

use std::sync::Arc;

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{
    A, B, Bool, Bytes, Double, Duration, Dyn, Int, List, Map, Opaque, Str, Timestamp, Type, Uint,
};
use crate::overload::{Overload, function, method, string_arg};
use crate::time;
use crate::value::{EvalResult, Value};

pub(super) const FUNCTIONS: &[Overload] = &[
    function("dyn", &[A], Dyn, CostRule::One, |it| Ok(it[0].clone())),
    function("type", &[A], Type, CostRule::One, |it| Ok(Value::Type(it[0].type_name()))),
    function("bool", &[Bool], Bool, CostRule::One, identity),
    function("bool", &[Str], Bool, CostRule::One, to_bool),
    function("int", &[Int], Int, CostRule::One, identity),
    function("int", &[Uint], Int, CostRule::One, to_int),
    function("int", &[Double], Int, CostRule::One, to_int),
    function("int", &[Str], Int, CostRule::One, to_int),
    function("int", &[Timestamp], Int, CostRule::One, to_int),
    function("int", &[Duration], Int, CostRule::One, to_int),
    function("uint", &[Uint], Uint, CostRule::One, identity),
    function("uint", &[Int], Uint, CostRule::One, to_uint),
    function("uint", &[Double], Uint, CostRule::One, to_uint),
    function("uint", &[Str], Uint, CostRule::One, to_uint),
    function("double", &[Double], Double, CostRule::One, identity),
    function("double", &[Int], Double, CostRule::One, to_double),
    function("double", &[Uint], Double, CostRule::One, to_double),
    function("double", &[Str], Double, CostRule::One, to_double),
    function("string", &[Str], Str, CostRule::One, identity),
    function("string", &[Bool], Str, CostRule::One, to_str),
    function("string", &[Int], Str, CostRule::One, to_str),
    function("string", &[Uint], Str, CostRule::One, to_str),
    function("string", &[Double], Str, CostRule::One, to_str),
    function("string", &[Bytes], Str, CostRule::StringLength(0, 1), to_str),
    function("string", &[Duration], Str, CostRule::One, to_str),
    function("string", &[Timestamp], Str, CostRule::One, to_str),
    function("string", &[Opaque("net.IP")], Str, CostRule::One, to_str),
    function("string", &[Opaque("net.CIDR")], Str, CostRule::One, to_str),
    function("bytes", &[Bytes], Bytes, CostRule::One, identity),
    function("bytes", &[Str], Bytes, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bytes(Arc::from(string_arg(it, 0)?.as_bytes())))
    }),
    function("duration", &[Duration], Duration, CostRule::One, identity),
    function("duration", &[Str], Duration, CostRule::One, to_duration),
    function("timestamp", &[Timestamp], Timestamp, CostRule::One, identity),
    function("timestamp", &[Int], Timestamp, CostRule::One, to_timestamp),
    function("timestamp", &[Str], Timestamp, CostRule::One, to_timestamp),
    function("size", &[Str], Int, CostRule::One, size),
    function("size", &[Bytes], Int, CostRule::One, size),
    function("size", &[List(&A)], Int, CostRule::One, size),
    function("size", &[Map(&A, &B)], Int, CostRule::One, size),
    method("size", &[Str], Int, CostRule::One, size),
    method("size", &[Bytes], Int, CostRule::One, size),
    method("size", &[List(&A)], Int, CostRule::One, size),
    method("size", &[Map(&A, &B)], Int, CostRule::One, size),
];

fn identity<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(args[0].clone())
}

fn size<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    i64::try_from(args[0].size()).map(Value::Int).map_err(|_| EvaluateError::no_overload())
}

fn conversion_error(from: &str, to: &str) -> EvaluateError {
    EvaluateError::failed(format!("type conversion error from '{from}' to '{to}'"))
}

fn to_bool<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match string_arg(args, 0)? {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
        _ => Err(conversion_error("string", "bool")),
    }
}

fn to_int<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let overflow = || EvaluateError::failed("integer overflow");
    let value = match &args[0] {
        Value::Uint(it) => i64::try_from(*it).map_err(|_| overflow())?,
        // The bounds are excluded, as in cel-go, because they are not exact doubles.
        Value::Double(it) if *it > i64::MIN as f64 && *it < i64::MAX as f64 => *it as i64,
        Value::Double(_) => return Err(overflow()),
        Value::String(it) => it.as_str().parse().map_err(|_| conversion_error("string", "int"))?,
        Value::Timestamp(it) => it.nanos().div_euclid(1_000_000_000) as i64,
        Value::Duration(it) => *it,
        _ => return Err(EvaluateError::no_overload()),
    };
    Ok(Value::Int(value))
}

fn to_uint<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let overflow = || EvaluateError::failed("unsigned integer overflow");
    let value = match &args[0] {
        Value::Int(it) => u64::try_from(*it).map_err(|_| overflow())?,
        Value::Double(it) if *it >= 0.0 && *it < u64::MAX as f64 => *it as u64,
        Value::Double(_) => return Err(overflow()),
        Value::String(it) => it.as_str().parse().map_err(|_| conversion_error("string", "uint"))?,
        _ => return Err(EvaluateError::no_overload()),
    };
    Ok(Value::Uint(value))
}

fn to_double<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let value = match &args[0] {
        Value::Int(it) => *it as f64,
        Value::Uint(it) => *it as f64,
        Value::String(it) => {
            let parsed = it.as_str().parse().ok().or_else(|| parse_hex_double(it.as_str()));
            parsed.ok_or_else(|| conversion_error("string", "double"))?
        }
        _ => return Err(EvaluateError::no_overload()),
    };
    Ok(Value::Double(value))
}

/// Parses a hexadecimal float such as `-0x1.8p2`, which Go also accepts.
fn parse_hex_double(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let rest = unsigned.strip_prefix("0x").or_else(|| unsigned.strip_prefix("0X"))?;
    let (mantissa, exponent) = rest.split_once(['p', 'P'])?;
    let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{integer_part}{fraction}");
    let digits = u64::from_str_radix(&digits, 16).ok().filter(|_| !digits.starts_with('+'))?;
    let shift = i32::try_from(fraction.len()).ok()?.checked_mul(4)?;
    let value = digits as f64 * 2_f64.powi(exponent.parse::<i32>().ok()?.checked_sub(shift)?);
    value.is_finite().then_some(if text.starts_with('-') { -value } else { value })
}

fn to_str<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    format_scalar(&args[0]).map(Value::text).ok_or_else(|| match &args[0] {
        Value::Bytes(_) => {
            EvaluateError::failed("invalid UTF-8 in bytes, cannot convert to string")
        }
        _ => EvaluateError::no_overload(),
    })
}

/// Formats a scalar as `string()` does.
pub(super) fn format_scalar(value: &Value<'_>) -> Option<String> {
    Some(match value {
        Value::String(it) => it.as_str().to_owned(),
        Value::Bool(it) => it.to_string(),
        Value::Int(it) => it.to_string(),
        Value::Uint(it) => it.to_string(),
        Value::Double(it) => format_double(*it),
        Value::Bytes(it) => std::str::from_utf8(it).ok()?.to_owned(),
        Value::Duration(it) => time::format_duration(*it),
        Value::Timestamp(it) => it.to_string(),
        Value::Type(it) => (*it).to_owned(),
        Value::Ip(it) => it.to_string(),
        Value::Cidr(it) => it.to_string(),
        _ => return None,
    })
}

/// Formats like Go's `%g`, with an exponent below 10^-4 and from 10^6 upward.
fn format_double(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    if value == 0.0 || (1e-4..1e6).contains(&value.abs()) {
        return value.to_string();
    }
    let formatted = format!("{value:e}");
    let (number, exponent) = formatted.split_once('e').unwrap_or((&formatted, "0"));
    let (sign, digits) = exponent.strip_prefix('-').map_or(("+", exponent), |it| ("-", it));
    format!("{number}e{sign}{digits:0>2}")
}

fn to_duration<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let nanos = time::parse_duration(string_arg(args, 0)?);
    nanos.map(Value::Duration).ok_or_else(|| conversion_error("string", "google.protobuf.Duration"))
}

fn to_timestamp<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let timestamp = match &args[0] {
        Value::Int(seconds) => time::CelTimestamp::new(i128::from(*seconds) * 1_000_000_000),
        _ => time::CelTimestamp::parse(string_arg(args, 0)?),
    };
    let overflow = || EvaluateError::failed("timestamp overflow");
    timestamp.map(Value::Timestamp).ok_or_else(|| match &args[0] {
        Value::Int(_) => overflow(),
        _ => conversion_error("string", "google.protobuf.Timestamp"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_doubles_like_go() {
        for (value, text) in
            [(1.0, "1"), (-1.5, "-1.5"), (1e5, "100000"), (1.5e6, "1.5e+06"), (1e-5, "1e-05")]
        {
            assert_eq!(format_double(value), text);
        }
    }
}
