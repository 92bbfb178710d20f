//! Tests of the causes of 5xx responses, of what one request may cost, and of what tenants and clients share.

use std::convert::Infallible;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kactor_runtime::env::Env;
use kactor_runtime::http::HyperExecutor;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket};

use super::backend::{Message, MockBackend, reply};
use super::harness::{Cluster, EXECUTOR, TestProxy, loopback, request, run};
use crate::proxy_error::{FailureCause, ProxyError};
use crate::route_table::{BackendProtocol, PathMatch, Pattern, PatternScope};

/// Starts a backend that refuses every TLS handshake, as one without a common cipher suite does.
async fn start_old_tls_backend(env: &Env) -> u16 {
    let listener = TcpListener::bind(loopback(0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    env.spawn(EXECUTOR, async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let handshake_failure_alert = [21, 3, 3, 0, 2, 2, 40];
            stream.write_all(&handshake_failure_alert).await.unwrap();
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    port
}

#[test]
fn each_5xx_is_reported_with_its_cause() {
    run(|env| async move {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(loopback(0)).unwrap();
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.service("closed", &[closed.local_addr().unwrap().port()]);
        cluster.service("printer", &[start_old_tls_backend(&env).await]);
        let coded = reply("HTTP/1.1 200 OK\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n");
        let (silent, own_error) =
            (reply(""), reply("HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n"));
        let auth = |url| vec![("auth-url", url)];
        let cases = [
            (
                "refused",
                "closed",
                vec![],
                vec![],
                502,
                "ConnectFailed: failed to connect to the backend (127.0.0.1:",
            ),
            ("missing", "missing", vec![], vec![], 503, "NoEndpoints"),
            (
                "printer",
                "printer",
                vec![("backend-protocol", "HTTPS")],
                vec![],
                502,
                "TLS 1.2 with ECDHE",
            ),
            ("coded", "web", vec![], vec![coded.as_str()], 502, "InvalidResponse"),
            ("silent", "web", vec![], vec![silent.as_str(), "x-then: close"], 502, "BackendClosed"),
            (
                "no-auth",
                "web",
                auth("http://missing.default.svc/"),
                vec![],
                500,
                "auth-url server failed: the Service",
            ),
            (
                "closed-auth",
                "web",
                auth("http://closed.default.svc/"),
                vec![],
                500,
                "to the backend: Connection refused",
            ),
            ("blocked", "web", vec![("auth-type", "digest")], vec![], 503, "RouteNotServed"),
        ];
        for (name, service, annotations, ..) in &cases {
            cluster.ingress(name, &format!("{name}.test/"), service, annotations);
        }
        let proxy = cluster.serve(&env);
        assert_eq!(proxy.get("coded.test/", &[&own_error]).await.status(), 500);
        assert!(
            proxy.proxy.current_failures().is_empty(),
            "a backend's own 500 is not the proxy's"
        );
        for (name, _, _, headers, status, cause) in cases {
            assert_eq!(
                proxy.get(&format!("{name}.test/"), &headers).await.status(),
                status,
                "{name}"
            );
            let source = format!("ingress default/{name}");
            // The request is recorded when the proxy drops its response, which may be after the client has read it.
            let failure = loop {
                match proxy.proxy.current_failures().into_iter().find(|it| it.source == source) {
                    Some(failure) => break failure,
                    None => tokio::task::yield_now().await,
                }
            };
            assert!(failure.message.contains(cause), "{failure:?}");
        }
    });
}

#[test]
fn endpoint_that_refused_a_connection_is_avoided() {
    run(|env| async move {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(loopback(0)).unwrap();
        let ports =
            [closed.local_addr().unwrap().port(), MockBackend::start(&env, "web").await.port];
        let mut cluster = Cluster::default();
        cluster.service("web", &ports);
        cluster.ingress("web", "web.test/", "web", &[]);
        let (proxy, started_at) = (cluster.serve(&env), env.monotonic());
        let take_turns = async || {
            for _ in 0..8 {
                assert_eq!(proxy.get("web.test/", &[]).await.backend(), "web");
            }
        };
        take_turns().await;
        // A retry hides a refused connection, so the port now listens.
        let reopened = closed.listen(8).unwrap();
        tokio::select! { biased;
            _ = reopened.accept() => {
                let has_expired = (env.monotonic() - started_at).as_secs() >= 10;
                assert!(has_expired, "the endpoint that failed got its next turn");
            }
            () = take_turns() => {}
        }
    });
}

#[test]
fn every_configured_5xx_has_a_cause() {
    for code in 200..600_u16 {
        let error = ProxyError::with_status(code.try_into().unwrap(), FailureCause::RouteNotServed);
        assert_eq!(error.into_failure().is_some(), code >= 500);
    }
}

#[test]
fn other_transfer_codings_are_refused_and_only_checksum_trailers_pass() {
    run(|env| async move {
        let listener = TcpListener::bind(loopback(0)).await.unwrap();
        let mut cluster = Cluster::default();
        cluster.service("web", &[listener.local_addr().unwrap().port()]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let proxy = cluster.serve(&env);
        let chunked = "transfer-encoding: chunked";
        for headers in [
            vec!["transfer-encoding: gzip, chunked"],
            vec!["transfer-encoding: chunked, chunked"],
            vec!["transfer-encoding: gzip", chunked],
            vec![chunked, chunked],
        ] {
            let sent = request("POST", "a.test/", &headers, "") + "3\r\nabc\r\n0\r\n\r\n";
            assert_eq!(proxy.send(&sent).await.status(), 501, "{headers:?}");
        }
        let head = request("POST", "a.test/", &[chunked, "trailer: x-real-ip, Content-Digest"], "");
        let mut client = proxy.connect().await;
        client
            .write_all(
                (head + "3\r\nabc\r\n0\r\nx-real-ip: 192.0.2.9\r\ncontent-digest: d\r\n\r\n")
                    .as_bytes(),
            )
            .await
            .unwrap();
        let mut backend = BufReader::new(listener.accept().await.unwrap().0);
        assert_eq!(
            Message::read_head(&mut backend).await.unwrap().header("trailer"),
            Some("Content-Digest")
        );
        let mut body = String::new();
        while !body.ends_with("\r\n\r\n") {
            assert_ne!(backend.read_line(&mut body).await.unwrap(), 0, "{body}");
        }
        assert!(body.ends_with("c\r\n0\r\ncontent-digest: d\r\n\r\n"), "{body}");
    });
}

#[test]
fn expansions_and_matching_stop_at_a_limit() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        let (groups, variables) = ("$1".repeat(3000), "$uri".repeat(9000));
        cluster.ingress(
            "rewrite",
            "rewrite.test/(.*)",
            "web",
            &[("rewrite-target", &format!("/{groups}"))],
        );
        for (name, path, template) in [
            ("many", "/", variables.as_str()),
            ("few", "/", "$uri$uri"),
            ("groups", "/(.*)", "$1$1"),
        ] {
            let url = format!("https://other.test/{template}");
            let annotations = [("permanent-redirect", url.as_str()), ("use-regex", "true")];
            cluster.ingress(name, &format!("{name}.test{path}"), "web", &annotations);
        }
        cluster.ingress("costly", "costly.test/", "web", &[]);
        let mut config = cluster.config();
        for (_, route) in config.routes.iter_mut().filter(|it| it.1.source.ends_with("/costly")) {
            let pattern = Pattern::new("/a*(b{1000})?", PatternScope::StartIgnoringCase);
            route.path = PathMatch::Regex(pattern.unwrap());
        }
        let proxy = TestProxy::start(&env, config);
        for (name, length, statuses) in [
            // The annotation may be refused as a whole.
            ("rewrite", 50_000, &[414, 503][..]),
            ("many", 50_000, &[500, 503][..]),
            ("few", 50_000, &[414][..]),
            ("few", 100, &[301][..]),
            ("groups", 50_000, &[414][..]),
            ("costly", 50_000, &[414][..]),
            ("costly", 2000, &[200][..]),
        ] {
            let status =
                proxy.get(&format!("{name}.test/{}", "a".repeat(length)), &[]).await.status();
            assert!(statuses.contains(&status), "{name} with {length} bytes: {status}");
        }
    });
}

/// Starts an HTTP/2 backend that allows two streams on a connection. The response for `/endless` never ends.
async fn start_http2_backend(env: &Env) -> u16 {
    let listener = TcpListener::bind(loopback(0)).await.unwrap();
    let (port, spawner) = (listener.local_addr().unwrap().port(), env.clone());
    env.spawn(EXECUTOR, async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(|request: Request<Incoming>| async move {
                let n_chunks = if request.uri().path() == "/endless" { usize::MAX } else { 1 };
                let chunks =
                    futures::stream::repeat_with(next_chunk as fn() -> Chunk).take(n_chunks);
                Ok::<_, Infallible>(Response::new(StreamBody::new(chunks)))
            });
            let mut builder = http2::Builder::new(HyperExecutor::new(&spawner, EXECUTOR));
            let connection =
                builder.max_concurrent_streams(2).serve_connection(TokioIo::new(stream), service);
            spawner.spawn(EXECUTOR, async move { drop(connection.await) });
        }
    });
    port
}

