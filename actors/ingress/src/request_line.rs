//! Allows HTTP/1 request targets that nginx accepts and hyper rejects, such as `/q?query=up{job="a"}>0`.
//!
//! Before hyper parses a request line, the scanner replaces each byte that hyper would reject with a placeholder and
//! remembers it. The proxy then restores the target. Only the first line after a finished request is scanned, so a body
//! is never changed.

use bytes::Bytes;
use http::uri::PathAndQuery;
use percent_encoding::percent_encode_byte;

const PLACEHOLDER: u8 = b'_';
/// Maximum replacements in one target. Further bytes are left for hyper to validate.
const REPLACEMENTS_MAX: usize = 1024;

fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'`' | 0x80..)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ParsePhase {
    /// Between two requests, or in the method.
    #[default]
    Method,
    /// At this offset of the target.
    Target(u16),
    /// In the rest of a request.
    Request,
    /// The connection carries HTTP/2 or a tunnel.
    Opaque,
}

/// The offset and the original value of each replaced byte.
#[derive(Debug, Default)]
pub(crate) struct Replacements(Vec<(u16, u8)>);

#[derive(Debug, Default)]
pub(crate) struct RequestLineScanner {
    phase: ParsePhase,
    replacements: Replacements,
}

impl RequestLineScanner {
    /// Call this with everything that is read from the client.
    pub fn scan(&mut self, bytes: &mut [u8]) {
        for byte in bytes {
            self.phase = match (self.phase, *byte) {
                (ParsePhase::Request | ParsePhase::Opaque, _) => return,
                (ParsePhase::Method, b'A'..=b'Z' | b'-') => ParsePhase::Method,
                (ParsePhase::Method, b' ') => ParsePhase::Target(0),
                (ParsePhase::Target(0), b'/') => ParsePhase::Target(1),
                (ParsePhase::Target(offset @ 1..), b'!'..) if offset < u16::MAX => {
                    if needs_escape(*byte) && self.replacements.0.len() < REPLACEMENTS_MAX {
                        self.replacements.0.push((offset, std::mem::replace(byte, PLACEHOLDER)));
                    }
                    ParsePhase::Target(offset + 1)
                }
                _ => ParsePhase::Request,
            };
        }
    }

    /// Call this when hyper has parsed an HTTP/1 request, before it reads any more.
    pub fn start_request(&mut self) -> Replacements {
        self.phase = ParsePhase::Request;
        std::mem::take(&mut self.replacements)
    }

    /// Call this when a request has been read completely and its response is ready.
    pub fn finish_request(&mut self) {
        if self.phase == ParsePhase::Request {
            self.phase = ParsePhase::Method;
        }
    }

    pub fn stop(&mut self) {
        self.phase = ParsePhase::Opaque;
    }

    pub fn is_stopped(&self) -> bool {
        self.phase == ParsePhase::Opaque
    }

    /// Whether the client may still be sending a request.
    pub fn is_in_request(&self) -> bool {
        matches!(self.phase, ParsePhase::Target(_) | ParsePhase::Request)
    }
}

impl Replacements {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the target that the client sent. If that is not a valid `PathAndQuery`, returns an escaped form and the
    /// raw bytes.
    pub fn restore(&self, parsed: &str) -> Option<(PathAndQuery, Option<Bytes>)> {
        let mut raw = parsed.as_bytes().to_vec();
        for &(offset, original) in &self.0 {
            // An offset is out of range if it was in a fragment, which hyper removes.
            if let Some(byte @ &mut PLACEHOLDER) = raw.get_mut(usize::from(offset)) {
                *byte = original;
            }
        }
        if let Ok(target) = PathAndQuery::try_from(raw.as_slice()) {
            return Some((target, None));
        }
        let mut escaped = String::new();
        for &byte in &raw {
            match needs_escape(byte) {
                true => escaped.push_str(percent_encode_byte(byte)),
                false => escaped.push(char::from(byte)),
            }
        }
        Some((PathAndQuery::try_from(escaped).ok()?, Some(raw.into())))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn restores_the_target_and_changes_nothing_else(
            target in "/[!\"$-~é]{0,40}",
            body in "(GET /<a> HTTP/1.1\r\n)?[ -~]{0,20}",
            chunk_size in 1..50_usize,
        ) {
            let rest = format!(" HTTP/1.1\r\nx: /<\">\r\n\r\n{body}");
            let mut bytes = format!("GET {target}{rest}").into_bytes();
            let mut scanner = RequestLineScanner::default();
            bytes.chunks_mut(chunk_size).for_each(|it| scanner.scan(it));
            prop_assert!(bytes.ends_with(rest.as_bytes()));
            let parsed = PathAndQuery::try_from(&bytes[4..4 + target.len()]).unwrap();
            let (escaped, raw) = scanner.start_request().restore(parsed.as_str()).unwrap();
            prop_assert_eq!(raw.as_deref().unwrap_or(escaped.as_str().as_bytes()), target.as_bytes());
        }
    }
}
