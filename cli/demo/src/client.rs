//! An HTTP client for `kubectl exec`. It speaks HTTP/1.0, so that no response is chunked.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Sends the requests, each on a new connection so that different replicas can respond.
pub fn run(url: &str, times: u32) -> io::Result<()> {
    let target = HttpTarget::parse(url).ok_or_else(|| {
        io::Error::other(format!("invalid URL {url:?}: expected http://host[:port][/path]"))
    })?;
    for _ in 0..times {
        let body = target.get().map_err(|error| match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => {
                format!("{url} did not respond within {} s", TIMEOUT.as_secs())
            }
            _ => format!("request to {url} failed: {error}"),
        });
        io::stdout().write_all(body.map_err(io::Error::other)?.as_bytes())?;
    }
    io::stdout().flush()
}

/// `http://host[:port][/path]`.
struct HttpTarget<'a> {
    host: &'a str,
    port: u16,
    /// Without the first slash.
    path: &'a str,
}

impl<'a> HttpTarget<'a> {
    fn parse(url: &'a str) -> Option<Self> {
        let rest = url.strip_prefix("http://").filter(|it| it.bytes().all(|byte| byte > b' '))?;
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
            _ => (authority, 80),
        };
        let path = path.strip_prefix('/').unwrap_or(path);
        (!host.is_empty()).then_some(Self { host, port, path })
    }

    fn connect(&self) -> io::Result<TcpStream> {
        let mut result = Err(io::Error::other("the name has no address"));
        for address in (self.host.trim_matches(['[', ']']), self.port).to_socket_addrs()? {
            result = result.or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT));
        }
        result
    }

    fn get(&self) -> io::Result<String> {
        let mut stream = self.connect()?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let request = format!("GET /{} HTTP/1.0\r\nhost: {}\r\n\r\n", self.path, self.host);
        stream.write_all(request.as_bytes())?;
        let (mut reader, mut response) = (stream.take(RESPONSE_BYTES_MAX), Vec::new());
        reader.read_to_end(&mut response)?;
        if reader.limit() == 0 {
            return Err(io::Error::other("the response is larger than 1 MiB"));
        }
        let response = String::from_utf8_lossy(&response);
        let Some((head, body)) = response.split_once("\r\n\r\n") else {
            return Err(io::Error::other("the connection was closed before a response arrived"));
        };
        match head.split_whitespace().nth(1).unwrap_or_default() {
            code if code.starts_with('2') => Ok(body.to_owned()),
            code => Err(io::Error::other(format!("the server returned status {code}: {body}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn parses_only_http_urls_with_host() {
        for (url, expected) in [
            ("http://hello", Some(("hello", 80, ""))),
            ("http://10.0.0.1:8080/a?b", Some(("10.0.0.1", 8080, "a?b"))),
            ("http://[::1]?a", Some(("[::1]", 80, "?a"))),
            ("http://[::1]:81/", Some(("[::1]", 81, ""))),
            ("http://a/b\r\nc: d", None),
            ("https://hello", None),
            ("hello", None),
            ("http://", None),
            ("/a", None),
        ] {
            assert_eq!(
                HttpTarget::parse(url).map(|it| (it.host, it.port, it.path)),
                expected,
                "{url}"
            );
        }
    }

    #[test]
    fn client_receives_server_name() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        for (path, expected) in [("", "hello from hello-a\n"), ("healthz?a", "ok\n")] {
            std::thread::scope(|scope| {
                scope.spawn(|| crate::server::respond(&listener.accept().unwrap().0, "hello-a"));
                assert_eq!(HttpTarget { host: "127.0.0.1", port, path }.get().unwrap(), expected);
            });
        }
    }
}
