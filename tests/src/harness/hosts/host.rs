//! One test host: a kactor process in a network namespace with its data directory, and the faults that can be injected
//! into it.

use std::ffi::CString;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::ptr::null;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::super::binary;
use super::super::lifecycle::{StartupLog, wait_until_unlocked};
use super::super::process::{self, ProcessOutput};
use super::super::wait::{PollTimeout, WAIT_TIMEOUT, wait_until};
use super::clock::FakeClock;
use super::disk::LoopDisk;
use super::nat::NatRouter;
use super::netns::TestNetns;

/// The single port that hosts use to talk to each other.
const PORT: u16 = 6443;
const ETC_HOSTS: &str = "etc-hosts";
/// How many bytes from the end of the output are shown when a test fails.
const OUTPUT_TAIL_BYTES: usize = 12 << 10;

pub struct TestHost {
    name: String,
    address: Ipv4Addr,
    namespace: TestNetns,
    dir: PathBuf,
    data_dir: PathBuf,
    env_vars: Vec<(String, String)>,
    runtime: &'static str,
    /// Replaces the binary under test.
    program: Option<PathBuf>,
    listens_on_all_addresses: bool,
    omits_saved_flags: bool,
    child: Option<Child>,
    /// The output of the latest run.
    startup_log: Option<StartupLog>,
    is_frozen: bool,
    disk: Option<LoopDisk>,
    clock: Option<FakeClock>,
}

