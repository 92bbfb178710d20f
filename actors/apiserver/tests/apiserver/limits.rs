//! Tests of per-client limits: connections, watches, and memory for unread responses.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use kactor_apiserver::{
    ApiServerLimits, ConnectionInfo, ConnectionTimeouts, HttpHandler, Listener, ReplyBody,
    UserLimits, tls,
};
use kactor_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use crate::fairness::wait_for_metric;
use crate::fixture::{CONNECTIONS_MAX, TestServer};
use crate::http::{TestClient, admin_identity, dial, get, request, with_server};
use crate::proxy::{create, create_web_pod};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const NOTHING_IN_FLIGHT: &str = "kactor_api_in_flight_bytes 0";
/// Turns a hang into a failure.
const TIMEOUT: Duration = Duration::from_secs(60);

fn with_frequent_timeout_checks(limits: ApiServerLimits, test: impl AsyncFn(&TestServer)) {
    let timeouts = ConnectionTimeouts {
        first_request: Duration::from_secs(20),
        idle: Duration::from_secs(30),
        check_interval: Duration::from_millis(200),
        ..ConnectionTimeouts::default()
    };
    let fixture = TestServer::with_timeouts(limits, timeouts);
    fixture.runtime.block_on(test(&fixture)).unwrap();
}

fn per_user(user: UserLimits) -> ApiServerLimits {
    ApiServerLimits { user, ..ApiServerLimits::default() }
}

async fn read_to_close(mut stream: impl AsyncRead + Unpin) -> String {
    let mut bytes = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await;
    let _ = read.expect("the server should have closed the connection"); // A reset counts as a close.
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn status_line(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut line = [0; 12];
    stream.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line).into_owned()
}

fn request_head(method: &str, path: &str, extra_headers: &str) -> String {
    format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{extra_headers}\r\n")
}

#[test]
fn closes_silent_and_idle_connections_but_not_quiet_watch() {
    with_frequent_timeout_checks(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let mut watch =
            client.start_request(get(&format!("{CONFIG_MAPS}?watch=1")), "").await.into_body();
        let settings = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let mut streams = Vec::new();
        for sent in ["", "GET / HTTP/1.1\r\nX", settings, &request_head("GET", "/version", "")] {
            let mut stream = dial(fixture, &admin_identity(fixture)).await;
            stream.write_all(sent.as_bytes()).await.unwrap();
            streams.push(stream);
        }
        let all_closed = async {
            for stream in streams {
                read_to_close(stream).await;
            }
        };
        let pass_time = async {
            loop {
                fixture.clock.advance(Duration::from_secs(10));
                fixture.runtime.env().sleep(Duration::from_millis(200)).await;
            }
        };
        tokio::select! {
            biased;
            () = all_closed => {}
            () = pass_time => {}
        }
        create(&client, CONFIG_MAPS, json!({"metadata": {"name": "later"}})).await;
        assert!(watch.frame().await.unwrap().is_ok());
    });
}

#[test]
fn forbidden_request_is_rejected_before_body_and_takes_no_seat() {
    with_server(ApiServerLimits { seats: 1, ..ApiServerLimits::default() }, async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let mut pending = Vec::new();
        let headers_without_body = "impersonate-user: system:anonymous\r\ncontent-length: 100\r\n";
        for method in ["POST", "DELETE", "POST"] {
            let mut stream = dial(fixture, &admin_identity(fixture)).await;
            stream
                .write_all(request_head(method, CONFIG_MAPS, headers_without_body).as_bytes())
                .await
                .unwrap();
            assert_eq!(status_line(&mut stream).await, "HTTP/1.1 403");
            pending.push(stream);
        }
        let mut join = dial(fixture, &admin_identity(fixture)).await;
        join.write_all(request_head("POST", "/kactor/v1/join", headers_without_body).as_bytes())
            .await
            .unwrap();
        // With this timeout the request waits at most 2 s for a seat, so it fails if one of the requests above holds
        // the only seat. The join request would hold it for 5 s.
        let other = get("/version?timeout=8s").header("impersonate-user", "somebody");
        assert_eq!(client.send(other, "").await.code, 200);
        assert!(read_to_close(join).await.starts_with("HTTP/1.1 504"));
    });
}

