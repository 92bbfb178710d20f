//! Converts the errors of other code into that of an operation.

pub(crate) use kactor_volume_model::backup::{Error, ErrorKind};
use rustic_core::RusticError;

pub(crate) fn from_rustic(error: impl AsRef<RusticError>) -> Error {
    // rustic's `Display` fills a page.
    let text = error.as_ref().display_log().replace('\n', " ");
    Error::new(ErrorKind::Other, text.trim_start_matches("Error: "))
}
