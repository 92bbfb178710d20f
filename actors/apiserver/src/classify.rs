//! Classifies a request by its method, path and query: its verb, its metric labels, and whether it is a stream.

use std::sync::Arc;

use http::Method;
use kactor_api::Resource;
use kactor_objects::registry::Kind;

use crate::in_flight::RequestKind;
use crate::metrics::RequestLabels;
use crate::query::Query;
use crate::route::ApiRoute;

/// A request's metric labels and kind.
pub(crate) struct RequestClass {
    pub labels: RequestLabels,
    pub kind: RequestKind,
}

/// Classifies a request by its method and path alone, before authentication.
pub(crate) fn classify(
    find_kind: impl Fn(&Resource) -> Option<Arc<Kind>>,
    method: &Method,
    route: &ApiRoute,
    query: &Query,
) -> RequestClass {
    let ApiRoute::Resource { resource, prefixed_watch, .. } = route else {
        return RequestClass {
            labels: RequestLabels::other(metric_method(method)),
            kind: RequestKind::Read,
        };
    };
    let is_streaming = is_stream(resource) || is_proxy(resource);
    let is_watch_request = is_watch(method, resource, *prefixed_watch, query);
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    let kind = match () {
        () if is_streaming || is_watch_request => RequestKind::LongRunning,
        () if is_read => RequestKind::Read,
        () => RequestKind::Write,
    };
    let verb = match () {
        () if is_streaming && resource.subresource.as_deref() != Some("log") => "CONNECT",
        () if is_watch_request => "WATCH",
        () if is_read && resource.name.is_none() => "LIST",
        () if *method == Method::DELETE && resource.name.is_none() => "DELETECOLLECTION",
        () => metric_method(method),
    };
    RequestClass { labels: request_labels(find_kind(resource), verb, resource), kind }
}

/// Builds the metric labels. Only the names of served kinds are used, which bounds the labels' cardinality.
fn request_labels(
    kind: Option<Arc<Kind>>,
    verb: &'static str,
    resource: &Resource,
) -> RequestLabels {
    let Some(kind) = kind else {
        return RequestLabels::other(verb);
    };
    let subresource = resource
        .subresource
        .as_deref()
        .and_then(|it| kind.subresource(it))
        .map_or("", |it| it.name);
    let scope = match (&resource.name, &resource.namespace) {
        (Some(_), _) => "resource",
        (None, Some(_)) => "namespace",
        (None, None) => "cluster",
    };
    RequestLabels {
        verb,
        group: kind.group,
        version: kind.version,
        resource: kind.resource,
        subresource,
        scope,
    }
}

fn metric_method(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        _ => "other",
    }
}

/// Subresources that are byte streams of a container, not objects.
pub(crate) fn is_stream(resource: &Resource) -> bool {
    resource.group.is_empty()
        && resource.resource == "pods"
        && matches!(
            resource.subresource.as_deref(),
            Some("log" | "exec" | "attach" | "portforward")
        )
}

pub(crate) fn is_watch(
    method: &Method,
    resource: &Resource,
    has_watch_path_prefix: bool,
    query: &Query,
) -> bool {
    let collection = resource.name.is_none() && query.flag("watch");
    *method == Method::GET
        && resource.subresource.is_none()
        && (has_watch_path_prefix || collection)
}

pub(crate) fn is_proxy(resource: &Resource) -> bool {
    resource.group.is_empty()
        && matches!(resource.resource.as_str(), "nodes" | "pods" | "services")
        && resource.subresource.as_deref() == Some("proxy")
}

#[cfg(test)]
mod tests {
    use kactor_objects::registry::registry;

    use super::*;
    use crate::route::parse_route;

    #[test]
    fn classifies_requests_by_kind_and_labels() {
        for (method, url, verb, resource, kind) in [
            (Method::GET, "/api/v1/pods", "LIST", "pods", RequestKind::Read),
            (Method::GET, "/api/v1/pods?watch=1", "WATCH", "pods", RequestKind::LongRunning),
            (Method::GET, "/api/v1/watch/pods", "WATCH", "pods", RequestKind::LongRunning),
            (Method::GET, "/api/v1/namespaces/a/pods/b", "GET", "pods", RequestKind::Read),
            (Method::GET, "/api/v1/namespaces/a/pods/b?watch=1", "GET", "pods", RequestKind::Read),
            (Method::POST, "/api/v1/namespaces/a/pods", "POST", "pods", RequestKind::Write),
            (
                Method::DELETE,
                "/api/v1/namespaces/a/pods",
                "DELETECOLLECTION",
                "pods",
                RequestKind::Write,
            ),
            (
                Method::GET,
                "/api/v1/namespaces/a/pods/b/log",
                "GET",
                "pods",
                RequestKind::LongRunning,
            ),
            (
                Method::POST,
                "/api/v1/namespaces/a/pods/b/exec",
                "CONNECT",
                "pods",
                RequestKind::LongRunning,
            ),
            (
                Method::GET,
                "/api/v1/nodes/n/proxy/stats/summary",
                "CONNECT",
                "nodes",
                RequestKind::LongRunning,
            ),
            (
                Method::PUT,
                "/api/v1/namespaces/a/services/http:b:80/proxy/x",
                "CONNECT",
                "services",
                RequestKind::LongRunning,
            ),
            (Method::PATCH, "/apis/no.such/v1/things/x", "PATCH", "", RequestKind::Write),
            (Method::GET, "/readyz", "GET", "", RequestKind::Read),
        ] {
            let (path, query) = url.split_once('?').unwrap_or((url, ""));
            let find = |it: &Resource| {
                registry().by_resource(&it.group, &it.version, &it.resource).cloned()
            };
            let class = classify(find, &method, &parse_route(path), &Query::parse(query));
            assert_eq!(
                (class.labels.verb, class.labels.resource, class.kind),
                (verb, resource, kind),
                "{method} {url}"
            );
        }
    }
}
