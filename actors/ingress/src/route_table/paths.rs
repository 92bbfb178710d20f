//! The canonical form of a path, in which routes are matched.
//!
//! Backends decode `/%61dmin` and `//admin` to `/admin`. If routes were matched against the path as it was sent, such a
//! request would bypass a protected route for `/admin` and reach the same backend through an open route for `/`.

use std::borrow::Cow;

use percent_encoding::percent_encode_byte;

/// Certificate authorities fetch ACME challenges over plain HTTP, before the host has a certificate.
pub const ACME_PATH: &str = "/.well-known/acme-challenge/";

/// Whether the byte needs no percent-encoding in a canonical path.
fn is_literal(byte: u8) -> bool {
    matches!(byte, b'!' | b'$' | b'&'..=b';' | b'=' | b'@'..=b'[' | b']' | b'_' | b'a'..=b'z' | b'~')
}

/// Decodes escapes, merges slashes, and escapes the bytes that need it. Returns `None` for a malformed escape or NUL.
pub fn canonical_path(path: &str) -> Option<Cow<'_, str>> {
    if path.bytes().all(is_literal) && !path.contains("//") {
        return Some(Cow::Borrowed(path));
    }
    let mut canonical = String::with_capacity(path.len());
    let mut bytes = path.bytes();
    while let Some(mut byte) = bytes.next() {
        if byte == b'%' {
            let mut digit = || char::from(bytes.next()?).to_digit(16);
            byte = u8::try_from(digit()? * 16 + digit()?).ok()?;
        }
        match byte {
            0 => return None,
            b'/' if canonical.ends_with('/') => {}
            _ if is_literal(byte) => canonical.push(char::from(byte)),
            _ => canonical.push_str(percent_encode_byte(byte)),
        }
    }
    Some(Cow::Owned(canonical))
}

/// Whether a backend could resolve this canonical path to one outside its route. Servlet containers ignore what follows
/// a `;` in a segment.
pub fn has_dot_segments(canonical: &str) -> bool {
    let is_dots = |it: &str| matches!(it.split(';').next(), Some("." | ".."));
    canonical.contains("/.") && canonical.split('/').any(is_dots)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn equivalent_paths_have_one_canonical_form() {
        for (path, expected) in [
            ("/a/b.c", Some("/a/b.c")),
            ("/%61dmin", Some("/admin")),
            ("//admin///x%2f%2Fy", Some("/admin/x/y")),
            ("/caf%c3%a9/café", Some("/caf%C3%A9/caf%C3%A9")),
            ("/a%3fb%0d%0a%2561", Some("/a%3Fb%0D%0A%2561")),
            ("/100%", None),
            ("/%zz", None),
            ("/%00", None),
        ] {
            assert_eq!(canonical_path(path).as_deref(), expected, "{path}");
        }
        for (path, expected) in
            [("/a/../b", true), ("/a/.", true), ("/a/..;x/b", true), ("/.well-known/a..", false)]
        {
            assert_eq!(has_dot_segments(path), expected, "{path}");
        }
    }

    proptest! {
        #[test]
        fn canonical_path_is_stable_and_a_valid_target(
            path in "/(%[0-9a-fA-F]{2}|[ -~é]){0,20}"
                .prop_filter("is valid", |it| canonical_path(it).is_some()),
        ) {
            let canonical = canonical_path(&path).unwrap();
            prop_assert_eq!(canonical_path(&canonical), Some(canonical.clone()));
            let target: http::uri::PathAndQuery = canonical.parse().unwrap();
            prop_assert_eq!(target.path(), canonical);
        }
    }
}
