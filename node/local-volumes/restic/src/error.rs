//! Converts the errors of other code into that of an operation.

use std::io;

pub(crate) use kactor_volume_model::backup::{Error, ErrorKind};
use rustic_core::RusticError;

pub(crate) fn from_rustic(error: impl AsRef<RusticError>) -> Error {
    // rustic's `Display` fills a page.
    let text = without_details(&error.as_ref().display_log());
    Error::new(ErrorKind::Other, text.trim_start_matches("Error: "))
}

/// A nested error of rustic is a page with links, a nonce and a backtrace. Keeps only the messages of such pages.
pub(crate) fn without_details(text: &str) -> String {
    let mut pages = text.split("`rustic_core` experienced an error");
    let mut parts = vec![pages.next().unwrap_or_default()];
    for message in pages.filter_map(|it| it.split_once("Message:\n")?.1.split("\n\n").next()) {
        if !parts.contains(&message) {
            parts.push(message);
        }
    }
    let parts = parts.iter().map(|it| it.trim_end_matches([' ', ':', '.']));
    parts.filter(|it| !it.is_empty()).collect::<Vec<&str>>().join(": ").replace('\n', " ")
}

pub(crate) fn from_store(action: &str, cause: &io::Error) -> Error {
    let is_outage = cause.kind() == io::ErrorKind::TimedOut;
    let kind = if is_outage { ErrorKind::Unavailable } else { ErrorKind::Other };
    Error { kind, ..Error::failed(action, cause) }
}

#[cfg(test)]
mod tests {
    use rustic_core::ErrorKind::Cryptography;

    use super::*;

    #[test]
    fn nested_error_shows_only_its_message() {
        let cause =
            RusticError::new(Cryptography, "MAC check failed.").attach_context("nonce", "[54]");
        let error = RusticError::with_source(Cryptography, "bad pack", cause);
        assert_eq!(without_details(&format!("tree : {error}")), "tree: bad pack: MAC check failed");
        let message = from_rustic(error).message;
        assert!(message.ends_with("caused by: MAC check failed"), "{message}");
    }
}
