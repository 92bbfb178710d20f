//! An HTTP server that responds with its pod's name, and closes each connection after one request.

use std::ffi::c_int;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_LINE_BYTES_MAX: u64 = 16 << 10;
const REQUEST_BYTES_MAX: u64 = 16 << 20;

/// Serves until the process gets SIGINT or SIGTERM.
pub fn run(port: u16) -> io::Result<()> {
    let hostname = |_| std::fs::read_to_string("/proc/sys/kernel/hostname");
    let name = std::env::var("POD_NAME").or_else(hostname)?;
    let name = name.trim();
    exit_on_stop_signals();
    let address = SocketAddr::from(([0, 0, 0, 0], port));
    let listener = TcpListener::bind(address)
        .map_err(|it| io::Error::other(format!("failed to listen on {address}: {it}")))?;
    log(&format!("{name} is listening on {}", listener.local_addr()?));
    let accept = || {
        for stream in listener.incoming().flatten() {
            let _ = respond(&stream, name); // An error affects only that client.
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..CONNECTIONS_MAX {
            // Under a low limit on processes, fewer threads will do.
            let _ = std::thread::Builder::new().spawn_scoped(scope, accept);
        }
        accept();
    });
    Ok(())
}

/// The server is PID 1 of its container, which gets only the signals that it handles.
fn exit_on_stop_signals() {
    const SIGINT: c_int = 2;
    const SIGTERM: c_int = 15;
    unsafe extern "C" {
        fn signal(number: c_int, handler: extern "C" fn(c_int)) -> usize;
        safe fn _exit(status: c_int) -> !;
    }
    extern "C" fn exit(_: c_int) {
        _exit(0)
    }
    for number in [SIGINT, SIGTERM] {
        // SAFETY: the handler only calls `_exit`, which is async-signal-safe.
        unsafe { signal(number, exit) };
    }
}

pub(crate) fn respond(mut stream: &TcpStream, name: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    let mut line = String::new();
    BufReader::new(stream.take(REQUEST_LINE_BYTES_MAX)).read_line(&mut line)?;
    let [method, target, _version] = line.split(' ').collect::<Vec<_>>()[..] else {
        return stream.write_all(b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n");
    };
    let path = target.split_once('?').map_or(target, |it| it.0);
    let text = if path == "/healthz" {
        "ok\n".to_owned()
    } else {
        let peer = stream.peer_addr()?.ip();
        log(&format!("{} {} from {peer}", method.escape_debug(), path.escape_debug()));
        format!("hello from {name}\n")
    };
    let (length, body) = (text.len(), if method == "HEAD" { "" } else { &text });
    let response =
        format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
    stream.write_all(response.as_bytes())?;
    // Closing a socket with unread data resets the connection, and the client could lose the response.
    stream.shutdown(Shutdown::Write)?;
    io::copy(&mut stream.take(REQUEST_BYTES_MAX), &mut io::sink()).map(drop)
}

fn log(line: &str) {
    let _ = writeln!(io::stdout(), "{line}"); // stdout may have no reader.
}
