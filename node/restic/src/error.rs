//! Converts the errors of other code into that of an operation.

use std::io;

pub(crate) use kactor_volume_model::backup::{Error, ErrorKind};
use rustic_core::RusticError;

pub(crate) fn from_rustic(error: impl AsRef<RusticError>) -> Error {
    // rustic's `Display` fills a page.
    let text = condense(&error.as_ref().display_log());
    Error::new(ErrorKind::Other, text.trim_start_matches("Error: "))
}

/// Reduces the page that rustic prints for a nested error to one line with its messages and causes.
pub(crate) fn condense(page: &str) -> String {
    const NOISE: [&str; 5] =
        ["Message:", "For more information", "Some additional details", "Context:", "- nonce:"];
    let lines = page.lines().take_while(|it| !it.starts_with("Backtrace:"));
    let lines = lines.filter(|line| !NOISE.iter().any(|it| line.starts_with(*it)));
    let lines = lines.filter_map(|it| it.split("`rustic_core` experienced").next());
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

pub(crate) fn from_store(action: &str, cause: &io::Error) -> Error {
    let is_outage = cause.kind() == io::ErrorKind::TimedOut;
    let kind = if is_outage { ErrorKind::Unavailable } else { ErrorKind::Other };
    Error { kind, ..Error::failed(action, cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_error_keeps_only_its_messages() {
        let kind = || rustic_core::ErrorKind::Cryptography;
        let inner = RusticError::new(kind(), "MAC check failed").attach_context("nonce", "[1]");
        let message = from_rustic(RusticError::with_source(kind(), "bad pack", inner)).message;
        assert!(
            message.starts_with("bad pack") && message.contains("MAC check failed"),
            "{message}"
        );
        for noise in ["nonce", "Backtrace", "rustic_core"] {
            assert!(!message.contains(noise), "{message}");
        }
    }
}
