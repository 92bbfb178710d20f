//! Tests of the real-host `Env`: executors, aborts, the disk and child processes.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::HostRuntime;
use crate::env::{Executor, OpenMode, ProcessSpec};

fn event_channel() -> (SyncSender<String>, Receiver<String>) {
    sync_channel(16)
}

fn recv_with_timeout<T>(receiver: &Receiver<T>) -> Option<T> {
    receiver.recv_timeout(Duration::from_secs(20)).ok()
}

#[test]
fn each_executor_has_its_own_thread() {
    let runtime = HostRuntime::start();
    let (sender, names) = event_channel();
    for executor in [Executor::Control, Executor::Control, Executor::Raft] {
        let sender = sender.clone();
        runtime.env().spawn(executor, async move {
            let name = std::thread::current().name().unwrap_or_default().to_owned();
            sender.send(name).unwrap();
        });
    }
    let mut seen: Vec<String> = (0..3).map(|_| recv_with_timeout(&names).unwrap()).collect();
    seen.sort();
    assert_eq!(seen, ["control-0", "control-0", "raft-0"]);
}

#[test]
fn links_share_the_raft_thread_only_with_few_cores() {
    for (cores, expected) in [(2, "raft-0"), (3, "links-0")] {
        let runtime = HostRuntime::with_cores(cores);
        let (sender, names) = event_channel();
        runtime.env().spawn(Executor::Links, async move {
            sender.send(std::thread::current().name().unwrap().to_owned()).unwrap();
        });
        assert_eq!(recv_with_timeout(&names).unwrap(), expected);
    }
}

struct NotifyOnDrop(SyncSender<String>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        let _ = self.0.send("dropped".into());
    }
}

#[test]
fn abort_drops_future_at_await_point() {
    let runtime = HostRuntime::start();
    let (sender, events) = event_channel();
    let env = runtime.env().clone();
    let task = runtime.env().spawn(Executor::Control, async move {
        let guard = NotifyOnDrop(sender.clone());
        sender.send("started".into()).unwrap();
        env.sleep(Duration::from_secs(3600)).await;
        drop(guard);
    });
    assert_eq!(recv_with_timeout(&events).as_deref(), Some("started"));
    task.abort();
    assert_eq!(recv_with_timeout(&events).as_deref(), Some("dropped"));
}

#[test]
fn stop_drops_running_tasks_and_ignores_new_ones() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let (sender, events) = event_channel();
    let late_sender = sender.clone();
    env.spawn(Executor::Node, async move {
        let _guard = NotifyOnDrop(sender.clone());
        sender.send("started".into()).unwrap();
        std::future::pending::<()>().await;
    });
    assert_eq!(recv_with_timeout(&events).as_deref(), Some("started"));
    runtime.stop();
    assert_eq!(recv_with_timeout(&events).as_deref(), Some("dropped"));
    env.spawn(Executor::Node, async move { late_sender.send("late".into()).unwrap() });
    assert!(events.recv().is_err(), "the task was dropped with its sender");
}

#[test]
fn panic_kills_task_but_not_executor() {
    let runtime = HostRuntime::start();
    runtime.env().spawn(Executor::Control, async { panic!("intentional panic") });
    let (sender, events) = event_channel();
    runtime.env().spawn(Executor::Control, async move { sender.send("alive".into()).unwrap() });
    assert_eq!(recv_with_timeout(&events).as_deref(), Some("alive"));
}

#[test]
fn sleep_never_wakes_early() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let at = env.monotonic() + Duration::from_millis(5);
    let now = runtime
        .block_on(async move {
            env.clock.sleep_until(at).await;
            env.monotonic()
        })
        .unwrap();
    assert!(now >= at, "{now:?} < {at:?}");
}

#[test]
fn random_uuids_are_unique_and_version_4() {
    let runtime = HostRuntime::start();
    let (a, b) = (runtime.env().random_uuid(), runtime.env().random_uuid());
    assert_ne!(a, b);
    assert_eq!((a.len(), &a[14..15]), (36, "4"));
}

