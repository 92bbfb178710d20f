//! List functions: Kubernetes' `isSorted`, `sum` and `min`, and cel-go's `slice`, `sort` and `flatten`.

use std::cmp::Ordering;

use super::operators::add;
use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::limits::VALUE_LEN_MAX;
use crate::overload::TypePattern::{A, Bool, Dyn, Int, List, Ordered, Summable};
use crate::overload::{Overload, function, int_arg, list_arg, method};
use crate::value::{EvalResult, Value, compare, equal};

pub(super) const FUNCTIONS: &[Overload] = &[
    method("isSorted", &[List(&Ordered)], Bool, CostRule::Traverse, |it| {
        let values = list_arg(it, 0)?.values()?;
        Ok(Value::Bool(
            values.windows(2).all(|it| compare(&it[0], &it[1]) != Some(Ordering::Greater)),
        ))
    }),
    method("sum", &[List(&Summable)], A, CostRule::Traverse, sum),
    method("min", &[List(&Ordered)], A, CostRule::Traverse, |it| {
        min_or_max(it, "min", Ordering::Greater)
    }),
    method("max", &[List(&Ordered)], A, CostRule::Traverse, |it| {
        min_or_max(it, "max", Ordering::Less)
    }),
    method("indexOf", &[List(&A), A], Int, CostRule::Traverse, |it| {
        let list = list_arg(it, 0)?;
        for index in 0..list.len() {
            if equal(&list.get(index)?, &it[1])? {
                return Ok(index_value(index));
            }
        }
        Ok(Value::Int(-1))
    }),
    method("lastIndexOf", &[List(&A), A], Int, CostRule::Traverse, |it| {
        let list = list_arg(it, 0)?;
        for index in (0..list.len()).rev() {
            if equal(&list.get(index)?, &it[1])? {
                return Ok(index_value(index));
            }
        }
        Ok(Value::Int(-1))
    }),
    method("slice", &[List(&A), Int, Int], List(&A), CostRule::CopyList, slice),
    method("flatten", &[List(&List(&A))], List(&A), CostRule::CopyList, |it| flatten(it, 1)),
    method("flatten", &[List(&Dyn), Int], List(&Dyn), CostRule::CopyList, |it| {
        flatten(it, int_arg(it, 1)?)
    }),
    method("reverse", &[List(&A)], List(&A), CostRule::CopyList, |it| {
        let mut values = list_arg(it, 0)?.values()?;
        values.reverse();
        Ok(Value::list(values))
    }),
    method("sort", &[List(&Ordered)], List(&A), CostRule::Quadratic, |it| {
        let values = list_arg(it, 0)?.values()?;
        sort_by_keys(values.into_iter().map(|it| (it.clone(), it)).collect())
    }),
    method("distinct", &[List(&A)], List(&A), CostRule::Quadratic, distinct),
    function("lists.range", &[Int], List(&Int), CostRule::RangeList, |it| {
        let len = int_arg(it, 0)?;
        if usize::try_from(len).is_ok_and(|it| it > VALUE_LEN_MAX) {
            return Err(EvaluateError::TooLarge { len_max: VALUE_LEN_MAX });
        }
        Ok(Value::list((0..len).map(Value::Int).collect()))
    }),
];

fn index_value<'a>(index: usize) -> Value<'a> {
    Value::Int(i64::try_from(index).unwrap_or(i64::MAX))
}

/// The sum of an empty list is the integer 0, whatever the element type.
fn sum<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let mut values = list_arg(args, 0)?.values()?.into_iter();
    let Some(mut total) = values.next() else { return Ok(Value::Int(0)) };
    for value in values {
        total = add(&[total, value])?;
    }
    Ok(total)
}

/// Finds the minimum or maximum. An element replaces the current result if `compare(result, element)` returns
/// `replace_if`.
fn min_or_max<'a>(args: &[Value<'a>], name: &str, replace_if: Ordering) -> EvalResult<'a> {
    let mut values = list_arg(args, 0)?.values()?.into_iter();
    let empty = || EvaluateError::failed(format!("{name} called on empty list"));
    let mut best = values.next().ok_or_else(empty)?;
    for value in values {
        if compare(&best, &value) == Some(replace_if) {
            best = value;
        }
    }
    Ok(best)
}

fn slice<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let (list, start, end) = (list_arg(args, 0)?, int_arg(args, 1)?, int_arg(args, 2)?);
    let error =
        |detail: String| EvaluateError::failed(format!("cannot slice({start}, {end}), {detail}"));
    let (Ok(from), Ok(to)) = (usize::try_from(start), usize::try_from(end)) else {
        return Err(error("negative indexes not supported".to_owned()));
    };
    if from > to {
        return Err(error("start index must be less than or equal to end index".to_owned()));
    }
    if to > list.len() {
        return Err(error(format!("list is length {}", list.len())));
    }
    let values: Result<Vec<_>, _> = (from..to).map(|index| list.get(index)).collect();
    Ok(Value::list(values?))
}

fn flatten<'a>(args: &[Value<'a>], depth: i64) -> EvalResult<'a> {
    if depth < 0 {
        return Err(EvaluateError::failed("level must be non-negative"));
    }
    let mut values = list_arg(args, 0)?.values()?;
    for _ in 0..depth {
        if !values.iter().any(|it| matches!(it, Value::List(_))) {
            break;
        }
        let mut flat = Vec::new();
        for value in values {
            match value {
                Value::List(inner) => flat.extend(inner.values()?),
                other => flat.push(other),
            }
            if flat.len() > VALUE_LEN_MAX {
                return Err(EvaluateError::TooLarge { len_max: VALUE_LEN_MAX });
            }
        }
        values = flat;
    }
    Ok(Value::list(values))
}

fn distinct<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let mut unique: Vec<Value<'a>> = Vec::new();
    for value in list_arg(args, 0)?.values()? {
        let mut is_duplicate = false;
        for other in &unique {
            is_duplicate = is_duplicate || equal(other, &value)?;
        }
        if !is_duplicate {
            unique.push(value);
        }
    }
    Ok(Value::list(unique))
}

/// Sorts the values by their keys, which must all have the same type.
pub(crate) fn sort_by_keys<'a>(mut pairs: Vec<(Value<'a>, Value<'a>)>) -> EvalResult<'a> {
    for pair in pairs.windows(2) {
        let (left, right) = (&pair[0].0, &pair[1].0);
        if left.type_name() != right.type_name() {
            return Err(EvaluateError::failed("list elements must have the same type"));
        }
    }
    let is_unordered = |it: &Value<'a>| match it {
        Value::Double(_) => false,
        other => compare(other, other).is_none(),
    };
    if pairs.iter().any(|(key, _)| is_unordered(key)) {
        return Err(EvaluateError::failed("list elements must be comparable"));
    }
    pairs.sort_by(|left, right| match (&left.0, &right.0) {
        (Value::Double(left), Value::Double(right)) => left.total_cmp(right), // `total_cmp` is a total order that includes NaN.
        (left, right) => compare(left, right).unwrap_or(Ordering::Equal),
    });
    Ok(Value::list(pairs.into_iter().map(|(_, value)| value).collect()))
}
