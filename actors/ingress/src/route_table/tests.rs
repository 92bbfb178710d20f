//! Table-driven tests of route selection.

use super::*;

fn route(source: &str, host: HostMatch, path: PathMatch) -> Route {
    Route::new(source, Timestamp::EPOCH, host, path)
}

fn matched_route(
    table: &RouteTable,
    host: &str,
    method: Method,
    uri: &str,
    header: Option<&str>,
) -> String {
    let (uri, mut headers): (Uri, _) = (uri.parse().unwrap(), HeaderMap::new());
    if let Some(version) = header {
        headers.insert("version", version.parse().unwrap());
    }
    let request = RouteRequest {
        entrypoint: Entrypoint::Http,
        host,
        method: &method,
        uri: &uri,
        headers: &headers,
    };
    table.find(&request).map_or_else(|| "none".to_owned(), |it| it.source.clone())
}

#[test]
fn most_specific_host_then_longest_path_wins() {
    let exact = |it: &str| HostMatch::Exact(it.to_owned());
    let mut default_backend = route("default backend", HostMatch::Any, PathMatch::prefix("/"));
    default_backend.is_default_backend = true;
    let table = RouteTable::new(
        [
            default_backend,
            route("a:/", exact("a.example.com"), PathMatch::prefix("/")),
            route("a:/x", exact("a.example.com"), PathMatch::prefix("/x/")),
            route("a:/x/y", exact("a.example.com"), PathMatch::prefix("/x/y")),
            route("a:=/x", exact("a.example.com"), PathMatch::Exact("/x".to_owned())),
            route(
                "single-label",
                HostMatch::SingleLabel(".example.com".to_owned()),
                PathMatch::prefix("/"),
            ),
            route(
                "multi-label",
                HostMatch::MultiLabel(".example.org".to_owned()),
                PathMatch::prefix("/"),
            ),
            route("any:/z", HostMatch::Any, PathMatch::prefix("/z")),
        ]
        .map(|it| (Entrypoint::Http, it)),
    );
    for (host, path, expected) in [
        ("a.example.com", "/", "a:/"),
        ("a.example.com", "/x", "a:=/x"),
        ("a.example.com", "/x/", "a:/x"),
        ("a.example.com", "/xy", "a:/"),
        ("a.example.com", "/x/y/z", "a:/x/y"),
        ("a.example.com", "//%78%2fy", "a:/x/y"),
        ("b.example.com", "/", "single-label"),
        ("c.b.example.com", "/", "default backend"),
        ("example.com", "/z/1", "any:/z"),
        ("c.b.example.org", "/", "multi-label"),
        ("example.org", "/", "default backend"),
    ] {
        assert_eq!(matched_route(&table, host, Method::GET, path, None), expected, "{host}{path}");
    }
    let https = RouteRequest {
        entrypoint: Entrypoint::Https,
        host: "a.example.com",
        method: &Method::GET,
        uri: &Uri::from_static("/"),
        headers: &HeaderMap::new(),
    };
    assert_eq!(table.find(&https), None, "each entrypoint has its own routes");
}

#[test]
fn all_matches_must_hold_and_more_matches_rank_first() {
    let plain = || route("plain", HostMatch::Any, PathMatch::prefix("/"));
    let with_method = Route { source: "post".to_owned(), method: Some(Method::POST), ..plain() };
    let header = (HeaderName::from_static("version"), ValueMatch::Exact("2".to_owned()));
    let with_header = Route { source: "header".to_owned(), headers: vec![header], ..plain() };
    let parameter = ("a b".to_owned(), ValueMatch::Exact("c&d".to_owned()));
    let with_query = Route { source: "query".to_owned(), query: vec![parameter], ..plain() };
    let table = RouteTable::new(
        [plain(), with_query, with_header, with_method].map(|it| (Entrypoint::Http, it)),
    );
    for (method, uri, header, expected) in [
        (Method::GET, "/", None, "plain"),
        (Method::POST, "/", Some("2"), "post"),
        (Method::GET, "/?a+b=c%26d", Some("2"), "header"),
        (Method::GET, "/?a+b=c%26d", Some("3"), "query"),
        (Method::GET, "/?a+b=c&a+b=c%26d", None, "plain"),
    ] {
        assert_eq!(
            matched_route(&table, "x", method.clone(), uri, header),
            expected,
            "{method} {uri}"
        );
    }
}

#[test]
fn backends_receive_requests_by_weight() {
    let mut route = route("x", HostMatch::Any, PathMatch::prefix("/"));
    assert_eq!(route.choose(0), None);
    route.backends = [90, 0, 10]
        .map(|it| Backend::without_endpoints(it, StatusCode::SERVICE_UNAVAILABLE))
        .to_vec();
    let mut counts = [0_u32; 3];
    for counter in 0..1000 {
        let chosen = route.choose(counter).unwrap().weight;
        counts[[90, 0, 10].iter().position(|it| *it == chosen).unwrap()] += 1;
    }
    assert!(counts[0].abs_diff(900) <= 5 && counts[1] == 0, "{counts:?}");
}

#[test]
fn prefix_rewrite_replaces_whole_segments() {
    let full_rewrite = PathRewrite::Full("/w".to_owned());
    let prefix = |it: &str| PathRewrite::Prefix(it.to_owned());
    for (matched, path, rewrite, expected) in [
        ("/foo", "/foo/bar", prefix("/xyz"), "/xyz/bar"),
        ("/foo/", "/foo/bar", prefix("/xyz/"), "/xyz/bar"),
        ("/foo", "/foo", prefix("/"), "/"),
        ("/foo", "/foo/", prefix("/"), "/"),
        ("/foo", "/foo/bar", prefix(""), "/bar"),
        ("/", "/bar", prefix("/xyz"), "/xyz/bar"),
        ("/foo", "/foo/bar", full_rewrite, "/w"),
    ] {
        let route = route("x", HostMatch::Any, PathMatch::prefix(matched));
        assert_eq!(route.rewrite_path(path, &rewrite).unwrap(), expected, "{matched} {path}");
    }
}
