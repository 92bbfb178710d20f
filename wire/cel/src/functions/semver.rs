//! Kubernetes' semver library. Versions are parsed strictly (semver.org), or normalized from forms like `v1.2`.

use std::sync::Arc;

use super::quantities::ordering_to_int;
use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, Int, Opaque, Str};
use crate::overload::{Overload, TypePattern, function, method, string_arg};
use crate::value::semver::{Semver, SemverError, parse, parse_normalized};
use crate::value::{EvalResult, Value};

const SEMVER: TypePattern = Opaque("kubernetes.Semver");

pub(super) const FUNCTIONS: &[Overload] = &[
    function("semver", &[Str], SEMVER, CostRule::StringLength(0, 1), |it| {
        to_value(parse(string_arg(it, 0)?))
    }),
    function("semver", &[Str, Bool], SEMVER, CostRule::StringLength(0, 1), |it| {
        to_value(parse_arguments(it)?)
    }),
    function("isSemver", &[Str], Bool, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bool(parse(string_arg(it, 0)?).is_ok()))
    }),
    function("isSemver", &[Str, Bool], Bool, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bool(parse_arguments(it)?.is_ok()))
    }),
    method("major", &[SEMVER], Int, CostRule::One, |it| component(version(it, 0)?.numbers[0])),
    method("minor", &[SEMVER], Int, CostRule::One, |it| component(version(it, 0)?.numbers[1])),
    method("patch", &[SEMVER], Int, CostRule::One, |it| component(version(it, 0)?.numbers[2])),
    method("isLessThan", &[SEMVER, SEMVER], Bool, CostRule::One, |it| {
        Ok(Value::Bool(version(it, 0)? < version(it, 1)?))
    }),
    method("isGreaterThan", &[SEMVER, SEMVER], Bool, CostRule::One, |it| {
        Ok(Value::Bool(version(it, 0)? > version(it, 1)?))
    }),
    method("compareTo", &[SEMVER, SEMVER], Int, CostRule::One, |it| {
        Ok(ordering_to_int(version(it, 0)?.cmp(version(it, 1)?)))
    }),
];

fn to_value<'a>(version: Result<Semver, SemverError>) -> EvalResult<'a> {
    let version = version.map_err(|it| EvaluateError::Failed(it.to_string()))?;
    Ok(Value::Version(Arc::new(version)))
}

fn component<'a>(number: u64) -> EvalResult<'a> {
    Ok(Value::Int(i64::try_from(number).unwrap_or(i64::MAX)))
}

fn version<'v>(arguments: &'v [Value<'_>], index: usize) -> Result<&'v Semver, EvaluateError> {
    match arguments.get(index) {
        Some(Value::Version(it)) => Ok(it),
        _ => Err(EvaluateError::no_overload()),
    }
}

/// Parses the first argument, normalizing it if the second argument is true.
fn parse_arguments(args: &[Value<'_>]) -> Result<Result<Semver, SemverError>, EvaluateError> {
    let text = string_arg(args, 0)?;
    match args.get(1).and_then(Value::as_bool) {
        Some(true) => Ok(parse_normalized(text)),
        Some(false) => Ok(parse(text)),
        None => Err(EvaluateError::no_overload()),
    }
}
