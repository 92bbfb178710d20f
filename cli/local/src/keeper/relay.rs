//! Joins two TCP connections, so that each peer sees what it would see of a direct one: all data, a half-close, a reset.
//!
//! The bytes move through a pipe with `splice`, and are not copied. A direction reads only when its pipe is empty, so a
//! slow receiver slows the sender, and the end of the stream cannot overtake any data.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::Env;
use parking_lot::Mutex;
use rustix::net::{Shutdown, shutdown, sockopt};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Four times the default, which is slower. A pipe counts it in pages, and a socket's pieces can be larger than a page.
const PIPE_BYTES: usize = 256 << 10;
const SPLICE_BYTES_MAX: usize = 4 << 20;
const SPARE_PIPES_MAX: usize = 4;
/// How long a peer may take to read what the other one sent before its connection broke.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);
/// Probes find a node that was powered off, and a client that has gone after a half-close.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

pub struct Relay {
    env: Env,
    /// They are empty. An idle connection has none, because all of a user's pipes share a small quota.
    spare_pipes: Mutex<Vec<(OwnedFd, OwnedFd)>>,
}

/// How one direction has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The sender has finished, and all its data was passed on.
    Complete,
    SenderFailed,
    /// The receiver had finished its own data, and has closed.
    ReceiverClosed,
    ReceiverFailed,
}

/// Otherwise the peer would take a broken transfer for a complete one.
pub fn reset_on_close(stream: &TcpStream) {
    let _ = sockopt::set_socket_linger(stream, Some(Duration::ZERO)); // It is closed in any case.
}

impl Relay {
    pub fn new(env: &Env) -> Self {
        Self { env: env.clone(), spare_pipes: Mutex::default() }
    }

    /// Returns when both directions have ended.
    pub async fn run(&self, client: TcpStream, node: TcpStream) {
        for stream in [&client, &node] {
            let _ = set_options(stream); // It may be broken already, which the copy finds.
        }
        // A direction that waits for one socket does not see an error of the other.
        let broken = async {
            select(pin!(client.ready(Interest::ERROR)), pin!(node.ready(Interest::ERROR))).await;
            self.env.sleep(DRAIN_TIME_MAX).await;
        };
        let is_orderly = tokio::select! {
            biased;
            is_orderly = self.copy_both_ways(&client, &node) => is_orderly,
            () = broken => false,
        };
        if !is_orderly {
            reset_on_close(&client);
            reset_on_close(&node);
        }
    }

    /// Returns whether both peers have closed in an orderly way.
    async fn copy_both_ways(&self, client: &TcpStream, node: &TcpStream) -> bool {
        let (down, up) = (pin!(self.copy(node, client)), pin!(self.copy(client, node)));
        let (end, opposite, receiver) = match select(down, up).await {
            Either::Left((end, up)) => (end, up, client),
            Either::Right((end, down)) => (end, down, node),
        };
        match end {
            End::SenderFailed => false,
            End::Complete => {
                let _ = shutdown(receiver, Shutdown::Write); // The opposite direction sees an error too.
                matches!(opposite.await, End::Complete | End::ReceiverClosed)
            }
            // The receiver may have answered first, as a server does that refuses an upload.
            End::ReceiverClosed | End::ReceiverFailed => tokio::select! {
                biased;
                last = opposite => (end, last) == (End::ReceiverClosed, End::Complete),
                () = self.env.sleep(DRAIN_TIME_MAX) => false,
            },
        }
    }

    async fn copy(&self, sender: &TcpStream, receiver: &TcpStream) -> End {
        loop {
            let filled = sender.async_io(Interest::READABLE, || self.fill_pipe(sender)).await;
            let Ok((pipe, mut n_bytes)) = filled else { return End::SenderFailed };
            let is_complete = n_bytes == 0;
            while n_bytes > 0 {
                let send = || move_bytes(&pipe.0, receiver);
                match receiver.async_io(Interest::WRITABLE, send).await {
                    Ok(n_sent) => n_bytes -= n_sent,
                    Err(it) if it.kind() == io::ErrorKind::BrokenPipe => {
                        return End::ReceiverClosed;
                    }
                    Err(_) => return End::ReceiverFailed,
                }
            }
            self.keep_pipe(pipe);
            if is_complete {
                return End::Complete;
            }
            // A fast transfer must not starve the opposite direction.
            tokio::task::yield_now().await;
        }
    }

