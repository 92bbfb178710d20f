//! Compiles the directives of a snippet. A directive that is not known here is an error.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::{HeaderName, HeaderValue, StatusCode};

use super::syntax::{Directive, SnippetError};
use super::variables::{DeclaredVariables, settable_name};
use crate::annotations::values;
use crate::route_table::snippets::{
    Comparison, ErrorRedirect, HeaderEdit, HeaderTemplate, IfCondition, LocationMatch,
    RedirectMatch, RedirectRule, RewriteFlag, RewriteRule, RewriteStep, SnippetBlock,
    SnippetLocation, SourceRule, is_framing_header, is_redirect_status,
};
use crate::route_table::{Pattern, PatternScope};

/// The memory of all compiled regular expressions of one snippet.
const PATTERN_BYTES_MAX: usize = 256 * 1024;
const HEADER_EDITS_MAX: usize = 128;
/// The sum of the texts that `sub_filter` looks for, which bounds the comparisons for each byte of a body.
const SEARCHED_BYTES_MAX: usize = 1024;

const UNSUPPORTED: &str = "is not supported";
const BAD_ARGUMENTS: &str = "has arguments that are invalid or not supported";

/// Directives for buffers, timeouts, caching, compression and logs. None decides who gets which content.
const TUNING: &[&str] = &[
    "access_log",
    "chunked_transfer_encoding",
    "client_body_buffer_size",
    "client_body_timeout",
    "client_header_buffer_size",
    "client_header_timeout",
    "client_max_body_size",
    "error_log",
    "fastcgi_buffer_size",
    "fastcgi_buffers",
    "fastcgi_read_timeout",
    "grpc_buffer_size",
    "grpc_connect_timeout",
    "grpc_read_timeout",
    "grpc_send_timeout",
    "grpc_socket_keepalive",
    "http2_max_field_size",
    "http2_max_header_size",
    "http2_push_preload",
    "ignore_invalid_headers",
    "keepalive_requests",
    "keepalive_timeout",
    "large_client_header_buffers",
    "log_not_found",
    "proxy_buffer_size",
    "proxy_buffering",
    "proxy_buffers",
    "proxy_busy_buffers_size",
    "proxy_connect_timeout",
    "proxy_headers_hash_bucket_size",
    "proxy_headers_hash_max_size",
    "proxy_http_version",
    "proxy_ignore_client_abort",
    "proxy_ignore_headers",
    "proxy_max_temp_file_size",
    "proxy_no_cache",
    "proxy_pass_header",
    "proxy_read_timeout",
    "proxy_request_buffering",
    "proxy_send_timeout",
    "proxy_socket_keepalive",
    "proxy_ssl_session_reuse",
    "rewrite_log",
    "send_timeout",
    "sendfile",
    "server_tokens",
    "sub_filter_last_modified",
    "tcp_nodelay",
    "tcp_nopush",
    "underscores_in_headers",
];
const TUNING_PREFIXES: &[&str] = &["brotli", "gzip", "proxy_cache", "proxy_next_upstream"];

/// ingress-nginx overwrites these for the backend, whatever `more_set_input_headers` did.
const FORWARDING_HEADERS: &[&str] = &[
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-real-ip",
];

/// Where a directive stands in the configuration that ingress-nginx would generate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BlockKind {
    Server,
    ServerIf,
    /// The location of one of the Ingress's paths.
    Route,
    /// A location that the snippet defines.
    Location,
    LocationIf,
    Auth,
}

/// The error completes a sentence about the directive.
type Compiled<T> = Result<T, &'static str>;

pub(super) struct SnippetCompiler<'a> {
    variables: &'a mut DeclaredVariables,
    is_grpc: bool,
    pattern_bytes: usize,
    header_edits: usize,
    searched_bytes: usize,
    /// The names of the directives that have no effect.
    pub ignored: BTreeSet<String>,
}

impl<'a> SnippetCompiler<'a> {
    pub fn new(variables: &'a mut DeclaredVariables, is_grpc: bool) -> Self {
        let ignored = BTreeSet::new();
        Self { variables, is_grpc, pattern_bytes: 0, header_edits: 0, searched_bytes: 0, ignored }
    }

