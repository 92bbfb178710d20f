//! The `etcd` of envtest. It stores nothing: it answers the health check, and tells the API server its data directory.

use std::ffi::OsStr;
use std::fs::DirBuilder;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::net::sockopt::{Timeout, set_socket_timeout};

use super::parent::{CHECK_INTERVAL, ParentProcess};

const DATA_DIR_PATH: &str = "/kactor/data-dir";
const MESSAGE_BYTES_MAX: u64 = 16 << 10;
/// Requests are served one at a time, so a silent client must not hold up the others for long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const HEALTH: &[u8] = br#"{"health":"true","reason":""}"#;
const NOT_ETCD: &[u8] = b"this etcd is kactor, which does not serve etcd's API\n";

/// Returns the `HOST:PORT` of a URL.
fn authority(url: &str) -> anyhow::Result<&str> {
    let rest = url.strip_prefix("http://").filter(|it| !it.contains(','));
    Ok(rest.context("expected one URL that starts with http://")?.trim_end_matches('/'))
}

/// Serves until a signal ends the process, or the test process dies.
pub fn serve(url: &str, dir: &Path) -> anyhow::Result<()> {
    let parent = ParentProcess::new(dir);
    let dir = std::path::absolute(dir).context("--data-dir")?;
    ensure!(
        !dir.join("member").exists(),
        "--data-dir {} holds the data of a real etcd, which kactor cannot read",
        dir.display()
    );
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    created.with_context(|| format!("--data-dir {}", dir.display()))?;
    let listener = authority(url).and_then(|it| Ok(TcpListener::bind(it)?));
    let listener = listener.with_context(|| format!("--listen-client-urls {url}"))?;
    set_socket_timeout(&listener, Timeout::Recv, Some(CHECK_INTERVAL))?;
    while !parent.clean_up_if_dead() {
        if let Ok((stream, _)) = listener.accept() {
            let _ = respond(&stream, &dir); // The client reports a failed request.
        }
    }
    Ok(())
}

fn respond(mut stream: &TcpStream, dir: &Path) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut lines = BufReader::new(stream.take(MESSAGE_BYTES_MAX)).lines();
    let first = lines.next().transpose()?.unwrap_or_default();
    // Closing a socket with unread headers would reset the connection.
    while lines.next().transpose()?.is_some_and(|it| !it.is_empty()) {}
    let (status, body) = match first.split([' ', '?']).nth(1) {
        Some("/health") => ("200 OK", HEALTH),
        Some(DATA_DIR_PATH) => ("200 OK", dir.as_os_str().as_bytes()),
        _ => ("404 Not Found", NOT_ETCD),
    };
    let head =
        format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat())
}

/// Asks the `etcd` at `url` for its data directory.
pub fn data_dir(url: &str) -> anyhow::Result<PathBuf> {
    let address = authority(url)?;
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let request =
        format!("GET {DATA_DIR_PATH} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.take(MESSAGE_BYTES_MAX).read_to_end(&mut response)?;
    let head_len = response.windows(5).position(|it| it == b"\r\n\r\n/");
    let head_len = head_len.filter(|_| response.starts_with(b"HTTP/1.1 200 "));
    let head_len = head_len.context("this is not the etcd that `kactor envtest` installs")?;
    Ok(OsStr::from_bytes(&response[head_len + 4..]).into())
}