#[test]
fn address_at_limit_loses_idle_connections_then_gets_429() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let (identity, limit) = (admin_identity(fixture), CONNECTIONS_MAX / 2);
        let silent = dial(fixture, &identity).await;
        let mut watches = Vec::new();
        for _ in 0..limit {
            let mut stream = dial(fixture, &identity).await;
            let watch = request_head("GET", &format!("{CONFIG_MAPS}?watch=1"), "");
            stream.write_all(watch.as_bytes()).await.unwrap();
            assert_eq!(status_line(&mut stream).await, "HTTP/1.1 200");
            watches.push(stream);
        }
        assert_eq!(read_to_close(silent).await, "");
        let rejected = TestClient::connect(fixture, Some(&identity))
            .await
            .get("/version")
            .await
            .error_status();
        assert!(
            rejected.0 == 429 && rejected.2.contains(&format!("limit is {limit}")),
            "{rejected:?}"
        );
    });
}

#[test]
fn user_at_watch_limit_is_rejected_until_one_ends() {
    with_server(per_user(UserLimits { watches: 2, ..UserLimits::default() }), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let watch = || get(&format!("{CONFIG_MAPS}?watch=1"));
        let open =
            (client.start_request(watch(), "").await, client.start_request(watch(), "").await);
        let (code, _, message) = client.send(watch(), "").await.error_status();
        assert!(code == 429 && message.contains("too many watches"), "{message}");
        let other =
            watch().header("impersonate-user", "b").header("impersonate-group", "system:masters");
        assert_eq!(client.start_request(other, "").await.status(), 200);
        drop(open);
        wait_for_metric(fixture, &client, NOTHING_IN_FLIGHT).await;
        assert_eq!(client.start_request(watch(), "").await.status(), 200);
    });
}

#[test]
fn user_at_stream_limit_is_rejected_until_one_ends() {
    with_server(per_user(UserLimits { streams: 2, ..UserLimits::default() }), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        create_web_pod(&client).await;
        let web = |path: &str| get(&format!("/api/v1/namespaces/default/pods/web/{path}"));
        let log = || web("log?follow=true");
        let open = (client.start_request(log(), "").await, client.start_request(log(), "").await);
        assert!(open.0.status() == 200 && open.1.status() == 200);
        for path in ["log", "exec?command=cat&stdout=1", "portforward", "proxy/"] {
            let (code, _, message) = client.send(web(path), "").await.error_status();
            assert!(code == 429 && message.contains("limit of 2"), "{path}: {message}");
        }
        let watch = client.start_request(get(&format!("{CONFIG_MAPS}?watch=1")), "").await;
        assert_eq!(watch.status(), 200, "watches have their own limit");
        let other =
            log().header("impersonate-user", "b").header("impersonate-group", "system:masters");
        assert_eq!(client.start_request(other, "").await.status(), 200);
        drop(open);
        // The server learns that the streams were closed a moment later.
        let reopen = async { while client.start_request(log(), "").await.status() != 200 {} };
        tokio::time::timeout(TIMEOUT, reopen).await.expect("closed streams are released");
    });
}

