//! Requests that are sent through both nginx and kactor's Ingress proxy, to compare the results.
//!
//! `reply(..)` builds a header that sets the mock backend's response, and `x-then: close` makes it disconnect.

use crate::tests::backend::reply;
use crate::tests::harness::request;

pub struct Case {
    pub request: String,
    /// For a deliberate difference from nginx (see docs/ingress-nginx.md): text that kactor's result must contain.
    pub difference: Option<&'static str>,
}

#[rustfmt::skip]
const TARGETS: &[&str] = &[
    "/", "/a/b/", "/a%20b", "/a%2Fb", "/a%2fb", "/%61", "//a//b", "/a;v=1/b", "/a+b", "/~ada/.hidden", "/a..b/...",
    "/caf%C3%A9", "/caf\u{c3}\u{a9}", "/latin\u{e9}", "/a:b@c", "/a,b=c&d", "/[a]|{b}^", "/a\\b", "/a\"b", "/<a>`", "/a%25b",
    "/?", "/??", "/?a=1&a=2", "/?a=%20+%2B", "/?a=%zz", "/?a=/../b", "/?a[]=1&b={c}|^`", "/?q=\u{c3}\u{a9}", "/?q=\u{e9}",
    "/q?query=up{job=\"a\"}>0", "/?a=<b>", "/api", "/api/", "/api/v1?x=1", "/apis", "/API", "/%61pi/x", "//api//x",
    "/api%2Fx", "/wiki", "/wiki/", "/wiki/page?a=b", "/WIKI/Page", "/wiki/a%20b", "/wiki//a", "/wiki/a%2Fb",
    "/wiki/a%3Fb", "/wiki/caf%C3%A9", "/wikis", "/private/", "/%70rivate/x", "//private/x", "/office/x", "/office%2Fx",
    "/100%", "/%zz", "/%00", "/../a",
];

#[rustfmt::skip]
const HEADERS: &[&[&str]] = &[
    &["Accept: text/html, */*;q=0.8"], &["Accept-Encoding: gzip, br"], &["X-A: 1", "X-A: 2"], &["X-Empty:"],
    &["X-Spaces:    a  b   "], &["X-Latin: caf\u{e9}"], &["x-MiXed-CASE: Value"], &["Cookie: a=1; b=\"x y\"; c="],
    &["Authorization: Bearer abc.def"], &["Range: bytes=0-1"], &["If-None-Match: \"a\", W/\"b\""],
    &["Cache-Control: no-cache", "Pragma: no-cache"], &["Origin: https://b.test", "Referer: https://b.test/?a"],
    &["Connection: close"], &["Connection: keep-alive", "Keep-Alive: timeout=5"], &["TE: gzip"], &["Via: 1.1 edge"],
    &["X-Forwarded-For: 203.0.113.9"], &["X-Forwarded-Proto: https", "X-Forwarded-Port: 1"], &["X-Forwarded-Host: b.test"],
    &["X-Real-IP: 203.0.113.9"], &["X_Forwarded_For: 203.0.113.9"], &["Proxy: http://b.test"], &["Host: b.test"],
    &["Content-Length: 0"], &["Content-Length: x"], &["Content-Length: 1", "Content-Length: 2"], &["Bad Name: 1"],
    &["Content-Length: 2000000"],
];

#[rustfmt::skip]
const RESPONSES: &[&str] = &[
    "201 Created\r\nlocation: /a/1\r\ncontent-length: 0\r\n\r\n",
    "204 No Content\r\n\r\n",
    "206 Partial Content\r\ncontent-range: bytes 0-1/5\r\ncontent-length: 2\r\n\r\nhe",
    "301 Moved Permanently\r\nlocation: http://inner:8080/b\r\ncontent-length: 0\r\n\r\n",
    "304 Not Modified\r\netag: \"a\"\r\n\r\n",
    "401 Unauthorized\r\nwww-authenticate: Bearer realm=\"a\"\r\ncontent-length: 2\r\n\r\nno",
    "404 Not Found\r\ncontent-length: 4\r\n\r\ngone",
    "418 Whatever\r\ncontent-length: 0\r\n\r\n",
    "500 Internal Server Error\r\ncontent-length: 4\r\n\r\noops",
    "503 Service Unavailable\r\nretry-after: 5\r\ncontent-length: 0\r\n\r\n",
    "200 OK\r\nset-cookie: a=1; Expires=Wed, 21 Oct 2037 07:28:00 GMT\r\nset-cookie: b=2\r\ncontent-length: 0\r\n\r\n",
    "200 OK\r\ncontent-encoding: gzip\r\nvary: accept-encoding\r\ncontent-length: 3\r\n\r\n\x1f\u{8b}\0",
    "200 OK\r\ncontent-disposition: attachment; filename=\"caf\u{e9}\"\r\ncontent-length: 0\r\n\r\n",
    "200 OK\r\nkeep-alive: timeout=5\r\ncontent-length: 0\r\n\r\n",
    "200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhe\r\n3;x=1\r\nllo\r\n0\r\n\r\n",
    "200 OK\r\ncontent-type: text/event-stream\r\n\r\ndata: until the end\n\n",
    "200 OK\r\ncontent-length: 9\r\n\r\nshort",
    "200 OK\r\ntransfer-encoding: chunked\r\n\r\n9\r\nshort",
    "200 OK\r\ncontent-le",
];

