//! CEL's arithmetic, comparison, membership and index operators.

use std::cmp::Ordering;

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::limits::VALUE_LEN_MAX;
use crate::overload::TypePattern::{
    A, B, Bool, Bytes, Double, Duration, Int, List, Map, Number, Optional, Str, Timestamp, Uint,
};
use crate::overload::{Overload, append, function, string_arg};
use crate::time;
use crate::value::{EvalResult, Value, compare, equal};

pub(super) const FUNCTIONS: &[Overload] = &[
    function("_==_", &[A, A], Bool, CostRule::ShorterLength, |it| {
        Ok(Value::Bool(equal(&it[0], &it[1])?))
    }),
    function("_!=_", &[A, A], Bool, CostRule::ShorterLength, |it| {
        Ok(Value::Bool(!equal(&it[0], &it[1])?))
    }),
    function("_<_", &[Bool, Bool], Bool, CostRule::One, less),
    function("_<_", &[Number, Number], Bool, CostRule::One, less),
    function("_<_", &[Str, Str], Bool, CostRule::ShorterLength, less),
    function("_<_", &[Bytes, Bytes], Bool, CostRule::ShorterLength, less),
    function("_<_", &[Duration, Duration], Bool, CostRule::One, less),
    function("_<_", &[Timestamp, Timestamp], Bool, CostRule::One, less),
    function("_<=_", &[Bool, Bool], Bool, CostRule::One, less_or_equal),
    function("_<=_", &[Number, Number], Bool, CostRule::One, less_or_equal),
    function("_<=_", &[Str, Str], Bool, CostRule::ShorterLength, less_or_equal),
    function("_<=_", &[Bytes, Bytes], Bool, CostRule::ShorterLength, less_or_equal),
    function("_<=_", &[Duration, Duration], Bool, CostRule::One, less_or_equal),
    function("_<=_", &[Timestamp, Timestamp], Bool, CostRule::One, less_or_equal),
    function("_>_", &[Bool, Bool], Bool, CostRule::One, greater),
    function("_>_", &[Number, Number], Bool, CostRule::One, greater),
    function("_>_", &[Str, Str], Bool, CostRule::ShorterLength, greater),
    function("_>_", &[Bytes, Bytes], Bool, CostRule::ShorterLength, greater),
    function("_>_", &[Duration, Duration], Bool, CostRule::One, greater),
    function("_>_", &[Timestamp, Timestamp], Bool, CostRule::One, greater),
    function("_>=_", &[Bool, Bool], Bool, CostRule::One, greater_or_equal),
    function("_>=_", &[Number, Number], Bool, CostRule::One, greater_or_equal),
    function("_>=_", &[Str, Str], Bool, CostRule::ShorterLength, greater_or_equal),
    function("_>=_", &[Bytes, Bytes], Bool, CostRule::ShorterLength, greater_or_equal),
    function("_>=_", &[Duration, Duration], Bool, CostRule::One, greater_or_equal),
    function("_>=_", &[Timestamp, Timestamp], Bool, CostRule::One, greater_or_equal),
    function("_+_", &[Int, Int], Int, CostRule::One, add),
    function("_+_", &[Uint, Uint], Uint, CostRule::One, add),
    function("_+_", &[Double, Double], Double, CostRule::One, add),
    function("_+_", &[Str, Str], Str, CostRule::Concat, add),
    function("_+_", &[Bytes, Bytes], Bytes, CostRule::Concat, add),
    function("_+_", &[List(&A), List(&A)], List(&A), CostRule::One, add),
    function("_+_", &[Duration, Duration], Duration, CostRule::One, add),
    function("_+_", &[Timestamp, Duration], Timestamp, CostRule::One, add),
    function("_+_", &[Duration, Timestamp], Timestamp, CostRule::One, add),
    function("_-_", &[Int, Int], Int, CostRule::One, subtract),
    function("_-_", &[Uint, Uint], Uint, CostRule::One, subtract),
    function("_-_", &[Double, Double], Double, CostRule::One, subtract),
    function("_-_", &[Duration, Duration], Duration, CostRule::One, subtract),
    function("_-_", &[Timestamp, Duration], Timestamp, CostRule::One, subtract),
    function("_-_", &[Timestamp, Timestamp], Duration, CostRule::One, subtract),
    function("_*_", &[Int, Int], Int, CostRule::One, multiply),
    function("_*_", &[Uint, Uint], Uint, CostRule::One, multiply),
    function("_*_", &[Double, Double], Double, CostRule::One, multiply),
    function("_/_", &[Int, Int], Int, CostRule::One, divide),
    function("_/_", &[Uint, Uint], Uint, CostRule::One, divide),
    function("_/_", &[Double, Double], Double, CostRule::One, divide),
    function("_%_", &[Int, Int], Int, CostRule::One, remainder),
    function("_%_", &[Uint, Uint], Uint, CostRule::One, remainder),
    function("-_", &[Int], Int, CostRule::One, negate),
    function("-_", &[Double], Double, CostRule::One, negate),
    function("!_", &[Bool], Bool, CostRule::One, |it| {
        Ok(Value::Bool(it[0].as_bool() == Some(false)))
    }),
    function("@in", &[A, List(&A)], Bool, CostRule::ElementCount(1), is_in),
    function("@in", &[A, Map(&A, &B)], Bool, CostRule::One, is_in),
    function("_[_]", &[List(&A), Int], A, CostRule::One, index),
    function("_[_]", &[Map(&A, &B), A], B, CostRule::One, index),
    function("_[_]", &[Optional(&List(&A)), Int], Optional(&A), CostRule::One, optional_index),
    function("_[_]", &[Optional(&Map(&A, &B)), A], Optional(&B), CostRule::One, optional_index),
    function("_[?_]", &[List(&A), Int], Optional(&A), CostRule::One, optional_index),
    function("_[?_]", &[Map(&A, &B), A], Optional(&B), CostRule::One, optional_index),
    function("_[?_]", &[Optional(&List(&A)), Int], Optional(&A), CostRule::One, optional_index),
    function("_[?_]", &[Optional(&Map(&A, &B)), A], Optional(&B), CostRule::One, optional_index),
];

