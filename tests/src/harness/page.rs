//! Fetches a page over plain HTTP/1.0, with one connection for each request.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Returns the whole response, with its head. `timeout` limits the connection and each read.
pub fn get(address: SocketAddr, host: &str, path: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Returns the trimmed body of `GET /` at `IP:PORT`, or `None` if the request fails.
pub fn body(address: &str) -> Option<String> {
    let response = get(address.parse().ok()?, address, "/", Duration::from_secs(5)).ok()?;
    response.split_once("\r\n\r\n").map(|(_, body)| body.trim().to_owned())
}
