//! The machines on which a reader types the manual's commands: a shell on each of four hosts, with real containers.
//!
//! The hosts share a file system, so each has a configuration file with its name and directories, and the paths and
//! addresses of the manual are translated. There is no systemd: `systemctl start kactor` runs `kactor up`.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::terminal::Terminal;
use kactor_tests::harness::{
    TestHost, TestHosts, binary, busybox, health, kubectl, skip, wait_until,
};
use kactor_tests::tidy;
use tempfile::TempDir;

use super::matching::{Values, fill_in, match_output};
use super::transcript::{MachineEvent, Step};
use crate::control_hosts::rejected_entries::break_log;

const N_HOSTS: u8 = 4;
const DATA_DIR: &str = "/var/lib/kactor";
const CONFIRMATION: &str = "[y/N]";
const ERASE_LINE: &str = "\x1b[K";
/// A reader repeats these until the cluster has caught up. Every other command must work the first time.
const READ_ONLY: [&str; 12] = [
    "curl ",
    "grep ",
    "kactor checksum",
    "kactor history",
    "kactor links",
    "kactor status",
    "kactor trace ",
    "kactor volume list",
    "kactor why",
    "kubectl exec ",
    "kubectl get ",
    "test ",
];
/// These exit with 1 when they report a problem.
const DIAGNOSES: [&str; 4] = ["kactor checksum", "kactor status", "kactor try ", "kactor why"];

pub struct Machines {
    hosts: TestHosts,
    /// Each host's latest `kactor up`.
    servers: Vec<Option<Child>>,
    values: Values,
    /// Has the programs in `bin`, and the disk that all hosts see as `/backup`.
    shared: TempDir,
}

impl Machines {
    pub fn new() -> Option<Self> {
        let has_programs = ["age-keygen", "curl", "openssl", "pasta", "scp"]
            .iter()
            .all(|it| Command::new(it).arg("--help").output().is_ok());
        let kubectl = kubectl::kubectl_binaries().pop();
        let Some(kubectl) = kubectl.filter(|_| has_programs && busybox::is_available()) else {
            skip("this needs kubectl, age, busybox-static, curl, openssl, passt and scp");
            return None;
        };
        let hosts = TestHosts::new(N_HOSTS)?;
        let shared = tempfile::tempdir().unwrap();
        for name in ["bin", "backup"] {
            fs::create_dir(shared.path().join(name)).unwrap();
        }
        symlink(binary::kactor(), shared.path().join("bin/kactor")).unwrap();
        symlink(kubectl, shared.path().join("bin/kubectl")).unwrap();
        busybox::tarball(shared.path());
        for host in hosts.all() {
            fs::create_dir_all(host.dir().join("etc/config.yaml.d")).unwrap();
            fs::write(host.dir().join("home/.profile"), "").unwrap();
            let config = format!(
                "node-name: {}\ndata-dir: {}\nkubelet-dir: {}\n",
                host.name(),
                host.data_dir().display(),
                host.dir().join("kubelet").display()
            );
            fs::write(host.dir().join("etc/config.yaml"), config).unwrap();
        }
        let servers = (0..N_HOSTS).map(|_| None).collect();
        Some(Self { hosts, servers, values: Values::new(), shared })
    }

    fn host(&self, index: usize) -> &TestHost {
        &self.hosts.all()[index]
    }

    fn clusters_dir(&self) -> PathBuf {
        self.shared.path().join("clusters")
    }

    /// Pairs of a text in the manual, and the text that takes its place on this host.
    fn translations(&self, index: usize) -> Vec<(&'static str, String)> {
        let host = self.host(index);
        let paths = [
            (DATA_DIR, host.data_dir()),
            (DATA_DIR, host.dir().join("disk")), // The mount point, which only output names.
            ("/etc/kactor", host.dir().join("etc")),
            ("/root", host.dir().join("home")),
            ("/backup", self.shared.path().join("backup")),
        ];
        let paths = paths.map(|(shown, path)| (shown, path.display().to_string()));
        paths.into_iter().chain([("192.0.2.", "10.203.0.".to_owned())]).collect()
    }

    fn translate_command(&self, index: usize, command: &str) -> String {
        let mut line = fill_in(command, &self.values).replace("cargo run -- ", "kactor ");
        for (shown, actual) in self.translations(index) {
            for before in [' ', '>', '/', '\''] {
                line = line.replace(&format!("{before}{shown}"), &format!("{before}{actual}"));
            }
        }
        for host in self.hosts.all() {
            let remote_path = format!("{}:{DATA_DIR}", host.name()); // As scp has it.
            line = line.replace(&remote_path, host.data_dir().to_str().unwrap());
        }
        line
    }

