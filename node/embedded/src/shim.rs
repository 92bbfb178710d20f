//! The shim: a single-threaded process per pod that is the parent of the pod's containers.
//!
//! It holds what must survive a crash of the agent: the containers' output pipes, the ability to reap them, and the
//! pod's namespaces. A container's exit is written to `state.json` before it is reported. The shim has no tokio runtime
//! and allocates little, because there is one per pod. It has no policy for restarts, grace periods or images. If the
//! shim dies, its containers are killed: by PDEATHSIG, or else when the driver removes the lost pod.
//!
//! The main loop never waits for another process. A step that must wait runs as a task (`task.rs`).

#![expect(
    clippy::disallowed_methods,
    reason = "the shim is a separate process without an Env, and needs the clock for logs"
)]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nix::sys::signalfd::SignalFd;
use rustix::fs::Mode;
use rustix::process::{Resource, getrlimit};

use crate::layout::{ContainerLayout, PodLayout, read_json};
use crate::protocol::wire::{FrameReader, frame, send};
use crate::protocol::{
    KillScope, PidScope, ProcessExit, ShimConfig, ShimErrorKind, ShimReply, ShimRequest, VERSION,
};

mod builtin;
mod cgroup;
mod child;
mod container;
mod credentials;
mod error_context;
mod exec;
mod external;
mod guard;
mod launcher;
mod log;
mod mounts;
mod namespaces;
mod pause;
mod poll;
mod process;
mod requests;
mod runtime;
mod stdio;
mod subprocess;
mod sysctls;
mod task;
mod transitions;

use child::Child;
use container::ShimContainer;
use error_context::with_context;
use exec::ShimExec;
pub(crate) use guard::GUARD_FLAG;
use launcher::{LAUNCHER_FLAG, LaunchRequest};
use poll::{PollEvent, PollSet};
use runtime::OciRuntime;
use transitions::Transition;

/// Maximum number of a pod's exec and attach sessions. It is twice a node's limit of streams, because commands whose
/// client is gone count too.
const SESSIONS_MAX: usize = 512;
/// The connections that sessions cannot take: for probes, hooks, starts and stops. Further ones are closed.
const NODE_CLIENTS_MAX: usize = 128;
/// The most descriptors that a client takes, which is during the setup of an exec.
const DESCRIPTORS_PER_CLIENT: usize = 6;
/// How long containers get after their stop signal at host shutdown. Without a limit, systemd waits 90 s for an init
/// process that ignores the signal, and starts warning after 10 s.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(8);
/// How often the shim wakes up while a container's state still has to be saved, the host is shutting down, or the pause
/// process is gone.
const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the hidden command `kactor shim`: the guard (which keeps the binary from being overwritten) or the launcher
/// (which forks the shims). `trim_heap` returns the allocator's free memory to the kernel. No other thread may
/// have been started, because this forks.
pub fn shim_main(args: &[String], trim_heap: fn()) -> ExitCode {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        [GUARD_FLAG, pods_dir, cgroup] => guard::main(pods_dir, cgroup),
        [LAUNCHER_FLAG, pods_dir, _] => launcher::main(pods_dir, |it| run_shim(it, trim_heap)),
        _ => {
            eprintln!("shim is an internal command (kactor starts this itself)");
            ExitCode::from(2)
        }
    }
}

/// Returns only when the pod terminates or fails to start.
fn run_shim(request: LaunchRequest, trim_heap: fn()) -> ExitCode {
    let dir = Path::new(&request.pod_dir);
    let record_error = |error: io::Error| {
        let _ = fs::write(dir.join("shim.err"), error.to_string());
        ExitCode::FAILURE
    };
    let shim = Shim::start(dir, trim_heap).map_err(record_error);
    drop(request.progress); // The driver now finds either the socket or the error.
    shim.and_then(|it| it.run().map_err(record_error)).err().unwrap_or(ExitCode::SUCCESS)
}

