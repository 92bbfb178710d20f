//! Opens a TCP connection to whichever address of a name accepts first (Happy Eyeballs, RFC 8305).
//!
//! A broken route usually drops packets, so trying the addresses one after the other would spend the caller's whole
//! time limit on the first. Simulations have no sockets, so the timer is the real one, and no `Env` is needed.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};

/// The head start of each attempt over the next.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Bounds the sockets that the owner of a name can make this host open.
const ADDRESSES_MAX: usize = 16;

/// Connects to `"HOST:PORT"` or `(host, port)`. The caller limits the time; dropping the future ends all attempts.
pub async fn connect(target: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let addresses = lookup_host(target).await?.collect();
    connect_any(addresses).await
}

/// Like [`connect`], for a caller that has resolved the name in order to check its addresses.
pub async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    race(addresses, TcpStream::connect).await
}

/// Alternates between the address families, and otherwise keeps the resolver's order of preference.
pub fn interleave(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|it| it.is_ipv6() == prefers_ipv6);
    let pairs =
        (0..preferred.len().max(others.len())).map(|it| [preferred.get(it), others.get(it)]);
    pairs.flatten().flatten().copied().collect()
}

async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = interleave(addresses).into_iter().take(ADDRESSES_MAX).peekable();
    let mut attempts = FuturesUnordered::new();
    let mut error = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    loop {
        attempts.extend(waiting.next().map(&attempt));
        let finished = match waiting.peek() {
            Some(_) => tokio::time::timeout(ATTEMPT_DELAY, attempts.next()).await,
            None => Ok(attempts.next().await),
        };
        match finished {
            Ok(Some(Ok(stream))) => return Ok(stream),
            // A refusal says more about the server than the lack of a route in the other family.
            Ok(Some(Err(it))) if error.kind() != io::ErrorKind::ConnectionRefused => error = it,
            Ok(None) => return Err(error),
            Ok(Some(Err(_))) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, InvalidInput, NetworkUnreachable, TimedOut};
    use std::net::{Ipv4Addr, Ipv6Addr};

    use tokio::time::{sleep, timeout};

    use super::*;

    const OPEN: u16 = 1;
    const SLOW: u16 = 2;
    const SILENT: u16 = 3;
    const CLOSED: u16 = 4;
    const UNROUTED: u16 = 5;

    async fn attempt(address: SocketAddr) -> io::Result<SocketAddr> {
        match address.port() {
            SLOW => sleep(3 * ATTEMPT_DELAY).await,
            SILENT => std::future::pending().await,
            CLOSED => return Err(ConnectionRefused.into()),
            UNROUTED => return Err(NetworkUnreachable.into()),
            _ => {}
        }
        Ok(address)
    }

    #[tokio::test(start_paused = true)]
    async fn silent_address_does_not_hide_the_others() {
        let v4 = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let v6 = |port| SocketAddr::from((Ipv6Addr::LOCALHOST, port));
        for (addresses, expected) in [
            (vec![v6(OPEN), v4(OPEN)], Ok(v6(OPEN))),
            (vec![v4(SILENT), v6(OPEN)], Ok(v6(OPEN))),
            (vec![v4(SILENT), v4(OPEN)], Ok(v4(OPEN))),
            ([vec![v6(SILENT); 50], vec![v4(OPEN)]].concat(), Ok(v4(OPEN))),
            ([vec![v4(CLOSED); 10], vec![v4(OPEN)]].concat(), Ok(v4(OPEN))),
            (vec![v6(SLOW), v4(CLOSED)], Ok(v6(SLOW))),
            (vec![v4(CLOSED), v6(UNROUTED)], Err(ConnectionRefused)),
            (vec![], Err(InvalidInput)),
        ] {
            let result = timeout(4 * ATTEMPT_DELAY, race(addresses.clone(), attempt)).await;
            let result = result.map_or(Err(TimedOut), |it| it.map_err(|it| it.kind()));
            assert_eq!(result, expected, "{addresses:?}");
        }
    }
}