    pub fn compile(
        &mut self,
        directives: &[Directive],
        kind: BlockKind,
    ) -> Result<SnippetBlock, SnippetError> {
        let mut block = SnippetBlock::default();
        for directive in directives {
            let name = directive.name.as_str();
            let error = |problem| SnippetError {
                line: directive.line,
                directive: name.to_owned(),
                problem,
            };
            let arguments: Vec<&str> = directive.arguments.iter().map(String::as_str).collect();
            match (name, &directive.block, kind) {
                ("if", Some(inner), BlockKind::Server | BlockKind::Route | BlockKind::Location) => {
                    let condition = self.condition(&arguments).map_err(error)?;
                    let is_server = kind == BlockKind::Server;
                    let kind = if is_server { BlockKind::ServerIf } else { BlockKind::LocationIf };
                    let inner = Arc::new(self.compile(inner, kind)?);
                    block.steps.push(RewriteStep::If(Box::new(condition), inner));
                }
                ("location", Some(inner), BlockKind::Server | BlockKind::Route) => {
                    let path = self.location(&arguments).map_err(error)?;
                    let inner = Arc::new(self.compile(inner, BlockKind::Location)?);
                    block.locations.push(SnippetLocation { path, block: inner });
                }
                (_, Some(_), _) => return Err(error(UNSUPPORTED)),
                _ if is_tuning(name, &arguments) => self.ignore(name),
                (_, None, BlockKind::Auth) => {
                    self.auth_directive(name, &arguments, &mut block).map_err(error)?;
                }
                ("set" | "return" | "rewrite" | "break", None, _) => {
                    block.steps.push(self.step(name, &arguments).map_err(error)?);
                }
                (_, None, BlockKind::ServerIf) => {
                    return Err(error("is not allowed in this block"));
                }
                _ => self.setting(name, &arguments, kind, &mut block).map_err(error)?,
            }
        }
        Ok(block)
    }

    fn ignore(&mut self, name: &str) {
        self.ignored.insert(name.to_owned());
    }

    fn auth_directive(
        &mut self,
        name: &str,
        arguments: &[&str],
        block: &mut SnippetBlock,
    ) -> Compiled<()> {
        match (name, arguments) {
            ("proxy_set_header", [header, value]) => {
                block.request_headers.extend(self.request_header(header, value)?);
            }
            // Vouch's recipe has this here, where nginx only declares the variable and leaves it empty.
            ("auth_request_set", [variable, _]) => {
                settable_name(variable)?;
            }
            ("proxy_pass_request_body", ["off"]) => {}
            _ => return Err(UNSUPPORTED),
        }
        Ok(())
    }

    fn step(&mut self, name: &str, arguments: &[&str]) -> Compiled<RewriteStep> {
        Ok(match (name, arguments) {
            ("set", [variable, value]) => {
                RewriteStep::Set(settable_name(variable)?, self.variables.parse(value)?)
            }
            ("break", []) => RewriteStep::Break,
            ("return", [url]) if is_absolute_url(url) => {
                RewriteStep::Return(StatusCode::FOUND, Some(self.variables.parse(url)?))
            }
            // For 444, nginx closes the connection, which would also end the client's other HTTP/2 streams.
            ("return", ["444"]) => RewriteStep::Return(StatusCode::FORBIDDEN, None),
            ("return", [code]) => RewriteStep::Return(status(code)?, None),
            ("return", [code, text]) => {
                RewriteStep::Return(status(code)?, Some(self.variables.parse(text)?))
            }
            ("rewrite", [pattern, target, flag @ ..]) => {
                let flag = match flag {
                    ["permanent"] => RewriteFlag::Permanent,
                    ["redirect"] => RewriteFlag::Redirect,
                    [] | ["last" | "break"] if is_absolute_url(target) => RewriteFlag::Redirect,
                    [] => RewriteFlag::Continue,
                    ["last"] => RewriteFlag::Last,
                    ["break"] => RewriteFlag::Break,
                    _ => return Err(BAD_ARGUMENTS),
                };
                let trimmed = target.strip_suffix('?').unwrap_or(target);
                let (path, query) = trimmed.split_once('?').unwrap_or((trimmed, ""));
                RewriteStep::Rewrite(Box::new(RewriteRule {
                    pattern: self.pattern(pattern, false)?,
                    path: self.variables.parse(path)?,
                    query: self.variables.parse(query)?,
                    keeps_query: !target.ends_with('?'),
                    flag,
                }))
            }
            _ => return Err(BAD_ARGUMENTS),
        })
    }