struct Shim {
    layout: PodLayout,
    config: ShimConfig,
    listener: UnixListener,
    signals: SignalFd,
    clients: BTreeMap<u64, ShimClient>,
    /// For clients and execs.
    next_id: u64,
    sessions_max: usize,
    /// The containers that have started. Like `transitions`, by name.
    containers: BTreeMap<String, ShimContainer>,
    transitions: BTreeMap<String, Transition>,
    execs: BTreeMap<u64, ShimExec>,
    pause: Child,
    has_network_sysctls: bool,
    runtime: Rc<dyn OciRuntime>,
    /// The host is shutting down or the runtime is lost, so the shim exits with its last container.
    is_terminating: bool,
    trim_heap: fn(),
    /// Held for as long as this process lives.
    _lock: File,
}

/// A client connection.
struct ShimClient {
    stream: UnixStream,
    reader: FrameReader,
    subscription: ExitSubscription,
}

/// Which container exits a client is notified of.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ExitSubscription {
    Nothing,
    Container(String),
    All,
}

impl Shim {
    fn start(dir: &Path, trim_heap: fn()) -> io::Result<Self> {
        exit_on_panic();
        let lock =
            File::create(dir.join("shim.lock")).map_err(with_context("creating the lock file"))?;
        acquire_lock(&lock)?;
        let launch: ShimConfig = read_json(&dir.join("shim.json"))
            .ok_or_else(|| io::Error::other("shim.json is missing or malformed"))?;
        if launch.version != VERSION {
            let message = format!(
                "shim.json has protocol version {}, but this shim supports only v{VERSION}",
                launch.version
            );
            return Err(io::Error::other(message));
        }
        // Use runc's umask for containers and their mount points, not the one inherited from kactor's parent process.
        rustix::process::umask(Mode::from(0o022));
        process::become_subreaper();
        process::set_name(c"kactor-shim");
        process::join_cgroups(&launch.cgroups)?;
        let layout = PodLayout { state_dir: dir.to_owned(), run_dir: launch.run_dir.clone() };
        // Bind sockets by relative name, because the full path may exceed the socket address limit.
        std::env::set_current_dir(&layout.run_dir)
            .map_err(with_context("entering the run directory"))?;
        let signals = poll::open_signalfd().map_err(with_context("watching for signals"))?;
        let pause = namespaces::pin(&layout, &launch)?;
        let _ = fs::remove_file("shim.sock"); // Removes the socket of an earlier shim, which must have exited because this process holds the lock.
        let listener = UnixListener::bind("shim.sock").map_err(with_context("listening"))?;
        listener.set_nonblocking(true)?;
        let runtime = match &launch.runtime {
            Some(installed) => external::new(installed, &layout, &launch),
            None => Rc::new(builtin::BuiltinRuntime),
        };
        Ok(Self {
            layout,
            config: launch,
            listener,
            signals,
            clients: BTreeMap::new(),
            next_id: 0,
            sessions_max: sessions_max(getrlimit(Resource::Nofile).current),
            containers: BTreeMap::new(),
            transitions: BTreeMap::new(),
            execs: BTreeMap::new(),
            pause,
            has_network_sysctls: false,
            runtime,
            is_terminating: false,
            trim_heap,
            _lock: lock,
        })
    }

    /// Runs until the pod is lost, the agent kills this process, or all containers have exited after a termination
    /// signal.
    fn run(mut self) -> io::Result<()> {
        let (mut kill_at, mut needs_tick) = (None, false);
        loop {
            let mut set = self.poll_set();
            if needs_tick {
                set.wake_at(Instant::now() + TICK_INTERVAL);
            }
            let events = set.wait()?;
            if events.contains(&PollEvent::Signals) {
                if poll::received_sigterm(&self.signals) {
                    self.is_terminating = true;
                    kill_at = kill_at.or(Some(Instant::now() + SHUTDOWN_GRACE));
                    self.containers.values().for_each(|it| it.stop(&*self.runtime));
                }
                child::reap_all();
            }
            if events.contains(&PollEvent::Task) {
                self.advance_transitions();
                self.advance_execs();
            }
            self.handle_container_exits();
            self.handle_exec_exits();
            self.check_pause()?;
            events.into_iter().for_each(|it| self.handle_io(it));

            let must_kill = kill_at.is_some_and(|it| Instant::now() >= it);
            self.is_terminating |= self.runtime.is_lost();
            needs_tick = self.is_terminating || self.pause.is_reaped();
            for container in self.containers.values_mut() {
                container.drop_closed_streams();
                needs_tick |= container.retry_save();
                if must_kill {
                    let _ = container.signal(&*self.runtime, libc::SIGKILL, KillScope::All);
                }
            }
            let is_idle = self.containers.values().all(|it| it.init().is_none());
            if self.is_terminating && is_idle && (must_kill || self.transitions.is_empty()) {
                return Ok(());
            }
        }
    }