fn order(args: &[Value<'_>]) -> Result<Ordering, EvaluateError> {
    compare(&args[0], &args[1]).ok_or_else(|| EvaluateError::failed("NaN values cannot be ordered"))
}

fn less<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Bool(order(args)? == Ordering::Less))
}

fn less_or_equal<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Bool(order(args)? != Ordering::Greater))
}

fn greater<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Bool(order(args)? == Ordering::Greater))
}

fn greater_or_equal<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Bool(order(args)? != Ordering::Less))
}

fn checked_int<'a>(value: Option<i64>) -> EvalResult<'a> {
    value.map(Value::Int).ok_or_else(|| EvaluateError::failed("integer overflow"))
}

fn checked_uint<'a>(value: Option<u64>) -> EvalResult<'a> {
    value.map(Value::Uint).ok_or_else(|| EvaluateError::failed("unsigned integer overflow"))
}

fn checked_duration<'a>(nanos: i128) -> EvalResult<'a> {
    let nanos = i64::try_from(nanos).ok();
    nanos.map(Value::Duration).ok_or_else(|| EvaluateError::failed("duration overflow"))
}

fn checked_timestamp<'a>(timestamp: Option<time::CelTimestamp>) -> EvalResult<'a> {
    timestamp.map(Value::Timestamp).ok_or_else(|| EvaluateError::failed("timestamp overflow"))
}

pub(super) fn add<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(left), Value::Int(right)) => checked_int(left.checked_add(*right)),
        (Value::Uint(left), Value::Uint(right)) => checked_uint(left.checked_add(*right)),
        (Value::Double(left), Value::Double(right)) => Ok(Value::Double(left + right)),
        (Value::Duration(left), Value::Duration(right)) => {
            checked_duration(i128::from(*left) + i128::from(*right))
        }
        (Value::Timestamp(timestamp), Value::Duration(nanos))
        | (Value::Duration(nanos), Value::Timestamp(timestamp)) => {
            checked_timestamp(timestamp.plus(i128::from(*nanos)))
        }
        (Value::String(_), Value::String(_)) => {
            let mut joined = string_arg(args, 0)?.to_owned();
            append(&mut joined, string_arg(args, 1)?)?;
            Ok(Value::text(joined))
        }
        (Value::Bytes(left), Value::Bytes(right)) if left.len() + right.len() <= VALUE_LEN_MAX => {
            Ok(Value::Bytes([&left[..], &right[..]].concat().into()))
        }
        (Value::List(left), Value::List(right)) if left.len() + right.len() <= VALUE_LEN_MAX => {
            left.concat(right)
        }
        (Value::Bytes(_), Value::Bytes(_)) | (Value::List(_), Value::List(_)) => {
            Err(EvaluateError::TooLarge { len_max: VALUE_LEN_MAX })
        }
        _ => Err(EvaluateError::no_overload()),
    }
}

