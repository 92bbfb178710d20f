//! CEL's regex functions: `matches`, `find` and `findAll`. A literal regex is compiled once, with its expression.

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, Int, List, Str};
use crate::overload::{Overload, function, int_arg, method, string_arg};
use crate::pattern::CompiledRegex;
use crate::value::{self, EvalResult, Value};

pub(super) const FUNCTIONS: &[Overload] = &[
    function("matches", &[Str, Str], Bool, CostRule::Regex, matches),
    method("matches", &[Str, Str], Bool, CostRule::Regex, matches),
    method("find", &[Str, Str], Str, CostRule::Regex, |it| {
        let input = string_arg(it, 0)?;
        with_pattern(it, |pattern| {
            Value::text(pattern.regex().find(input).map_or("", |found| found.as_str()))
        })
    }),
    method("findAll", &[Str, Str], List(&Str), CostRule::Regex, |it| find_all(it, -1)),
    method("findAll", &[Str, Str, Int], List(&Str), CostRule::Regex, |it| {
        find_all(it, int_arg(it, 2)?)
    }),
];

/// The functions whose second argument is a regex.
pub(crate) const REGEX_FUNCTIONS: &[&str] = &["matches", "find", "findAll"];

fn with_pattern<'a>(
    args: &[Value<'a>],
    search: impl Fn(&CompiledRegex) -> Value<'a>,
) -> EvalResult<'a> {
    match args.get(1) {
        Some(Value::String(value::StringValue::Regex(pattern))) => Ok(search(pattern)),
        Some(Value::String(source)) => Ok(search(&CompiledRegex::new(source.as_str())?)),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn matches<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let input = string_arg(args, 0)?;
    with_pattern(args, |pattern| Value::Bool(pattern.regex().is_match(input)))
}

/// A negative limit means no limit.
fn find_all<'a>(args: &[Value<'a>], limit: i64) -> EvalResult<'a> {
    let input = string_arg(args, 0)?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    with_pattern(args, |pattern| {
        let matches_iter = pattern.regex().find_iter(input).take(limit);
        Value::list(matches_iter.map(|it| Value::text(it.as_str())).collect())
    })
}