    fn translate_output(&self, index: usize, output: &str) -> String {
        let translations = self.translations(index).into_iter();
        translations.fold(output.to_owned(), |text, (shown, actual)| text.replace(&actual, shown))
    }

    /// The environment is empty, so that the proxy settings and credentials of the machine do not apply.
    fn shell(&self, index: usize, script: &str) -> Command {
        let (host, shared) = (self.host(index), self.shared.path());
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!(". ./.profile\n{script}"));
        shell.current_dir(host.dir().join("home")).env_clear().envs(kubectl::LAZY_GC);
        shell.env("PATH", format!("{}/bin:{}", shared.display(), std::env::var("PATH").unwrap()));
        shell.env("HOME", host.dir().join("home")).env("NO_COLOR", "1");
        shell.env("KACTOR_CONFIG_FILE", host.dir().join("etc/config.yaml"));
        shell.env("KACTOR_CLUSTERS_DIR", self.clusters_dir());
        shell.env("CHECKOUT", tidy::root()).env("SHARED", shared);
        host.enter_netns(&mut shell);
        shell
    }

    /// Runs a command line until it exits. `stdout` has all of its output, in order.
    fn run(&self, index: usize, line: &str) -> ProcessOutput {
        let mut result = process::run(&mut self.shell(index, &format!("exec 2>&1\n{line}")), "");
        result.stdout = self.translate_output(index, &result.combined());
        result
    }

    fn run_confirmed(&self, index: usize, line: &str) -> ProcessOutput {
        let mut terminal = Terminal::start(&mut self.shell(index, line), 24, 200);
        terminal.wait_for(CONFIRMATION);
        terminal.type_in("y\n");
        let screen = terminal.read_to_end();
        // Progress reports overwrite each other.
        let lines = screen.lines().filter_map(|it| it.rsplit(ERASE_LINE).next());
        let output = self.translate_output(index, &(Vec::from_iter(lines).join("\n") + "\n"));
        ProcessOutput { code: terminal.wait(), stdout: output, stderr: String::new() }
    }

    /// If the leader changes during a write, the response is a 504 with Retry-After. kubectl then sends the request
    /// again, and may find the object that its first request created. The command must work once that is deleted.
    fn run_write(&self, step: &Step, line: &str) -> ProcessOutput {
        let result = self.run(step.host, line);
        if !line.starts_with("kubectl ") || !result.stdout.contains("already exists") {
            return result;
        }
        // The page shows a line such as `service/web exposed`.
        let object = step.shown.split_whitespace().next().unwrap();
        self.run(step.host, &format!("kubectl delete --ignore-not-found {object}"));
        self.run(step.host, line)
    }

    /// Leaves out a slow disk that is a host's only problem, because the machine of the tests may really have one.
    fn run_read(&self, index: usize, line: &str) -> ProcessOutput {
        let mut result = self.run(index, line);
        let verdict = result.stdout.lines().find(|it| it.starts_with("verdict"));
        if let Some(verdict) = verdict.filter(|it| it.contains("the disk is slow")) {
            let status = serde_json::from_str(&self.run(index, "kactor status -o json").stdout);
            if status.is_ok_and(|it| health::check_healthy(&it).is_ok()) {
                result.stdout =
                    result.stdout.replace(verdict, "verdict serving; no problems found");
            }
        }
        result
    }

    fn log_path(&self, index: usize, name: &str) -> PathBuf {
        self.host(index).dir().join("logs").join(name)
    }

    fn spawn_server(&mut self, index: usize, line: &str) {
        if let Some(server) = &mut self.servers[index] {
            wait_until("the previous kactor exits", || {
                server.try_wait().unwrap().ok_or(String::new())
            });
        }
        let mut command = self.shell(index, &format!("exec {line}"));
        command.stdin(Stdio::null()).stdout(File::create(self.log_path(index, "stdout")).unwrap());
        command.stderr(File::create(self.log_path(index, "stderr")).unwrap());
        // SAFETY: prctl is async-signal-safe and does not touch our memory.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            });
        }
        self.servers[index] = Some(command.spawn().unwrap());
    }

    /// Waits until the output of the host's `kactor up` begins with `shown`, which may be the error that ends it.
    fn wait_server_output(&mut self, index: usize, shown: &str) -> (String, Values) {
        wait_until("kactor up prints what the page shows", || {
            let exit = self.servers[index].as_mut().unwrap().try_wait().unwrap();
            let read = |name| fs::read_to_string(self.log_path(index, name)).unwrap();
            let errors = if exit.is_some() { read("stderr") } else { String::new() };
            let output = self.translate_output(index, &(read("stdout") + &errors));
            match match_output(&format!("{shown} …"), &output) {
                Some(values) => Ok((output, values)),
                None if exit.is_none() => Err(mismatch(shown, &output)),
                None => panic!("kactor up has exited; {}", mismatch(shown, &output)),
            }
        })
    }

    /// The service's start returns once the API is ready.
    fn wait_serving(&mut self, index: usize) {
        self.wait_server_output(index, "… kubeconfig");
        wait_until("the host is serving", || {
            let status = self.run(index, "kactor status");
            if status.is_ok() { Ok(()) } else { Err(status.stdout) }
        });
    }

    pub fn run_step(&mut self, step: &Step) {
        println!("{}# {}", self.host(step.host).name(), step.command);
        let line = self.translate_command(step.host, &step.command);
        let (output, values) = if line.starts_with("tests/run ") {
            return; // It runs this test.
        } else if line.starts_with("systemctl ") {
            self.spawn_server(step.host, "kactor up");
            match line.as_str() {
                "systemctl start kactor" => self.wait_serving(step.host),
                "systemctl start --no-block kactor" => {}
                _ => panic!("the test has no stand-in for `{line}`"),
            }
            check(
                step,
                &line,
                ProcessOutput { code: 0, stdout: String::new(), stderr: String::new() },
            )
            .unwrap()
        } else if line == "kactor up" || line.starts_with("kactor up ") {
            self.spawn_server(step.host, &line);
            self.wait_server_output(step.host, &step.shown)
        } else if READ_ONLY.iter().any(|it| line.starts_with(it)) {
            wait_until(&line, || check(step, &line, self.run_read(step.host, &line)))
        } else {
            let result = match step.shown.contains(CONFIRMATION) {
                true => self.run_confirmed(step.host, &line),
                false => self.run_write(step, &line),
            };
            check(step, &line, result).unwrap_or_else(|error| panic!("{line}: {error}"))
        };
        print!("{output}");
        self.values.extend(values);
    }

    fn kill_server(&mut self, index: usize) {
        if let Some(mut server) = self.servers[index].take() {
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    /// Repeats the command, because a child of a killed kactor may still hold the lock of the data directory.
    fn purge(&self, index: usize, flag: &str) {
        wait_until("the host is purged", || {
            let result = self.host(index).kactor(&["down", "--purge", flag]);
            if result.is_ok() { Ok(()) } else { Err(result.combined()) }
        });
    }

    pub fn cause(&mut self, index: usize, event: MachineEvent) {
        println!("@{event:?} on {}", self.host(index).name());
        match event {
            MachineEvent::AttachDisk { mib } => _ = self.hosts.host(index).attach_disk(mib),
            MachineEvent::PowerOff => {
                self.kill_server(index);
                self.purge(index, "--keep-data");
            }
            MachineEvent::BreakLog => _ = break_log(&self.host(index).data_dir()),
        }
    }
}

fn mismatch(shown: &str, output: &str) -> String {
    format!("the page shows:{shown}\nbut the output is:\n{output}")
}

fn check(step: &Step, line: &str, result: ProcessOutput) -> Result<(String, Values), String> {
    let is_diagnosis = result.code == 1 && DIAGNOSES.iter().any(|it| line.starts_with(it));
    if !result.is_ok() && !is_diagnosis {
        return Err(format!("exit code {}: {}", result.code, result.stdout));
    }
    match match_output(&step.shown, &result.stdout) {
        Some(values) => Ok((result.stdout, values)),
        None => Err(mismatch(&step.shown, &result.stdout)),
    }
}

impl Drop for Machines {
    /// Pods and local clusters outlive kactor, and their directories are about to be deleted.
    fn drop(&mut self) {
        for entry in fs::read_dir(self.clusters_dir()).into_iter().flatten().flatten() {
            self.run(0, &format!("kactor cluster delete {}", entry.file_name().display()));
        }
        for index in 0..self.hosts.len() {
            self.kill_server(index);
            if self.host(index).data_dir().exists() {
                let purged = self.host(index).kactor(&["down", "--purge"]);
                assert!(purged.is_ok() || std::thread::panicking(), "{}", purged.combined());
            }
        }
    }
}
