//! Adds the failed action to an IO error.

use std::io;

pub fn with_context(action: impl std::fmt::Display) -> impl FnOnce(io::Error) -> io::Error {
    let action = action.to_string();
    move |error| io::Error::new(error.kind(), format!("{action}: {error}"))
}
