//! Tests of nginx snippets. Debian's nginx must give the same results as kactor for the same cases.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::backend::{Message, MockBackend};
use super::harness::{Cluster, TestProxy, find_program, has_program, request, run};
use crate::host_owners::routes_to_guard;

/// A server snippet, a configuration snippet, and targets with their results. Each request has `x-test: client`.
type Case = (&'static str, &'static str, &'static [(&'static str, &'static str)]);

#[rustfmt::skip]
const CASES: &[Case] = &[
    ("", "add_header X-A new; add_header X-E '$arg_e' always; add_header X-N '';", &[
        ("/", "200 x-a=back x-a=new [aXb axb] < / x-test=client"),
        ("/missing?e=1", "404 x-a=back x-e=1 [aXb axb] < /missing?e=1 x-test=client"),
    ]),
    ("add_header X-S s; proxy_hide_header X-A; proxy_set_header X-Test server;", "", &[
        ("/", "200 x-s=s [aXb axb] < / x-test=client"),
    ]),
    ("add_header X-S s;", "add_header X-L l; if ($arg_a) { add_header X-If a; } if ($arg_b = 1) { set $x 1; }", &[
        ("/", "200 x-a=back x-l=l [aXb axb] < / x-test=client"),
        ("/?a=1", "200 x-a=back x-if=a [aXb axb] < /?a=1 x-test=client"),
        ("/?a=1&b=1", "200 x-a=back x-l=l [aXb axb] < /?a=1&b=1 x-test=client"),
    ]),
    ("", "proxy_set_header X-Test ''; proxy_set_header X-Test2 \"$request_method $http_x_test\";", &[
        ("/", "200 x-a=back [aXb axb] < / x-test2=GET client"),
    ]),
    ("", "proxy_hide_header X-A; add_header X-U $upstream_http_x_a; sub_filter axb $host;", &[
        ("/", "200 x-u=back [a.test axb] < / x-test=client"),
    ]),
    ("", "sub_filter axb Y; sub_filter_once off; expires 1h;", &[
        ("/", "200 cache-control=max-age=3600 x-a=back [Y Y] < / x-test=client"),
    ]),
    ("", "rewrite ^/r(.*) /n?x=$1 redirect; rewrite ^/q(.*) https://b.test/$1? permanent;
          rewrite ^/b(.*) /n$1 break;", &[
        ("/ra%20b%26?k=1", "302 location=http://a.test/n?x=a%20b%26&k=1"),
        ("/qa?k=1", "301 location=https://b.test/a"),
        ("/ba%2fb%3f?k=1", "200 x-a=back [aXb axb] < /na/b%3F?k=1 x-test=client"),
    ]),
    ("rewrite ^/old /new?a=1 last; if ($request_uri ~* secret) { return 403; }", "rewrite ^/loop /loop last;", &[
        ("/old?b=2", "200 x-a=back [aXb axb] < /new?a=1&b=2 x-test=client"),
        ("/a/SECRET", "403"),
        ("/loop", "500"),
    ]),
    ("location = /dav { return 301 $scheme://$host/x; } location /m { deny all; } location ^~ /m/p { return 200 '[p]'; }
      location ~ \\.git { return 410; } location /free { allow all; }", "", &[
        ("/dav", "301 location=http://a.test/x"),
        ("/dav2", "200 x-a=back [aXb axb] < /dav2 x-test=client"),
        ("//%6detrics", "403"),
        ("/m/.git", "410"),
        ("/m/p/.git", "200 [p]"),
        ("/free", "404"),
    ]),
    ("", "add_header X-L l always; location ~ ^/admin { deny all; }", &[("/admin/x", "403 x-l=l")]),
    ("", "proxy_redirect http://b.test:81/old/ /new/; proxy_redirect ~*^HTTP://(.+):81/(x.*) https://$1/$2;", &[
        ("/to/old/a", "302 location=http://a.test/new/a x-a=back [aXb axb] < /to/old/a x-test=client"),
        ("/to/xy", "302 location=https://b.test/xy x-a=back [aXb axb] < /to/xy x-test=client"),
        ("/to/z", "302 location=http://b.test:81/z x-a=back [aXb axb] < /to/z x-test=client"),
    ]),
    ("error_page 404 https://b.test/404; proxy_intercept_errors on;", "", &[
        ("/missing", "302 location=https://b.test/404 < /missing x-test=client"),
    ]),
    ("more_set_headers 'X-S: s' 'X-O: server';", "add_header X-A added; more_set_headers 'X-A: set' 'X-O: own';", &[
        ("/", "200 x-a=set x-a=added x-o=own x-s=s [aXb axb] < / x-test=client"),
    ]),
    ("", "more_clear_headers 'X-*'; more_set_headers -s 404 -t text/html 'X-E: 1';
          more_set_input_headers 'X-Test: in';", &[
        ("/", "200 [aXb axb] < / x-test=in"),
        ("/missing", "404 x-e=1 [aXb axb] < /missing x-test=in"),
    ]),
];

