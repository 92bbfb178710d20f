//! The values of nginx's variables for one request, and the limits on expanding them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use http::header::{CONNECTION, COOKIE, SET_COOKIE, UPGRADE};
use http::{HeaderMap, HeaderValue, Method};
use percent_encoding::{AsciiSet, percent_decode_str, utf8_percent_encode};

use super::request::ProxyRequest;
use crate::proxy_error::{FailureCause, ProxyError};
use crate::route_table::snippets::TextPart;
use crate::route_table::{Entrypoint, LIGHT_STEPS_MAX, Pattern, canonical_path};
use crate::url_template;

const TEXT_BYTES_MAX: usize = 64 * 1024;
/// The bytes that the snippets may copy and search for one request. Without a limit, `set $a $a$a` in a loop of
/// rewrites would hold the thread.
const WORK_BYTES_MAX: usize = 512 * 1024;
/// The worst-case work of all regular expressions for one request.
pub(super) const MATCH_STEPS_MAX: usize = 8 * LIGHT_STEPS_MAX;
/// A request whose rewrite phase needs more waits for its turn in `costly_routing`.
pub(super) const LIGHT_MATCH_STEPS_MAX: usize = 2 * LIGHT_STEPS_MAX;

#[derive(Clone)]
pub(super) struct VariableScope {
    entrypoint: Entrypoint,
    host: String,
    authority: String,
    pub client: IpAddr,
    method: Method,
    request_uri: String,
    /// Decoded, as nginx's `$uri`.
    pub path: String,
    pub query: String,
    pub headers: HeaderMap,
    pub upstream_headers: HeaderMap,
    pub custom: BTreeMap<String, String>,
    captures: Vec<String>,
    work_bytes: usize,
    pub match_steps: usize,
    pub match_steps_max: usize,
}

fn too_much_work() -> ProxyError {
    ProxyError::failed(FailureCause::InvalidTemplate, "a snippet processes too much text")
}

impl VariableScope {
    pub fn new(request: &ProxyRequest) -> Self {
        let entrypoint = request.origin.entrypoint;
        let path = canonical_path(request.uri.path()).unwrap_or_default();
        let mut headers = request.headers.clone();
        if let Some((protocol, _)) = &request.upgrade {
            headers.insert(UPGRADE, protocol.clone());
            headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        }
        Self {
            entrypoint,
            host: request.host().into_owned(),
            authority: request.authority.as_str().to_owned(),
            client: request.origin.address,
            method: request.method.clone(),
            request_uri: request.target().as_str().to_owned(),
            path: percent_decode_str(&path).decode_utf8_lossy().into_owned(),
            query: request.uri.query().unwrap_or_default().to_owned(),
            headers,
            upstream_headers: HeaderMap::new(),
            custom: BTreeMap::new(),
            captures: Vec::new(),
            work_bytes: 0,
            match_steps: 0,
            match_steps_max: MATCH_STEPS_MAX,
        }
    }

    fn charge(&mut self, bytes: usize) -> Result<(), ProxyError> {
        self.work_bytes += bytes;
        if self.work_bytes > WORK_BYTES_MAX { Err(too_much_work()) } else { Ok(()) }
    }

    /// If the pattern matches, its groups become `$1` to `$9`.
    pub fn capture(&mut self, pattern: &Pattern, text: &str) -> Result<bool, ProxyError> {
        // A pattern that was not tried may be a guard, so the request must not go on.
        self.match_steps = self.match_steps.saturating_add(pattern.steps(text));
        if self.match_steps > self.match_steps_max {
            return Err(ProxyError::URI_TOO_LONG);
        }
        let Some(groups) = pattern.captures(text) else { return Ok(false) };
        // As in nginx, a pattern without groups keeps the earlier ones.
        if pattern.as_str().trim_start_matches("(?i)").contains('(') {
            self.captures =
                (0..10).map(|it| groups.get(it).unwrap_or_default().to_owned()).collect();
        }
        Ok(true)
    }

    pub fn expand(&mut self, text: &[TextPart]) -> Result<String, ProxyError> {
        self.expand_escaping(text, None)
    }

