//! A host for crash-point tests, with its own small disk and a data directory that can be reset.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kactor_tests::harness::cluster::TestCluster;
use kactor_tests::harness::hosts::LoopDisk;
use kactor_tests::harness::intercept::{InterceptHook, Interceptor};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{NodeRuntime, intercept, process};

use super::acknowledged::AcknowledgedWrites;

/// Enough for the largest data directory, its temporary files and kactor's free-space reserve. The image file is
/// sparse.
const DISK_MIB: u64 = 1200;
/// The timeout of a start that is expected to succeed.
const START_TIMEOUT: Duration = WAIT_TIMEOUT;

pub struct CrashHost {
    /// `None` if mounting is not possible; the disk is then never filled. Declared first, so that it is unmounted
    /// before its directory is removed.
    disk: Option<Arc<LoopDisk>>,
    pub cluster: TestCluster,
    /// The arguments of every start.
    args: Vec<String>,
    is_full: Arc<AtomicBool>,
    /// The offset in stderr at which the current run starts.
    stderr_offset: usize,
}

impl CrashHost {
    pub fn new(name: &str, runtime: NodeRuntime, args: &[&str]) -> Self {
        let cluster = TestCluster::new_stopped(runtime).with_node_name(name);
        let data = cluster.data_dir();
        std::fs::create_dir(&data).unwrap();
        let disk = nix::unistd::geteuid().is_root().then(|| {
            let disk = LoopDisk::mount(&cluster.dir().join("disk"), &data, DISK_MIB);
            Arc::new(disk)
        });
        let args = args.iter().map(|it| (*it).to_owned()).collect();
        Self { disk, cluster, args, is_full: Arc::default(), stderr_offset: 0 }
    }

    pub fn has_own_disk(&self) -> bool {
        self.disk.is_some()
    }

    /// Returns a function that fills the disk.
    pub fn disk_filler(&self) -> impl Fn() + Send + 'static {
        let (disk, is_full) = (self.disk.as_ref().map(Arc::downgrade), self.is_full.clone());
        move || {
            if let Some(disk) = disk.as_ref().and_then(Weak::upgrade) {
                disk.fill();
                is_full.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Frees the disk space again.
    pub fn free_space(&self) {
        if self.is_full.swap(false, Ordering::SeqCst) {
            self.disk.as_ref().expect("only a host with its own disk can be full").free_space();
        }
    }

    fn saved_dir(&self) -> PathBuf {
        self.cluster.dir().join("saved")
    }

    /// Kills kactor and saves its data directory.
    pub fn save(&mut self) {
        self.cluster.kill_if_started();
        copy(&self.cluster.data_dir(), &self.saved_dir());
    }

    /// Returns a function that takes a crash-consistent copy of the data directory and returns the writes acknowledged
    /// so far. Returns `None` if the host has no disk of its own.
    pub fn data_dir_copier(
        &self,
        acknowledged: impl Fn() -> AcknowledgedWrites + Send + 'static,
    ) -> Option<impl Fn(&Path) -> AcknowledgedWrites + Send + 'static> {
        let disk = Arc::downgrade(self.disk.as_ref()?);
        let (data, kubeconfig) = (self.cluster.data_dir(), self.cluster.kubeconfig());
        Some(move |to: &Path| {
            let disk = disk.upgrade().expect("the host outlives its process");
            // The disk is frozen, so no write that the copy lacks can be acknowledged meanwhile.
            disk.while_frozen(|| {
                copy(&data, &to.join("data"));
                if kubeconfig.exists() {
                    std::fs::copy(&kubeconfig, to.join("kubeconfig")).unwrap();
                }
                acknowledged()
            })
        })
    }

    /// Restores a copy, as if the host had been killed when it was taken, and deletes the copy.
    pub fn restore_copy(&mut self, copy_dir: &Path) {
        self.replace(&copy_dir.join("data"));
        if copy_dir.join("kubeconfig").exists() {
            std::fs::copy(copy_dir.join("kubeconfig"), self.cluster.kubeconfig()).unwrap();
        }
        std::fs::remove_dir_all(copy_dir).unwrap();
    }

    /// Resets the data directory to its saved state, or empties it.
    pub fn reset(&mut self) {
        self.replace(&self.saved_dir());
    }

    fn replace(&mut self, source: &Path) {
        self.cluster.kill_if_started();
        self.free_space();
        let data = self.cluster.data_dir();
        for entry in std::fs::read_dir(&data).unwrap() {
            let path = entry.unwrap().path();
            let removed = match path.is_dir() {
                true => std::fs::remove_dir_all(&path),
                false => std::fs::remove_file(&path),
            };
            removed.unwrap();
        }
        // The kubeconfig may point to a cluster that no longer exists.
        let _ = std::fs::remove_file(self.cluster.kubeconfig());
        if source.exists() {
            copy(source, &data);
        }
    }

    /// Unpacks a released version's data directory as the saved state.
    pub fn save_released(&self, archive: &Path, dir_name: &str) {
        let file = std::fs::File::open(archive).unwrap();
        let unpacked = self.cluster.dir().join("unpacked");
        tar::Archive::new(flate2::read::GzDecoder::new(file)).unpack(&unpacked).unwrap();
        std::fs::rename(unpacked.join(dir_name), self.saved_dir()).unwrap();
    }

    fn all_args<'a>(&'a self, extra_args: &'a [String]) -> Vec<String> {
        self.args.iter().chain(extra_args).cloned().collect()
    }

