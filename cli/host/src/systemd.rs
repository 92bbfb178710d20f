//! Messages to systemd (sd_notify(3)). Nothing is sent outside a systemd unit.
//!
//! An upgrade stops the host and starts it again in the same unit, partly in a child process. kactor therefore sends
//! neither `STOPPING=1`, after which systemd would kill it, nor `MAINPID=`.

use std::convert::Infallible;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use kactor_client::ApiClient;
use kactor_data_dir::DataDir;
use kactor_logging::print_error;
use kactor_runtime::env::{Env, NOTIFY_SOCKET_VARIABLE};
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;

const SEND_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// systemd drops a message of more than 4 KiB, and a character takes up to four bytes.
const STATUS_CHARS_MAX: usize = 500;

/// Sends a message of `NAME=VALUE` lines.
pub(crate) fn notify(message: &str) -> io::Result<()> {
    let Some(socket) = std::env::var_os(NOTIFY_SOCKET_VARIABLE) else { return Ok(()) };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.send_to_addr(message.as_bytes(), &address).map(drop)
}

/// Reports the unit as ready once this host serves the API: a control host when `/readyz` passes, and a worker when it
/// can read its Node through a control host. Until then, `systemctl status` shows what the host waits for.
pub async fn report_readiness(env: &Env, dir: &DataDir) -> Infallible {
    if std::env::var_os(NOTIFY_SOCKET_VARIABLE).is_some() {
        // Boxed, because the request's future is large and `kactor up` keeps this one for as long as it runs.
        Box::pin(wait_and_notify(env, dir)).await;
    }
    std::future::pending().await
}

async fn wait_and_notify(env: &Env, dir: &DataDir) {
    let (mut interval, mut last_message) = (FIRST_POLL_INTERVAL, String::new());
    loop {
        let reason = unready_reason(dir).await.unwrap_or_else(|it| Some(error_chain(&it)));
        let message = readiness_message(reason.as_deref());
        let result = if message == last_message { Ok(()) } else { notify(&message) };
        match result {
            Ok(()) if reason.is_none() => return,
            Ok(()) => last_message = message,
            Err(error) if reason.is_none() => {
                return print_error(&format!("failed to report readiness to systemd: {error}"));
            }
            Err(_) => {} // The status is only informational.
        }
        env.sleep(interval).await;
        interval = (interval * 3 / 2).min(POLL_INTERVAL_MAX);
    }
}

/// Asks the host as a client does, so that the answer also covers its listener and its certificates.
async fn unready_reason(dir: &DataDir) -> anyhow::Result<Option<String>> {
    let status = ApiClient::for_data_dir(dir)?.status().await?;
    if status.is_serving {
        return Ok(None);
    }
    Ok(Some(status.summary.unwrap_or_else(|| "the host is starting".to_owned())))
}

fn readiness_message(unready_reason: Option<&str>) -> String {
    // The empty status clears the last reason. Nothing updates it later, so any text could become wrong.
    let Some(reason) = unready_reason else { return "READY=1\nSTATUS=".to_owned() };
    // A line break would start another assignment.
    let line: String = escape(&reason.replace('\n', " ")).chars().take(STATUS_CHARS_MAX).collect();
    format!("STATUS=waiting: {line}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_one_bounded_line() {
        assert_eq!(readiness_message(None), "READY=1\nSTATUS=");
        assert_eq!(readiness_message(Some("a\nREADY=1")), "STATUS=waiting: a READY=1");
        assert!(readiness_message(Some("é".repeat(5000).as_str())).len() < 4096);
    }
}
