//! The annotations that choose who answers a request: `upstream-hash-by`, `custom-http-errors` and `default-backend`.
//!
//! None of them restricts access, so an invalid value is a warning.

use http::StatusCode;

use super::References;
use super::reader::Reader;
use super::values::{self, ExpectedFormat, Parsed};
use crate::route_table::{Backend, ErrorPages, HashKeyPart, Policies};

/// Call this after the affinity annotations and the snippets have been read.
pub(super) fn apply(
    reader: &mut Reader<'_>,
    policies: &mut Policies,
    references: &mut dyn References,
) {
    let is_set = |name: &str| policies.snippets().any(|it| it.sets_variable(name));
    let key = reader.read_or_warn("upstream-hash-by", |it| {
        HashKeyPart::parse_all(it, &is_set).ok_or(ExpectedFormat(
            "at most 16 texts and variables, such as $request_uri, $remote_addr, $http_NAME, $cookie_NAME or $arg_NAME",
        ))
    });
    // As in ingress-nginx, cookie affinity takes precedence.
    policies.hash_key = key.filter(|_| policies.affinity.is_none()).unwrap_or_default();
    let codes = reader.read_or_warn("custom-http-errors", |it| values::list(it, error_code));
    let service = reader.read_or_warn("default-backend", |it| {
        values::host(it)
            .map_err(|_| ExpectedFormat("the name of a Service in the namespace of the Ingress"))
    });
    if codes.is_none() && service.is_none() {
        return;
    }
    let mut codes = codes.unwrap_or_default();
    codes.sort();
    codes.dedup();
    let backend = match service {
        Some(name) => references.error_backend(&name),
        None => Backend::without_endpoints(1, StatusCode::SERVICE_UNAVAILABLE),
    };
    policies.error_pages = Some(Box::new(ErrorPages { codes, backend, replaces_backend: false }));
}

fn error_code(text: &str) -> Parsed<StatusCode> {
    let code = text.parse::<StatusCode>().ok().filter(|it| (400..600).contains(&it.as_u16()));
    code.ok_or(ExpectedFormat("status codes from 400 to 599, separated by commas"))
}
