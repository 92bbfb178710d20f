//! Rewrites links in proxied responses, so that absolute paths go back through the proxy. This module does no IO.
//!
//! A backend does not know the path prefix under which its client sees it. Upstream: k8s.io/apimachinery pkg/util/proxy
//! (`Transport`, `corsRemovingTransport`). HTML is rewritten as it streams; compressed responses are left alone.

use bytes::Bytes;
use futures::StreamExt;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_ENCODING, CONTENT_LENGTH,
    CONTENT_TYPE, HeaderMap, HeaderValue, LOCATION,
};
use http::{Response, Uri};

use crate::reply::{Reply, ReplyBody};

/// An unterminated tag longer than this is forwarded unchanged.
const TAG_BYTES_MAX: usize = 64 * 1024;
/// Attributes that hold a URL.
const URL_ATTRIBUTES: &[&str] = &[
    "action",
    "background",
    "cite",
    "codebase",
    "data",
    "formaction",
    "href",
    "icon",
    "longdesc",
    "manifest",
    "poster",
    "profile",
    "src",
];
/// Elements whose content is raw text, even if it looks like markup.
const RAW_TEXT_ELEMENTS: &[&str] = &["script", "style", "textarea", "title"];

/// The host and path prefix under which the client sees a backend.
#[derive(Debug)]
pub(super) struct LinkRewriter {
    /// The path up to and including `proxy`. It contains only the names of existing objects, so nothing in it can
    /// terminate an HTML attribute.
    prefix: String,
    /// The host name that the client used.
    host: String,
}

impl LinkRewriter {
    /// `path` is the suffix of `uri` that is sent to the backend.
    pub(super) fn new(uri: &Uri, path: &str, host: &HeaderValue) -> Self {
        let base = uri.path().strip_suffix(path).unwrap_or(uri.path());
        let segments = base.split('/').filter(|it| !it.is_empty());
        let prefix = segments.map(|it| format!("/{it}")).collect();
        Self { prefix, host: host.to_str().unwrap_or_default().to_owned() }
    }

    /// Returns the rewritten link, or `None` if it needs no change.
    fn rewrite_link(&self, link: &str) -> Option<String> {
        let host_start = match link.find("//") {
            Some(0) => Some(2),
            Some(at) if link[..at].ends_with(':') && !link[..at].contains('/') => Some(at + 2),
            _ => None,
        };
        let path_start = match host_start {
            Some(at) => at + link[at..].find('/')?,
            None => 0,
        };
        let is_same_host = host_start.is_none_or(|at| link[at..path_start] == self.host);
        let (host, path) = link.split_at(path_start);
        let is_changed = is_same_host && path.starts_with('/') && !path.starts_with(&self.prefix);
        is_changed.then(|| format!("{host}{}{path}", self.prefix))
    }

    /// Writes a tag to `out` with its links rewritten.
    fn rewrite_tag(&self, tag: &[u8], out: &mut Vec<u8>) {
        let mut rest = tag;
        while let Some(at) = rest.iter().position(|it| *it == b'=') {
            let n_spaces = rest[at + 1..].iter().take_while(|it| it.is_ascii_whitespace()).count();
            let value_start = at + 1 + n_spaces;
            let quote = rest.get(value_start).copied().filter(|it| is_quote(*it));
            let value_start = value_start + usize::from(quote.is_some());
            let ends_value = |it: &u8| match quote {
                Some(quote) => *it == quote,
                None => it.is_ascii_whitespace() || *it == b'>',
            };
            let len =
                rest[value_start..].iter().position(ends_value).unwrap_or(rest.len() - value_start);
            let value = &rest[value_start..value_start + len];
            let link = std::str::from_utf8(value).ok().filter(|_| is_url_attribute(&rest[..at]));
            out.extend_from_slice(&rest[..value_start]);
            match link.and_then(|it| self.rewrite_link(it)) {
                Some(rewritten) => out.extend_from_slice(rewritten.as_bytes()),
                None => out.extend_from_slice(value),
            }
            rest = &rest[value_start + len..];
        }
        out.extend_from_slice(rest);
    }

