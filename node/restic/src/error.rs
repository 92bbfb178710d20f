//! Converts the errors of other code into that of an operation.

use std::io;

pub(crate) use kactor_volume_model::backup::{Error, ErrorKind};
use rustic_core::RusticError;

pub(crate) fn from_rustic(error: impl AsRef<RusticError>) -> Error {
    // rustic's `Display` fills a page.
    let text = error.as_ref().display_log().replace('\n', " ");
    Error::new(ErrorKind::Other, text.trim_start_matches("Error: "))
}

pub(crate) fn from_store(action: &str, cause: &io::Error) -> Error {
    let is_outage = cause.kind() == io::ErrorKind::TimedOut;
    let kind = if is_outage { ErrorKind::Unavailable } else { ErrorKind::Other };
    Error { kind, ..Error::failed(action, cause) }
}