pub fn raw_cases() -> Vec<Case> {
    let get = |headers: &[&str]| request("GET", "a.test/", headers, "");
    let chunked = |method| request(method, "a.test/", &["Transfer-Encoding: chunked"], "");
    let mut same: Vec<String> =
        TARGETS.iter().map(|it| request("GET", &format!("a.test{it}"), &[], "")).collect();
    same.extend(HEADERS.iter().map(|it| get(it)));
    same.extend(RESPONSES.iter().map(|it| {
        get(&[
            &reply(&format!("HTTP/1.1 {}", it.replacen("\r\n", "\r\nconnection: close\r\n", 1))),
            "x-then: close",
        ])
    }));
    same.extend(["HEAD", "OPTIONS", "DELETE", "POST"].map(|it| request(it, "a.test/", &[], "")));
    same.extend(
        ["GET", "POST", "PUT", "PATCH", "PROPFIND", "M-SEARCH"]
            .map(|it| request(it, "a.test/", &[], "a=1&b=2")),
    );
    same.extend(["A.TEST/", "a.test./", "b.test/"].map(|it| request("GET", it, &[], "")));
    let upgraded = reply(
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
    );
    same.extend([
        request("POST", "a.test/", &[], &(0..=255_u8).map(char::from).collect::<String>()),
        request("PUT", "a.test/", &[], &"a".repeat(300_000)),
        request("POST", "a.test/", &["Expect: 100-continue"], "data"),
        request("GET", "a.test/private/", &["Authorization: Basic YWRhOndyb25n"], ""),
        request("GET", &format!("a.test/{}", "a".repeat(6000)), &[], ""),
        get(&[&format!("Cookie: a={}", "b".repeat(6000))]),
        get(&[&reply("HTTP/1.0 200 OK\r\n\r\nold"), "x-then: close"]),
        get(&["Connection: Upgrade", "Upgrade: websocket", &upgraded, "x-then: close"]),
        chunked("POST") + "2\r\nda\r\n2;x=1\r\nta\r\n0\r\n\r\n",
        chunked("GET") + "4\r\ndata\r\n0\r\n\r\n",
        chunked("POST") + "0\r\n\r\n",
        "GET / HTTP/1.0\r\nHost: a.test\r\n\r\n".to_owned(),
        "GET http://a.test/absolute?a HTTP/1.1\r\nHost: a.test\r\n\r\n".to_owned(),
        "GET / HTTP/1.1\nHost: a.test\n\n".to_owned(),
        "GET / HTTP/1.1\r\n\r\n".to_owned(),
        "OPTIONS * HTTP/1.1\r\nHost: a.test\r\n\r\n".to_owned(),
        "GET /a b HTTP/1.1\r\nHost: a.test\r\n\r\n".to_owned(),
    ]);
    let different = [
        (request("GET", "a.test/a/../b", &[], ""), "client: 400"),
        (get(&["Transfer-Encoding: gzip, x"]), "client: 400"),
        (get(&["X_Token: 1"]), "x_token"),
        (
            get(&["Connection: x-hop", "X-Hop: 1"]),
            r#"("x-forwarded-scheme", "http"), ("x-real-ip""#,
        ),
        (get(&["Forwarded: for=203.0.113.9"]), r#"[("host""#),
        (get(&["Cookie: a=1", "Cookie: b=2"]), "a=1; b=2"),
        (request("GET", "a.test:8080/", &[], ""), r#"("x-forwarded-port", "8080")"#),
        (
            get(&[
                &reply("HTTP/1.1 200 OK\r\nx-accel-buffering: no\r\nconnection: close\r\n\r\n"),
                "x-then: close",
            ]),
            r#"("x-accel-buffering""#,
        ),
    ];
    let same = same.into_iter().map(|request| Case { request, difference: None });
    same.chain(different.map(|(request, it)| Case { request, difference: Some(it) })).collect()
}

/// Returns targets and arguments for curl over HTTPS, for HTTP/1.1 and HTTP/2.
pub fn curl_cases() -> Vec<(&'static str, Vec<String>)> {
    let cookies = reply(
        "HTTP/1.1 200 OK\r\nset-cookie: a=1\r\nset-cookie: b=2\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\n",
    );
    let both: [(&str, &[&str]); 6] = [
        ("/", &[]),
        ("/api/a%20b?c={d}", &["-I"]),
        ("/wiki/page", &["-d", "a=1"]),
        ("/", &["-X", "PUT", "-d", "data", "-H", "x-forwarded-proto: http"]),
        ("/", &["-H", "x-a: 1", "-H", "x-a: 2", "-H", "cookie: a=1; b=2"]),
        ("/", &["-H", &cookies]),
    ];
    let with = |version: &str, arguments: &[&str]| {
        [&[version], arguments].concat().into_iter().map(str::to_owned).collect()
    };
    let mut cases: Vec<_> = ["--http1.1", "--http2"]
        .iter()
        .flat_map(|version| both.map(|(target, it)| (target, with(version, it))))
        .collect();
    cases.push((
        "/",
        with(
            "--http2",
            &["-H", "cookie: theme=dark", "-H", "cookie: session=7", "-H", "cookie: z="],
        ),
    ));
    cases
}
