//! Balancing, retries, forwarded headers, and the annotations and filters that shape traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use http::HeaderValue;

use super::backend::{MockBackend, reply};
use super::harness::{Cluster, TestProxy, exchange, loopback, request, run};
use crate::route_table::{Backend, BackendProtocol, RequestMirror};

async fn count_backends(
    server: &TestProxy,
    urls: &[&str],
    headers: &[&str],
    rounds: usize,
) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for url in urls.repeat(rounds) {
        *counts.entry(server.get(url, headers).await.backend().to_owned()).or_default() += 1;
    }
    counts
}

#[test]
fn round_robin_is_independent_per_route() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        for (name, pods) in
            [("pages", ["pages-1", "pages-2"]), ("prices", ["prices-1", "prices-2"])]
        {
            let ports = [
                MockBackend::start(&env, pods[0]).await.port,
                MockBackend::start(&env, pods[1]).await.port,
            ];
            cluster.service(name, &ports);
            cluster.ingress(name, &format!("{name}.test/"), name, &[]);
        }
        let server = cluster.serve(&env);
        let counts = count_backends(&server, &["pages.test/", "prices.test/"], &[], 10).await;
        assert_eq!(counts.into_values().collect::<Vec<_>>(), [5; 4]);

        server.get("chosen-by-client.test/", &[]).await;
        server.proxy.set_config(cluster.config());
        let series = [
            r#"kactor_ingress_requests_total{route="ingress default/pages",host="pages.test",path="/",code="200"} 10"#,
            r#"kactor_ingress_requests_total{route="",host="",path="",code="404"} 1"#,
        ];
        // A request is counted just after its last byte is sent.
        while !series.iter().all(|it| server.proxy.metrics_page().contains(it)) {
            env.sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn only_idempotent_requests_are_retried_when_a_pooled_connection_closes() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("brief", &[MockBackend::start(&env, "brief").await.port]);
        cluster.ingress("brief", "brief.test/", "brief", &[]);
        let server = cluster.serve(&env);
        let mut client = server.connect().await;
        for (method, body) in
            [("GET", ""), ("GET", ""), ("DELETE", ""), ("PUT", "data"), ("GET", "")]
        {
            let response = exchange(
                &mut client,
                &request(method, "brief.test/", &["x-then: drop-next"], body),
            )
            .await;
            assert!(
                response.status() == 200 && response.body.ends_with(body),
                "{method}: {response:?}"
            );
        }
        // On a stalled machine the pooled connection can expire first, and the POST then succeeds on a new one.
        let post = request("POST", "brief.test/", &["x-then: drop-next"], "data");
        while exchange(&mut client, &post).await.status() != 502 {}
    });
}

#[test]
fn forwarded_client_address_is_accepted_only_from_trusted_proxies() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let server = cluster.serve(&env);
        let forwarded_headers =
            ["x-forwarded-for: 203.0.113.9", "x-forwarded-proto: https", "x-real-ip: 203.0.113.8"];
        let v2_header =
            "\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\u{c0}\0\x02\x08\u{c0}\0\x02\x01\x01\x01\0\x50";
        for (setting, preamble, real_ip, chain, scheme, port) in [
            ("trusted-proxies", "", "203.0.113.9", "203.0.113.9, 127.0.0.1", "https", 443),
            ("unknown", "", "127.0.0.1", "127.0.0.1", "http", 80),
            (
                "proxy-protocol-peers",
                "PROXY TCP4 192.0.2.7 192.0.2.1 1 80\r\n",
                "192.0.2.7",
                "192.0.2.7",
                "http",
                80,
            ),
            ("proxy-protocol-peers", v2_header, "192.0.2.8", "192.0.2.8", "http", 80),
        ] {
            cluster.settings(&[(setting, "127.0.0.0/8")]);
            server.proxy.set_config(cluster.config());
            let response = server
                .send(&(preamble.to_owned() + &request("GET", "a.test/", &forwarded_headers, "")))
                .await;
            for line in [
                format!("x-real-ip: {real_ip}"),
                format!("x-forwarded-for: {chain}"),
                format!("x-forwarded-proto: {scheme}"),
                format!("x-forwarded-port: {port}"),
            ] {
                assert!(response.has_line(&line), "{line}: {response:?}");
            }
        }
        cluster.settings(&[]);
        server.proxy.set_config(cluster.config());
        assert_eq!(server.send("PROXY TCP4 192.0.2.7 192.0.2.1 1 80\r\n\r\n").await.status(), 400);
        let mut client = server.connect().await;
        for (method, body) in [("GET", ""), ("POST", "GET /<a> HTTP/1.1"), ("GET", "")] {
            let response = exchange(
                &mut client,
                &request(method, "a.test/q?query=up{job=\"a\"}>0", &[], body),
            )
            .await;
            assert!(
                response.has_line(&format!("{method} /q?query=up{{job=\"a\"}}>0 HTTP/1.1")),
                "{response:?}"
            );
            assert!(response.body.ends_with(body));
        }
    });
}

