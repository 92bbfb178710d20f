//! Formats an error together with its causes.

use std::error::Error;
use std::fmt;

/// Displays an error and its sources as `a: b: c`. Libraries often put the useful part ("connection refused") only in a
/// source. A cause that the text already contains is not repeated.
pub struct ErrorChain<'a>(pub &'a dyn Error);

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        for cause in std::iter::successors(self.0.source(), |it| (*it).source()) {
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text.push_str(": ");
                text.push_str(&cause);
            }
        }
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Nested(&'static str, #[source] std::io::Error);

    #[test]
    fn prints_each_cause_once() {
        for text in ["failed to connect", "failed to connect: refused"] {
            let error = Nested(text, std::io::Error::other("refused"));
            assert_eq!(ErrorChain(&error).to_string(), "failed to connect: refused");
        }
    }
}
