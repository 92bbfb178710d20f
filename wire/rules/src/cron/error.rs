//! Invalid schedules, with the messages that Kubernetes gives.

use std::num::IntErrorKind;

use kactor_model::field_error::quote;

/// An invalid schedule. `text` is the part of it that is wrong.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    #[error("cannot use TZ or CRON_TZ in schedule, use timeZone field instead")]
    TimeZone,
    #[error("empty spec string")]
    Empty,
    #[error("expected exactly 5 fields, found {}: [{}]", .fields.len(), .fields.join(" "))]
    FieldCount { fields: Vec<String> },
    #[error("unrecognized descriptor: {text}")]
    UnknownDescriptor { text: String },
    #[error("failed to parse duration {text}: {source}")]
    InvalidInterval { text: String, source: DurationError },
    #[error("too many hyphens: {text}")]
    TooManyHyphens { text: String },
    #[error("too many slashes: {text}")]
    TooManySlashes { text: String },
    #[error("beginning of range ({start}) below minimum ({min}): {text}")]
    BelowMinimum { start: i64, min: i64, text: String },
    #[error("end of range ({end}) above maximum ({max}): {text}")]
    AboveMaximum { end: i64, max: i64, text: String },
    #[error("beginning of range ({start}) beyond end of range ({end}): {text}")]
    ReversedRange { start: i64, end: i64, text: String },
    #[error("step of range should be a positive number: {text}")]
    ZeroStep { text: String },
    #[error("negative number ({number}) not allowed: {text}")]
    Negative { number: i64, text: String },
    #[error("failed to parse int from {text}: strconv.Atoi: parsing {}: {}", quote(.text), go_reason(.kind))]
    InvalidNumber { text: String, kind: IntErrorKind },
}

/// An invalid interval after `@every`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {}", quote(.text))]
    Invalid { text: String },
    #[error("time: missing unit in duration {}", quote(.text))]
    MissingUnit { text: String },
    #[error("time: unknown unit {} in duration {}", quote(.unit), quote(.text))]
    UnknownUnit { unit: String, text: String },
}

fn go_reason(kind: &IntErrorKind) -> &'static str {
    match kind {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    }
}
