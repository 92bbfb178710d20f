//! CEL's optional values: `optional.of`, `orValue`, and a list's `first` and `last`.

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{A, Bool, List, Optional};
use crate::overload::{Overload, function, list_arg, method};
use crate::value::{EvalResult, Value};

pub(super) const FUNCTIONS: &[Overload] = &[
    function("optional.of", &[A], Optional(&A), CostRule::One, |it| Ok(Value::some(it[0].clone()))),
    function("optional.none", &[], Optional(&A), CostRule::One, |_| Ok(Value::Optional(None))),
    function("optional.ofNonZeroValue", &[A], Optional(&A), CostRule::One, |it| {
        Ok(if is_zero(&it[0]) { Value::Optional(None) } else { Value::some(it[0].clone()) })
    }),
    function(
        "optional.unwrap",
        &[List(&Optional(&A))],
        List(&A),
        CostRule::ElementCount(0),
        unwrap_all,
    ),
    method("unwrapOpt", &[List(&Optional(&A))], List(&A), CostRule::ElementCount(0), unwrap_all),
    method("hasValue", &[Optional(&A)], Bool, CostRule::One, |it| {
        Ok(Value::Bool(matches!(&it[0], Value::Optional(Some(_)))))
    }),
    method("value", &[Optional(&A)], A, CostRule::One, |it| match &it[0] {
        Value::Optional(Some(value)) => Ok((**value).clone()),
        _ => Err(EvaluateError::failed("optional.none() dereference")),
    }),
    // The evaluator calls these two only for an empty optional (`eval_call`).
    method(
        "or",
        &[Optional(&A), Optional(&A)],
        Optional(&A),
        CostRule::One,
        |it| Ok(it[1].clone()),
    ),
    method("orValue", &[Optional(&A), A], A, CostRule::One, |it| Ok(it[1].clone())),
    method("first", &[List(&A)], Optional(&A), CostRule::One, |it| optional_element(it, 0)),
    method("last", &[List(&A)], Optional(&A), CostRule::One, |it| {
        optional_element(it, list_arg(it, 0)?.len().saturating_sub(1))
    }),
];

fn optional_element<'a>(args: &[Value<'a>], index: usize) -> EvalResult<'a> {
    let list = list_arg(args, 0)?;
    if list.is_empty() { Ok(Value::Optional(None)) } else { Ok(Value::some(list.get(index)?)) }
}

fn unwrap_all<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let mut values = Vec::new();
    for value in list_arg(args, 0)?.values()? {
        match value {
            Value::Optional(Some(value)) => values.push((*value).clone()),
            Value::Optional(None) => {}
            _ => return Err(EvaluateError::no_overload()),
        }
    }
    Ok(Value::list(values))
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Optional(None) => true,
        Value::Bool(it) => !it,
        Value::Int(it) | Value::Duration(it) => *it == 0,
        Value::Uint(it) => *it == 0,
        Value::Double(it) => *it == 0.0,
        Value::String(it) => it.as_str().is_empty(),
        Value::Bytes(it) => it.is_empty(),
        Value::List(it) => it.is_empty(),
        Value::Map(it) => it.is_empty(),
        _ => false,
    }
}
