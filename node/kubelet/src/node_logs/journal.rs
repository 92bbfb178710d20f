//! Reads the systemd journal for node log queries, by running `journalctl`.
//!
//! No shell is involved, and each value is joined to its option with `=`, so a client's text cannot become an option.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use kactor_runtime::env::{Env, ProcessOutput, ProcessSpec};
use tokio::sync::Semaphore;

use super::query::JournalFilter;
use crate::error::KubeletApiError;

/// For each run of `journalctl`.
const TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: usize = 16 << 20;
const CHUNK_BYTES: usize = 64 * 1024;
/// Each query keeps its output in memory until the client has received it.
const QUERIES_MAX: usize = 4;

pub(crate) struct Journal {
    permits: Arc<Semaphore>,
}

impl Default for Journal {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(QUERIES_MAX)) }
    }
}

impl Journal {
    /// Returns the entries of those services that are in the journal, and the names of the others.
    pub(super) async fn read(
        &self,
        env: &Env,
        services: Vec<String>,
        filter: &JournalFilter,
    ) -> Result<(BoxStream<'static, Bytes>, Vec<String>), KubeletApiError> {
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| {
            KubeletApiError::TooManyRequests(format!(
                "the node is already serving {QUERIES_MAX} log queries; try again later"
            ))
        })?;
        let failed = |it: io::Error| KubeletApiError::Failed(format!("journalctl failed: {it}"));
        let known = match run(env, vec!["--field=_SYSTEMD_UNIT".to_owned()]).await {
            Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(), // No systemd.
            Err(error) => return Err(failed(error)),
        };
        let (units, others): (Vec<String>, Vec<String>) = services.into_iter().partition(|name| {
            let name = name.as_str();
            known.lines().any(|it| it == name || it.strip_suffix(".service") == Some(name))
        });
        // Without a unit, journalctl would print the whole journal.
        if units.is_empty() {
            return Ok((stream::empty().boxed(), others));
        }
        let text = response_text(run(env, arguments(&units, filter)).await.map_err(failed)?);
        let chunks = (0..text.len()).step_by(CHUNK_BYTES).map(move |start| {
            let _held_until_sent = &permit;
            Bytes::copy_from_slice(&text[start..text.len().min(start + CHUNK_BYTES)])
        });
        Ok((stream::iter(chunks).boxed(), others))
    }
}

async fn run(env: &Env, args: Vec<String>) -> io::Result<ProcessOutput> {
    let command = ProcessSpec { program: "journalctl".into(), args, env: Vec::new(), dir: None };
    tokio::select! {
        biased;
        output = env.processes.run(&command, Vec::new(), OUTPUT_BYTES_MAX + 1) => output,
        () = env.sleep(TIMEOUT) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "it timed out; narrow the query with tailLines or sinceTime",
        )),
    }
}

fn arguments(units: &[String], filter: &JournalFilter) -> Vec<String> {
    let mut args = ["--utc", "--no-pager", "--output=short-precise"].map(str::to_owned).to_vec();
    // journalctl would read a date in the host's time zone, even with --utc.
    args.extend(filter.since.map(|it| format!("--since=@{}", it.seconds())));
    args.extend(filter.until.map(|it| format!("--until=@{}", it.seconds())));
    args.extend(filter.tail_lines.map(|it| format!("--lines={it}")));
    args.extend(filter.boot.map(|it| format!("--boot={it}")));
    args.extend(filter.pattern.as_ref().map(|it| format!("--grep={it}")));
    args.extend(units.iter().map(|it| format!("--unit={it}")));
    args
}

/// Includes journalctl's own messages, such as those about an invalid pattern or a boot that it does not have.
fn response_text(output: ProcessOutput) -> Vec<u8> {
    let mut text = output.stdout;
    text.extend(output.stderr);
    if text.len() > OUTPUT_BYTES_MAX {
        text.truncate(OUTPUT_BYTES_MAX);
        text.extend(b"\n(truncated after 16 MiB; narrow the query with tailLines or sinceTime)\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;

    use super::*;

    #[test]
    fn joins_each_value_to_its_option() {
        let filter = JournalFilter {
            since: Some(Timestamp(1000)),
            until: Some(Timestamp(2000)),
            tail_lines: Some(5),
            boot: Some(-1),
            pattern: Some("--help $HOME".to_owned()),
        };
        let expected = [
            "--since=@1",
            "--until=@2",
            "--lines=5",
            "--boot=-1",
            "--grep=--help $HOME",
            "--unit=-f",
        ];
        assert_eq!(arguments(&["-f".to_owned()], &filter)[3..], expected);
    }

    #[test]
    fn marks_truncated_output() {
        for (len, last_byte) in [(OUTPUT_BYTES_MAX - 1, b'e'), (OUTPUT_BYTES_MAX, b'\n')] {
            let output = ProcessOutput { code: Some(0), stdout: vec![0; len], stderr: vec![b'e'] };
            assert_eq!(response_text(output).last(), Some(&last_byte));
        }
    }
}