    /// Rewrites the response's links, and removes CORS headers that would let other origins read what this host serves.
    pub(super) fn rewrite_response(self, response: Reply) -> Reply {
        let (mut parts, body) = response.into_parts();
        for name in [
            ACCESS_CONTROL_ALLOW_CREDENTIALS,
            ACCESS_CONTROL_ALLOW_HEADERS,
            ACCESS_CONTROL_ALLOW_METHODS,
            ACCESS_CONTROL_ALLOW_ORIGIN,
        ] {
            parts.headers.remove(name);
        }
        if let Some(location) = parts.headers.get(LOCATION).and_then(|it| it.to_str().ok()) {
            let rewritten =
                self.rewrite_link(location).and_then(|it| HeaderValue::from_str(&it).ok());
            if let Some(rewritten) = rewritten {
                parts.headers.insert(LOCATION, rewritten);
            }
            return Response::from_parts(parts, body);
        }
        let body = match body {
            ReplyBody::Stream(chunks) if is_plain_html(&parts.headers) => {
                parts.headers.remove(CONTENT_LENGTH);
                let mut page =
                    HtmlRewriter { links: self, pending: Vec::new(), raw_text_element: None };
                let end_marker = futures::stream::once(std::future::ready(None));
                let chunks = chunks.map(Some).chain(end_marker).map(move |it| match it {
                    Some(chunk) => chunk.map(|it| Bytes::from(page.push(&it))),
                    None => Ok(Bytes::from(std::mem::take(&mut page.pending))),
                });
                ReplyBody::try_stream(chunks.filter(|it| {
                    let is_empty = it.as_ref().is_ok_and(Bytes::is_empty);
                    std::future::ready(!is_empty)
                }))
            }
            other => other,
        };
        Response::from_parts(parts, body)
    }
}

/// Requests HTML uncompressed, because its links could not be rewritten otherwise.
pub(super) fn disable_html_compression(headers: &mut HeaderMap) {
    let accept = headers.get(ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or_default();
    if accept.contains("text/html") {
        headers.remove(ACCEPT_ENCODING);
    }
}

fn is_plain_html(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    kind.eq_ignore_ascii_case("text/html") && !headers.contains_key(CONTENT_ENCODING)
}

/// Rewrites HTML that arrives in chunks.
struct HtmlRewriter {
    links: LinkRewriter,
    /// An incomplete token from the previous chunk.
    pending: Vec<u8>,
    /// The currently open element of `RAW_TEXT_ELEMENTS`.
    raw_text_element: Option<&'static str>,
}

impl HtmlRewriter {
    /// Consumes a chunk and returns all output that is complete.
    fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        let mut input = std::mem::take(&mut self.pending);
        input.extend_from_slice(chunk);
        let (mut out, mut rest) = (Vec::with_capacity(input.len()), input.as_slice());
        while let Some(len) = self.token_len(rest) {
            let (token, after) = rest.split_at(len);
            match token {
                [b'<', first, ..]
                    if first.is_ascii_alphabetic() && self.raw_text_element.is_none() =>
                {
                    self.links.rewrite_tag(token, &mut out);
                    self.raw_text_element =
                        RAW_TEXT_ELEMENTS.iter().copied().find(|it| is_named(token, it));
                }
                _ => out.extend_from_slice(token),
            }
            rest = after;
        }
        if rest.len() > TAG_BYTES_MAX {
            out.extend_from_slice(rest);
        } else {
            self.pending = rest.to_vec();
        }
        out
    }

    /// Returns the length of the leading text, comment or tag; `None` if it is incomplete.
    fn token_len(&mut self, rest: &[u8]) -> Option<usize> {
        if *rest.first()? != b'<' {
            return Some(rest.iter().position(|it| *it == b'<').unwrap_or(rest.len()));
        }
        if let Some(name) = self.raw_text_element {
            let end = format!("</{name}");
            let len = rest.len().min(end.len());
            if !rest[..len].eq_ignore_ascii_case(&end.as_bytes()[..len]) {
                return Some(1);
            }
            if len < end.len() {
                return None;
            }
            self.raw_text_element = None;
            return Some(len);
        }
        let comment = b"<!--";
        if rest.starts_with(comment) {
            let end = rest[comment.len()..].windows(3).position(|it| it == b"-->")?;
            return Some(comment.len() + end + 3);
        }
        match rest.get(1)? {
            b'!' if comment.starts_with(rest) => None,
            it if it.is_ascii_alphabetic() => tag_len(rest),
            _ => Some(1),
        }
    }
}

