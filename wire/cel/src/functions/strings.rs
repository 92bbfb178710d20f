//! The strings library. Indexes count code points, as CEL specifies.

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, Int, List, Str};
use crate::overload::{Overload, append, function, int_arg, list_arg, method, string_arg};
use crate::value::{EvalResult, Value};

pub(super) const FUNCTIONS: &[Overload] = &[
    method("contains", &[Str, Str], Bool, CostRule::Contains, |it| {
        Ok(Value::Bool(string_arg(it, 0)?.contains(string_arg(it, 1)?)))
    }),
    method("startsWith", &[Str, Str], Bool, CostRule::StringLength(1, 1), |it| {
        Ok(Value::Bool(string_arg(it, 0)?.starts_with(string_arg(it, 1)?)))
    }),
    method("endsWith", &[Str, Str], Bool, CostRule::StringLength(1, 1), |it| {
        Ok(Value::Bool(string_arg(it, 0)?.ends_with(string_arg(it, 1)?)))
    }),
    method("charAt", &[Str, Int], Str, CostRule::One, |it| {
        let (input, index) = (string_arg(it, 0)?, int_arg(it, 1)?);
        let rest = &input[byte_offset(input, index)?..];
        Ok(Value::text(rest.chars().next().map_or_else(String::new, String::from)))
    }),
    method("indexOf", &[Str, Str], Int, CostRule::StringLength(0, 1), |it| index_of(it, 0)),
    method("indexOf", &[Str, Str, Int], Int, CostRule::StringLength(0, 1), |it| {
        index_of(it, int_arg(it, 2)?)
    }),
    method("lastIndexOf", &[Str, Str], Int, CostRule::StringLength(0, 1), |it| {
        let (input, part) = (string_arg(it, 0)?, string_arg(it, 1)?);
        Ok(Value::Int(input.rfind(part).map_or(-1, |index| char_count(&input[..index]))))
    }),
    method("lastIndexOf", &[Str, Str, Int], Int, CostRule::StringLength(0, 1), last_index_of),
    method("lowerAscii", &[Str], Str, CostRule::StringLength(0, 1), |it| {
        Ok(Value::text(string_arg(it, 0)?.to_ascii_lowercase()))
    }),
    method("upperAscii", &[Str], Str, CostRule::StringLength(0, 1), |it| {
        Ok(Value::text(string_arg(it, 0)?.to_ascii_uppercase()))
    }),
    method("trim", &[Str], Str, CostRule::StringLength(0, 1), |it| {
        Ok(Value::text(string_arg(it, 0)?.trim()))
    }),
    method("substring", &[Str, Int], Str, CostRule::StringLength(0, 1), |it| {
        let input = string_arg(it, 0)?;
        Ok(Value::text(&input[byte_offset(input, int_arg(it, 1)?)?..]))
    }),
    method("substring", &[Str, Int, Int], Str, CostRule::StringLength(0, 1), |it| {
        let (input, start, end) = (string_arg(it, 0)?, int_arg(it, 1)?, int_arg(it, 2)?);
        if start > end {
            let message = format!("invalid substring range. start: {start}, end: {end}");
            return Err(EvaluateError::failed(message));
        }
        Ok(Value::text(&input[byte_offset(input, start)?..byte_offset(input, end)?]))
    }),
    method("replace", &[Str, Str, Str], Str, CostRule::StringLength(0, 2), |it| replace(it, -1)),
    method("replace", &[Str, Str, Str, Int], Str, CostRule::StringLength(0, 2), |it| {
        replace(it, int_arg(it, 3)?)
    }),
    method("split", &[Str, Str], List(&Str), CostRule::StringLength(0, 2), |it| split(it, -1)),
    method("split", &[Str, Str, Int], List(&Str), CostRule::StringLength(0, 2), |it| {
        split(it, int_arg(it, 2)?)
    }),
    method("join", &[List(&Str)], Str, CostRule::Join, |it| join(it, "")),
    method("join", &[List(&Str), Str], Str, CostRule::Join, |it| join(it, string_arg(it, 1)?)),
    function("strings.quote", &[Str], Str, CostRule::StringLength(0, 1), quote),
];