fn page(request: &Message) -> Option<String> {
    let status = if request.first_line.contains("missing") { "404 Not Found" } else { "200 OK" };
    let status = match request.first_line.split(' ').nth(1)?.strip_prefix("/to/") {
        Some(path) => format!(
            "302 Found\r\nlocation: http://b.test:81/{path}\r\nrefresh: 1; URL=http://b.test:81/{path}"
        ),
        None => status.to_owned(),
    };
    let headers = "x-a: back\r\ncontent-type: text/html\r\ncontent-length: 9";
    Some(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n[aXb axb]"))
}

fn listed(message: &Message, starts: &[&str]) -> String {
    let is_listed = |it: &&(String, String)| starts.iter().any(|start| it.0.starts_with(start));
    let mut headers: Vec<_> = message.headers.iter().filter(is_listed).collect();
    headers.sort_by_key(|it| it.0.clone());
    headers.iter().map(|(name, value)| format!(" {name}={value}")).collect()
}

/// Describes the response and, after a `<`, the request that the backend got.
fn describe(response: &Message, backend: &MockBackend) -> String {
    let mut text = response.status().to_string();
    text += &listed(response, &["x-", "location", "cache-control"]);
    if response.body.starts_with('[') {
        text += &format!(" {}", response.body);
    }
    for request in backend.take_requests() {
        let target = request.first_line.split(' ').nth(1).unwrap();
        text += &format!(" < {target}{}", listed(&request, &["x-test"]));
    }
    text
}

#[test]
fn snippets_give_the_expected_results() {
    run(|env| async move {
        let backend = MockBackend::start_with(&env, "web", None, page).await;
        for &(server, location, requests) in CASES {
            let mut cluster = Cluster::default();
            cluster.service("web", &[backend.port]);
            let annotations = [("server-snippet", server), ("configuration-snippet", location)];
            cluster.ingress("web", "a.test/", "web", &annotations);
            let site = cluster.serve(&env);
            for (target, expected) in requests {
                let response = site.get(&format!("a.test{target}"), &["x-test: client"]).await;
                assert_eq!(describe(&response, &backend), *expected, "{server} {location}");
            }
        }
    });
}

#[test]
fn annotations_change_the_redirects_of_the_backend() {
    run(|env| async move {
        let backend = MockBackend::start_with(&env, "web", None, page).await;
        for (from, to, expected, is_valid) in [
            ("http://b.test:81/", "https://$host/app/", "https://a.test/app/login", true),
            ("~http://(.+):81/(.+)$", "https://$1/$2", "https://b.test/login", true),
            ("off", "off", "http://b.test:81/login", true),
            ("~(?!a)", "/", "http://b.test:81/login", false),
            ("http://", "", "http://b.test:81/login", false),
        ] {
            let mut cluster = Cluster::default();
            cluster.service("web", &[backend.port]);
            cluster.ingress(
                "web",
                "a.test/",
                "web",
                &[("proxy-redirect-from", from), ("proxy-redirect-to", to)],
            );
            assert_eq!(cluster.warnings("web").is_empty(), is_valid, "{from}");
            let response = cluster.serve(&env).get("a.test/to/login", &[]).await;
            assert_eq!(response.header("location"), Some(expected), "{from}");
            assert_eq!(response.header("refresh").unwrap(), format!("1; URL={expected}"));
        }
    });
}

#[test]
fn hash_key_can_be_a_variable_of_a_snippet() {
    run(|env| async move {
        let mut ports = Vec::new();
        for name in ["one", "two", "three"] {
            ports.push(MockBackend::start(&env, name).await.port);
        }
        let mut cluster = Cluster::default();
        cluster.service("web", &ports);
        let snippet = ("configuration-snippet", "if ($arg_u) { set $user $arg_u; }");
        cluster.ingress("web", "a.test/", "web", &[snippet, ("upstream-hash-by", "$user")]);
        assert_eq!(cluster.warnings("web"), "");
        let site = cluster.serve(&env);
        let mut used = BTreeSet::new();
        for user in 0..24 {
            let first = site.get(&format!("a.test/a?u={user}"), &[]).await;
            let second = site.get(&format!("a.test/b?u={user}"), &[]).await;
            assert_eq!(first.backend(), second.backend());
            used.insert(first.backend().to_owned());
        }
        assert!(used.len() > 1, "{used:?}");
    });
}

#[test]
fn nginx_gives_the_same_results() {
    if !has_program("nginx") {
        return;
    }
    run(|env| async move {
        let backend = MockBackend::start_with(&env, "web", None, page).await;
        let directory = tempfile::tempdir().unwrap();
        let socket = |index: usize| directory.path().join(format!("{index}.sock"));
        // The `more_*` directives need a module that Debian packages separately.
        let cases: Vec<_> = CASES.iter().filter(|it| !it.1.contains("more_")).collect();
        let mut config = "daemon off; master_process off; pid nginx.pid; error_log stderr crit; events {}
            http { access_log off; port_in_redirect off; root empty; client_body_temp_path t; proxy_temp_path t;
            fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;"
            .to_owned();
        for (index, (server, location, _)) in cases.iter().enumerate() {
            config += &format!(
                "server {{ listen unix:{}; {server} location / {{ proxy_set_header Host $http_host; {location}
                proxy_pass http://127.0.0.1:{}; }} }}",
                socket(index).display(),
                backend.port
            );
        }
        std::fs::write(directory.path().join("nginx.conf"), config + "}").unwrap();
        let mut command = tokio::process::Command::new(find_program("nginx").unwrap());
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory.path());
        let mut nginx = command.kill_on_drop(true).spawn().unwrap();
        while UnixStream::connect(socket(cases.len() - 1)).await.is_err() {
            assert!(nginx.try_wait().unwrap().is_none(), "nginx failed to start");
            env.sleep(Duration::from_millis(10)).await;
        }
        for (index, (server, location, requests)) in cases.iter().enumerate() {
            for (target, expected) in *requests {
                let mut stream = BufReader::new(UnixStream::connect(socket(index)).await.unwrap());
                let text = request("GET", &format!("a.test{target}"), &["x-test: client"], "");
                stream.write_all(text.as_bytes()).await.unwrap();
                let response = Message::read_response(&mut stream, false).await.unwrap();
                assert_eq!(describe(&response, &backend), *expected, "{server} {location}");
            }
        }
    });
}

#[test]
fn unsupported_snippet_fails_closed_and_names_the_directive() {
    let many_variables = format!("add_header A {};", "$host".repeat(513));
    for (annotation, snippet, expected) in [
        ("configuration-snippet", "add_header A b;\nauth_basic secret;", "`auth_basic` in line 2"),
        ("configuration-snippet", "deny all;", "allowlist-source-range"),
        ("configuration-snippet", "access_by_lua_block { secret(\"}\") }", "`access_by_lua_block`"),
        ("configuration-snippet", "add_header A b; } location /secret {", "unbalanced"),
        ("configuration-snippet", "proxy_set_header Content-Length 5;", "framing"),
        ("configuration-snippet", "add_header A \"secret\\rb: c\";", "invalid header"),
        ("configuration-snippet", "set $proxy_upstream_name secret;", "`set`"),
        ("configuration-snippet", "if ($secret) { return 403; }", "variable"),
        ("configuration-snippet", many_variables.as_str(), "512 variables"),
        ("server-snippet", "location /a { proxy_pass http://secret; }", "`proxy_pass`"),
        ("server-snippet", "location ~ ^/(?!secret) { deny all; }", "lookaround"),
        ("server-snippet", "ssl_protocols TLSv1.3;", "`ssl_protocols`"),
        ("auth-snippet", "return 200;", "`return`"),
    ] {
        let mut cluster = Cluster::default();
        cluster.service("web", &[8000]);
        cluster.ingress("web", "a.test/", "web", &[(annotation, snippet)]);
        let warnings = cluster.warnings("web");
        assert!(warnings.starts_with("NotServed") && warnings.contains(annotation), "{warnings}");
        assert!(warnings.contains(expected) && !warnings.contains("secret"), "{warnings}");
    }
}

#[test]
fn names_without_effect_are_reported_and_served() {
    for (annotation, value, expected) in [
        ("ssl-protocols", "TLSv1.2 TLSv1.3", "ssl-protocols"),
        ("enable-security-headers", "true", "enable-security-headers"),
        ("server-snippet", "gzip on; server_tokens off;", "gzip, server_tokens"),
    ] {
        let mut cluster = Cluster::default();
        cluster.service("web", &[8000]);
        cluster.ingress("web", "a.test/", "web", &[(annotation, value)]);
        let warnings = cluster.warnings("web");
        assert!(warnings.starts_with("AnnotationIgnored"), "{warnings}");
        assert!(warnings.contains(expected) && !warnings.contains("NotServed"), "{warnings}");
    }
}

#[test]
fn passthrough_is_refused_only_with_a_snippet_that_may_restrict_access() {
    for (snippet, is_refused) in
        [("ssl_verify_client off;", false), ("add_header A b;", false), ("return 403;", true)]
    {
        let mut cluster = Cluster::default();
        cluster.service("web", &[8000]);
        let annotations = [("ssl-passthrough", "true"), ("server-snippet", snippet)];
        cluster.ingress("web", "a.test/", "web", &annotations);
        assert_eq!(cluster.warnings("web").contains("NotServed"), is_refused, "{snippet}");
    }
}

#[test]
fn snippets_cannot_bypass_a_guard_or_grow_without_limit() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        let server = "rewrite ^/go/(.*) /$1 last; rewrite ^/up(.*) /x/$1; location /api/private { deny all; }
            location = /hello { return 200 hi; }";
        cluster.ingress("web", "a.test/x", "web", &[("server-snippet", server)]);
        cluster.ingress("api", "a.test/api", "web", &[]);
        let office = ("whitelist-source-range", "192.0.2.0/24");
        cluster.ingress("admin", "a.test/admin", "web", &[office]);
        let doubling = format!("set $a $host; {}", "set $a $a$a;".repeat(100));
        cluster.ingress("big", "big.test/", "web", &[("configuration-snippet", doubling.as_str())]);
        let echo = ("configuration-snippet", "add_header X-Path $uri;");
        cluster.ingress("echo", "echo.test/", "web", &[echo]);
        let groups = [("use-regex", "true"), ("configuration-snippet", "return 302 /$1;")];
        cluster.ingress("groups", "groups.test/old/(.*)", "web", &groups);
        let site = cluster.serve(&env);
        for (url, status) in [
            ("a.test/go/api", 200),
            ("a.test/go/admin", 403),
            ("a.test/api/private", 403),
            ("a.test/up../admin", 400),
            ("a.test/hello", 200),
            ("a.test/other", 404),
            ("big.test/", 500),
            ("echo.test/%0d%0aset-cookie:a", 400),
        ] {
            assert_eq!(site.get(url, &[]).await.status(), status, "{url}");
        }
        let response = site.get("groups.test/old/a", &[]).await;
        assert_eq!(response.header("location"), Some("http://groups.test/a"));
    });
}

