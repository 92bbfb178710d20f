//! The annotations that change the path and the host of a request: `rewrite-target`, `use-regex`,
//! `x-forwarded-prefix` and `upstream-vhost`.

use http::{HeaderName, HeaderValue, StatusCode};

use super::locations::PathOptions;
use super::reader::Reader;
use super::values::{self, ExpectedFormat, Parsed};
use crate::route_table::{PathRewrite, Route, UrlRedirect};

/// The longest `upstream-vhost` with variables.
const VHOST_BYTES_MAX: usize = 256;

/// Call this after the redirect annotations have been read, because they take precedence.
pub(super) fn apply(reader: &mut Reader<'_>, route: &mut Route) -> PathOptions {
    let rewrite_target = reader.read_or_block("rewrite-target", Ok);
    if let Some(text) = rewrite_target
        && let Err(expected) = set_target(route, text)
    {
        reader.block("rewrite-target", &format!("has an invalid value: {expected}"));
    }
    let prefix = reader.read_or_warn("x-forwarded-prefix", |text| {
        let is_rewritten = route.rewritten_path.is_some();
        values::path(&if is_rewritten { without_groups(text) } else { text.to_owned() })?;
        HeaderValue::from_str(text).map_err(|_| ExpectedFormat("a path"))
    });
    let name = HeaderName::from_static("x-forwarded-prefix");
    route.request_headers.set.extend(prefix.map(|it| (name, it)));
    // An invalid value blocks the Ingress, which must then claim what it would have matched.
    let is_set = reader.has("use-regex");
    PathOptions {
        uses_regex: reader.read_or_block("use-regex", values::boolean).unwrap_or(is_set),
        rewrite_target: rewrite_target.map(str::to_owned),
        ..PathOptions::default()
    }
}

fn set_target(route: &mut Route, text: &str) -> Parsed<()> {
    // nginx answers a rewrite to a URL with a redirect.
    if ["http://", "https://", "$scheme"].iter().any(|it| text.starts_with(it)) {
        let url = redirect_url(text)?;
        let url = match url.strip_suffix('?') {
            Some(without_query) => without_query.to_owned(),
            None if url.contains('?') => format!("{url}&$args"),
            None => format!("{url}$is_args$args"),
        };
        route.policies.url_redirect.get_or_insert(UrlRedirect { url, code: StatusCode::FOUND });
        return Ok(());
    }
    route.rewritten_path = Some(PathRewrite::Captures(values::rewrite_target(text)?));
    Ok(())
}

/// A URL that may contain capture groups besides variables.
pub(super) fn redirect_url(text: &str) -> Parsed<String> {
    values::url(&without_groups(text)).map(|_| text.to_owned())
}

/// Replaces `$1` to `$9` with a character that is valid anywhere in a URL, and that ends a variable's name.
fn without_groups(text: &str) -> String {
    ('1'..='9').fold(text.to_owned(), |text, digit| text.replace(&format!("${digit}"), "-"))
}

/// The `Host` header for the backend, whose variables name the Ingress and the path's Service.
pub(crate) struct VhostTemplate(String);

impl VhostTemplate {
    pub fn expand(
        &self,
        (namespace, ingress): (&str, &str),
        (service, port): (&str, &str),
    ) -> Parsed<HeaderValue> {
        let mut host = self.0.clone();
        for (name, value) in [
            ("namespace", namespace),
            ("ingress_name", ingress),
            ("service_name", service),
            ("service_port", port),
        ] {
            host = host.replace(&format!("${{{name}}}"), value).replace(&format!("${name}"), value);
        }
        values::authority(&host)
    }
}

/// Sets a host without variables in `route`, and returns any other.
pub(super) fn upstream_vhost(reader: &mut Reader<'_>, route: &mut Route) -> Option<VhostTemplate> {
    let parse = |text: &str| -> Parsed<Option<VhostTemplate>> {
        if matches!(text, "$host" | "$http_host" | "$best_http_host") {
            return Ok(None);
        }
        if !text.contains('$') || text.len() > VHOST_BYTES_MAX {
            route.rewritten_host = Some(values::authority(text)?);
            return Ok(None);
        }
        let template = VhostTemplate(text.to_owned());
        template.expand(("namespace", "ingress"), ("service", "80"))?;
        Ok(Some(template))
    };
    reader.read_or_block("upstream-vhost", parse).flatten()
}