    /// Returns a pipe with what the sender has sent, and its length, which is 0 at the end of the stream.
    fn fill_pipe(&self, sender: &TcpStream) -> io::Result<((OwnedFd, OwnedFd), usize)> {
        let spare = self.spare_pipes.lock().pop();
        let pipe = spare.map_or_else(new_pipe, Ok)?;
        match move_bytes(sender, &pipe.1) {
            Ok(n_bytes) => Ok((pipe, n_bytes)),
            Err(error) => {
                self.keep_pipe(pipe);
                Err(error)
            }
        }
    }

    fn keep_pipe(&self, pipe: (OwnedFd, OwnedFd)) {
        let mut spare = self.spare_pipes.lock();
        if spare.len() < SPARE_PIPES_MAX {
            spare.push(pipe);
        }
    }
}

fn new_pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let pipe = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    let _ = fcntl_setpipe_size(&pipe.1, PIPE_BYTES); // Past the user's quota, it stays small.
    Ok(pipe)
}

fn move_bytes(from: impl AsFd, to: impl AsFd) -> io::Result<usize> {
    let once = || splice(&from, None, &to, None, SPLICE_BYTES_MAX, SpliceFlags::NONBLOCK);
    Ok(rustix::io::retry_on_intr(once)?)
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // No link inside the machine is ever congested, so pacing, as with BBR, only costs timers. Every kernel has Reno.
    if stream.peer_addr()?.ip().to_canonical().is_loopback() {
        let _ = sockopt::set_tcp_congestion(stream, "reno"); // A route may have locked the algorithm.
    }
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    Ok(sockopt::set_socket_keepalive(stream, true)?)
}

#[cfg(test)]
mod tests {
    use futures::future::join;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (outer, listener.accept().await.unwrap().0)
    }

    /// Runs `peers` with a client and a server. Returns only if the relay ends too.
    async fn check(peers: impl AsyncFnOnce(TcpStream, TcpStream)) {
        let ((client, first), (server, second)) = (connection().await, connection().await);
        let relay = Relay::new(&Env::host());
        join(relay.run(first, second), peers(client, server)).await;
    }

    /// More than the sockets' buffers hold.
    fn large_message() -> Vec<u8> {
        Vec::from_iter(0..251).repeat(100_000)
    }

    async fn read_all(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        stream.read_to_end(&mut data).await.map(|_| data)
    }

    /// Returns how much was written until the buffers were full.
    async fn fill(stream: &TcpStream) -> usize {
        let (mut n_bytes, mut n_refusals) = (0, 0);
        while n_refusals < 1000 {
            match stream.try_write(&[7; 1 << 16]) {
                Ok(n_written) => (n_bytes, n_refusals) = (n_bytes + n_written, 0),
                Err(_) => n_refusals += 1,
            }
            tokio::task::yield_now().await;
        }
        n_bytes
    }

    #[tokio::test]
    async fn each_side_can_answer_after_the_other_has_finished() {
        for is_client_first in [true, false] {
            check(async |client, server| {
                let (mut first, mut second) =
                    if is_client_first { (client, server) } else { (server, client) };
                let message = large_message();
                let ask = async {
                    first.write_all(&message).await.unwrap();
                    first.shutdown().await.unwrap();
                    assert!(read_all(&mut first).await.unwrap() == message);
                };
                let answer = async move {
                    let question = read_all(&mut second).await.unwrap();
                    second.write_all(&question).await.unwrap();
                };
                join(ask, answer).await;
            })
            .await;
        }
    }

    #[tokio::test]
    async fn a_late_reader_holds_up_only_its_direction_and_gets_everything() {
        check(async |mut client, mut server| {
            let n_bytes = fill(&client).await;
            server.write_u8(1).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 1);
            drop(client);
            assert_eq!(read_all(&mut server).await.unwrap().len(), n_bytes);
        })
        .await;
    }

    #[tokio::test]
    async fn a_reset_is_not_passed_on_as_the_end_of_the_data() {
        check(async |mut client, mut server| {
            server.write_all(b"half").await.unwrap();
            reset_on_close(&server);
            drop(server);
            let error = read_all(&mut client).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        })
        .await;
    }

    #[tokio::test]
    async fn a_client_gets_the_answer_that_refuses_its_upload() {
        check(async |mut client, mut server| {
            fill(&client).await;
            server.write_u8(1).await.unwrap();
            drop(server);
            assert_eq!(client.read_u8().await.unwrap(), 1);
            assert!(client.write_all(&large_message()).await.is_err());
        })
        .await;
    }
}