fn subtract<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(left), Value::Int(right)) => checked_int(left.checked_sub(*right)),
        (Value::Uint(left), Value::Uint(right)) => checked_uint(left.checked_sub(*right)),
        (Value::Double(left), Value::Double(right)) => Ok(Value::Double(left - right)),
        (Value::Duration(left), Value::Duration(right)) => {
            checked_duration(i128::from(*left) - i128::from(*right))
        }
        (Value::Timestamp(left), Value::Timestamp(right)) => {
            checked_duration(left.nanos() - right.nanos())
        }
        (Value::Timestamp(left), Value::Duration(right)) => {
            checked_timestamp(left.plus(-i128::from(*right)))
        }
        _ => Err(EvaluateError::no_overload()),
    }
}

fn multiply<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(left), Value::Int(right)) => checked_int(left.checked_mul(*right)),
        (Value::Uint(left), Value::Uint(right)) => checked_uint(left.checked_mul(*right)),
        (Value::Double(left), Value::Double(right)) => Ok(Value::Double(left * right)),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn divide<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => {
            Err(EvaluateError::failed("division by zero"))
        }
        (Value::Int(left), Value::Int(right)) => checked_int(left.checked_div(*right)),
        (Value::Uint(left), Value::Uint(right)) => checked_uint(left.checked_div(*right)),
        (Value::Double(left), Value::Double(right)) => Ok(Value::Double(left / right)),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn remainder<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match (&args[0], &args[1]) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => {
            Err(EvaluateError::failed("modulus by zero"))
        }
        (Value::Int(left), Value::Int(right)) => checked_int(left.checked_rem(*right)),
        (Value::Uint(left), Value::Uint(right)) => checked_uint(left.checked_rem(*right)),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn negate<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match &args[0] {
        Value::Int(it) => checked_int(it.checked_neg()),
        Value::Double(it) => Ok(Value::Double(-it)),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn is_in<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match &args[1] {
        Value::List(list) => {
            for index in 0..list.len() {
                if equal(&list.get(index)?, &args[0])? {
                    return Ok(Value::Bool(true));
                }
            }
            Ok(Value::Bool(false))
        }
        Value::Map(map) => Ok(Value::Bool(map.contains(&args[0])?)),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn index<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    match (&args[0], &args[1]) {
        (Value::List(list), Value::Int(index)) => match usize::try_from(*index) {
            Ok(index) => list.get(index),
            Err(_) => {
                let message = format!("index '{index}' out of range in list size '{}'", list.len());
                Err(EvaluateError::failed(message))
            }
        },
        (Value::Map(map), key) => map.get(key)?.ok_or_else(|| no_such_key(key)),
        _ => Err(EvaluateError::no_overload()),
    }
}

pub(crate) fn no_such_key(key: &Value<'_>) -> EvaluateError {
    let printed: String = match key {
        Value::String(it) => it.as_str().chars().take(100).collect(),
        Value::Int(it) => it.to_string(),
        Value::Uint(it) => it.to_string(),
        Value::Double(it) => it.to_string(),
        Value::Bool(it) => it.to_string(),
        other => other.type_name().to_owned(),
    };
    EvaluateError::failed(format!("no such key: {printed}"))
}

/// Indexes a list or map, which may itself be optional. Returns an optional element.
fn optional_index<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let container: &Value<'a> = match &args[0] {
        Value::Optional(None) => return Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => inner,
        other => other,
    };
    let element = match (container, &args[1]) {
        (Value::List(list), Value::Int(index)) => match usize::try_from(*index) {
            Ok(index) if index < list.len() => Some(list.get(index)?),
            _ => None,
        },
        (Value::Map(map), key) => map.get(key)?,
        _ => return Err(EvaluateError::no_overload()),
    };
    Ok(element.map_or(Value::Optional(None), Value::some))
}