    fn setting(
        &mut self,
        name: &str,
        arguments: &[&str],
        kind: BlockKind,
        block: &mut SnippetBlock,
    ) -> Compiled<()> {
        match (name, arguments) {
            ("add_header", [header, value, always @ ..]) if matches!(always, [] | ["always"]) => {
                let header = self.header(header, value)?;
                if !is_framing_header(header.name.as_str()) {
                    block.added_headers.push((header, !always.is_empty()));
                }
            }
            ("more_set_headers" | "more_clear_headers", _) => {
                block.response_edits.extend(self.header_edits(name, arguments)?);
            }
            ("more_set_input_headers" | "more_clear_input_headers", _) => {
                for edit in self.header_edits(name, arguments)? {
                    if edit.header.name == "host" || !edit.statuses.is_empty() {
                        return Err(BAD_ARGUMENTS);
                    } else if FORWARDING_HEADERS.contains(&edit.header.name.as_str()) {
                        self.ignore(name);
                    } else {
                        block.input_edits.push(edit);
                    }
                }
            }
            ("proxy_set_header" | "grpc_set_header", [header, value]) => {
                // The locations of ingress-nginx set headers of their own, so they inherit none from the server.
                if kind == BlockKind::Route && self.is_grpc == (name == "grpc_set_header") {
                    block.request_headers.extend(self.request_header(header, value)?);
                } else {
                    self.ignore(name);
                }
            }
            ("proxy_hide_header" | "grpc_hide_header", [header])
                if kind != BlockKind::LocationIf =>
            {
                let header: HeaderName = header.parse().map_err(|_| BAD_ARGUMENTS)?;
                if !is_framing_header(header.as_str()) {
                    block.hidden_headers.push(header);
                }
            }
            // The locations of ingress-nginx have a `proxy_redirect` of their own, so they inherit none.
            ("proxy_redirect", [_, _]) if kind == BlockKind::Server => self.ignore(name),
            ("proxy_redirect", [from, to]) if kind == BlockKind::Route => {
                block.redirect_rules.push(self.redirect_rule(from, to)?);
            }
            ("auth_request_set", [variable, value]) if kind == BlockKind::Route => {
                block.auth_variables.push((settable_name(variable)?, self.variables.parse(value)?));
            }
            ("expires", [time]) => block.cache_control = Some(cache_control(time)?),
            ("default_type", [media_type]) => {
                HeaderValue::from_str(media_type).map_err(|_| BAD_ARGUMENTS)?;
                block.default_type = Some((*media_type).to_owned());
            }
            ("allow" | "deny", [source]) if kind == BlockKind::Location => {
                let network = match *source {
                    "all" => None,
                    _ => values::networks(source).map_err(|_| BAD_ARGUMENTS)?.pop(),
                };
                block.source_rules.push(SourceRule { network, is_allowed: name == "allow" });
            }
            ("allow" | "deny", _) => {
                return Err(
                    "is not supported there (use allowlist-source-range or denylist-source-range)",
                );
            }
            ("internal", []) if kind == BlockKind::Location => {
                block.steps.insert(0, RewriteStep::Return(StatusCode::NOT_FOUND, None));
            }
            ("error_page", [codes @ .., url]) if is_absolute_url(url) => {
                let (codes, code) = match codes {
                    [codes @ .., last] if last.starts_with('=') => (codes, status(&last[1..])?),
                    _ => (codes, StatusCode::FOUND),
                };
                let statuses = statuses(&codes.join(" "))?;
                if !is_redirect_status(code) || statuses.iter().any(|it| *it < 400) {
                    return Err(BAD_ARGUMENTS);
                }
                let url = self.variables.parse(url)?;
                block.error_pages.push(ErrorRedirect { statuses, code, url });
            }
            ("proxy_intercept_errors", [value]) => block.intercepts_errors = Some(switch(value)?),
            ("sub_filter", [text, replacement]) if !text.is_empty() && !text.contains('$') => {
                self.searched_bytes += text.len();
                if self.searched_bytes > SEARCHED_BYTES_MAX {
                    return Err("exceeds the limit of 1 KiB of text to search for");
                }
                block.substitutions.push(((*text).to_owned(), self.variables.parse(replacement)?));
            }
            ("sub_filter_once", [value]) => block.substitutes_once = Some(switch(value)?),
            ("sub_filter_types", [_, ..]) => {
                block.substituted_types.extend(arguments.iter().map(|it| it.to_ascii_lowercase()));
            }
            _ => return Err("is not supported, or not with these arguments"),
        }
        Ok(())
    }

