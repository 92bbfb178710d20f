//! gVisor's runsc, whose containers are not processes of the host.
//!
//! One sandbox holds all containers of a pod, because it takes over the pod's addresses. It lives as long as its first
//! container, which runs the pause program. A runsc command stands in for each other process, and exits with it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::fnv;
use rustix::process::Pid;
use serde_json::{Value, json};

use super::command_line::{RuntimeProgram, connect, read_pid};
use super::standard_spec;
use crate::layout::GVISOR_CGROUP;
use crate::protocol::{KillScope, NamespaceOwner, PidScope, ProcessExit, ShimConfig};
use crate::shim::child::Child;
use crate::shim::runtime::{BeforeCommand, Bundle, OciRuntime, StartedProcess};
use crate::shim::stdio::ProcessStdio;
use crate::shim::subprocess::MemoryFile;
use crate::shim::{cgroup, pause, task};

const CONTAINER_TYPE: &str = "io.kubernetes.cri.container-type";
/// How often a start looks whether another one has started the sandbox.
const SANDBOX_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub struct Gvisor {
    runsc: RuntimeProgram,
    config: ShimConfig,
    sandbox: RefCell<SandboxProcess>,
    /// By the PID of the stand-in.
    processes: RefCell<BTreeMap<i32, GuestProcess>>,
}

enum SandboxProcess {
    /// It starts with the first container, when the pod's network is set up.
    NotStarted,
    Starting,
    /// At a shutdown of the host, only dropping this ends the sandbox.
    Running(Child),
    /// A failed start may have taken the addresses already.
    Failed,
}

enum GuestProcess {
    /// `runsc wait` prints the exit status.
    Init {
        container: String,
        status: MemoryFile,
    },
    Exec {
        container: String,
        guest_pid: Pid,
    },
}

impl Gvisor {
    pub fn new(runsc: RuntimeProgram, config: ShimConfig) -> Self {
        Self {
            runsc,
            config,
            sandbox: RefCell::new(SandboxProcess::NotStarted),
            processes: RefCell::default(),
        }
    }

    /// runsc names a socket after this, so it must differ between the nodes of a host.
    fn sandbox_id(&self) -> String {
        format!("sandbox-{:016x}", fnv::hash_64(self.runsc.pod.run_dir.as_os_str().as_bytes()))
    }

    async fn ensure_sandbox(&self, bundle: &Bundle<'_>) -> io::Result<()> {
        while matches!(*self.sandbox.borrow(), SandboxProcess::Starting) {
            task::sleep(SANDBOX_POLL_INTERVAL).await;
        }
        if !matches!(*self.sandbox.borrow(), SandboxProcess::NotStarted) {
            return Ok(());
        }
        self.sandbox.replace(SandboxProcess::Starting);
        let started = self.start_sandbox(bundle).await;
        self.sandbox.replace(SandboxProcess::Failed);
        self.sandbox.replace(SandboxProcess::Running(started?));
        Ok(())
    }

    async fn start_sandbox(&self, bundle: &Bundle<'_>) -> io::Result<Child> {
        let (pod, id) = (&self.runsc.pod, self.sandbox_id());
        let dir = pod.state_dir.join("gvisor");
        fs::create_dir_all(dir.join("rootfs"))?;
        pause::write_program(&dir.join("rootfs/pause"))?;
        let mut namespaces = Vec::new();
        if self.config.network == NamespaceOwner::Pod {
            namespaces.push(json!({ "type": "network", "path": pod.namespace("net") }));
        }
        if self.config.pid == PidScope::Pod {
            namespaces.push(json!({ "type": "pid", "path": pod.namespace("pid") }));
        }
        let cgroup = Path::new(&bundle.spec.linux.cgroups_path).with_file_name(GVISOR_CGROUP);
        let user = json!({ "uid": pause::USER, "gid": pause::USER });
        let spec = json!({
            "ociVersion": bundle.json["ociVersion"],
            "root": { "path": dir.join("rootfs"), "readonly": true },
            "process": { "user": user, "args": ["/pause"], "cwd": "/", "noNewPrivileges": true },
            "hostname": self.config.hostname,
            "annotations": {
                CONTAINER_TYPE: "sandbox",
                // The containers' tmpfs mounts with this source become one.
                "dev.gvisor.spec.mount.shm.source": pod.shm(),
                "dev.gvisor.spec.mount.shm.type": "tmpfs",
                "dev.gvisor.spec.mount.shm.share": "pod",
                "dev.gvisor.spec.mount.shm.options": "rw",
            },
            "linux": { "cgroupsPath": cgroup, "namespaces": namespaces, "sysctl": self.config.sysctls },
        });
        let create = self.runsc.create(&dir, &spec)?;
        let started =
            self.runsc.launch(create, &id, None, bundle.launch.oom_score_adj).await?.adopt()?;
        self.runsc.run(self.runsc.command(&["start", &id])).await?;
        Ok(started.child)
    }