/// Returns the length up to the first `>` outside an attribute value.
fn tag_len(rest: &[u8]) -> Option<usize> {
    let (mut quote, mut previous) = (None, b'<');
    for (at, byte) in rest.iter().copied().enumerate() {
        match quote {
            Some(closing_quote) if closing_quote == byte => (quote, previous) = (None, byte),
            Some(_) => {}
            None if byte == b'>' => return Some(at + 1),
            None if previous == b'=' && is_quote(byte) => quote = Some(byte),
            None if !byte.is_ascii_whitespace() => previous = byte,
            None => {}
        }
    }
    None
}

fn is_quote(byte: u8) -> bool {
    byte == b'"' || byte == b'\''
}

fn is_named(tag: &[u8], name: &str) -> bool {
    let (tag_name, after) = (tag.get(1..=name.len()), tag.get(name.len() + 1));
    tag_name.is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
        && after.is_some_and(|it| !it.is_ascii_alphanumeric())
}

/// Whether the attribute name at the end of `prefix` holds a URL.
fn is_url_attribute(prefix: &[u8]) -> bool {
    let prefix = prefix.trim_ascii_end();
    let is_separator = |it: &u8| it.is_ascii_whitespace() || is_quote(*it) || *it == b'/';
    let name = &prefix[prefix.iter().rposition(is_separator).map_or(0, |it| it + 1)..];
    URL_ATTRIBUTES.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link_rewriter() -> LinkRewriter {
        let uri = "/api/v1/namespaces/a/pods/b:80/proxy/x/y?q".parse().unwrap();
        LinkRewriter::new(&uri, "/x/y", &HeaderValue::from_static("kube:6443"))
    }

    #[test]
    fn rewrites_absolute_paths_through_proxy() {
        let proxy = "/api/v1/namespaces/a/pods/b:80/proxy";
        for (link, expected) in [
            ("/", format!("{proxy}/")),
            ("/login?to=//x", format!("{proxy}/login?to=//x")),
            ("http://kube:6443/a", format!("http://kube:6443{proxy}/a")),
            ("//kube:6443/a", format!("//kube:6443{proxy}/a")),
        ] {
            assert_eq!(link_rewriter().rewrite_link(link), Some(expected), "{link}");
        }
        let already_prefixed = format!("{proxy}/a");
        for unchanged in
            ["a/b", "../a", "", "#a", "http://other/a", "//other/a", "http://kube:6443"]
        {
            assert_eq!(link_rewriter().rewrite_link(unchanged), None, "{unchanged}");
        }
        assert_eq!(link_rewriter().rewrite_link(&already_prefixed), None);
    }

    #[test]
    fn rewrites_only_links_regardless_of_chunk_size() {
        let page = r#"<!-- <a href="/c"> --><A class='x>y' HREF = "/a">/b</A> 1 < 2 <img src=/i><p id="/p">
<script src="/s">if (a<b) '<a href="/t">'</script><a href='/e'>"#;
        let proxy = "/api/v1/namespaces/a/pods/b:80/proxy";
        let mut expected = page.to_owned();
        for link in ["/a", "/i", "/s", "/e"] {
            expected = expected.replacen(link, &format!("{proxy}{link}"), 1);
        }
        for size in [1, 7, page.len()] {
            let mut rewriter = HtmlRewriter {
                links: link_rewriter(),
                pending: Vec::new(),
                raw_text_element: None,
            };
            let mut output = Vec::new();
            for chunk in page.as_bytes().chunks(size) {
                output.extend(rewriter.push(chunk));
            }
            output.extend(rewriter.pending);
            assert_eq!(String::from_utf8(output).unwrap(), expected, "in chunks of {size}");
        }
    }
}