#[test]
fn costly_expression_still_guards_after_waiting_for_its_turn() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        let snippet = "if ($uri ~ \"a{1000}c\") { return 403; }";
        cluster.ingress("web", "a.test/", "web", &[("configuration-snippet", snippet)]);
        let site = cluster.serve(&env);
        for (length, end, status) in
            [(10, "c", 200), (1_000, "c", 403), (1_000, "b", 200), (3_000, "b", 414)]
        {
            let url = format!("a.test/{}{end}", "a".repeat(length));
            assert_eq!(site.get(&url, &[]).await.status(), status, "{length} {end}");
        }
    });
}

#[test]
fn guard_route_leaves_unmatched_requests_to_the_server_snippet() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        let snippet = ("server-snippet", "location /old { return 301 https://b.test/; }");
        cluster.ingress("moved", "a.test/", "web", &[snippet])["spec"]["rules"] =
            kactor_json::json!([{"host": "a.test"}]);
        cluster.ingress("any", "/", "web", &[]);
        let mut config = cluster.config();
        config.routes.extend(routes_to_guard(&["a.test", "guarded.test"].map(str::to_owned)));
        let site = TestProxy::start(&env, config);
        for (url, status) in
            [("a.test/old", 301), ("a.test/", 404), ("guarded.test/old", 404), ("free.test/", 200)]
        {
            assert_eq!(site.get(url, &[]).await.status(), status, "{url}");
        }
    });
}
