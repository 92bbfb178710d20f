//! The `continue` token of a paginated list: the start of the next page and the list's revision.
//!
//! It is base64 of a small JSON object and opaque to clients. It grants no access: each page is authorized separately,
//! and the key is always resolved under the prefix that the request may list.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kactor_protocol::ids::Revision;
use serde::{Deserialize, Serialize};

/// Maximum token length: a 1 KiB key in base64, with a margin.
const TOKEN_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContinueToken {
    /// The revision at which all pages are read.
    #[serde(rename = "rv")]
    pub revision: u64,
    /// The last key of the previous page, without the list's prefix.
    #[serde(rename = "start")]
    pub after: String,
}

/// An invalid continue token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("continue key is not valid: {reason}")]
pub struct ContinueTokenError {
    pub reason: &'static str,
}

impl ContinueToken {
    pub fn new(revision: Revision, after: &str) -> Self {
        Self { revision: revision.0, after: after.to_owned() }
    }

    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(
            serde_json::to_vec(self).expect("serializing an integer and a string cannot fail"),
        )
    }

    pub fn decode(text: &str) -> Result<Self, ContinueTokenError> {
        let invalid = |reason| ContinueTokenError { reason };
        if text.len() > TOKEN_BYTES_MAX {
            return Err(invalid("the token is too long"));
        }
        let bytes = URL_SAFE_NO_PAD
            .decode(text.trim_end_matches('='))
            .map_err(|_| invalid("the token is not valid base64"))?;
        let token: Self = serde_json::from_slice(&bytes)
            .map_err(|_| invalid("the token has no valid start key"))?;
        if token.after.is_empty() || token.after.split('/').any(|it| it == "..") {
            return Err(invalid("the token has no valid start key"));
        }
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trips(revision: u64, after in "[a-z0-9/-]{1,300}") {
            let token = ContinueToken { revision, after };
            prop_assert_eq!(ContinueToken::decode(&token.encode()), Ok(token));
        }

        #[test]
        fn decode_never_panics(text in ".*") {
            let _ = ContinueToken::decode(&text);
        }
    }

    #[test]
    fn rejects_malformed_tokens() {
        for text in ["", "!!!", "bm90IGpzb24", &"A".repeat(5000)] {
            assert!(ContinueToken::decode(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rejects_two_dots_only_as_a_whole_segment() {
        for (after, is_valid) in [("a..b", true), ("d/a..", true), ("..", false), ("d/../a", false)]
        {
            let text = ContinueToken::new(Revision(1), after).encode();
            assert_eq!(ContinueToken::decode(&text).is_ok(), is_valid, "{after}");
        }
    }
}