#[test]
fn rewrites_and_redirects_follow_the_annotations() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("wiki", &[MockBackend::start(&env, "wiki").await.port]);
        let rewrite =
            [("use-regex", "true"), ("rewrite-target", "/$2"), ("upstream-vhost", "inner:81")];
        cluster.ingress("rewrite", "rewrite.test/wiki(/|$)(.*)", "wiki", &rewrite);
        cluster.ingress(
            "files",
            "rewrite.test/files(.*)",
            "wiki",
            &[("rewrite-target", "/public/$1")],
        );
        cluster.ingress(
            "query",
            "rewrite.test/q/(.*)",
            "wiki",
            &[("rewrite-target", "/find?q=$1")],
        );
        cluster.ingress("https", "https.test/", "wiki", &[("force-ssl-redirect", "true")]);
        let root = [
            ("app-root", "/start"),
            ("server-alias", "alias.test, https.test"),
            ("from-to-www-redirect", "true"),
        ];
        cluster.ingress("root", "root.test/", "wiki", &root);
        cluster.ingress(
            "moved",
            "moved.test/",
            "wiki",
            &[("permanent-redirect", "https://new.test$request_uri")],
        );
        let ignored = [
            ("proxy-buffer-size", "8k"),
            ("app-root", "/a\r\nx: y"),
            ("proxy-buffering", "off"),
            ("cert-manager.io/issuer", "a"),
        ];
        cluster.ingress("ignored", "ignored.test/", "wiki", &ignored);
        let server = cluster.serve(&env);
        for (url, line) in [
            ("rewrite.test/wiki/page?a=b", "GET /page?a=b HTTP/1.1"),
            ("rewrite.test/WIKI", "GET / HTTP/1.1"),
            ("rewrite.test/wiki/a%0d%0ab%3Fc", "GET /a%0D%0Ab%3Fc HTTP/1.1"),
            ("rewrite.test/wiki/", "host: inner:81"),
            ("rewrite.test/wikis", "404 Not Found"),
            ("rewrite.test/files../secret", "400 Bad Request"),
            ("rewrite.test/q/a&admin=1?p=2", "GET /find?q=a%26admin=1&p=2 HTTP/1.1"),
            ("https.test/.well-known/acme-challenge/x", "wiki"),
            ("alias.test/start", "wiki"),
            ("ignored.test/", "wiki"),
        ] {
            let response = server.get(url, &[]).await;
            assert!(response.has_line(line), "{url}: {response:?}");
        }
        let direct = format!("https.test:{}/", server.http.address().port());
        for (url, status, location) in [
            ("https.test/a?b", 308, "https://https.test/a?b"),
            (&direct, 308, "https://https.test:8443/"),
            ("root.test/", 302, "http://root.test/start"),
            ("www.root.test/a", 308, "http://root.test/a"),
            ("moved.test/a?b", 301, "https://new.test/a?b"),
        ] {
            let response = server.get(url, &[]).await;
            assert_eq!(
                (response.status(), response.header("location")),
                (status, Some(location)),
                "{url}"
            );
        }
        assert_eq!(cluster.warnings("rewrite") + &cluster.warnings("root"), "");
        let expected = "AnnotationIgnored: annotation nginx.ingress.kubernetes.io/app-root has an invalid value: expected \
                        a path that starts with a slash, without variables\n\
                        AnnotationIgnored: annotation nginx.ingress.kubernetes.io/proxy-buffer-size is not supported\n";
        assert_eq!(cluster.warnings("ignored"), expected);
    });
}

#[test]
fn cookies_and_canary_rules_choose_the_endpoint() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        let old = [
            MockBackend::start(&env, "old-1").await.port,
            MockBackend::start(&env, "old-2").await.port,
        ];
        cluster.service("old", &old);
        cluster.service("new", &[MockBackend::start(&env, "new").await.port]);
        cluster.service("other/new", &old);
        cluster.ingress(
            "sticky",
            "sticky.test/",
            "old",
            &[
                ("affinity", "cookie"),
                ("session-cookie-name", "route"),
                ("session-cookie-max-age", "60"),
            ],
        );
        cluster.ingress("main", "a.test/", "old", &[]);
        let canary = [
            ("canary", "true"),
            ("canary-weight", "20"),
            ("canary-by-header", "x-new"),
            ("canary-by-cookie", "new"),
        ];
        cluster.ingress("other/foreign", "a.test/", "new", &canary);
        cluster.ingress("canary", "a.test/", "new", &canary);
        cluster.ingress(
            "guarded",
            "sticky.test/",
            "new",
            &[canary[0], ("canary-weight", "100"), ("auth-type", "basic")],
        );
        let server = cluster.serve(&env);

        let first = server.get("sticky.test/", &[]).await;
        let (cookie, attributes) = first.header("set-cookie").unwrap().split_once("; ").unwrap();
        assert_eq!(attributes, "Max-Age=60; HttpOnly");
        for _ in 0..4 {
            let response =
                server.get("sticky.test/", &["cookie: a=b", &format!("cookie: {cookie}")]).await;
            assert_eq!(
                (response.backend(), response.header("set-cookie")),
                (first.backend(), None)
            );
        }
        assert!(
            server
                .get("sticky.test/", &["cookie: route=gone"])
                .await
                .header("set-cookie")
                .is_some()
        );
        let cases: [(&[&str], usize); 4] = [
            (&[], 10),
            (&["x-new: always", "cookie: new=never"], 50),
            (&["x-new: never"], 0),
            (&["x-new: maybe", "cookie: new=always"], 50),
        ];
        for (headers, expected) in cases {
            let counts = count_backends(&server, &["a.test/"], headers, 50).await;
            assert!(
                counts.get("new").unwrap_or(&0).abs_diff(expected) <= 3,
                "{headers:?}: {counts:?}"
            );
        }
        assert!(
            first.backend().starts_with("old")
                && cluster.warnings("guarded").starts_with("NotServed")
        );
        assert!(cluster.warnings("foreign").starts_with("NoPrimaryIngress"));
        assert_eq!(cluster.warnings("canary"), "");
    });
}

