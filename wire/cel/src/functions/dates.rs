//! CEL accessors for timestamps and durations, such as `getFullYear` and `getHours`.

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Duration, Int, Str, Timestamp};
use crate::overload::{Overload, method, string_arg};
use crate::time::{CivilTime, parse_offset_seconds};
use crate::value::{EvalResult, Value};

pub(super) const FUNCTIONS: &[Overload] = &[
    method("getFullYear", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.year)),
    method("getFullYear", &[Timestamp, Str], Int, CostRule::One, |it| component(it, |it| it.year)),
    method("getMonth", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.month - 1)),
    method("getMonth", &[Timestamp, Str], Int, CostRule::One, |it| {
        component(it, |it| it.month - 1)
    }),
    method("getDate", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.day)),
    method("getDate", &[Timestamp, Str], Int, CostRule::One, |it| component(it, |it| it.day)),
    method("getDayOfMonth", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.day - 1)),
    method("getDayOfMonth", &[Timestamp, Str], Int, CostRule::One, |it| {
        component(it, |it| it.day - 1)
    }),
    method("getDayOfWeek", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.weekday)),
    method("getDayOfWeek", &[Timestamp, Str], Int, CostRule::One, |it| {
        component(it, |it| it.weekday)
    }),
    method("getDayOfYear", &[Timestamp], Int, CostRule::One, |it| {
        component(it, |it| it.day_of_year)
    }),
    method("getDayOfYear", &[Timestamp, Str], Int, CostRule::One, |it| {
        component(it, |it| it.day_of_year)
    }),
    method("getHours", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.hour)),
    method("getHours", &[Timestamp, Str], Int, CostRule::One, |it| component(it, |it| it.hour)),
    method("getHours", &[Duration], Int, CostRule::One, |it| duration_in(it, 3_600_000_000_000)),
    method("getMinutes", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.minute)),
    method("getMinutes", &[Timestamp, Str], Int, CostRule::One, |it| component(it, |it| it.minute)),
    method("getMinutes", &[Duration], Int, CostRule::One, |it| duration_in(it, 60_000_000_000)),
    method("getSeconds", &[Timestamp], Int, CostRule::One, |it| component(it, |it| it.second)),
    method("getSeconds", &[Timestamp, Str], Int, CostRule::One, |it| component(it, |it| it.second)),
    method("getSeconds", &[Duration], Int, CostRule::One, |it| duration_in(it, 1_000_000_000)),
    method("getMilliseconds", &[Timestamp], Int, CostRule::One, |it| {
        component(it, |it| it.nanosecond / 1_000_000)
    }),
    method("getMilliseconds", &[Timestamp, Str], Int, CostRule::One, |it| {
        component(it, |it| it.nanosecond / 1_000_000)
    }),
    method("getMilliseconds", &[Duration], Int, CostRule::One, |it| duration_in(it, 1_000_000)),
];

/// Returns a component of a timestamp. The optional time zone is an offset such as `+02:00` or an IANA name.
fn component<'a>(args: &[Value<'a>], select: fn(&CivilTime) -> i64) -> EvalResult<'a> {
    let Some(Value::Timestamp(timestamp)) = args.first() else {
        return Err(EvaluateError::no_overload());
    };
    let offset = match args.get(1) {
        Some(_) => {
            let zone = string_arg(args, 1)?;
            let unknown = || EvaluateError::failed(format!("unknown time zone {zone}"));
            parse_offset_seconds(zone).or_else(|| timestamp.offset_in(zone)).ok_or_else(unknown)?
        }
        None => 0,
    };
    Ok(Value::Int(select(&timestamp.civil(offset))))
}

fn duration_in<'a>(args: &[Value<'a>], unit: i64) -> EvalResult<'a> {
    match args.first() {
        Some(Value::Duration(nanos)) => Ok(Value::Int(nanos / unit)),
        _ => Err(EvaluateError::no_overload()),
    }
}