    fn handle_io(&mut self, event: PollEvent) {
        match event {
            PollEvent::Signals | PollEvent::Task => {}
            PollEvent::Listener => self.accept(),
            PollEvent::Client(id) => self.read_client_requests(id),
            PollEvent::Output(name, index) => {
                if let Some(it) = self.containers.get_mut(&name) {
                    it.handle_output(index);
                }
            }
            PollEvent::ClientWritable(name, index) => {
                if let Some(it) = self.containers.get_mut(&name) {
                    it.unblock(index);
                }
            }
            PollEvent::ExecOutput(id) => {
                if let Some(it) = self.execs.get_mut(&id) {
                    it.discard_output();
                }
            }
        }
    }

    /// Fails if the pod has ended with its pause process. Without a shared PID namespace, containers run on, until the
    /// pod's cgroup is removed. That is how kactor 0.3 removes a pod after a rollback, which does not reach this shim.
    fn check_pause(&self) -> io::Result<()> {
        let is_pod_removed = || self.config.pause_cgroups.iter().any(|it| !it.exists());
        match self.pause.is_reaped() && (self.config.pid == PidScope::Pod || is_pod_removed()) {
            true => {
                Err(io::Error::other("the pause process exited, which terminated the whole pod"))
            }
            false => Ok(()),
        }
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn poll_set(&self) -> PollSet<'_> {
        let mut set = PollSet::default();
        set.add_readable(self.signals.as_fd(), PollEvent::Signals);
        set.add_readable(self.listener.as_fd(), PollEvent::Listener);
        for (id, client) in &self.clients {
            set.add_readable(client.stream.as_fd(), PollEvent::Client(*id));
        }
        for container in self.containers.values() {
            container.add_to_poll_set(&mut set);
        }
        for transition in self.transitions.values() {
            transition.add_to_poll_set(&mut set);
        }
        for (id, exec) in &self.execs {
            exec.add_to_poll_set(*id, &mut set);
        }
        set
    }

    fn accept(&mut self) {
        let Ok((stream, _)) = self.listener.accept() else {
            return; // The client disconnected, or there are no free descriptors. The client will retry.
        };
        let clients_max = self.sessions_max + NODE_CLIENTS_MAX;
        if self.clients.len() >= clients_max || stream.set_nonblocking(true).is_err() {
            return;
        }
        let client = ShimClient {
            stream,
            reader: FrameReader::default(),
            subscription: ExitSubscription::Nothing,
        };
        let id = self.new_id();
        self.clients.insert(id, client);
    }

    fn read_client_requests(&mut self, id: u64) {
        loop {
            let Some(client) = self.clients.get_mut(&id) else {
                return;
            };
            match client.reader.fill(client.stream.as_fd()) {
                Ok(true) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Ok(false) | Err(_) => return self.disconnect(id),
            }
            loop {
                let Some(client) = self.clients.get_mut(&id) else {
                    return;
                };
                match client.reader.next_frame() {
                    Ok(Some(body)) => self.handle_request(id, &body),
                    Ok(None) => break,
                    Err(_) => return self.disconnect(id),
                }
            }
        }
    }

    fn handle_request(&mut self, id: u64, body: &[u8]) {
        match ShimRequest::decode(body) {
            Ok(request) => requests::handle(self, id, request),
            Err(error_reply) => self.reply(id, &error_reply, &[]),
        }
    }

