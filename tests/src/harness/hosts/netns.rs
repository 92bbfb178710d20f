//! An owned network namespace, and commands that run inside it.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{SyncSender, sync_channel};

use nix::sched::{CloneFlags, setns, unshare};

use super::super::process;
use super::super::wait::wait_until;

/// A network namespace. A parked thread keeps it alive until drop, so it needs no name in the file system.
pub struct TestNetns {
    path: PathBuf,
    _alive: Option<SyncSender<()>>,
}

impl TestNetns {
    /// # Panics
    /// If the namespace cannot be created.
    pub fn new() -> Self {
        Self::entered_by(|| Ok(unshare(CloneFlags::CLONE_NEWNET)?))
    }

    /// Returns the namespace that `enter` moves a new thread into.
    pub(super) fn entered_by(enter: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> Self {
        let (alive, dropped) = sync_channel::<()>(0);
        let (result_sender, result_receiver) = sync_channel(0);
        let work = move || {
            let created = enter().map(|()| nix::unistd::gettid());
            let _ = result_sender.send(created);
            let _ = dropped.recv(); // Returns an error when the `TestNetns` is dropped.
        };
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        std::thread::spawn(work);
        let thread = result_receiver
            .recv()
            .expect("the thread reports its result")
            .expect("root can create namespaces");
        Self { path: netns_path(thread), _alive: Some(alive) }
    }

    /// Returns the calling thread's namespace, which lives as long as the thread.
    pub fn of_this_thread() -> Self {
        Self { path: netns_path(nix::unistd::gettid()), _alive: None }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the command run inside the namespace.
    pub fn enter<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let namespace = File::open(&self.path).expect("the namespace exists");
        // SAFETY: setns is a single system call, and the file stays open in the child.
        unsafe {
            command.pre_exec(move || {
                setns(&namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from)
            })
        }
    }

    /// Runs `work` on a thread inside the namespace. Sockets stay in the namespace in which they were created.
    pub fn run_inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(&self.path).expect("the namespace exists");
        let enter = move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).expect("root may enter namespaces");
            work()
        };
        std::thread::scope(|scope| {
            scope.spawn(enter).join().unwrap_or_else(|it| std::panic::resume_unwind(it))
        })
    }

    /// Runs `ip ARGS` inside.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn ip(&self, args: &str) {
        self.run(Command::new("ip").args(args.split_whitespace()), "");
    }

    /// Waits until a link passes packets. A kernel worker activates it some time after `ip link set up` has returned.
    #[track_caller]
    pub(super) fn wait_link_up(&self, link: &str) {
        wait_until(&format!("the link {link} is up"), || {
            let mut command = Command::new("ip");
            command.args(["link", "show", "dev", link]);
            let result = process::run(self.enter(&mut command), "");
            // On some kernels, a bridge that has had a carrier since its creation stays in the state UNKNOWN.
            let is_up =
                [" state UP ", " state UNKNOWN "].iter().any(|it| result.stdout.contains(it));
            if is_up { Ok(()) } else { Err(result.combined()) }
        });
    }

    /// Runs `nft -f -` inside.
    ///
    /// # Panics
    /// When it fails.
    #[track_caller]
    pub fn nft(&self, script: &str) {
        self.run(Command::new("nft").args(["-f", "-"]), script);
    }

    #[track_caller]
    fn run(&self, command: &mut Command, input: &str) {
        let pipes = self.enter(command).stdin(Stdio::piped()).stderr(Stdio::piped());
        let child = pipes.spawn();
        let mut child = child.unwrap_or_else(|it| panic!("failed to start {command:?}: {it}"));
        let mut stdin = child.stdin.take().expect("stdin is piped");
        // If the child does not read its input, its exit status shows the failure.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        let output = child.wait_with_output().expect("a child can be waited for");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?} {input}: {stderr}");
    }
}

/// A `kactor_lan::RunIp`.
pub(super) fn run_ip(commands: &[String]) -> anyhow::Result<()> {
    let result =
        process::run(Command::new("ip").args(["-batch", "-"]), &(commands.join("\n") + "\n"));
    anyhow::ensure!(result.is_ok(), "{commands:?}: {}", result.combined());
    Ok(())
}

/// Uses the PID, because `/proc/self` means something else in other processes.
fn netns_path(thread: nix::unistd::Pid) -> PathBuf {
    PathBuf::from(format!("/proc/{}/task/{thread}/ns/net", std::process::id()))
}