    /// `escaped` applies to the parts that come from the decoded path.
    pub fn expand_escaping(
        &mut self,
        text: &[TextPart],
        escaped: Option<&'static AsciiSet>,
    ) -> Result<String, ProxyError> {
        let mut expanded = String::new();
        for part in text {
            let mut searched = 0;
            let value = self.value(part, &mut searched);
            let bytes = value.len() + searched;
            match escaped.filter(|_| matches!(part, TextPart::Capture(_) | TextPart::Path)) {
                Some(set) => expanded.extend(utf8_percent_encode(&value, set)),
                None => expanded.push_str(&value),
            }
            self.charge(bytes)?;
            if expanded.len() > TEXT_BYTES_MAX {
                return Err(too_much_work());
            }
        }
        Ok(expanded)
    }

    /// Returns `None` for an empty value. A request that would put a line break into the value gets a 400.
    pub fn header_value(&mut self, text: &[TextPart]) -> Result<Option<HeaderValue>, ProxyError> {
        let value =
            HeaderValue::try_from(self.expand(text)?).map_err(|_| ProxyError::BAD_REQUEST)?;
        Ok(Some(value).filter(|it| !it.is_empty()))
    }

    /// Adds the request's scheme and host to a URL that is only a path.
    pub fn absolute_url(&self, url: String) -> String {
        match url.starts_with('/') {
            true => format!("{}://{}{url}", self.entrypoint.scheme(), self.authority),
            false => url,
        }
    }

    /// `searched` is set to the number of bytes in which the value was looked for.
    fn value(&self, part: &TextPart, searched: &mut usize) -> Cow<'_, str> {
        let mut find = |list: &str, separator: char, name: &str| {
            *searched = list.len();
            let mut pairs = list.split(separator).filter_map(|it| it.trim().split_once('='));
            pairs.find(|it| it.0.eq_ignore_ascii_case(name)).map_or("", |it| it.1).to_owned()
        };
        match part {
            TextPart::Literal(text) => text.clone().into(),
            TextPart::Scheme => self.entrypoint.scheme().into(),
            TextPart::Https if self.entrypoint == Entrypoint::Https => "on".into(),
            TextPart::Host => self.host.as_str().into(),
            TextPart::Authority => self.authority.as_str().into(),
            // Not the port in `Host`: a client could choose that to get past an `if`.
            TextPart::ServerPort if self.entrypoint == Entrypoint::Https => "443".into(),
            TextPart::ServerPort => "80".into(),
            TextPart::ClientAddress => self.client.to_string().into(),
            TextPart::Method => self.method.as_str().into(),
            TextPart::RequestUri => self.request_uri.as_str().into(),
            TextPart::EscapedRequestUri => url_template::escape(self.request_uri.as_bytes()).into(),
            TextPart::Path => self.path.as_str().into(),
            TextPart::Query => self.query.as_str().into(),
            TextPart::QueryMark if !self.query.is_empty() => "?".into(),
            TextPart::Https | TextPart::QueryMark => "".into(),
            TextPart::Header(name) => joined(&self.headers, name, ", ").into(),
            TextPart::UpstreamHeader(name) => joined(&self.upstream_headers, name, ", ").into(),
            TextPart::Cookie(name) => {
                find(&joined(&self.headers, COOKIE.as_str(), ";"), ';', name).into()
            }
            TextPart::UpstreamCookie(name) => {
                find(&joined(&self.upstream_headers, SET_COOKIE.as_str(), ";"), ';', name).into()
            }
            TextPart::Parameter(name) => find(&self.query, '&', name).into(),
            TextPart::Capture(index) => {
                self.captures.get(usize::from(*index)).map_or("", String::as_str).into()
            }
            TextPart::Custom(name) => self.custom.get(name).map_or("", String::as_str).into(),
        }
    }
}

fn joined(headers: &HeaderMap, name: &str, separator: &str) -> String {
    let values = headers.get_all(name).iter().map(|it| String::from_utf8_lossy(it.as_bytes()));
    values.collect::<Vec<_>>().join(separator)
}