    pub fn redirect_rule(&mut self, from: &str, to: &str) -> Compiled<RedirectRule> {
        let from = match (from.strip_prefix("~*"), from.strip_prefix('~')) {
            (Some(pattern), _) => RedirectMatch::Regex(self.pattern(pattern, true)?),
            (_, Some(pattern)) => RedirectMatch::Regex(self.pattern(pattern, false)?),
            _ => RedirectMatch::Prefix(self.variables.parse(from)?),
        };
        HeaderValue::from_str(to).map_err(|_| BAD_ARGUMENTS)?;
        Ok(RedirectRule { from, to: self.variables.parse(to)? })
    }

    fn header(&mut self, name: &str, value: &str) -> Compiled<HeaderTemplate> {
        // nginx would send a line break as it is. Authors only mean to wrap a long value.
        let value = value.split('\n').map(str::trim).collect::<Vec<_>>().join(" ");
        match (name.parse::<HeaderName>(), HeaderValue::from_str(&value)) {
            (Ok(name), Ok(_)) if !name.as_str().contains('$') => {
                Ok(HeaderTemplate { name, value: self.variables.parse(value.trim())? })
            }
            _ => Err("has an invalid header name or value"),
        }
    }

    /// Returns `None` for the headers that recipes set to get what the proxy does anyway, such as WebSockets.
    pub fn request_header(&mut self, name: &str, value: &str) -> Compiled<Option<HeaderTemplate>> {
        let header = self.header(name, value)?;
        match header.name.as_str() {
            "content-length" | "transfer-encoding" if !value.is_empty() => {
                Err("changes the framing of the request")
            }
            it if is_framing_header(it) => Ok(None),
            _ => Ok(Some(header)),
        }
    }

    fn header_edits(&mut self, directive: &str, arguments: &[&str]) -> Compiled<Vec<HeaderEdit>> {
        let (mut headers, mut codes, mut media_types) = (Vec::new(), Vec::new(), Vec::new());
        let mut rest = arguments.iter().copied();
        while let Some(argument) = rest.next() {
            match argument {
                "-s" => codes.extend(statuses(rest.next().unwrap_or_default())?),
                "-t" => {
                    let listed = rest.next().ok_or(BAD_ARGUMENTS)?.split_ascii_whitespace();
                    media_types.extend(listed.map(str::to_ascii_lowercase));
                }
                _ if argument.starts_with('-') => return Err(BAD_ARGUMENTS),
                _ => {
                    let (name, value) = argument.split_once(':').unwrap_or((argument, ""));
                    let value = if directive.starts_with("more_clear") { "" } else { value };
                    headers.push(self.header(name.trim(), value)?);
                }
            }
        }
        self.header_edits += headers.len() * (1 + (codes.len() + media_types.len()) / 8);
        if self.header_edits > HEADER_EDITS_MAX {
            return Err("exceeds the limit of 128 headers");
        }
        let sets_wildcard =
            |it: &HeaderTemplate| it.name.as_str().ends_with('*') && !it.value.is_empty();
        if headers.is_empty() || headers.iter().any(sets_wildcard) {
            return Err(BAD_ARGUMENTS);
        }
        headers.retain(|it| !is_framing_header(it.name.as_str()));
        let edit = |header| HeaderEdit {
            header,
            statuses: codes.clone(),
            media_types: media_types.clone(),
        };
        Ok(headers.into_iter().map(edit).collect())
    }

    fn condition(&mut self, arguments: &[&str]) -> Compiled<IfCondition> {
        // Each parenthesis is a word of its own, or part of the first or the last word.
        let first = arguments.first().and_then(|it| it.strip_prefix('(')).ok_or(BAD_ARGUMENTS)?;
        let mut words: Vec<&str> = Some(first).filter(|it| !it.is_empty()).into_iter().collect();
        words.extend_from_slice(&arguments[1..]);
        let last = words.pop().and_then(|it| it.strip_suffix(')')).ok_or(BAD_ARGUMENTS)?;
        words.extend(Some(last).filter(|it| !it.is_empty()));
        let (subject, comparison, is_negated) = match words[..] {
            [subject] => (subject, Comparison::IsTrue, false),
            [subject, operator @ ("=" | "!="), value] => {
                (subject, Comparison::Equals(self.variables.parse(value)?), operator == "!=")
            }
            [subject, operator @ ("~" | "~*" | "!~" | "!~*"), pattern] => {
                let pattern = self.pattern(pattern, operator.ends_with('*'))?;
                (subject, Comparison::Matches(pattern), operator.starts_with('!'))
            }
            _ => return Err(BAD_ARGUMENTS),
        };
        if !subject.starts_with('$') {
            return Err(BAD_ARGUMENTS);
        }
        Ok(IfCondition { subject: self.variables.parse(subject)?, comparison, is_negated })
    }

