//! Tests of the time and size limits for slow clients, slow backends and oversized requests.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::backend::{Message, MockBackend, reply};
use super::harness::{Cluster, TestProxy, exchange, request, run};
use crate::route_table::Timeouts;

#[test]
fn oversized_headers_and_bodies_are_refused() {
    run(|env| async move {
        let backend = MockBackend::start(&env, "web").await;
        let mut cluster = Cluster::default();
        cluster.service("web", &[backend.port]);
        cluster.ingress("default", "a.test/", "web", &[]);
        cluster.ingress("small", "small.test/", "web", &[("proxy-body-size", "1k")]);
        let proxy = cluster.serve(&env);
        let long = format!("x-long: {}", "a".repeat(200_000));
        let chunks = format!("400\r\n{}\r\n", "a".repeat(1024)).repeat(100);
        for (sent, status) in [
            (request("GET", "a.test/", &[&long], ""), 431),
            (request("GET", "a.test/", &["x: y"; 200], ""), 431),
            (request("POST", "a.test/", &["content-length: 1073741825"], ""), 413),
            (request("POST", "small.test/", &[], &"a".repeat(200_000)), 413),
            (request("POST", "small.test/", &["transfer-encoding: chunked"], "") + &chunks, 413),
            (request("POST", "a.test/", &["transfer-encoding: chunked"], "") + "zz\r\n", 400),
            ("CONNECT a.test:443 HTTP/1.1\r\nhost: a.test\r\n\r\n".to_owned(), 405),
        ] {
            assert_eq!(proxy.send(&sent).await.status(), status, "{:.80}", sent);
        }
        assert!(backend.take_requests().is_empty(), "no truncated request looks complete");
        assert_eq!(
            proxy.send(&request("POST", "small.test/", &[], &"a".repeat(1024))).await.status(),
            200
        );
    });
}

#[test]
fn response_says_that_an_unread_body_closes_the_connection() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let proxy = cluster.serve(&env);
        for (sent, status, connection) in [
            (request("POST", "unknown.test/", &["content-length: 2"], ""), 404, Some("close")),
            (request("GET", "unknown.test/", &[], ""), 404, None),
            (request("POST", "a.test/", &[], "xx"), 200, None),
        ] {
            let response = proxy.send(&sent).await;
            assert_eq!((response.status(), response.header("connection")), (status, connection));
        }
    });
}

#[test]
fn slow_clients_are_disconnected() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[]);
        cluster.settings(&[("client-timeout", "1")]);
        let proxy = cluster.serve(&env);
        let send_and_read_to_close = async |sent: &str| {
            let (mut client, mut received) = (proxy.connect().await, Vec::new());
            client.write_all(sent.as_bytes()).await.unwrap();
            let _ = client.read_to_end(&mut received).await;
            String::from_utf8_lossy(&received).into_owned()
        };
        let trickle = async {
            let mut client = proxy.connect().await;
            client.write_all(b"GET / HTTP/1.1\r\nx: ").await.unwrap();
            while client.write_all(b"a").await.is_ok() {
                env.sleep(Duration::from_millis(100)).await;
            }
        };
        let silent_tls = async {
            let mut client = tokio::net::TcpStream::connect(proxy.https.address()).await.unwrap();
            assert!(client.read_u8().await.is_err());
        };
        let (stalled, complete) = (
            request("POST", "a.test/", &["content-length: 9"], "") + "a",
            request("GET", "a.test/", &[], ""),
        );
        let (stalled, ..) = futures::join!(
            send_and_read_to_close(&stalled),
            send_and_read_to_close(""),
            send_and_read_to_close(&complete),
            send_and_read_to_close("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"),
            trickle,
            silent_tls,
        );
        // On a stalled machine, the timeout can end the connection before its request is read.
        assert!(stalled.starts_with("HTTP/1.1 408 ") || stalled.is_empty(), "{stalled}");
    });
}

#[test]
fn slow_backends_time_out() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[("proxy-read-timeout", "7")]);
        assert_eq!(cluster.config().routes[0].1.timeouts.idle, Some(Duration::from_secs(7)));
        let (limit, none) = (Some(Duration::from_millis(100)), Timeouts::default());
        for timeouts in [
            Timeouts { request: limit, ..none },
            Timeouts { backend_request: limit, ..none },
            Timeouts { idle: limit, ..none },
        ] {
            let mut config = cluster.config();
            config.routes[0].1.timeouts = timeouts;
            let proxy = TestProxy::start(&env, config);
            assert_eq!(proxy.get("a.test/", &["x-then: hang"]).await.status(), 504);
            let unfinished =
                reply("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n");
            let mut client = proxy.connect().await;
            client
                .write_all(request("GET", "a.test/", &[&unfinished, "x-then: hang"], "").as_bytes())
                .await
                .unwrap();
            let response = Message::read_response(&mut client, false).await;
            assert!(
                response.as_ref().map_or(true, |it| it.status() == 504),
                "a truncated response looks complete: {response:?}"
            );
        }
    });
}

#[test]
fn a_lingering_listener_answers_open_connections_once_more() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.service("web", &[MockBackend::start(&env, "web").await.port]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let proxy = cluster.serve(&env);
        let (mut client, get) = (proxy.connect().await, request("GET", "a.test/", &[], ""));
        assert_eq!(exchange(&mut client, &get).await.header("connection"), None);
        let requests = async {
            loop {
                let response = exchange(&mut client, &get).await;
                assert_eq!(response.status(), 200);
                if response.header("connection") == Some("close") {
                    return;
                }
            }
        };
        // `linger` stops accepting connections, and waits for clients to move to new ones.
        futures::join!(proxy.http.linger(Duration::from_secs(3600)), requests);
    });
}

#[test]
fn a_client_with_too_many_connections_is_disconnected() {
    run(|env| async move {
        let mut cluster = Cluster::default();
        cluster.ingress("web", "a.test/", "web", &[]);
        cluster.settings(&[("connections-per-client", "1"), ("proxy-protocol-peers", "127.0.0.1")]);
        let proxy = cluster.serve(&env);
        let mut open = Vec::new();
        for (address, is_served) in [("192.0.2.1", true), ("192.0.2.1", false), ("192.0.2.2", true)]
        {
            let header = format!("PROXY TCP4 {address} 192.0.2.9 1 80\r\n");
            let sent = header + &request("GET", "a.test/", &[], "");
            let mut client = proxy.connect().await;
            client.write_all(sent.as_bytes()).await.unwrap();
            assert_eq!(client.read_u8().await.is_ok(), is_served, "{address}");
            open.push(client);
        }
    });
}