#[test]
fn cors_answers_preflights_without_credentials() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("api", &[MockBackend::start(&env, "api").await.port]);
        cluster.secret("users", &[("auth", "ada:{PLAIN}test")]);
        let cors = [
            ("enable-cors", "true"),
            ("cors-allow-origin", "https://app.test"),
            ("cors-allow-methods", "GET, PUT"),
        ];
        cluster.ingress("api", "api.test/", "api", &cors);
        cluster.ingress(
            "private",
            "api.test/private",
            "api",
            &[cors[0], cors[1], ("auth-type", "basic"), ("auth-secret", "users")],
        );
        let server = cluster.serve(&env);
        let preflight = ["origin: https://app.test", "access-control-request-method: PUT"];
        let response = server.send(&request("OPTIONS", "api.test/", &preflight, "")).await;
        assert_eq!(
            (response.status(), response.header("access-control-allow-methods")),
            (204, Some("GET, PUT"))
        );
        assert_eq!(
            server.send(&request("OPTIONS", "api.test/private", &preflight, "")).await.status(),
            204
        );
        let permissive =
            reply("HTTP/1.1 200 OK\r\naccess-control-allow-origin: *\r\ncontent-length: 0\r\n\r\n");
        for (url, origin, allowed) in [
            ("api.test/", preflight[0], Some("https://app.test")),
            ("api.test/private", preflight[0], Some("https://app.test")),
            ("api.test/", "origin: https://other.test", None),
        ] {
            let response = server.get(url, &[origin, &permissive]).await;
            assert_eq!(
                (response.header("access-control-allow-origin"), response.header("vary")),
                (allowed, Some("Origin"))
            );
        }
    });
}

#[test]
fn mirrors_get_a_copy_and_backends_their_own_headers() {
    run(|env| async move {
        let mirror = MockBackend::start(&env, "mirror").await;
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let mut config = cluster.config();
        let route = &mut config.routes[0].1;
        let backend = Backend::new(1, vec![loopback(mirror.port)], BackendProtocol::Http1);
        route.mirrors = [1, 0]
            .map(|numerator| RequestMirror { backend: backend.clone(), numerator, denominator: 1 })
            .into();
        let header = ("x-version".parse().unwrap(), HeaderValue::from_static("2"));
        route.backends[0].request_headers.set.push(header.clone());
        route.backends[0].response_headers.set.push(header);
        let server = TestProxy::start(&env, config);
        let chunked = request("POST", "a.test/", &["transfer-encoding: chunked"], "")
            + "2\r\nda\r\n2\r\nta\r\n0\r\n\r\n";
        for sent in [
            chunked,
            request("POST", "a.test/", &[], "data"),
            request("PUT", "a.test/", &[], "data"),
        ] {
            let response = server.send(&sent).await;
            assert!(response.has_line("x-version: 2") && response.has_line("data"), "{response:?}");
            assert_eq!((response.backend(), response.header("x-version")), ("web", Some("2")));
            let mut copies = Vec::new();
            while copies.is_empty() {
                env.sleep(Duration::from_millis(2)).await;
                copies = mirror.take_requests();
            }
            assert_eq!(
                (copies.len(), copies[0].body.as_str(), copies[0].header("x-version")),
                (1, "data", None)
            );
        }
    });
}

#[test]
fn backend_protocol_selects_the_http_version_and_tls() {
    use BackendProtocol::{Http1, Http2};
    for (value, expected) in [
        ("HTTP", (Http1, false)),
        ("https", (Http1, true)),
        ("GRPC", (Http2, false)),
        ("GRPCS", (Http2, true)),
    ] {
        let mut cluster = Cluster::default();
        cluster.service("web", &[8080]);
        cluster.ingress("web", "a.test/", "web", &[("backend-protocol", value)]);
        let backend = cluster.config().routes.remove(0).1.backends.remove(0);
        assert_eq!((backend.protocol, backend.tls.is_some()), expected, "{value}");
    }
}
