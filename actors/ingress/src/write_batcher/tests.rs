//! Tests of batched writes: their order, a full send buffer, and closing a dropped socket.

use std::time::Duration;

use futures::future::join;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use super::*;
use crate::tests::harness::{EXECUTOR, loopback, run};

/// Runs the test on the batcher's executor, with a socket and its peer. Their buffers do not grow.
fn with_sockets<F>(test: fn(Env, BatchedSocket, TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    run(|env| async move {
        let (done, is_done) = tokio::sync::oneshot::channel();
        env.clone().spawn(EXECUTOR, async move {
            let (near, far) = (TcpSocket::new_v4().unwrap(), TcpSocket::new_v4().unwrap());
            near.set_send_buffer_size(64 * 1024).unwrap();
            far.set_recv_buffer_size(64 * 1024).unwrap();
            far.bind(loopback(0)).unwrap();
            let listener = far.listen(1).unwrap();
            let stream = near.connect(listener.local_addr().unwrap()).await.unwrap();
            let socket = WriteBatcher::start(&env, EXECUTOR).wrap(stream);
            test(env, socket, listener.accept().await.unwrap().0).await;
            done.send(()).unwrap();
        });
        is_done.await.expect("the test panicked");
    });
}

/// Writes until the send buffer is full and data stays queued. Returns the number of bytes written.
async fn fill(socket: &mut BatchedSocket) -> usize {
    let mut n_written = 0;
    while socket.writer.queued.lock().is_empty() {
        n_written += socket.write(&[1; WRITE_BYTES_MAX]).await.unwrap();
        drop(socket.batcher.0.reserve_many(BATCH_WRITES_MAX).await.unwrap());
    }
    n_written
}

#[test]
fn small_and_large_writes_arrive_in_order_before_the_shutdown() {
    with_sockets(|_, mut socket, mut peer| async move {
        let lengths = [1, 100, WRITE_BYTES_MAX + 1, WRITE_BYTES_MAX, 100_000, 7].repeat(20);
        let writes: Vec<_> = (0..).zip(lengths).map(|(byte, length)| vec![byte; length]).collect();
        let send = async {
            for bytes in &writes {
                socket.write_all(bytes).await.unwrap();
            }
            socket.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        join(send, peer.read_to_end(&mut received)).await.1.unwrap();
        assert!(received == writes.concat());
    });
}

#[test]
fn blocked_write_is_flushed_in_the_background() {
    with_sockets(|_, mut socket, mut peer| async move {
        let mut received = vec![0; fill(&mut socket).await];
        peer.read_exact(&mut received).await.unwrap();
        assert!(received.iter().all(|it| *it == 1));
    });
}

#[test]
fn dropped_socket_sends_its_last_write() {
    with_sockets(|_, mut socket, mut peer| async move {
        socket.write_all(b"last").await.unwrap();
        drop(socket);
        let mut received = String::new();
        peer.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "last");
    });
}

#[test]
fn dropped_socket_is_closed_although_its_peer_does_not_read() {
    with_sockets(|env, mut socket, mut peer| async move {
        let n_written = fill(&mut socket).await;
        let writer = Arc::downgrade(&socket.writer);
        drop(socket);
        while writer.strong_count() > 0 {
            env.sleep(Duration::from_millis(1)).await;
        }
        let n_received = peer.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(n_received >= n_written - WRITE_BYTES_MAX, "{n_received} of {n_written}");
    });
}
