//! Applies the selected blocks of the snippets to the request and the response.
//!
//! As in nginx, the `more_*` directives of all blocks apply. For the others, the innermost block that has any of one
//! kind replaces those of the outer blocks.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, EXPIRES,
    HOST, LAST_MODIFIED, LOCATION, REFRESH,
};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, StatusCode};

use super::attempts::OutboundHead;
use super::headers::{is_same_cgi_name, remove_where};
use super::request::ProxyRequest;
use super::response::{ProxyResponse, ResponseBody, redirect_response, status_response};
use super::snippet_scope::VariableScope;
use super::snippets::SnippetRun;
use crate::proxy_error::{FailureCause, ProxyError};
use crate::route_table::Policies;
use crate::route_table::snippets::{
    HeaderEdit, HeaderTemplate, RedirectMatch, RedirectRule, SnippetBlock, is_framing_header,
    is_redirect_status,
};

/// RFC 6838, 4.2. Each `more_*` directive with `-t` reads the header again.
const MEDIA_TYPE_BYTES_MAX: usize = 255;
/// The types that nginx gives to the text of a `return`, by the path's extension.
const MEDIA_TYPES: [(&str, &str); 6] = [
    (".css", "text/css"),
    (".html", "text/html"),
    (".js", "application/javascript"),
    (".json", "application/json"),
    (".txt", "text/plain"),
    (".xml", "text/xml"),
];

/// Whether `add_header` without `always` applies to a response with this status.
pub(super) fn add_header_applies(status: StatusCode) -> bool {
    matches!(status.as_u16(), 200 | 201 | 204 | 206 | 301..=304 | 307 | 308)
}

/// `proxy_set_header`. The client's values are removed in every spelling, also if the new value is empty.
pub(super) fn set_request_headers(
    templates: &[HeaderTemplate],
    scope: &mut VariableScope,
    head: &mut OutboundHead,
) -> Result<(), ProxyError> {
    for HeaderTemplate { name, .. } in templates {
        remove_where(&mut head.headers, |it| is_same_cgi_name(it.as_bytes(), name.as_ref()));
    }
    for HeaderTemplate { name, value } in templates {
        let Some(value) = scope.header_value(value)? else { continue };
        if name != HOST {
            head.headers.append(name, value);
        } else if Authority::try_from(value.as_bytes()).is_ok() {
            head.host = value;
        } else {
            return Err(ProxyError::BAD_REQUEST);
        }
    }
    Ok(())
}

/// `proxy_redirect`. Returns `None` if no rule matches.
fn redirected_url(
    rules: &[RedirectRule],
    scope: &mut VariableScope,
    url: &str,
) -> Result<Option<String>, ProxyError> {
    for RedirectRule { from, to } in rules {
        let rest = match from {
            RedirectMatch::Prefix(prefix) => url.strip_prefix(&scope.expand(prefix)?),
            RedirectMatch::Regex(pattern) => scope.capture(pattern, url)?.then_some(""),
        };
        if let Some(rest) = rest {
            return Ok(Some(scope.expand(to)? + rest));
        }
    }
    Ok(None)
}

fn innermost<T>(blocks: &[Arc<SnippetBlock>], list: fn(&SnippetBlock) -> &Vec<T>) -> &[T] {
    let found = blocks.iter().rev().map(|it| list(it)).find(|it| !it.is_empty());
    found.map(Vec::as_slice).unwrap_or_default()
}

