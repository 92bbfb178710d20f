//! Streaming cases: exec, attach and terminals.

use futures::future::{Either, select};
use kactor_drivers::driver::exec_sync;
use kactor_drivers::session::{AttachSpec, ExecSession, ExecSpec, OnDrop, WindowSize};
use kactor_drivers::spec::{Stdin, Terminal};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::*;

type Reader = Box<dyn AsyncRead + Send + Unpin>;

/// Starts a pod with one long-running container.
async fn start_sleeper(ctx: &CaseContext<'_>) -> Result<ContainerSpec, String> {
    let mut spec = ctx.shell_container("main", "exec sleep 100000");
    spec.env = vec![("SUITE".to_owned(), "yes".to_owned())];
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    Ok(spec)
}

fn shell_command(script: &str) -> Vec<String> {
    ["/bin/sh", "-c", script].map(str::to_owned).to_vec()
}

/// Returns a script that prints the terminal's size after a resize to `size`. The embedded runtime resizes before the
/// call returns, so later input is always read with the new size in effect. With other runtimes the script waits for
/// the new size: CRI sends a resize on a separate stream without an acknowledgement, so later input can arrive first.
fn print_size_script(ctx: &CaseContext<'_>, size: &str) -> String {
    if ctx.driver().name() == "embedded" {
        return "stty size".to_owned();
    }
    format!("until [ \"$(stty size)\" = '{size}' ]; do sleep 0.05; done; stty size")
}

/// Reads until `text` appears or the stream ends.
async fn read_until(
    ctx: &CaseContext<'_>,
    stream: &mut Reader,
    text: &str,
) -> Result<String, String> {
    let mut output = Vec::new();
    let mut buffer = [0_u8; 1024];
    let timeout = ctx.fixture.env.sleep(WAIT_TIMEOUT);
    let mut timeout = std::pin::pin!(timeout);
    loop {
        let read = std::pin::pin!(stream.read(&mut buffer));
        match select(read, timeout.as_mut()).await {
            Either::Left((Ok(n @ 1..), _)) => output.extend_from_slice(&buffer[..n]),
            Either::Left(_) | Either::Right(_) => {
                let output = String::from_utf8_lossy(&output);
                return Err(format!("the stream ended without {text:?}: {output:?}"));
            }
        }
        let output_text = String::from_utf8_lossy(&output);
        if output_text.contains(text) {
            return Ok(output_text.into_owned());
        }
    }
}

async fn close_and_wait(session: ExecSession) -> Result<i32, String> {
    let ExecSession { stdin, stdout, stderr, window, exit } = session;
    drop((stdin, stdout, stderr, window));
    exit.await.map(|it| it.code).map_err(error_message)
}

pub(super) async fn exec(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = start_sleeper(ctx).await?;
    let script = "echo $SUITE; echo bad >&2; exit 9";
    let output =
        exec_sync(ctx.driver(), &spec.id, shell_command(script)).await.map_err(error_message)?;
    let actual = (output.stdout.as_slice(), output.stderr.as_slice(), output.code);
    ensure(actual == (b"yes\n", b"bad\n", 9), || format!("exec returned {output:?}"))?;

    let request = ExecSpec {
        command: shell_command("cat; exit 4"),
        stdin: Stdin::Open,
        terminal: Terminal::None,
        size: None,
        on_drop: OnDrop::Detach,
    };
    let mut session = ctx.driver().exec(&spec.id, &request).await.map_err(error_message)?;
    let mut stdin = session.stdin.take().ok_or("no stdin")?;
    let mut stdout = session.stdout.take().ok_or("no stdout")?;
    let large = vec![b'x'; 300_000]; // More than a pipe holds.
    let write_stdin = async {
        stdin.write_all(&large).await.map_err(|it| it.to_string())?;
        stdin.shutdown().await.map_err(|it| it.to_string())?;
        drop(stdin);
        Ok::<(), String>(())
    };
    let mut echoed = Vec::new();
    let (write_result, read_result) = futures::join!(write_stdin, stdout.read_to_end(&mut echoed));
    write_result?;
    read_result.map_err(|it| it.to_string())?;
    ensure(echoed == large, || format!("{} of {} bytes were echoed", echoed.len(), large.len()))?;
    let code = close_and_wait(session).await?;
    ensure(code == 4, || format!("exit code {code}"))
}

pub(super) async fn exec_failure(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = start_sleeper(ctx).await?;
    let missing = vec!["/bin/no-such-program".to_owned()];
    match exec_sync(ctx.driver(), &spec.id, missing).await {
        Err(DriverError::Start { reason, .. }) => {
            ensure(reason.contains("no-such-program"), || {
                format!("the error does not name the command: {reason:?}")
            })?;
        }
        other => return Err(format!("exec returned {other:?}")),
    }
    ctx.driver().stop_container(&spec.id, Duration::ZERO).await.map_err(error_message)?;
    match exec_sync(ctx.driver(), &spec.id, shell_command("true")).await {
        Err(DriverError::WrongState { .. }) => Ok(()),
        other => Err(format!("exec in an exited container returned {other:?}")),
    }
}

