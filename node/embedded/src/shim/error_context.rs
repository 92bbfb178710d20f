//! Adds the failed action to an IO error.

use std::io;

pub fn with_context<E: Into<io::Error>>(
    action: impl std::fmt::Display,
) -> impl FnOnce(E) -> io::Error {
    let action = action.to_string();
    move |error| {
        let error = error.into();
        io::Error::new(error.kind(), format!("{action}: {error}"))
    }
}