#[test]
fn disk_persists_writes_and_errors_include_path() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = HostRuntime::start();
    let disk = runtime.env().disk.clone();
    let path = dir.path().join("log");
    let missing = disk.open(&path, OpenMode::ReadWrite).err().unwrap();
    assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    assert!(missing.to_string().contains("log"), "{missing}");

    let file = disk.open(&path, OpenMode::CreateNew).unwrap();
    assert!(disk.open(&path, OpenMode::CreateNew).is_err());
    file.write_all_at(3, b"abc").unwrap();
    file.allocate(200_000).unwrap();
    assert_eq!(file.len().unwrap(), 200_000);
    let mut read = [9; 8];
    assert_eq!(file.read_at(0, &mut read).unwrap(), 8);
    assert_eq!(&read, b"\0\0\0abc\0\0");
    assert_eq!(file.read_at(200_000, &mut read).unwrap(), 0);
    let file_to_sync = Arc::clone(&file);
    runtime.block_on(async move { file_to_sync.sync_data().await }).unwrap().unwrap();

    disk.rename(&path, &dir.path().join("a")).unwrap();
    disk.create_dir_all(&dir.path().join("b/c")).unwrap();
    assert_eq!(disk.list(dir.path()).unwrap(), ["a", "b"]);
    let dir_path = dir.path().to_owned();
    let sync = disk.sync_dir(&dir_path);
    runtime.block_on(sync).unwrap().unwrap();
    assert!(disk.free_bytes(&dir_path).unwrap() > 0);
    disk.remove_file(&dir.path().join("a")).unwrap();
    disk.remove_dir_all(&dir.path().join("b")).unwrap();
    assert!(disk.list(dir.path()).unwrap().is_empty());
}

fn status_of(pid: u32, field: &str) -> Option<String> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|it| it.starts_with(field))?;
    Some(line.split_whitespace().nth(1)?.to_owned())
}

#[test]
fn detached_process_is_reparented_and_keeps_running() {
    let runtime = HostRuntime::start();
    let sleep = ProcessSpec {
        program: "/bin/sleep".into(),
        args: vec!["60".into()],
        env: Vec::new(),
        dir: Some("/".into()),
    };
    let pid = runtime.env().processes.spawn_detached(&sleep).unwrap();
    let own_pid = runtime.env().processes.id().to_string();
    let parent = status_of(pid, "PPid").expect("the process should be running");
    kill(Pid::from_raw(pid as i32), Signal::SIGKILL).unwrap();
    assert_ne!(parent, own_pid);

    let missing_program = ProcessSpec { program: "/nonexistent/program".into(), ..sleep };
    let error = runtime.env().processes.spawn_detached(&missing_program).unwrap_err();
    assert!(error.to_string().contains("/nonexistent/program"), "{error}");
}

#[test]
fn run_captures_output_and_kills_children_on_drop() {
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let shell = |script: &str| ProcessSpec {
        program: "/bin/sh".into(),
        args: vec!["-c".into(), script.into()],
        env: vec![("WHO".into(), "kactor".into())],
        dir: None,
    };
    let input = vec![b'x'; 300_000]; // Larger than a pipe buffer in both directions.
    let process = env.processes.run(&shell("cat; echo $WHO >&2; exit 3"), input, 1000);
    let output = runtime.block_on(process).unwrap().unwrap();
    assert_eq!((output.code, output.stdout), (Some(3), vec![b'x'; 1000]));
    assert_eq!(output.stderr, b"kactor\n");

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("child");
    let script = format!("sleep 60 & echo $! > {0}.new; mv {0}.new {0}; wait", file.display());
    let blocked_process = env.processes.run(&shell(&script), Vec::new(), 1000);
    let started = async {
        while !file.exists() {
            env.sleep(Duration::from_millis(5)).await;
        }
    };
    let cancel = async {
        tokio::select! { biased;
            _ = blocked_process => panic!("the shell should still be waiting for its child"),
            () = started => {}
        }
    };
    runtime.block_on(cancel).unwrap();
    let child: u32 = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
    // A zombie is briefly in the state X while it is reaped.
    let has_exited = || status_of(child, "State").is_none_or(|it| it == "Z" || it == "X");
    let wait_for_exit = async {
        for _ in 0..2000 {
            if has_exited() {
                return;
            }
            env.sleep(Duration::from_millis(5)).await;
        }
    };
    runtime.block_on(wait_for_exit).unwrap();
    assert!(has_exited(), "the child outlived its canceled parent");
}

#[test]
fn run_on_propagates_result_panic_and_cancellation() {
    use futures::FutureExt;

    let runtime = HostRuntime::start();
    let env = runtime.env();
    let name = async { std::thread::current().name().map(str::to_owned) };
    assert_eq!(
        runtime.block_on(env.run_on(Executor::Api, name)).unwrap().as_deref(),
        Some("api-0")
    );

    let panicking_task = env.run_on(Executor::Api, async { std::panic::panic_any("broken") });
    let caught =
        runtime.block_on(std::panic::AssertUnwindSafe(panicking_task).catch_unwind()).unwrap();
    assert_eq!(caught.map(|(): ()| ()).unwrap_err().downcast_ref::<&str>(), Some(&"broken"));

    let (sender, events) = event_channel();
    let guard = NotifyOnDrop(sender);
    let pending_task = async move {
        let _guard = guard;
        std::future::pending::<()>().await;
    };
    assert_eq!(env.run_on(Executor::Api, pending_task).now_or_never(), None);
    assert_eq!(recv_with_timeout(&events).as_deref(), Some("dropped"));
}