    /// Sends a reply without blocking, and disconnects a client that does not read its replies.
    fn reply(&mut self, id: u64, reply: &ShimReply, descriptors: &[&OwnedFd]) {
        let Some(client) = self.clients.get(&id) else {
            return;
        };
        let body = serde_json::to_vec(reply).expect("replies contain only text and numbers");
        let bytes = frame(&body);
        let descriptors: Vec<_> = descriptors.iter().map(|it| it.as_fd()).collect();
        match send(client.stream.as_fd(), &bytes, &descriptors) {
            Ok(n) if n == bytes.len() => {}
            _ => self.disconnect(id),
        }
    }

    fn reply_error(&mut self, id: u64, kind: ShimErrorKind, reason: impl ToString) {
        self.reply(id, &ShimReply::Rejected { kind, reason: reason.to_string() }, &[]);
    }

    fn disconnect(&mut self, id: u64) {
        self.clients.remove(&id);
        for container in self.containers.values_mut() {
            container.detach(id);
        }
        for transition in self.transitions.values_mut() {
            transition.disconnect(id);
        }
        self.execs.retain(|_, it| it.client_id() != Some(id) || it.disconnect(&*self.runtime));
    }

    fn advance_execs(&mut self) {
        for id in Vec::from_iter(self.execs.keys().copied()) {
            let Some(exec) = self.execs.get_mut(&id) else { continue };
            let Some(result) = exec.advance(&*self.runtime) else { continue };
            let client_id = exec.client_id();
            if result.is_err() {
                self.execs.remove(&id);
            }
            let Some(client_id) = client_id else { continue };
            match result {
                Ok(it) => self.reply(client_id, &it.reply, &Vec::from_iter(&it.descriptors)),
                Err(error) => self.reply_error(client_id, ShimErrorKind::StartFailed, error),
            }
        }
    }

    fn handle_exec_exits(&mut self) {
        let mut exits = Vec::new();
        self.execs.retain(|_, exec| {
            let Some(exit) = exec.take_exit(&*self.runtime) else { return true };
            exits.extend(exec.client_id().map(|id| (id, exit)));
            false
        });
        for (client_id, exit) in exits {
            self.reply(client_id, &ShimReply::Exited { container: String::new(), exit }, &[]);
        }
    }

    fn notify_exit(&mut self, name: &str, exit: &ProcessExit) {
        let subscribers = self.clients.iter().filter(|(_, it)| match &it.subscription {
            ExitSubscription::Nothing => false,
            ExitSubscription::Container(subscribed) => subscribed == name,
            ExitSubscription::All => true,
        });
        let subscribers: Vec<u64> = subscribers.map(|(id, _)| *id).collect();
        for id in subscribers {
            self.reply(
                id,
                &ShimReply::Exited { container: name.to_owned(), exit: exit.clone() },
                &[],
            );
        }
    }

    fn container_layout(&self, name: &str) -> ContainerLayout {
        ContainerLayout::new(self.layout.containers().join(name))
    }
}

/// Acquires the shim lock. Retries, because the agent takes it briefly to check whether a shim is running.
fn acquire_lock(lock: &File) -> io::Result<()> {
    for _ in 0..100 {
        if lock.try_lock().is_ok() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(io::Error::other("another shim is already running for this pod"))
}

/// Lowers the limit of sessions if they could use up the descriptors that the node's own requests need.
fn sessions_max(open_files_max: Option<u64>) -> usize {
    let open_files_max = open_files_max.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX);
    SESSIONS_MAX.min(open_files_max / 2 / DESCRIPTORS_PER_CLIENT)
}

/// Exits on panic instead of unwinding. A forked child that unwound would continue as a second shim.
fn exit_on_panic() {
    std::panic::set_hook(Box::new(|_| process::exit(70)));
}

/// Returns the read and write ends of a close-on-exec pipe.
fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    Ok((reader.into(), writer.into()))
}