    fn container_spec(&self, bundle: &Bundle<'_>) -> io::Result<Value> {
        let mut spec = standard_spec::derive(bundle)?;
        spec["annotations"] = json!({ CONTAINER_TYPE: "container", "io.kubernetes.cri.sandbox-id": self.sandbox_id() });
        let shm = json!(self.runsc.pod.shm());
        for it in
            spec["mounts"].as_array_mut().into_iter().flatten().filter(|it| it["source"] == shm)
        {
            (it["type"], it["options"]) = (json!("tmpfs"), json!(["rw"]));
        }
        Ok(spec)
    }
}

#[async_trait(?Send)]
impl OciRuntime for Gvisor {
    async fn start(
        &self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut BeforeCommand<'_>,
    ) -> io::Result<StartedProcess> {
        cgroup::create(&bundle.spec.linux)?; // It stays empty, but a resize writes to it.
        self.ensure_sandbox(bundle).await?;
        let (runsc, id) = (&self.runsc, bundle.spec.id());
        let create =
            runsc.create(&bundle.layout.runtime_bundle(), &self.container_spec(bundle)?)?;
        let mut start = runsc.command(&["start", id]);
        // Unlike runc, runsc takes the pipes from `start`.
        let terminal = match stdio {
            ProcessStdio::Pipes(ends) => {
                connect(&mut start.command, ends);
                None
            }
            terminal => Some(terminal),
        };
        let created = runsc.launch(create, id, terminal, None).await?;
        before_command(created.pid, &[]);
        runsc.run(start).await?;
        let (mut wait, status) = (runsc.background_command(&["wait", id]), MemoryFile::new(b"")?);
        wait.stdout(status.stdio()?);
        let child = Child::spawn(wait)?;
        let guest = GuestProcess::Init { container: id.to_owned(), status };
        self.processes.borrow_mut().insert(child.pid().as_raw_pid(), guest);
        Ok(StartedProcess { child, terminal: created.terminal, warnings: Vec::new() })
    }

    async fn exec(
        &self,
        bundle: &Bundle<'_>,
        _: &Child,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess> {
        let file = self.runsc.scratch_file("guest.pid");
        let flag = format!("--internal-pid-file={}", file.path().display());
        let started = self.runsc.exec(bundle, stdio, &[flag]).await?;
        let (container, guest_pid) = (bundle.spec.id().to_owned(), read_pid(file.path())?);
        let guest = GuestProcess::Exec { container, guest_pid };
        self.processes.borrow_mut().insert(started.child.pid().as_raw_pid(), guest);
        Ok(started)
    }

    fn signal(&self, child: &Child, signal: i32, scope: KillScope) -> io::Result<()> {
        let mut kill = self.runsc.background_command(&["kill"]);
        match self.processes.borrow().get(&child.pid().as_raw_pid()) {
            None => return Ok(()),
            Some(GuestProcess::Init { container, .. }) => {
                kill.args((scope == KillScope::All).then_some("--all")).arg(container)
            }
            Some(GuestProcess::Exec { container, guest_pid }) => {
                kill.arg(format!("--pid={guest_pid}")).arg(container)
            }
        };
        kill.arg(signal.to_string());
        kill.spawn().map(drop)
    }

    fn take_exit(&self, child: &Child) -> Option<ProcessExit> {
        let exit = child.exit()?;
        let guest = self.processes.borrow_mut().remove(&child.pid().as_raw_pid());
        let Some(GuestProcess::Init { status, .. }) = guest else { return Some(exit) };
        let status: Value = serde_json::from_str(&status.tail()).unwrap_or_default();
        // Without a status the container has died with the sandbox, or `delete` is about to kill it.
        let code = status["exitStatus"].as_i64().and_then(|it| i32::try_from(it).ok());
        Some(ProcessExit { code: code.unwrap_or(128 + libc::SIGKILL), signal: None, ..exit })
    }

    fn is_lost(&self) -> bool {
        match &*self.sandbox.borrow() {
            SandboxProcess::NotStarted | SandboxProcess::Starting => false,
            SandboxProcess::Running(child) => child.is_reaped(),
            SandboxProcess::Failed => true,
        }
    }

    /// Does not wait, because runsc waits until the shim has reaped the container's file server.
    async fn delete(&self, bundle: &Bundle<'_>) {
        let _ = self.runsc.background_command(&["delete", "--force", bundle.spec.id()]).spawn();
    }
}