    fn prepare_start(&mut self) {
        self.cluster.kill_if_started();
        self.stderr_offset = self.cluster.stderr().len();
    }

    /// Starts kactor and calls `hook` before each change to its data directory.
    pub fn spawn_intercepted(&mut self, extra_args: &[String], hook: InterceptHook) -> Interceptor {
        self.prepare_start();
        let args = self.all_args(extra_args);
        self.cluster.spawn_intercepted(&args.iter().map(String::as_str).collect::<Vec<_>>(), hook)
    }

    /// Starts or restarts kactor and waits until it is ready.
    pub fn up(&mut self, extra_args: &[String]) -> Result<(), String> {
        self.prepare_start();
        let args = self.all_args(extra_args);
        self.cluster.spawn_with(&args.iter().map(String::as_str).collect::<Vec<_>>());
        self.cluster
            .try_wait_ready(START_TIMEOUT)
            .map_err(|error| format!("{error}: {}", self.last_error()))
    }

    /// Returns the last error that the current run printed.
    pub fn last_error(&self) -> String {
        let errors = self.cluster.stderr();
        let lines = errors[self.stderr_offset.min(errors.len())..].lines();
        let non_empty: Vec<&str> = lines.filter(|it| !it.trim().is_empty()).collect();
        let kactor_error = non_empty.iter().rfind(|it| it.starts_with("kactor: "));
        kactor_error.or(non_empty.last()).map_or("no output".to_owned(), |it| (*it).to_owned())
    }

    /// Runs `kactor ARGS` to completion, calling `hook` before each file operation, and returns its output.
    pub fn run_intercepted(&mut self, args: &[&str], hook: InterceptHook) -> (Interceptor, String) {
        let log = self.cluster.dir().join("command.log");
        let output = std::fs::File::create(&log).unwrap();
        let mut command: Command = self.cluster.command(args);
        command.arg("--data-dir").arg(self.cluster.data_dir()).stdin(Stdio::null());
        command.stdout(output.try_clone().unwrap()).stderr(output);
        intercept::prepare(&mut command);
        let mut child = command.spawn().unwrap();
        let interceptor = Interceptor::attach(child.id(), &self.cluster.data_dir(), hook);
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while child.try_wait().unwrap().is_none() {
            if timeout.is_expired() {
                child.kill().unwrap();
            }
            timeout.pause();
        }
        (interceptor, std::fs::read_to_string(&log).unwrap())
    }

    /// Whether kactor reports a full disk.
    fn reports_full_disk(&self) -> bool {
        const MARKERS: [&str; 3] = ["No space left", "almost full", "waiting for disk space"];
        let has_marker = |it: &str| MARKERS.iter().any(|marker| it.contains(marker));
        has_marker(&self.last_error()) || has_marker(&self.cluster.kactor(&["status"]).combined())
    }

    /// Waits until `done` is true, kactor has exited, or it reports a full disk.
    pub fn wait_until(
        &mut self,
        what: &str,
        mut done: impl FnMut(&TestCluster) -> bool,
    ) -> Result<(), String> {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            let is_full = self.is_full.load(Ordering::SeqCst);
            if !self.cluster.is_running() {
                let error = self.last_error();
                let is_expected = !is_full || error.contains("No space left");
                return if is_expected {
                    Ok(())
                } else {
                    Err(format!("kactor exited on a full disk with an unexpected error: {error}"))
                };
            }
            if done(&self.cluster) || (is_full && self.reports_full_disk()) {
                return Ok(());
            }
            if timeout.is_expired() {
                let status = self.cluster.kactor(&["status"]).combined();
                let disk =
                    if is_full { ", and the host does not report its full disk" } else { "" };
                return Err(format!("timed out waiting until {what}{disk}; {status}"));
            }
            timeout.pause();
        }
    }

    /// Frees the disk and checks that a host that survived the full disk recovers by itself.
    pub fn resume(&mut self) -> Result<(), String> {
        self.free_space();
        if !self.cluster.is_running() {
            return Ok(());
        }
        let ready = self.cluster.try_wait_ready(START_TIMEOUT);
        let (is_running, last_error) = (self.cluster.is_running(), self.last_error());
        match ready {
            // kactor was killed or hit the full disk just before the space was freed.
            Err(error)
                if !is_running
                    && (error.contains("SIGKILL") || last_error.contains("No space left")) =>
            {
                Ok(())
            }
            ready => ready.map_err(|error| format!("after freeing space: {error}: {last_error}")),
        }
    }

    /// Checks that the host starts with every acknowledged write, accepts a new one, and keeps it across another
    /// restart.
    pub fn verify_recovery(&mut self, writes: &mut AcknowledgedWrites) -> Result<(), String> {
        self.up(&[])?;
        writes.check(&self.cluster)?;
        writes.write_one(&self.cluster)?;
        self.up(&[]).map_err(|error| format!("after a write and another start: {error}"))?;
        writes.check(&self.cluster).map_err(|error| format!("after another start: {error}"))
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    let mut command = Command::new("cp");
    command.args(["-a", "--sparse=always"]).arg(from.join(".")).arg(to);
    let copied = process::run(&mut command, "");
    assert!(copied.is_ok(), "{}", copied.combined());
}
