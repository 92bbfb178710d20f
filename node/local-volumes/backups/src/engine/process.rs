//! Runs a job in the child process, and reserves space, freezes pods and thaws them when that asks for it.

use std::process::Stdio;

use anyhow::{Context, bail};
use futures::future::BoxFuture;
use kactor_restic::{Error, Event, Outcome};
use kactor_text::format::error_chain;
use kactor_volume_owner::ports::BackupSpace;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::ChildStdout;

use super::job::{ChildMessage, Job};
use crate::freezer::FrozenPods;

/// The hidden command of the binary that runs one operation.
pub const COMMAND: &str = "backup-engine";
/// Maximum size of one message of the child. The largest is a list of backups.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Receives the events of an operation.
pub type EventHandler<'a> = &'a mut (dyn FnMut(Event) + Send);

/// Each is first polled when the backup needs it, so it sees the pods that run at that time.
pub struct PodRequests<'a> {
    pub freeze: BoxFuture<'a, anyhow::Result<FrozenPods>>,
    pub have_hooks_held: BoxFuture<'a, bool>,
}

pub(super) async fn run_job(
    job: &Job,
    pods: Option<PodRequests<'_>>,
    space: Option<&dyn BackupSpace>,
    on_event: EventHandler<'_>,
) -> Result<Outcome, Error> {
    let result = run_child(job, pods, space, on_event).await;
    result.unwrap_or_else(|error| Err(Error::failed("run the backup process", &error)))
}

/// The job goes through a pipe, because other users can read a process's arguments.
async fn run_child(
    job: &Job,
    mut pods: Option<PodRequests<'_>>,
    space: Option<&dyn BackupSpace>,
    on_event: EventHandler<'_>,
) -> anyhow::Result<Result<Outcome, Error>> {
    // This is the running binary even after an upgrade has replaced its file, so both ends have the same messages.
    let mut child = tokio::process::Command::new("/proc/self/exe")
        .arg0("kactor")
        .arg(COMMAND)
        .env("TZ", "UTC0") // Times are stored with the zone's offset, which should not differ between hosts.
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        bail!("it has no pipes");
    };
    stdin.write_all(&to_line(job)?).await?;
    let (mut stdout, mut line) = (BufReader::new(stdout), Vec::new());
    let mut frozen: Option<FrozenPods> = None;
    loop {
        let message = tokio::select! {
            biased;
            message = receive(&mut stdout, &mut line) => message?,
            // The child finds the answer when it asks.
            () = freeze_ended(&mut frozen) => Some(ChildMessage::Thaw),
        };
        match message {
            Some(ChildMessage::Event(event)) => on_event(event),
            Some(ChildMessage::Freeze) => {
                let result = pods.take().context("it asked for an unexpected freeze")?.freeze.await;
                let answer = result.as_ref().map(|_| ()).map_err(error_chain);
                frozen = result.ok();
                stdin.write_all(&to_line(&answer)?).await?;
            }
            Some(ChildMessage::Thaw) => {
                if let Some(pods) = frozen.take() {
                    let pause = pods.thaw().await;
                    stdin.write_all(&to_line(&pause)?).await?;
                }
            }
            Some(ChildMessage::ConfirmHooks) => {
                let answer =
                    pods.take().context("it asked about unexpected hooks")?.have_hooks_held.await;
                stdin.write_all(&to_line(&answer)?).await?;
            }
            Some(ChildMessage::Reserve(dir, request)) => {
                let space = space.context("it asked for unexpected space")?;
                let answer = space.reserve(dir, request).await.map_err(|it| error_chain(&it));
                stdin.write_all(&to_line(&answer)?).await?;
            }
            Some(ChildMessage::Finished(result)) => {
                drop(frozen);
                child.wait().await?;
                return Ok(*result);
            }
            None => {
                drop(frozen);
                let status = child.wait().await?;
                bail!("it ended without a result ({status})");
            }
        }
    }
}

fn to_line(value: &impl serde::Serialize) -> serde_json::Result<Vec<u8>> {
    Ok((serde_json::to_string(value)? + "\n").into_bytes())
}

/// It can be canceled, because `line` keeps what was read.
async fn receive(
    stdout: &mut BufReader<ChildStdout>,
    line: &mut Vec<u8>,
) -> anyhow::Result<Option<ChildMessage>> {
    stdout.take(MESSAGE_BYTES_MAX).read_until(b'\n', line).await?;
    let line = std::mem::take(line);
    Ok(if line.is_empty() { None } else { Some(serde_json::from_slice(&line)?) })
}

async fn freeze_ended(frozen: &mut Option<FrozenPods>) {
    match frozen {
        Some(pods) => pods.ended().await,
        None => std::future::pending().await,
    }
}
