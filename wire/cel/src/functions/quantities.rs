//! Kubernetes' quantity library: `quantity('50k').add(20).isLessThan(quantity('1Mi'))`.

use std::cmp::Ordering;

use kactor_quantity::{Format, Quantity};

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, Double, Int, Opaque, Str};
use crate::overload::{Overload, TypePattern, function, method, string_arg};
use crate::value::{EvalResult, Value};

const QUANTITY: TypePattern = Opaque("kubernetes.Quantity");

pub(super) const FUNCTIONS: &[Overload] = &[
    function("quantity", &[Str], QUANTITY, CostRule::StringLength(0, 1), |it| {
        let quantity = string_arg(it, 0)?.parse::<Quantity>();
        quantity.map(Value::Quantity).map_err(|error| EvaluateError::failed(error.to_string()))
    }),
    function("isQuantity", &[Str], Bool, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bool(string_arg(it, 0)?.parse::<Quantity>().is_ok()))
    }),
    function("sign", &[QUANTITY], Int, CostRule::One, sign),
    method("sign", &[QUANTITY], Int, CostRule::One, sign),
    method("isInteger", &[QUANTITY], Bool, CostRule::One, |it| {
        Ok(Value::Bool(quantity(it, 0)?.exact_value().is_some()))
    }),
    method("asInteger", &[QUANTITY], Int, CostRule::One, |it| {
        let value = quantity(it, 0)?.exact_value();
        let error = || EvaluateError::failed("cannot convert value to integer");
        value.map(Value::Int).ok_or_else(error)
    }),
    method("asApproximateFloat", &[QUANTITY], Double, CostRule::One, |it| {
        Ok(Value::Double(quantity(it, 0)?.approximate_value()))
    }),
    method("add", &[QUANTITY, QUANTITY], QUANTITY, CostRule::One, add),
    method("add", &[QUANTITY, Int], QUANTITY, CostRule::One, add),
    method("sub", &[QUANTITY, QUANTITY], QUANTITY, CostRule::One, sub),
    method("sub", &[QUANTITY, Int], QUANTITY, CostRule::One, sub),
    method("isLessThan", &[QUANTITY, QUANTITY], Bool, CostRule::One, |it| {
        Ok(Value::Bool(quantity(it, 0)? < quantity(it, 1)?))
    }),
    method("isGreaterThan", &[QUANTITY, QUANTITY], Bool, CostRule::One, |it| {
        Ok(Value::Bool(quantity(it, 0)? > quantity(it, 1)?))
    }),
    method("compareTo", &[QUANTITY, QUANTITY], Int, CostRule::One, |it| {
        Ok(ordering_to_int(quantity(it, 0)?.cmp(&quantity(it, 1)?)))
    }),
];

/// The quantity argument at this index. Integers are converted.
fn quantity(arguments: &[Value<'_>], index: usize) -> Result<Quantity, EvaluateError> {
    match arguments.get(index) {
        Some(Value::Quantity(it)) => Ok(*it),
        Some(Value::Int(it)) => Ok(Quantity::from_units(*it, Format::DecimalExponent)),
        _ => Err(EvaluateError::no_overload()),
    }
}

/// Converts an ordering to -1, 0 or 1.
pub(super) fn ordering_to_int<'a>(order: Ordering) -> Value<'a> {
    Value::Int(order as i64)
}

fn sign<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(ordering_to_int(quantity(args, 0)?.cmp(&Quantity::ZERO)))
}

fn add<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Quantity(quantity(args, 0)?.plus(quantity(args, 1)?)))
}

fn sub<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Quantity(quantity(args, 0)?.minus(quantity(args, 1)?)))
}