fn media_type(headers: &HeaderMap) -> String {
    let value = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let value = String::from_utf8_lossy(&value[..value.len().min(MEDIA_TYPE_BYTES_MAX)]);
    value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

fn apply_edit(edit: &HeaderEdit, value: Option<HeaderValue>, headers: &mut HeaderMap) {
    if !edit.media_types.is_empty() && !edit.media_types.contains(&media_type(headers)) {
        return;
    }
    let name = &edit.header.name;
    let start = name.as_str().strip_suffix('*');
    let wanted = start.unwrap_or(name.as_str()).as_bytes();
    remove_where(headers, |it| {
        let length = start.map_or(it.len(), |start| start.len().min(it.len()));
        is_same_cgi_name(&it.as_bytes()[..length], wanted) && !is_framing_header(it)
    });
    if let Some(value) = value {
        headers.insert(name, value);
    }
}

impl SnippetRun {
    /// Returns the variables of a request, whether or not it has snippets.
    pub(super) fn scope_of(request: &ProxyRequest) -> VariableScope {
        request.snippets.as_ref().map_or_else(|| VariableScope::new(request), |it| it.scope.clone())
    }

    pub(super) fn edit_input(&mut self, headers: &mut HeaderMap) -> Result<(), ProxyError> {
        for edit in self.blocks.iter().flat_map(|it| &it.input_edits) {
            let value = self.scope.header_value(&edit.header.value)?;
            apply_edit(edit, value.clone(), headers);
            apply_edit(edit, value, &mut self.scope.headers);
        }
        Ok(())
    }

    /// Returns the response if a snippet answers the request itself.
    pub(super) fn take_answer(&mut self) -> Result<Option<ProxyResponse>, ProxyError> {
        let Some((status, text)) = self.answer.take().transpose()? else { return Ok(None) };
        let mut response = status_response(ProxyError::with_status(status, FailureCause::Snippet));
        let body = match text {
            Some(url) if is_redirect_status(status) => {
                return Ok(Some(redirect_response(status, &self.scope.absolute_url(url))));
            }
            _ if matches!(status.as_u16(), 204 | 304) => {
                response.headers_mut().remove(CONTENT_TYPE);
                response.body_mut().set_fixed(Bytes::new());
                return Ok(Some(response));
            }
            None if !status.is_success() => return Ok(Some(response)),
            text => text.unwrap_or_default(),
        };
        let by_extension = MEDIA_TYPES.iter().find(|it| self.scope.path.ends_with(it.0));
        let default = self.blocks.iter().rev().find_map(|it| it.default_type.as_deref());
        let media_type = by_extension.map(|it| it.1).or(default).unwrap_or("text/html");
        if let Ok(value) = HeaderValue::from_str(media_type) {
            response.headers_mut().insert(CONTENT_TYPE, value);
        }
        response.body_mut().set_fixed(body.into());
        Ok(Some(response))
    }

    /// `auth_request_set`, for the headers of the auth server's response.
    pub(super) fn set_auth_variables(&mut self, headers: &HeaderMap) -> Result<(), ProxyError> {
        self.scope.upstream_headers = headers.clone();
        for (name, text) in innermost(&self.blocks, |it| &it.auth_variables) {
            let value = self.scope.expand(text)?;
            self.scope.custom.insert(name.clone(), value);
        }
        self.scope.upstream_headers.clear();
        Ok(())
    }

    /// Call this before the route's filters are applied.
    pub(super) fn set_target(&self, head: &mut OutboundHead) {
        if let Some(target) = &self.target {
            (head.target, head.raw_target) = (target.clone(), None);
        }
    }

    /// Call this after the route's filters are applied.
    pub(super) fn edit_request(&mut self, head: &mut OutboundHead) -> Result<(), ProxyError> {
        if self.is_target_final {
            head.target = self.target.clone().unwrap_or_else(|| self.original_target.clone());
        }
        set_request_headers(
            innermost(&self.blocks, |it| &it.request_headers),
            &mut self.scope,
            head,
        )
    }

    /// Call this with the backend's headers, before the proxy adds its own.
    pub(super) fn edit_backend_headers(
        &mut self,
        headers: &mut HeaderMap,
    ) -> Result<(), ProxyError> {
        (self.scope.upstream_headers, self.is_from_backend) = (headers.clone(), true);
        for name in innermost(&self.blocks, |it| &it.hidden_headers) {
            headers.remove(name);
        }
        let rules = innermost(&self.blocks, |it| &it.redirect_rules);
        for name in [LOCATION, REFRESH] {
            let Some(value) = headers.get(&name).filter(|_| !rules.is_empty()) else { continue };
            let Ok(text) = str::from_utf8(value.as_bytes()) else { continue };
            let start = match name == REFRESH {
                true => text.to_ascii_lowercase().find("url=").map(|it| it + "url=".len()),
                false => Some(0),
            };
            let Some((delay, url)) = start.map(|it| text.split_at(it)) else { continue };
            let Some(url) = redirected_url(rules, &mut self.scope, url)? else { continue };
            let text = if name == REFRESH {
                format!("{delay}{url}")
            } else {
                self.scope.absolute_url(url)
            };
            headers.insert(name, HeaderValue::try_from(text).map_err(|_| ProxyError::BAD_REQUEST)?);
        }
        Ok(())
    }

    pub(super) fn edit_response(
        &mut self,
        response: ProxyResponse,
        policies: &Policies,
    ) -> Result<ProxyResponse, ProxyError> {
        let mut response = self.redirect_error(response, policies)?;
        let status = response.status();
        for edit in self.blocks.iter().flat_map(|it| &it.response_edits) {
            if edit.statuses.is_empty() || edit.statuses.contains(&status.as_u16()) {
                let value = self.scope.header_value(&edit.header.value)?;
                apply_edit(edit, value, response.headers_mut());
            }
        }
        let (headers, applies) = (response.headers_mut(), add_header_applies(status));
        let expires = self.blocks.iter().rev().find_map(|it| it.cache_control.as_deref());
        if let Some(value) = expires.and_then(|it| HeaderValue::from_str(it).ok())
            && applies
            && !value.is_empty()
        {
            headers.remove(EXPIRES);
            headers.insert(CACHE_CONTROL, value);
        }
        // For `auth-url`, ingress-nginx has an `add_header` of its own in the location.
        let first = if policies.external_auth.is_some() { self.n_servers } else { 0 };
        for (header, is_always) in innermost(&self.blocks[first..], |it| &it.added_headers) {
            if applies || *is_always {
                let value = self.scope.header_value(&header.value)?;
                if header.name == ETAG || header.name == LAST_MODIFIED {
                    headers.remove(&header.name);
                }
                if let Some(value) = value {
                    headers.append(&header.name, value);
                }
            }
        }
        self.substitute(response)
    }

    /// `error_page`.
    fn redirect_error(
        &mut self,
        mut response: ProxyResponse,
        policies: &Policies,
    ) -> Result<ProxyResponse, ProxyError> {
        let intercepts = self.blocks.iter().rev().find_map(|it| it.intercepts_errors) == Some(true);
        // `custom-http-errors` is an `error_page` in the location.
        let first = if policies.error_pages.is_some() { self.n_servers } else { 0 };
        let mut pages = innermost(&self.blocks[first..], |it| &it.error_pages).iter();
        let page = pages.find(|it| it.statuses.contains(&response.status().as_u16()));
        let Some(page) = page.filter(|_| intercepts || !self.is_from_backend) else {
            return Ok(response);
        };
        let mut redirect = redirect_response(page.code, &self.scope.expand(&page.url)?);
        redirect.body_mut().failure = response.body_mut().failure.take();
        Ok(redirect)
    }

    /// `sub_filter`.
    fn substitute(&mut self, mut response: ProxyResponse) -> Result<ProxyResponse, ProxyError> {
        let substitutions = innermost(&self.blocks, |it| &it.substitutions);
        if substitutions.is_empty() || !self.is_from_backend {
            return Ok(response);
        }
        let (status, media_type) = (response.status().as_u16(), media_type(response.headers()));
        let types = innermost(&self.blocks, |it| &it.substituted_types);
        let is_listed =
            media_type == "text/html" || types.iter().any(|it| it == "*" || *it == media_type);
        let is_encoded =
            response.headers().get(CONTENT_ENCODING).is_some_and(|it| it != "identity");
        if !is_listed || is_encoded || matches!(status, 101 | 204 | 206 | 304) {
            return Ok(response);
        }
        let mut rules = Vec::new();
        for (text, replacement) in substitutions {
            rules.push((text.clone(), self.scope.expand(replacement)?));
        }
        for name in [ACCEPT_RANGES, CONTENT_LENGTH, ETAG, LAST_MODIFIED] {
            response.headers_mut().remove(name);
        }
        let is_once = self.blocks.iter().rev().find_map(|it| it.substitutes_once) != Some(false);
        Ok(response.map(|it| ResponseBody::substituted(it, rules, is_once)))
    }
}