    fn location(&mut self, arguments: &[&str]) -> Compiled<LocationMatch> {
        let (modifier, path) = match *arguments {
            [modifier, path] => (modifier, path),
            [word] => {
                let modifier = ["=", "~*", "~"].into_iter().find(|it| word.starts_with(it));
                word.split_at(modifier.map_or(0, str::len))
            }
            _ => return Err(BAD_ARGUMENTS),
        };
        match modifier {
            "~" | "~*" => self.pattern(path, modifier == "~*").map(LocationMatch::Regex),
            _ if !path.starts_with('/') => Err(BAD_ARGUMENTS),
            "=" => Ok(LocationMatch::Exact(path.to_owned())),
            "^~" => Ok(LocationMatch::PriorityPrefix(path.to_owned())),
            "" => Ok(LocationMatch::Prefix(path.to_owned())),
            _ => Err(BAD_ARGUMENTS),
        }
    }

    fn pattern(&mut self, text: &str, ignores_case: bool) -> Compiled<Pattern> {
        let flags = if ignores_case { "(?i)" } else { "" };
        let pattern = Pattern::new(&format!("{flags}{text}"), PatternScope::Anywhere).map_err(|_| {
            "has a regular expression that is invalid or too large, or has lookaround or backreferences"
        })?;
        self.pattern_bytes += pattern.bytes();
        if self.pattern_bytes > PATTERN_BYTES_MAX {
            return Err("exceeds the limit of 256 KiB of compiled regular expressions");
        }
        Ok(pattern)
    }
}

fn is_tuning(name: &str, arguments: &[&str]) -> bool {
    let has_prefix = name.len() <= 48
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
        && TUNING_PREFIXES.iter().any(|it| name.starts_with(it));
    match (name, arguments) {
        ("proxy_redirect" | "ssl_verify_client" | "modsecurity", ["off"]) => true,
        ("proxy_ssl_server_name" | "proxy_pass_request_headers", ["on"]) => true,
        ("ssl_protocols", _) => arguments.contains(&"TLSv1.2"),
        _ => has_prefix || TUNING.contains(&name),
    }
}

fn is_absolute_url(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|it| text.starts_with(it))
}

fn switch(text: &str) -> Compiled<bool> {
    match text {
        "on" | "off" => Ok(text == "on"),
        _ => Err(BAD_ARGUMENTS),
    }
}

fn status(text: &str) -> Compiled<StatusCode> {
    let code = text.parse::<StatusCode>().ok().filter(|it| (200..600).contains(&it.as_u16()));
    code.ok_or(BAD_ARGUMENTS)
}

/// Parses one or more statuses that are separated by spaces.
fn statuses(text: &str) -> Compiled<Vec<u16>> {
    let codes = text.split_ascii_whitespace().map(|it| status(it).map(|it| it.as_u16()));
    let codes = codes.collect::<Compiled<Vec<u16>>>()?;
    if codes.is_empty() { Err(BAD_ARGUMENTS) } else { Ok(codes) }
}

/// Returns the `Cache-Control` value for the argument of `expires`.
fn cache_control(time: &str) -> Compiled<String> {
    const DAY: u64 = 24 * 3600;
    let seconds = match time {
        "off" => return Ok(String::new()),
        "max" => 3650 * DAY,
        _ if time == "epoch" || time.starts_with('-') => return Ok("no-cache".to_owned()),
        _ => {
            let digits = time.trim_end_matches(char::is_alphabetic);
            let unit = match &time[digits.len()..] {
                "" | "s" => 1,
                "m" => 60,
                "h" => 3600,
                "d" => DAY,
                "w" => 7 * DAY,
                "M" => 30 * DAY,
                "y" => 365 * DAY,
                _ => return Err(BAD_ARGUMENTS),
            };
            u64::from(digits.parse::<u32>().map_err(|_| BAD_ARGUMENTS)?) * unit
        }
    };
    Ok(format!("max-age={seconds}"))
}
