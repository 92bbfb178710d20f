//! Forwards one connection in both directions, propagating half-close.
//!
//! The control host enforces idle and slow-client timeouts. Once the control host has closed its side, the client
//! cannot hold a connection slot by staying connected.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kactor_runtime::env::Env;
use kactor_runtime::watch;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

const BUFFER_BYTES: usize = 8 * 1024;
/// How long a client may keep sending after the control host has closed. Closing immediately could reset the connection
/// before the client has read the last response.
const LINGER: Duration = Duration::from_secs(2);

/// Returns when the control host closes the connection or `target` is no longer among the live hosts.
pub(crate) async fn forward_connection(
    env: &Env,
    mut client: TcpStream,
    mut host: TcpStream,
    target: SocketAddr,
    mut targets: watch::Receiver<Vec<SocketAddr>>,
) {
    // Disable Nagle's algorithm so that small HTTP/2 frames are not delayed. The socket still works if this fails.
    let _ = client.set_nodelay(true);
    let _ = host.set_nodelay(true);
    let host_removed = async {
        let was_removed = targets.wait_for(|it| !it.contains(&target)).await.is_ok();
        if !was_removed {
            // The sender of the host list is gone, so leave the connection open.
            std::future::pending().await
        }
    };
    let ((from_client, to_client), (from_host, to_host)) = (client.split(), host.split());
    let requests = copy(from_client, to_host);
    let responses = copy(from_host, to_client);
    tokio::pin!(requests, responses);
    let forwarded = async {
        tokio::select! { biased;
            result = &mut requests => {
                if result.is_ok() {
                    let _ = responses.await;
                }
            }
            result = &mut responses => {
                if result.is_ok() {
                    tokio::select! { biased;
                        _ = requests => {}
                        () = env.sleep(LINGER) => {}
                    }
                }
            }
        }
    };
    tokio::select! { biased;
        () = host_removed => {
            tracing::debug!(%target, "closing forwarded connection: control host is down");
        }
        // Connection errors are left to the client and the control host.
        () = forwarded => {}
    }
}

/// Copies until EOF. Detects a reset of `reader` even while a write to `writer` is blocked.
async fn copy(mut reader: ReadHalf<'_>, mut writer: WriteHalf<'_>) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let n_bytes = reader.read(&mut buffer).await?;
        if n_bytes == 0 {
            return writer.shutdown().await;
        }
        tokio::select! { biased;
            written = writer.write_all(&buffer[..n_bytes]) => written?,
            _ = reader.ready(Interest::ERROR) => return Err(io::ErrorKind::ConnectionReset.into()),
        }
    }
}