#[test]
fn unread_responses_hold_user_memory_until_aborted() {
    let limits = per_user(UserLimits { memory_bytes: 8 << 20, ..UserLimits::default() });
    with_frequent_timeout_checks(limits, async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        // More than the flow-control window of the test's client.
        for index in 0..6 {
            let map = json!({"metadata": {"name": format!("m{index}")}, "data": {"a": "x".repeat(900_000)}});
            create(&client, CONFIG_MAPS, map).await;
        }
        let path = |query: &str| format!("{CONFIG_MAPS}?{query}");
        let list = client.start_request(get(&path("timeout=50s")), "").await;
        assert_eq!(list.status(), 200);
        let other = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        for (method, query) in
            [("GET", ""), ("GET", "labelSelector=!a&"), ("DELETE", "dryRun=All&")]
        {
            let rejected =
                other.send(request(method, &path(&format!("{query}timeout=4s"))), "").await;
            let (code, _, message) = rejected.error_status();
            assert!(code == 429 && message.contains("5 of 8 MiB"), "{method} {query}: {message}");
        }
        let another_user = get(CONFIG_MAPS).header("impersonate-user", "b");
        assert_eq!(
            other.send(another_user.header("impersonate-group", "system:masters"), "").await.code,
            200
        );
        let secrets_watch = client.start_request(get("/api/v1/secrets?watch=1"), "").await;
        fixture.clock.advance(Duration::from_secs(50)); // The list's timeout expires.
        let watcher = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        let watch = watcher.start_request(get(&path("watch=1&timeout=1s")), "").await;
        let observer = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        // Only `secrets_watch` remains open.
        wait_for_metric(fixture, &observer, "kactor_api_in_flight_bytes 4096").await;
        assert!(
            list.into_body().collect().await.is_err(),
            "an aborted list must not look complete"
        );
        assert!(watch.into_body().collect().await.is_err());
        assert_eq!(client.get(CONFIG_MAPS).await.code, 200, "only the stream was reset");
        drop(secrets_watch);
    });
}

#[test]
fn unread_openapi_responses_count_against_user_memory() {
    with_server(
        per_user(UserLimits { memory_bytes: 64 << 10, ..UserLimits::default() }),
        async |fixture| {
            let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
            // The client's flow-control window absorbs the first few.
            let mut unread = Vec::new();
            for _ in 0..100 {
                let response = client.start_request(get("/openapi/v3/api/v1"), "").await;
                if response.status() == 429 {
                    return;
                }
                unread.push(response);
            }
            panic!("no request was rejected");
        },
    );
}

struct HelloHandler;

impl HttpHandler for HelloHandler {
    fn handle_http(
        self: Arc<Self>,
        _: Request<Incoming>,
        _: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>> {
        Box::pin(async { Response::new(ReplyBody::from_chunks([Bytes::from("hello")])) })
    }
}

/// The kubelet port uses such a listener.
#[test]
fn any_listener_responds_to_head_without_body() {
    let mut fixture = TestServer::new();
    let tls = tls::server_with_rotation(&fixture.serving, fixture.pki.ca_pem()).unwrap();
    let (address, limits) = (([127, 0, 0, 1], 0).into(), (4, ConnectionTimeouts::default()));
    let listener =
        Listener::start(fixture.runtime.env(), address, tls, Arc::new(HelloHandler), limits)
            .unwrap();
    fixture.address = listener.address();
    let head_request =
        async { TestClient::connect(&fixture, None).await.send(request("HEAD", "/"), "").await };
    let response = fixture.runtime.block_on(head_request).unwrap();
    assert_eq!((response.code, response.body.len()), (200, 0));
    assert_eq!(response.headers["content-length"], "5");
}

#[test]
fn namespaced_object_path_requires_namespace() {
    with_server(ApiServerLimits::default(), async |fixture| {
        let client = TestClient::connect(fixture, Some(&admin_identity(fixture))).await;
        for (method, path, code) in [
            ("GET", "/api/v1/watch/secrets/a?timeoutSeconds=1", 404),
            (
                "GET",
                "/api/v1/watch/secrets/a?timeoutSeconds=1&fieldSelector=metadata.namespace=default",
                404,
            ),
            ("GET", "/apis/apps/v1/watch/deployments/a?timeoutSeconds=1", 404),
            ("GET", "/api/v1/watch/namespaces/default/pods/a/status", 404),
            ("GET", "/api/v1/secrets/a", 404),
            ("POST", "/api/v1/secrets", 405),
            ("DELETE", "/api/v1/secrets", 405),
            ("DELETE", "/api/v1/watch/namespaces/default/secrets", 405),
            ("GET", "/api/v1/secrets?resourceVersion=x", 400),
        ] {
            assert_eq!(client.send(request(method, path), "").await.code, code, "{method} {path}");
        }
        let metadata = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
        assert_eq!(client.send(get(CONFIG_MAPS).header("accept", metadata), "").await.code, 406);
    });
}
