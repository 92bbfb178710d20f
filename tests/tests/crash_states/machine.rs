//! The host of a scenario, which can lose its power and boot from any state of its disk.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{TestHosts, skip, wait_until};
use nix::mount::{MntFlags, umount2};
use serde_json::Value;

use super::directory;
use super::disk::{self, MemoryDisk};
use super::model::FileTree;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

pub struct Machine {
    /// The flags of `kactor up`, besides the paths and the address.
    pub flags: Vec<&'static str>,
    runtime: &'static str,
    /// A `kactor up` that is not recorded.
    child: Option<Child>,
    /// Absent only during `power_cycle`. It must be dropped before the directory of `hosts`.
    disk: Option<MemoryDisk>,
    hosts: TestHosts,
}

impl Machine {
    /// Moves the calling thread into new namespaces. Returns `None` if the test is skipped.
    pub fn new(runtime: &'static str) -> Option<Self> {
        if !nix::unistd::geteuid().is_root() {
            skip("mounting a file system needs root");
            return None;
        }
        disk::enter_mount_namespace();
        let hosts = TestHosts::new(1)?;
        let disk = Some(MemoryDisk::mount(hosts.all()[0].dir()));
        Some(Self { flags: vec!["--node-name", "one"], runtime, child: None, disk, hosts })
    }

    pub fn host(&self) -> &TestHost {
        &self.hosts.all()[0]
    }

    pub fn disk(&self) -> &MemoryDisk {
        self.disk.as_ref().unwrap()
    }

    /// Returns the absolute path of a file on the disk.
    pub fn path(&self, relative: &str) -> PathBuf {
        self.disk().root().join(relative)
    }

    pub fn set_program(&mut self, program: &Path) {
        self.hosts.host(0).set_program(program);
    }

    /// Builds `kactor ARGS --data-dir DIR`.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = self.host().command(args);
        command.arg("--data-dir").arg(self.host().data_dir());
        command
    }

    /// Runs a command without recording it, and returns its standard output if it succeeds.
    pub fn run(&self, command: &mut Command) -> Result<String, String> {
        let output: ProcessOutput = process::run(command, "");
        match output.is_ok() {
            true => Ok(output.stdout),
            false => Err(format!("{command:?} failed: {}", output.combined())),
        }
    }

    /// Builds `kactor up`, and removes the kubeconfig and the log of the previous run.
    pub fn prepare_up(&self) -> Command {
        let host = self.host();
        let _ = fs::remove_file(host.kubeconfig());
        let mut command = self.command(&["up", "--runtime", self.runtime]);
        command.args(["--listen", &host.server()]).args(&self.flags);
        command.arg("--kubeconfig").arg(host.kubeconfig());
        command.arg("--kubelet-dir").arg(self.path("kubelet"));
        redirect_output(&mut command, &self.log_path());
        command
    }

    fn log_path(&self) -> PathBuf {
        self.host().dir().join("logs/up")
    }

    /// Returns the output of the latest `kactor up`.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Starts kactor without recording it.
    pub fn start(&mut self) {
        self.kill();
        let mut command = self.prepare_up();
        // SAFETY: prctl is async-signal-safe and does not touch our memory.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        // A process that another test forked while a binary was written to the disk keeps it busy for a moment.
        let spawn = || command.spawn().map_err(|it| it.to_string());
        self.child = Some(wait_until("kactor can be executed", spawn));
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.as_mut().is_none_or(|it| it.try_wait().unwrap().is_some())
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Removes all that a reboot would: processes, mounts, cgroups and the pod network.
    fn power_off(&mut self) -> Result<(), String> {
        self.kill();
        if self.runtime == "embedded" {
            self.run(&mut self.command(&["down", "--purge"]))?;
        }
        self.disk = None;
        Ok(())
    }

    /// Reboots the machine with these files on its disk.
    pub fn power_cycle(&mut self, files: &FileTree) {
        self.power_off().unwrap();
        self.disk = Some(MemoryDisk::mount(self.host().dir()));
        directory::write(&self.disk().root(), files);
        forget_machine(&self.host().data_dir());
        let boot_id = self.host().dir().join("boot_id");
        let _ = umount2(BOOT_ID, MntFlags::MNT_DETACH);
        fs::write(&boot_id, fs::read("/proc/sys/kernel/random/uuid").unwrap()).unwrap();
        disk::bind(&boot_id, Path::new(BOOT_ID));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let result = self.power_off();
        if std::thread::panicking() {
            eprintln!("--- the output of kactor\n{}", self.log());
        } else {
            result.unwrap();
        }
    }
}

/// Removes the record by which kactor detects a copied data directory, because each crash state is such a copy.
/// A damaged record is kept, so that the test still fails if a power cut can damage it.
fn forget_machine(data_dir: &Path) {
    let record = data_dir.join("kubelet/machine.json");
    if serde_json::from_slice::<Value>(&fs::read(&record).unwrap_or_default()).is_ok() {
        fs::remove_file(record).unwrap();
    }
}

/// Sends both output streams to a new file.
pub fn redirect_output(command: &mut Command, path: &Path) {
    let file = File::create(path).unwrap();
    command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
}
