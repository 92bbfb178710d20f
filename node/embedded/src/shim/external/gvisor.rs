//! gVisor's runsc, whose containers are not processes of the host.
//!
//! One sandbox holds all containers of a pod, because it takes over the pod's addresses. It lives as long as its first
//! container, which runs the pause program. A runsc command stands in for each other process, and exits with it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kactor_protocol::fnv;
use rustix::process::Pid;
use serde_json::{Value, json};

use super::command_line::{RuntimeProgram, connect, read_pid, spawn};
use super::standard_spec;
use crate::layout::GVISOR_CGROUP;
use crate::protocol::{KillScope, NamespaceOwner, PidScope, ProcessExit, ShimConfig};
use crate::shim::runtime::{Bundle, OciRuntime, StartedProcess};
use crate::shim::stdio::ProcessStdio;
use crate::shim::subprocess::MemoryFile;
use crate::shim::{cgroup, pause};

const CONTAINER_TYPE: &str = "io.kubernetes.cri.container-type";

pub struct Gvisor {
    runsc: RuntimeProgram,
    config: ShimConfig,
    sandbox: SandboxProcess,
    /// By the PID of the stand-in.
    processes: BTreeMap<i32, GuestProcess>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SandboxProcess {
    /// It starts with the first container, when the pod's network is set up.
    NotStarted,
    Running(Pid),
    Lost,
}

enum GuestProcess {
    /// `runsc wait` prints the exit status.
    Init {
        container: String,
        status: MemoryFile,
    },
    Exec {
        container: String,
        guest_pid: i32,
    },
}

impl Gvisor {
    pub fn new(runsc: RuntimeProgram, config: ShimConfig) -> Self {
        Self { runsc, config, sandbox: SandboxProcess::NotStarted, processes: BTreeMap::new() }
    }

    /// runsc names a socket after this, so it must differ between the nodes of a host.
    fn sandbox_id(&self) -> String {
        format!("sandbox-{:016x}", fnv::hash_64(self.runsc.pod.run_dir.as_os_str().as_bytes()))
    }

    fn start_sandbox(&self, bundle: &Bundle<'_>) -> io::Result<Pid> {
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
        let started = self.runsc.launch(create, &id, None, bundle.launch.oom_score_adj)?;
        self.runsc.run(self.runsc.command(&["start", &id]))?;
        Ok(started.pid)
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

impl OciRuntime for Gvisor {
    fn start(
        &mut self,
        bundle: &Bundle<'_>,
        stdio: ProcessStdio,
        before_command: &mut dyn FnMut(&StartedProcess),
    ) -> io::Result<StartedProcess> {
        cgroup::create(&bundle.spec.linux)?; // It stays empty, but a resize writes to it.
        if self.sandbox == SandboxProcess::NotStarted {
            self.sandbox = SandboxProcess::Lost; // A failed start may have taken the addresses already.
            self.sandbox = SandboxProcess::Running(self.start_sandbox(bundle)?);
        }
        let (runsc, id) = (&self.runsc, bundle.spec.id());
        let create =
            runsc.create(&bundle.layout.runtime_bundle(), &self.container_spec(bundle)?)?;
        let mut start = runsc.command(&["start", id]);
        // Unlike runc, runsc takes the pipes from `start`.
        let terminal = match stdio {
            ProcessStdio::Pipes(ends) => {
                connect(&mut start, ends);
                None
            }
            terminal => Some(terminal),
        };
        let created = runsc.launch(create, id, terminal, None)?;
        before_command(&created);
        runsc.run(start)?;
        let (mut wait, status) = (runsc.command(&["wait", id]), MemoryFile::new(b"")?);
        wait.stdout(status.stdio()?);
        let pid = spawn(wait)?;
        self.processes
            .insert(pid.as_raw_pid(), GuestProcess::Init { container: id.to_owned(), status });
        Ok(StartedProcess { pid, ..created })
    }

    fn exec(
        &mut self,
        bundle: &Bundle<'_>,
        _: Pid,
        stdio: ProcessStdio,
    ) -> io::Result<StartedProcess> {
        let file = self.runsc.scratch_file("guest.pid");
        let _ = fs::remove_file(&file);
        let flag = format!("--internal-pid-file={}", file.display());
        let started = self.runsc.exec(bundle, stdio, &[flag])?;
        let (container, guest_pid) = (bundle.spec.id().to_owned(), read_pid(&file)?);
        self.processes
            .insert(started.pid.as_raw_pid(), GuestProcess::Exec { container, guest_pid });
        Ok(started)
    }

    fn signal(&mut self, pid: Pid, signal: i32, scope: KillScope) -> io::Result<()> {
        let mut kill = self.runsc.command(&["kill"]);
        match self.processes.get(&pid.as_raw_pid()) {
            None => return Ok(()),
            Some(GuestProcess::Init { container, .. }) => {
                kill.args((scope == KillScope::All).then_some("--all")).arg(container)
            }
            Some(GuestProcess::Exec { container, guest_pid }) => {
                kill.arg(format!("--pid={guest_pid}")).arg(container)
            }
        };
        kill.arg(signal.to_string());
        spawn(kill).map(drop)
    }

    fn on_reaped(&mut self, pid: Pid, exit: ProcessExit) -> ProcessExit {
        if self.sandbox == SandboxProcess::Running(pid) {
            self.sandbox = SandboxProcess::Lost;
        }
        let Some(GuestProcess::Init { status, .. }) = self.processes.remove(&pid.as_raw_pid())
        else {
            return exit;
        };
        let status: Value = serde_json::from_str(&status.tail()).unwrap_or_default();
        // Without a status the container has died with the sandbox, or `delete` is about to kill it.
        let code = status["exitStatus"].as_i64().and_then(|it| i32::try_from(it).ok());
        ProcessExit { code: code.unwrap_or(128 + libc::SIGKILL), signal: None, ..exit }
    }

    fn is_lost(&self) -> bool {
        self.sandbox == SandboxProcess::Lost
    }

    /// Does not wait, because runsc waits until the shim has reaped the container's file server.
    fn delete(&mut self, bundle: &Bundle<'_>) {
        let _ = spawn(self.runsc.command(&["delete", "--force", bundle.spec.id()]));
    }
}

impl Drop for Gvisor {
    /// At a shutdown of the host, nothing else would end the sandbox.
    fn drop(&mut self) {
        if let SandboxProcess::Running(pid) = self.sandbox {
            let _ = crate::shim::process::kill(pid.as_raw_pid(), libc::SIGKILL);
        }
    }
}
