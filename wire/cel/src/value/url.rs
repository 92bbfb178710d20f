//! URLs, parsed like Go's `net/url`.

use percent_encoding::percent_decode_str;

#[derive(Debug, PartialEq, Eq)]
pub struct Url {
    pub(crate) scheme: String,
    /// Includes the port, and the brackets around an IPv6 address.
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) query: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UrlError {
    #[error("empty url")]
    Empty,
    #[error("net/url: invalid control character in URL")]
    ControlCharacter,
    #[error("missing protocol scheme")]
    MissingScheme,
    #[error("invalid URI for request")]
    RelativePath,
    #[error("invalid URL escape")]
    InvalidEscape,
    #[error("missing ']' in host")]
    UnclosedBracket,
    #[error("invalid port {port:?} after host")]
    InvalidPort { port: String },
    #[error("invalid character {:?} in host name", .0.to_string())]
    InvalidHostCharacter(char),
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Url, UrlError> {
        if text.is_empty() {
            return Err(UrlError::Empty);
        }
        if text.chars().any(|it| it.is_ascii_control()) {
            return Err(UrlError::ControlCharacter);
        }
        let (scheme, rest) = split_scheme(text).ok_or(UrlError::MissingScheme)?;
        let rest = rest.split('#').next().unwrap_or_default();
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut url = Url {
            scheme: scheme.to_ascii_lowercase(),
            host: String::new(),
            path: String::new(),
            query: query.to_owned(),
        };
        if !rest.starts_with('/') {
            // `mailto:somebody` has neither a host nor a path.
            return if scheme.is_empty() { Err(UrlError::RelativePath) } else { Ok(url) };
        }
        let mut path = rest;
        if let Some(after_slashes) = rest.strip_prefix("//").filter(|_| !scheme.is_empty()) {
            let (authority, _) =
                after_slashes.split_at(after_slashes.find('/').unwrap_or(after_slashes.len()));
            path = &after_slashes[authority.len()..];
            let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
            check_host(host)?;
            url.host = host.to_owned();
        }
        if unescape(path, false).is_none() {
            return Err(UrlError::InvalidEscape);
        }
        url.path = path.to_owned();
        Ok(url)
    }

    /// Whether the string is valid for `format: uri`.
    pub(super) fn is_request_uri(text: &str) -> bool {
        Url::parse(text).is_ok()
    }

    pub(crate) fn hostname_and_port(&self) -> (String, String) {
        let (name, port) = match self.host.rfind(']') {
            Some(end) => self.host.split_at(end + 1),
            None => self.host.split_at(self.host.rfind(':').unwrap_or(self.host.len())),
        };
        let name = name.trim_start_matches('[').trim_end_matches(']');
        (name.to_owned(), port.trim_start_matches(':').to_owned())
    }
}

/// Splits off the scheme, which is empty if there is none. Returns `None` if the string starts with a colon.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if index > 0 => {}
            b':' if index == 0 => return None,
            b':' => return Some((&text[..index], &text[index + 1..])),
            _ => break,
        }
    }
    Some(("", text))
}

fn check_host(host: &str) -> Result<(), UrlError> {
    let port = if host.starts_with('[') {
        let end = host.rfind(']').ok_or(UrlError::UnclosedBracket)?;
        &host[end + 1..]
    } else {
        &host[host.rfind(':').unwrap_or(host.len())..]
    };
    let is_port = port.is_empty()
        || port.strip_prefix(':').is_some_and(|it| it.bytes().all(|it| it.is_ascii_digit()));
    if !is_port {
        return Err(UrlError::InvalidPort { port: port.to_owned() });
    }
    match host.chars().find(|it| " \\^`{}|%/?#@".contains(*it)) {
        Some(invalid) => Err(UrlError::InvalidHostCharacter(invalid)),
        None => Ok(()),
    }
}

/// Percent-decodes a string. Returns `None` if a `%` is not followed by two hex digits.
pub(crate) fn unescape(text: &str, is_query: bool) -> Option<String> {
    let starts_with_two_digits =
        |it: &str| it.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(starts_with_two_digits) {
        return None;
    }
    let text = if is_query { &text.replace('+', " ") } else { text };
    Some(percent_decode_str(text).decode_utf8_lossy().into_owned())
}
