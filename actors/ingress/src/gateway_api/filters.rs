//! Applies the filters and timeouts of a route's rule.

use std::time::Duration;

use http::header::HOST;
use http::{HeaderName, HeaderValue, StatusCode};
use kactor_json::Value;
use kactor_model::json;

use super::backends::BackendResolver;
use super::fields::RestrictingField;
use crate::route_table::{
    Backend, Cors, CorsDialect, HeaderChanges, PathRewrite, Redirect, RequestMirror, Route,
};

/// Headers that determine message framing. Changing them would allow request smuggling.
const FRAMING_HEADERS: [&str; 4] = ["connection", "content-length", "transfer-encoding", "upgrade"];

/// Why a rule cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum RuleError {
    #[error("{what} {value:?} is not supported")]
    Unsupported { what: &'static str, value: String },
    #[error("invalid {what} {value:?}")]
    Invalid { what: &'static str, value: String },
    #[error("invalid regular expression: {0}")]
    Pattern(#[from] regex::Error),
    #[error(transparent)]
    Field(#[from] RestrictingField),
}

impl RuleError {
    pub fn unsupported(what: &'static str, value: &str) -> Self {
        Self::Unsupported { what, value: value.to_owned() }
    }

    pub fn invalid(what: &'static str, value: &str) -> Self {
        Self::Invalid { what, value: value.to_owned() }
    }
}

pub(super) fn apply_filter(
    route: &mut Route,
    filter: &Value,
    resolver: &mut BackendResolver<'_, '_>,
) -> Result<(), RuleError> {
    match json::text(filter, "/type") {
        "RequestHeaderModifier" => {
            route.request_headers = header_changes(&filter["requestHeaderModifier"])?;
            // The proxy sets `Host` last, because HTTP/2 sends it as `:authority`.
            let host = route.request_headers.set.iter().find(|it| it.0 == HOST);
            route.rewritten_host = route.rewritten_host.take().or(host.map(|it| it.1.clone()));
        }
        "ResponseHeaderModifier" => {
            route.response_headers = header_changes(&filter["responseHeaderModifier"])?;
        }
        "RequestRedirect" => {
            let config = &filter["requestRedirect"];
            let code = number(config, "/statusCode").and_then(|it| StatusCode::from_u16(it).ok());
            route.redirect = Some(Redirect {
                scheme: json::opt_text(config, "/scheme").map(str::to_owned),
                host: json::opt_text(config, "/hostname").map(str::to_owned),
                port: number(config, "/port"),
                path: path_rewrite(config)?,
                code: code.unwrap_or(StatusCode::FOUND),
            });
        }
        "URLRewrite" => {
            let config = &filter["urlRewrite"];
            if let Some(host) = json::opt_text(config, "/hostname") {
                route.rewritten_host = Some(header_value(host)?);
            }
            route.rewritten_path = path_rewrite(config)?;
        }
        "RequestMirror" => {
            let config = &filter["requestMirror"];
            let numerator = number(config, "/percent").or(number(config, "/fraction/numerator"));
            route.mirrors.push(RequestMirror {
                backend: resolver.resolve(&config["backendRef"]),
                numerator: numerator.unwrap_or(100),
                denominator: number(config, "/fraction/denominator").unwrap_or(100).max(1),
            });
        }
        "CORS" => {
            let config = &filter["cors"];
            route.cors = Some(Cors {
                allow_origins: json::texts(config, "/allowOrigins"),
                allow_methods: json::texts(config, "/allowMethods"),
                allow_headers: json::texts(config, "/allowHeaders"),
                expose_headers: json::texts(config, "/exposeHeaders"),
                allow_credentials: json::is_true(config, "/allowCredentials"),
                max_age_seconds: number(config, "/maxAge"),
                dialect: CorsDialect::GatewayApi,
            });
        }
        other => return Err(RuleError::unsupported("filter type", other)),
    }
    Ok(())
}

pub(super) fn apply_backend_filter(backend: &mut Backend, filter: &Value) -> Result<(), RuleError> {
    match json::text(filter, "/type") {
        "RequestHeaderModifier" => {
            backend.request_headers = header_changes(&filter["requestHeaderModifier"])?;
            if backend.request_headers.set.iter().any(|it| it.0 == HOST) {
                return Err(RuleError::unsupported("a backend filter for the header", "host"));
            }
        }
        "ResponseHeaderModifier" => {
            backend.response_headers = header_changes(&filter["responseHeaderModifier"])?;
        }
        other => return Err(RuleError::unsupported("backend filter type", other)),
    }
    Ok(())
}

pub(super) fn apply_timeouts(route: &mut Route, timeouts: &Value) -> Result<(), RuleError> {
    let parse = |pointer: &str| -> Result<Option<Duration>, RuleError> {
        let Some(text) = json::opt_text(timeouts, pointer) else { return Ok(None) };
        let duration = kactor_quantity::duration::parse(text);
        let duration = duration.ok_or_else(|| RuleError::invalid("timeout", text))?;
        Ok((!duration.is_zero()).then_some(duration))
    };
    route.timeouts.request = parse("/request")?;
    route.timeouts.backend_request = parse("/backendRequest")?;
    Ok(())
}

fn number<T: TryFrom<i64>>(value: &Value, pointer: &str) -> Option<T> {
    json::integer(value, pointer).and_then(|it| T::try_from(it).ok())
}

fn path_rewrite(config: &Value) -> Result<Option<PathRewrite>, RuleError> {
    let text = |pointer: &str| json::text(config, pointer).to_owned();
    match json::text(config, "/path/type") {
        "" => Ok(None),
        "ReplaceFullPath" => Ok(Some(PathRewrite::Full(text("/path/replaceFullPath")))),
        "ReplacePrefixMatch" => Ok(Some(PathRewrite::Prefix(text("/path/replacePrefixMatch")))),
        other => Err(RuleError::unsupported("path modifier type", other)),
    }
}

pub(super) fn header_name(name: &str) -> Result<HeaderName, RuleError> {
    HeaderName::from_bytes(name.as_bytes()).map_err(|_| RuleError::invalid("header name", name))
}

fn header_value(value: &str) -> Result<HeaderValue, RuleError> {
    // The value stays out of Events and status, because it may be a credential.
    HeaderValue::from_str(value).map_err(|_| RuleError::invalid("character in field", "value"))
}

fn modifiable_header(name: &str) -> Result<HeaderName, RuleError> {
    let name = header_name(name)?;
    match FRAMING_HEADERS.contains(&name.as_str()) {
        true => Err(RuleError::unsupported("modifying the header", name.as_str())),
        false => Ok(name),
    }
}

fn header_changes(config: &Value) -> Result<HeaderChanges, RuleError> {
    let header = |it: &Value| -> Result<(HeaderName, HeaderValue), RuleError> {
        Ok((modifiable_header(json::text(it, "/name"))?, header_value(json::text(it, "/value"))?))
    };
    let headers_at = |pointer: &str| {
        json::list(config, pointer).iter().map(header).collect::<Result<Vec<_>, _>>()
    };
    let removed = json::texts(config, "/remove");
    Ok(HeaderChanges {
        set: headers_at("/set")?,
        add: headers_at("/add")?,
        remove: removed.iter().map(|it| modifiable_header(it)).collect::<Result<_, _>>()?,
    })
}