/// A probe that timed out must be killed, along with its children.
pub(super) async fn exec_dropped(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = start_sleeper(ctx).await?;
    let n_running = async || {
        let count_command = shell_command("ps | grep -c 'sleep [8]6421'");
        let output =
            exec_sync(ctx.driver(), &spec.id, count_command).await.map_err(error_message)?;
        Ok::<_, String>(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let probe = exec_sync(ctx.driver(), &spec.id, shell_command("sleep 86421; true"));
    let wait_until_running = ctx.wait_until("the shell and its child are running", async || {
        Ok((n_running().await? == "2").then_some(()))
    });
    match select(Box::pin(probe), Box::pin(wait_until_running)).await {
        Either::Left((result, _)) => {
            return Err(format!("the probe exited unexpectedly: {result:?}"));
        }
        Either::Right((wait_result, probe)) => {
            drop(probe);
            wait_result?;
        }
    }
    ctx.wait_until("the shell and its child have exited", async || {
        Ok((n_running().await? == "0").then_some(()))
    })
    .await
}

pub(super) async fn exec_terminal(ctx: &CaseContext<'_>) -> CaseResult {
    let spec = start_sleeper(ctx).await?;
    let print_size = print_size_script(ctx, "45 123");
    let script = format!("tty; echo TERM=$TERM; echo ready; read go; {print_size}; exit 5");
    let request = ExecSpec {
        command: shell_command(&script),
        stdin: Stdin::Open,
        terminal: Terminal::Tty,
        size: Some(WindowSize { columns: 80, rows: 24 }),
        on_drop: OnDrop::Detach,
    };
    let mut session = ctx.driver().exec(&spec.id, &request).await.map_err(error_message)?;
    let mut stdin = session.stdin.take().ok_or("no stdin")?;
    let mut stdout = session.stdout.take().ok_or("no stdout")?;
    ensure(session.stderr.is_none(), || "a terminal session must not have stderr".to_owned())?;
    let output = read_until(ctx, &mut stdout, "ready").await?;
    let has_terminal = output.contains("/dev/") && output.contains("TERM=xterm");
    ensure(has_terminal, || format!("unexpected tty and TERM: {output:?}"))?;
    let window = session.window.as_ref().ok_or("no window")?;
    window.resize(WindowSize { columns: 123, rows: 45 }).map_err(error_message)?;
    stdin.write_all(b"go\n").await.map_err(|it| it.to_string())?;
    read_until(ctx, &mut stdout, "45 123").await?;
    session.stdin = Some(stdin);
    session.stdout = Some(stdout);
    let exit = session.exit.await.map_err(error_message)?;
    ensure(exit.code == 5, || format!("exit code {}", exit.code))
}

pub(super) async fn attach(ctx: &CaseContext<'_>) -> CaseResult {
    let mut spec =
        ctx.shell_container("main", "echo ready; while read line; do echo got $line; done; exit 6");
    spec.stdin = Stdin::Once;
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "ready").await?;
    let request = AttachSpec { stdin: Stdin::Open };
    let mut session = ctx.driver().attach(&spec.id, &request).await.map_err(error_message)?;
    let mut stdin = session.stdin.take().ok_or("no stdin")?;
    let mut stdout = session.stdout.take().ok_or("no stdout")?;
    stdin.write_all(b"one\n").await.map_err(|it| it.to_string())?;
    read_until(ctx, &mut stdout, "got one\n").await?;
    ctx.wait_for_log(&spec, "got one").await?; // The output also goes to the log.
    stdin.shutdown().await.map_err(|it| it.to_string())?;
    drop(stdin); // With stdinOnce, the container sees EOF.
    let exit = session.exit.await.map_err(error_message)?;
    ensure(exit.code == 6, || format!("exit code {}", exit.code))
}

pub(super) async fn container_terminal(ctx: &CaseContext<'_>) -> CaseResult {
    let script = format!("tty; read go; {}; exit 2", print_size_script(ctx, "33 99"));
    let mut spec = ctx.shell_container("main", &script);
    spec.stdin = Stdin::Open;
    spec.terminal = Terminal::Tty;
    ctx.create_pod(&ctx.sandbox_spec()).await?;
    ctx.start(&spec).await?;
    ctx.wait_for_log(&spec, "/dev/").await?;
    let request = AttachSpec { stdin: Stdin::Open };
    let mut session = ctx.driver().attach(&spec.id, &request).await.map_err(error_message)?;
    let window = session.window.as_ref().ok_or("no window")?;
    window.resize(WindowSize { columns: 99, rows: 33 }).map_err(error_message)?;
    let mut stdin = session.stdin.take().ok_or("no stdin")?;
    let mut stdout = session.stdout.take().ok_or("no stdout")?;
    stdin.write_all(b"go\n").await.map_err(|it| it.to_string())?;
    read_until(ctx, &mut stdout, "33 99").await?;
    let exit = session.exit.await.map_err(error_message)?;
    ensure(exit.code == 2, || format!("exit code {}", exit.code))
}