type Chunk = Result<Frame<Bytes>, Infallible>;

fn next_chunk() -> Chunk {
    Ok(Frame::data(Bytes::from_static(&[b'a'; 16_000])))
}

#[test]
fn unread_responses_of_an_http2_backend_do_not_stall_other_requests() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[start_http2_backend(&env).await]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let mut config = cluster.config();
        for (_, route) in &mut config.routes {
            route.backends[0].protocol = BackendProtocol::Http2;
        }
        let (proxy, mut paused) = (TestProxy::start(&env, config), Vec::new());
        for _ in 0..6 {
            let mut client = proxy.connect().await;
            client.write_all(request("GET", "a.test/endless", &[], "").as_bytes()).await.unwrap();
            assert_eq!(Message::read_head(&mut client).await.unwrap().status(), 200);
            paused.push(client);
            assert_eq!(proxy.get("a.test/small", &[]).await.body.len(), 16_000);
        }
        drop(paused);
    });
}

#[test]
fn the_limit_on_backend_connections_is_a_setting() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.settings(&[("backend-connections", "10")]);
        let proxy = cluster.serve(&env);
        let take = || proxy.proxy.take_connection("ingress a/web");
        let held: Vec<_> = std::iter::from_fn(take).collect();
        assert_eq!(held.len(), 9);
        for (limit, is_admitted) in [(Some(1), false), (Some(0), true), (None, true)] {
            let mut config = cluster.config();
            config.settings.backend_connections_max = limit;
            proxy.proxy.set_config(config);
            assert_eq!(take().is_some(), is_admitted, "{limit:?}");
        }
    });
}