impl TestHost {
    pub(super) fn new(
        name: String,
        address: Ipv4Addr,
        namespace: TestNetns,
        parent: &Path,
    ) -> Self {
        let dir = parent.join(&name);
        for it in ["home", "logs", "disk"] {
            std::fs::create_dir_all(dir.join(it)).expect("the directory is new");
        }
        Self {
            name,
            address,
            namespace,
            data_dir: dir.join("disk").join("data"),
            dir,
            env_vars: Vec::new(),
            runtime: "hollow",
            program: None,
            listens_on_all_addresses: false,
            omits_saved_flags: false,
            child: None,
            startup_log: None,
            is_frozen: false,
            disk: None,
            clock: None,
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Returns the API address, such as `10.203.0.1:6443`.
    pub fn server(&self) -> String {
        format!("{}:{PORT}", self.address)
    }

    pub(super) fn namespace(&self) -> &TestNetns {
        &self.namespace
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn data_dir(&self) -> PathBuf {
        self.data_dir.clone()
    }

    /// Makes this the host `name` of an existing data directory. Call before the first start.
    pub fn adopt_data_dir(&mut self, name: &str, data_dir: &Path) {
        (self.name, self.data_dir) = (name.to_owned(), data_dir.to_owned());
    }

    /// Returns the path of the admin kubeconfig that points to this host.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.kubeconfig")
    }

    /// Selects a runtime other than `hollow`. Call before the first start.
    pub fn set_runtime(&mut self, runtime: &'static str) {
        self.runtime = runtime;
    }

    /// Uses another kactor executable from the next command on, as after an upgrade.
    pub fn set_program(&mut self, program: &Path) {
        self.program = Some(program.to_owned());
    }

    /// Makes kactor listen on all addresses (its default), including those added later. Call before the first start.
    pub fn listen_on_all_addresses(&mut self) {
        self.listens_on_all_addresses = true;
    }

    /// Leaves `--runtime`, `--listen` and `--node-name` to the test.
    pub fn omit_saved_flags(&mut self) {
        self.omits_saved_flags = true;
    }

    /// Runs an nftables script in the host's network namespace.
    pub fn nft(&self, script: &str) {
        self.namespace.nft(script);
    }

    /// Runs `ip` in the host's network namespace.
    pub fn ip(&self, args: &str) {
        self.namespace.ip(args);
    }

    /// Replaces the last octet of the host's IPv4 address.
    pub fn change_address(&mut self, last_octet: u8) {
        let [a, b, c, _] = self.address.octets();
        let (old_address, gateway) = (self.address, Ipv4Addr::new(a, b, c, 254));
        self.address = Ipv4Addr::new(a, b, c, last_octet);
        self.namespace.ip(&format!("addr del {old_address}/24 dev eth0"));
        self.namespace.ip(&format!("addr add {}/24 dev eth0", self.address));
        self.namespace.ip(&format!("route replace default via {gateway}"));
    }

    /// Gives this host the address `private`, behind a new router that takes its place on the bridge. Call before the
    /// first start.
    pub fn put_behind_nat(&mut self, private: Ipv4Addr) -> NatRouter {
        NatRouter::insert(&self.namespace, std::mem::replace(&mut self.address, private), private)
    }

    /// Moves this host to a subnet of its own, with the test's namespace as the router. Call before the first start.
    pub fn put_behind_router(&mut self, mtu: u32) {
        let ([a, b, _, index], router) = (self.address.octets(), TestNetns::of_this_thread());
        let gateway = Ipv4Addr::new(a, b, index, 254);
        self.ip(&format!("addr del {}/24 dev eth0", self.address));
        self.address = Ipv4Addr::new(a, b, index, index);
        router.ip(&format!("link set h{index} nomaster mtu {mtu}"));
        router.ip(&format!("addr add {gateway}/24 dev h{index}"));
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("root can enable forwarding");
        self.ip(&format!("link set eth0 mtu {mtu}"));
        self.ip(&format!("addr add {}/24 dev eth0", self.address));
        self.ip(&format!("route replace default via {gateway}"));
    }

    /// Adds fd00:203::LAST/64, where LAST is the last octet of the IPv4 address, and returns that address.
    pub fn add_ipv6(&self) -> String {
        let address = format!("fd00:203::{}", self.address.octets()[3]);
        self.namespace.ip(&format!("addr add {address}/64 dev eth0 nodad"));
        address
    }

    /// Sets an environment variable for `kactor up`, effective from the next start.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.env_vars.push((name.to_owned(), value.to_owned()));
    }

    /// Gives `kactor up` its own `/etc/hosts` from the next start. After that, changes take effect at once.
    pub fn set_etc_hosts(&self, text: &str) {
        std::fs::write(self.dir.join(ETC_HOSTS), text).expect("the host's directory is writable");
    }

    /// Puts the data directory on its own disk. Call before the first start.
    pub fn attach_disk(&mut self, mib: u64) -> &mut LoopDisk {
        let (image, mount_point) = (self.dir.join("disk.img"), self.dir.join("disk"));
        self.disk.insert(LoopDisk::mount(&image, &mount_point, mib))
    }

    /// # Panics
    /// If `attach_disk` was not called.
    pub fn disk(&mut self) -> &mut LoopDisk {
        self.disk.as_mut().expect("the host has a disk of its own")
    }

    /// Gives the host its own clock, effective from the next start.
    pub fn attach_clock(&mut self) -> &FakeClock {
        let clock = FakeClock::new(self.dir.join("clock"));
        self.env_vars.extend(clock.env_vars());
        self.clock.insert(clock)
    }

    /// # Panics
    /// If `attach_clock` was not called.
    pub fn clock(&self) -> &FakeClock {
        self.clock.as_ref().expect("the host has a clock of its own")
    }

    /// `kactor ARGS` on this host.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command =
            Command::new(self.program.as_deref().unwrap_or(binary::kactor_for(&self.env_vars)));
        command.args(args).env("HOME", self.dir.join("home")).env_remove("KUBECONFIG");
        command.envs([binary::NO_CONFIG_FILE]);
        self.namespace.enter(&mut command);
        command
    }

    /// Runs `kactor ARGS --data-dir DIR` to completion.
    #[track_caller]
    pub fn kactor(&self, args: &[&str]) -> ProcessOutput {
        process::run(self.command(args).arg("--data-dir").arg(self.data_dir()), "")
    }

