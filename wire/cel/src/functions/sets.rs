//! CEL's set operations on lists: `sets.contains`, `sets.equivalent` and `sets.intersects`.

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{A, Bool, List};
use crate::overload::{Overload, function, list_arg};
use crate::value::{Value, equal};

pub(super) const FUNCTIONS: &[Overload] = &[
    function("sets.contains", &[List(&A), List(&A)], Bool, CostRule::CrossProduct(1), |it| {
        Ok(Value::Bool(contains(it, 0, 1)?))
    }),
    function("sets.equivalent", &[List(&A), List(&A)], Bool, CostRule::CrossProduct(2), |it| {
        Ok(Value::Bool(contains(it, 0, 1)? && contains(it, 1, 0)?))
    }),
    function("sets.intersects", &[List(&A), List(&A)], Bool, CostRule::CrossProduct(1), |it| {
        let others = list_arg(it, 1)?.values()?;
        for value in list_arg(it, 0)?.values()? {
            if contains_value(&others, &value)? {
                return Ok(Value::Bool(true));
            }
        }
        Ok(Value::Bool(false))
    }),
];

fn contains(args: &[Value<'_>], superset: usize, subset: usize) -> Result<bool, EvaluateError> {
    let superset = list_arg(args, superset)?.values()?;
    for value in list_arg(args, subset)?.values()? {
        if !contains_value(&superset, &value)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn contains_value(values: &[Value<'_>], needle: &Value<'_>) -> Result<bool, EvaluateError> {
    for value in values {
        if equal(value, needle)? {
            return Ok(true);
        }
    }
    Ok(false)
}