fn char_count(text: &str) -> i64 {
    i64::try_from(text.chars().count()).unwrap_or(i64::MAX)
}

/// The byte offset of the code point at this index. The end of the string is a valid index.
fn byte_offset(text: &str, index: i64) -> Result<usize, EvaluateError> {
    find_byte_offset(text, index)
        .ok_or_else(|| EvaluateError::failed(format!("index out of range: {index}")))
}

fn find_byte_offset(text: &str, index: i64) -> Option<usize> {
    let index = usize::try_from(index).ok()?;
    let end_offset = std::iter::once(text.len());
    text.char_indices().map(|(byte, _)| byte).chain(end_offset).nth(index)
}

fn index_of<'a>(args: &[Value<'a>], from: i64) -> EvalResult<'a> {
    let (input, needle) = (string_arg(args, 0)?, string_arg(args, 1)?);
    if from < 0 {
        return Err(EvaluateError::failed(format!("index out of range: {from}")));
    }
    let Some(start) = find_byte_offset(input, from) else {
        return Ok(Value::Int(if needle.is_empty() { char_count(input) } else { -1 }));
    };
    Ok(Value::Int(
        input[start..].find(needle).map_or(-1, |index| char_count(&input[..start + index])),
    ))
}

fn last_index_of<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let (input, needle, from) = (string_arg(args, 0)?, string_arg(args, 1)?, int_arg(args, 2)?);
    if from < 0 {
        return Err(EvaluateError::failed(format!("index out of range: {from}")));
    }
    if needle.is_empty() {
        return Ok(Value::Int(from.min(char_count(input))));
    }
    let Some(start) = find_byte_offset(input, from).filter(|it| *it < input.len()) else {
        return Ok(Value::Int(-1));
    };
    let mut end = input.len().min(start + needle.len());
    while !input.is_char_boundary(end) {
        end -= 1;
    }
    Ok(Value::Int(input[..end].rfind(needle).map_or(-1, |index| char_count(&input[..index]))))
}

/// A negative limit means no limit.
fn replace<'a>(args: &[Value<'a>], limit: i64) -> EvalResult<'a> {
    let (input, old, new) = (string_arg(args, 0)?, string_arg(args, 1)?, string_arg(args, 2)?);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut out = String::new();
    let mut copied_until = 0;
    for (index, matched) in input.match_indices(old).take(limit) {
        append(&mut out, &input[copied_until..index])?;
        append(&mut out, new)?;
        copied_until = index + matched.len();
    }
    append(&mut out, &input[copied_until..])?;
    Ok(Value::text(out))
}

/// A negative limit means no limit. An empty separator splits between all code points.
fn split<'a>(args: &[Value<'a>], limit: i64) -> EvalResult<'a> {
    let (input, separator) = (string_arg(args, 0)?, string_arg(args, 1)?);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut parts: Vec<&str> = Vec::new();
    if limit == 0 {
        return Ok(Value::list(Vec::new()));
    }
    if separator.is_empty() {
        let mut rest = input;
        while let Some(first) = rest.chars().next() {
            let len = if parts.len() + 1 == limit { rest.len() } else { first.len_utf8() };
            parts.push(&rest[..len]);
            rest = &rest[len..];
        }
    } else {
        parts.extend(input.splitn(limit, separator));
    }
    Ok(Value::list(parts.into_iter().map(Value::text).collect()))
}

fn join<'a>(args: &[Value<'a>], separator: &str) -> EvalResult<'a> {
    let mut out = String::new();
    for (index, value) in list_arg(args, 0)?.values()?.iter().enumerate() {
        let Some(part) = value.as_str() else {
            let message = format!("join: invalid input: {}", value.type_name());
            return Err(EvaluateError::failed(message));
        };
        if index > 0 {
            append(&mut out, separator)?;
        }
        append(&mut out, part)?;
    }
    Ok(Value::text(out))
}

fn quote<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let mut out = String::from("\"");
    for character in string_arg(args, 0)?.chars() {
        match character {
            '\x07' => out.push_str("\\a"),
            '\x08' => out.push_str("\\b"),
            '\x0C' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\x0B' => out.push_str("\\v"),
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            other => out.push(other),
        }
    }
    out.push('"');
    Ok(Value::text(out))
}