#[test]
fn guesses_at_one_route_do_not_delay_a_login_at_another() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        let port = MockBackend::start(&env, "web").await.port;
        let salt = [7; 16];
        for (namespace, cost) in [("a", 10), ("b", 4)] {
            let hash = bcrypt::hash_with_salt("right", cost, salt)
                .unwrap()
                .format_for_version(bcrypt::Version::TwoB);
            cluster.service(&format!("{namespace}/web"), &[port]);
            cluster.secret(&format!("{namespace}/users"), &[("auth", &format!("ada:{hash}"))]);
            let annotations = [("auth-type", "basic"), ("auth-secret", "users")];
            cluster.ingress(
                &format!("{namespace}/web"),
                &format!("{namespace}.test/"),
                "web",
                &annotations,
            );
        }
        let proxy = cluster.serve(&env);
        let login = |password: &str| {
            format!("authorization: Basic {}", STANDARD.encode(format!("ada:{password}")))
        };
        let mut guesses = Vec::new();
        for _ in 0..100 {
            let mut client = proxy.connect().await;
            client
                .write_all(request("GET", "a.test/", &[&login("wrong")], "").as_bytes())
                .await
                .unwrap();
            guesses.push(client);
        }
        assert_eq!(proxy.get("b.test/", &[&login("right")]).await.status(), 200);
        let is_waiting =
            |it: &BufReader<tokio::net::TcpStream>| it.get_ref().try_read(&mut [0]).is_err();
        assert!(guesses.iter().any(is_waiting), "the login waited for all guesses");
    });
}

#[test]
fn a_load_balancer_can_terminate_tls_and_check_health() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[("force-ssl-redirect", "true")]);
        cluster.ingress("catch-all", "/other", "missing", &[]);
        cluster.settings(&[("proxy-protocol-peers", "127.0.0.0/8")]);
        let proxy = cluster.serve(&env);
        let send = async |port: u16, sent: &str| {
            proxy.send(&format!("PROXY TCP4 203.0.113.9 198.51.100.1 999 {port}\r\n{sent}")).await
        };
        let response = send(443, &request("GET", "a.test/", &[], "")).await;
        assert!(
            response.has_line("x-forwarded-proto: https")
                && response.has_line("x-forwarded-port: 443"),
            "{response:?}"
        );
        for (sent, status) in [
            (request("GET", "a.test/", &[], ""), 308),
            (request("GET", "a.test/healthz", &[], ""), 308),
            (request("GET", "192.0.2.1/healthz", &[], ""), 200),
            (request("GET", "192.0.2.1/other", &[], ""), 503),
            ("GET /healthz HTTP/1.0\r\n\r\n".to_owned(), 200),
            ("GET /healthz HTTP/1.1\r\n\r\n".to_owned(), 400),
        ] {
            assert_eq!(send(80, &sent).await.status(), status, "{sent}");
        }
    });
}
