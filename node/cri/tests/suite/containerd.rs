//! A private containerd for one test, with its own directory, socket and CNI configuration. It stops when dropped.

use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// The sandbox image. Import it before creating a pod.
pub const PAUSE_IMAGE: &str = "docker.io/kactor/pause:test";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 600;

pub struct Containerd {
    child: Child,
    dir: TempDir,
}

impl Containerd {
    /// `None` if the test cannot run here; with `KACTOR_E2E=1` that fails the test instead.
    pub fn start_or_skip() -> Option<Self> {
        Self::start_with_runc_options("")
    }

    /// Like `start_or_skip`. `options` is TOML.
    pub fn start_with_runc_options(options: &str) -> Option<Self> {
        let is_installed = |program: &str| {
            let status = Command::new(program).arg("--version").stdout(Stdio::null()).status();
            status.is_ok_and(|it| it.success())
        };
        let reason = match () {
            () if !nix::unistd::geteuid().is_root() => "requires root",
            () if !Path::new("/bin/busybox").exists() => {
                "requires /bin/busybox: apt-get install busybox-static"
            }
            () if !is_installed("containerd") || !is_installed("ctr") || !is_installed("runc") => {
                "requires containerd: apt-get install containerd"
            }
            () => return Some(Self::start(options)),
        };
        kactor_skip::skip(reason);
        None
    }

    fn start(runc_options: &str) -> Self {
        let dir = tempfile::Builder::new().prefix("kactor-containerd-").tempdir().unwrap();
        let config = config(&dir.path().display().to_string(), runc_options);
        std::fs::write(dir.path().join("config.toml"), config).unwrap();
        let log = File::create(dir.path().join("log")).unwrap();
        let mut child = Command::new("containerd")
            .arg("--config")
            .arg(dir.path().join("config.toml"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let socket = dir.path().join("containerd.sock");
        for _ in 0..POLLS_MAX {
            if UnixStream::connect(&socket).is_ok() {
                return Self { child, dir };
            }
            if child.try_wait().unwrap().is_some() {
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let _ = child.kill();
        let output = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
        panic!("containerd did not start: {output}");
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("containerd.sock")
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        let pid = i32::try_from(self.child.id()).expect("pids are positive");
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM); // It may already have exited.
        let _ = self.child.wait();
    }
}

/// Sets `restrict_oom_score_adj`, because OOM scores cannot be lowered on hosts without `CAP_SYS_RESOURCE`.
///
/// Also raises `task.state`, the time that containerd waits for a shim's status. A busy machine can exceed the default
/// of 2 s; containerd then uses 0 as the sandbox's PID, and the container fails to start.
fn config(dir: &str, runc_options: &str) -> String {
    format!(
        r#"version = 2
root = "{dir}/root"
state = "{dir}/state"
[timeouts]
  "io.containerd.timeout.task.state" = "60s"
[grpc]
  address = "{dir}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE_IMAGE}"
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options = {{ {runc_options} }}
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.without-devices]
    runtime_type = "io.containerd.runc.v2"
    privileged_without_host_devices = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{dir}/cni/bin"
    conf_dir = "{dir}/cni/net.d"
[plugins."io.containerd.internal.v1.opt"]
  path = "{dir}/opt"
"#
    )
}
