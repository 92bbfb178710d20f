//! Tests what a pull reports about its endpoints.

use super::*;

#[tokio::test]
async fn answer_over_allowed_plain_http_is_not_hidden_by_the_attempt_with_tls() {
    for (password, expected) in [
        (None, "not found: the registry has no image"),
        (Some("Basic x"), "no pull secret has an entry for this registry"),
    ] {
        let registry = Arc::new(fake_registry(password).0);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let endpoints = ["http", "https"].map(|it| format!("{it}://{address}").parse().unwrap());
        let mirror = hosts::Mirror { endpoints: endpoints.into(), rewrites: Vec::new() };
        let mirrors = [(address.to_string(), mirror)].into();
        let hosts = RegistryHosts { mirrors, ..RegistryHosts::default() };
        let serve = async {
            let mut connections = futures::stream::FuturesUnordered::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => connections.push(answer(&registry, accepted.unwrap().0)),
                    Some(()) = connections.next() => {}
                }
            }
        };
        let ((_dir, store), reference) =
            (empty_store(), format!("{address}/app:9").parse().unwrap());
        let error = tokio::select! {
            it = crate::registry::pull(&store, &hosts, &reference, &RegistryAuth::Anonymous) => it.unwrap_err(),
            () = serve => unreachable!("the server never returns"),
        };
        let message = error.to_string();
        assert!(message.contains(expected) && !message.contains("TLS"), "{message}");
    }
}

/// Answers a TLS handshake as an HTTP server does.
async fn answer(registry: &Arc<FakeRegistry>, mut stream: TcpStream) {
    const HANDSHAKE: u8 = 0x16;
    let mut first = [0; 4096];
    if stream.peek(&mut first).await.is_ok() && first[0] == HANDSHAKE {
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        while let Ok(1..) = stream.read(&mut first).await {}
    } else {
        registry.clone().serve_connection(stream).await;
    }
}