    /// Builds `kactor up` with this host's flags.
    pub fn up_command(&self, args: &[&str]) -> Command {
        let mut command = self.command(&["up"]);
        let listen = match self.listens_on_all_addresses {
            true => format!("0.0.0.0:{PORT}"),
            false => self.server(),
        };
        if !self.omits_saved_flags {
            command.args([
                "--runtime",
                self.runtime,
                "--listen",
                &listen,
                "--node-name",
                &self.name,
            ]);
        }
        command.arg("--data-dir").arg(self.data_dir());
        command.arg("--kubeconfig").arg(self.kubeconfig());
        // Do not use the CSI drivers and device plugins of the machine that runs the tests.
        command.arg("--kubelet-dir").arg(self.dir.join("drivers"));
        command.args(args);
        command.envs(self.env_vars.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Makes a command run in this host's network namespace.
    pub fn enter_netns(&self, command: &mut Command) {
        self.namespace.enter(command);
    }

    /// Runs `work` in this host's network namespace.
    pub fn in_netns<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.namespace.run_inside(work)
    }

    /// Whether a datagram from this host reaches `other`.
    pub fn can_reach(&self, other: &TestHost) -> bool {
        let open = || {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("a port is free");
            // Long enough for the kernel to repeat an ARP request.
            let timeout = Some(Duration::from_secs(4));
            socket.set_read_timeout(timeout).expect("a timeout can be set");
            socket
        };
        let (from, to) = (self.in_netns(open), other.in_netns(open));
        let destination = (other.address, to.local_addr().expect("the socket is bound").port());
        // A partition drops the packet silently, so the send succeeds.
        from.send_to(b"hello", destination).expect("there is a route");
        to.recv(&mut [0; 8]).is_ok()
    }

    /// Returns the seconds since 1970 on this host's clock.
    pub fn unix_time(&self) -> u64 {
        let mut command = Command::new("date");
        command.arg("+%s").envs(self.env_vars.iter().map(|(name, value)| (name, value)));
        let output = process::run(&mut command, "");
        output.stdout.trim().parse().unwrap_or_else(|_| panic!("date printed {output:?}"))
    }

    /// Starts kactor, bootstrapping a cluster if the data directory is empty, and waits until it is ready.
    #[track_caller]
    pub fn start(&mut self) {
        self.spawn_with(&[]);
        self.wait_ready();
    }

    /// Starts kactor without waiting for it.
    #[track_caller]
    pub fn spawn_with(&mut self, args: &[&str]) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        self.startup_log = Some(StartupLog::new(self.log_path("stdout")));
        let log = |name: &str| {
            let mut options = File::options();
            let opened = options.create(true).append(true).open(self.log_path(name));
            Stdio::from(opened.expect("the log can be written"))
        };
        let mut command = self.up_command(args);
        command.stdin(Stdio::null()).stdout(log("stdout")).stderr(log("stderr"));
        if self.dir.join(ETC_HOSTS).exists() {
            bind_etc_hosts(&mut command, &self.dir.join(ETC_HOSTS));
        }
        // SAFETY: prctl is async-signal-safe and does not touch our memory.
        unsafe {
            command.pre_exec(|| {
                // Kill the child when the test's thread exits for any reason.
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        self.child = Some(command.spawn().expect("kactor can be started"));
    }

    /// Waits with `kactor status --wait` until this host is ready and, on a control host, its kubeconfig is written.
    ///
    /// # Panics
    /// If kactor exits or is not ready within [`WAIT_TIMEOUT`].
    #[track_caller]
    pub fn wait_ready(&mut self) {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            let state = if self.startup_log.as_ref().is_none_or(StartupLog::has_handled_kubeconfig)
            {
                let result = self.kactor(&["status", "--wait", "--timeout", "10"]);
                if result.is_ok() {
                    return;
                }
                result.combined()
            } else {
                "it has not finished starting".to_owned()
            };
            if let Some(status) = self.try_wait() {
                panic!("`kactor up` of {} exited with {status}\n{}", self.name, self.output());
            }
            assert!(!timeout.is_expired(), "{} is not ready: {state}", self.name);
            timeout.pause();
        }
    }

    /// Waits until the latest run reports that its Node is Ready.
    #[track_caller]
    pub(super) fn wait_node_ready(&self) {
        wait_until(&format!("the node {} is Ready", self.name), || {
            let is_ready = self.startup_log.as_ref().is_some_and(StartupLog::has_reported_ready);
            if is_ready { Ok(()) } else { Err(self.output()) }
        });
    }

    fn try_wait(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut().expect("kactor was started");
        child.try_wait().expect("a child can be waited for")
    }

    /// Whether kactor was started, has not been stopped and is not frozen.
    pub fn is_running(&self) -> bool {
        self.child.is_some() && !self.is_frozen
    }

    /// Sends SIGKILL to simulate a crash.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("kactor is running");
        child.kill().expect("a child can be killed");
        child.wait().expect("a child can be waited for");
        wait_until_unlocked(&self.data_dir());
        self.is_frozen = false;
    }

    /// Sends SIGSTOP: all threads stop, but sockets stay open.
    pub fn freeze(&mut self) {
        self.signal(Signal::SIGSTOP);
        self.is_frozen = true;
    }

    pub fn thaw(&mut self) {
        self.signal(Signal::SIGCONT);
        self.is_frozen = false;
    }

    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("kactor is running").id()
    }

    fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).expect("pids are positive");
        kill(Pid::from_raw(pid), signal).expect("a child can be signalled");
    }

    /// Sends SIGTERM and waits for kactor to exit.
    #[track_caller]
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        self.wait_exit()
    }

    /// Waits until kactor exits by itself.
    #[track_caller]
    pub fn wait_exit(&mut self) -> ExitStatus {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            if let Some(status) = self.try_wait() {
                self.child = None;
                return status;
            }
            assert!(!timeout.is_expired(), "kactor on {} did not exit", self.name);
            timeout.pause();
        }
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.dir.join("logs").join(name)
    }

    /// Returns the tails of stdout and stderr across all runs.
    pub fn output(&self) -> String {
        let tail = |name: &str| {
            let bytes = std::fs::read(self.log_path(name)).unwrap_or_default();
            let start = bytes.len().saturating_sub(OUTPUT_TAIL_BYTES);
            let text = String::from_utf8_lossy(&bytes[start..]).into_owned();
            format!("--- {} of {}\n{text}\n", name, self.name)
        };
        tail("stdout") + &tail("stderr")
    }
}

/// Mounts the file in a private mount namespace, so that only the command sees it.
fn bind_etc_hosts(command: &mut Command, file: &Path) {
    let file = CString::new(file.as_os_str().as_encoded_bytes()).expect("a path has no NUL");
    // SAFETY: these system calls are async-signal-safe, and the closure owns the path.
    unsafe {
        command.pre_exec(move || {
            let is_bound = libc::unshare(libc::CLONE_NEWNS) == 0
                && libc::mount(
                    null(),
                    c"/".as_ptr(),
                    null(),
                    libc::MS_REC | libc::MS_SLAVE,
                    null(),
                ) == 0
                && libc::mount(
                    file.as_ptr(),
                    c"/etc/hosts".as_ptr(),
                    null(),
                    libc::MS_BIND,
                    null(),
                ) == 0;
            if is_bound { Ok(()) } else { Err(std::io::Error::last_os_error()) }
        });
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        if let Some(disk) = &mut self.disk {
            // A process that is blocked on a frozen disk cannot be killed.
            if disk.is_frozen() {
                disk.thaw();
            }
        }
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if self.runtime == "embedded" {
            // Pods outlive kactor, and the directory is about to be deleted.
            let purged = self.kactor(&["down", "--purge"]);
            assert!(purged.is_ok() || std::thread::panicking(), "{}", purged.combined());
        }
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}
