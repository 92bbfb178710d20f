//! Tests that the work of the proxy's actors goes on after they panic.

use futures::future::join;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::backend::Message;
use super::harness::{Cluster, loopback, run};

#[test]
fn request_is_answered_and_idle_connection_is_closed() {
    run(|env| async move {
        let backend = TcpListener::bind(loopback(0)).await.unwrap();
        let mut cluster = Cluster::default();
        cluster.service("web", &[backend.local_addr().unwrap().port()]);
        cluster.ingress("web", "a.test/", "web", &[]);
        let server = cluster.serve(&env);
        env.panic_actors("ingress/listener").await;
        env.panic_actors("ingress/writes").await;
        let answer = async {
            let mut stream = BufReader::new(backend.accept().await.unwrap().0);
            Message::read_head(&mut stream).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok").await.unwrap();
            stream
        };
        let (response, mut idle) = join(server.get("a.test/", &[]), answer).await;
        assert_eq!(response.body, "ok");

        env.panic_actors("ingress/pool").await;
        assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
    });
}
