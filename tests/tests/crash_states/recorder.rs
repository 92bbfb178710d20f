//! Records the changes that processes and all their descendants make to one file system, with ptrace (Linux 5.3).
//!
//! A seccomp filter stops a process only at calls that can change a file. Calls that do are run one at a time, so the
//! record has their true order. Each command has one tracing thread, because a tracee obeys only the thread that
//! started it.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::directory;
use super::model::{Losses, Operation, Record};
use super::syscalls::{self, Syscall};

const TRACE_OPTIONS: i32 = libc::PTRACE_O_TRACESYSGOOD
    | libc::PTRACE_O_TRACESECCOMP
    | libc::PTRACE_O_TRACEFORK
    | libc::PTRACE_O_TRACEVFORK
    | libc::PTRACE_O_TRACECLONE
    | libc::PTRACE_O_TRACEEXEC
    | libc::PTRACE_O_EXITKILL;
/// The signal that reports the end of a system call.
const SYSCALL_STOP: i32 = libc::SIGTRAP | 0x80;

/// The state that the tracing threads share.
struct Recording {
    device: u64,
    /// Locked for the duration of each call that changes the file system.
    record: Mutex<Record>,
    errors: Mutex<BTreeSet<String>>,
    /// The IDs of all traced threads that have not exited.
    tracees: Mutex<BTreeSet<i32>>,
    is_powered_off: AtomicBool,
}

pub struct Recorder {
    root: PathBuf,
    recording: Arc<Recording>,
    tracers: Vec<JoinHandle<()>>,
}

/// The exit code of a recorded command, once it has exited; -1 if it was killed.
pub type ExitCode = Arc<OnceLock<i32>>;

impl Recorder {
    /// `root` is the top of a tmpfs, which never reuses an inode number. Its present contents count as durable.
    pub fn new(root: &Path) -> Self {
        let recording = Recording {
            device: root.metadata().unwrap().dev(),
            record: Mutex::new(directory::read(root)),
            errors: Mutex::default(),
            tracees: Mutex::default(),
            is_powered_off: AtomicBool::new(false),
        };
        Self { root: root.to_owned(), recording: Arc::new(recording), tracers: Vec::new() }
    }

    /// Returns the current crash point.
    pub fn point(&self) -> usize {
        self.recording.record.lock().steps().len()
    }

    /// Makes everything durable, as if the host had been idle for long.
    pub fn sync_all(&self) {
        self.recording.record.lock().push(Operation::Syncfs);
    }

    pub fn spawn(&mut self, command: Command) -> ExitCode {
        let exit_code = ExitCode::default();
        let (recording, exit) = (self.recording.clone(), exit_code.clone());
        #[expect(clippy::disallowed_methods, reason = "the recorder runs outside the cluster")]
        self.tracers.push(std::thread::spawn(move || Tracer::run(command, &recording, &exit)));
        exit_code
    }

    /// Kills all recorded processes. Returns false if a tracing thread has panicked.
    fn power_off(&mut self) -> bool {
        self.recording.is_powered_off.store(true, Ordering::SeqCst);
        self.recording.tracees.lock().iter().copied().for_each(kill);
        self.tracers.drain(..).filter_map(|it| it.join().err()).count() == 0
    }

    /// Kills all recorded processes and returns the record. Fails if the record is incomplete: if it has an operation
    /// that the model lacks, or if replaying it does not reproduce the real files.
    pub fn finish(mut self) -> Result<Record, String> {
        assert!(self.power_off(), "a tracing thread has panicked");
        let record = std::mem::replace(&mut *self.recording.record.lock(), Record::new(0));
        let mut errors = Vec::from_iter(self.recording.errors.lock().clone());
        let [replayed, real] = [&record, &directory::read(&self.root)]
            .map(|it| it.replay(it.steps().len(), &Losses::new()));
        for path in replayed.keys().chain(real.keys()).collect::<BTreeSet<_>>() {
            let files = [replayed.get(path), real.get(path)];
            if files[0] != files[1] {
                let [replayed, real] =
                    files.map(|it| it.map(|it| (it.attributes, it.content.len())));
                errors.push(format!("{path:?} differs: replayed {replayed:?}, real {real:?}"));
            }
        }
        if errors.is_empty() { Ok(record) } else { Err(errors.join("\n")) }
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// Traces one command.
struct Tracer<'a> {
    recording: &'a Recording,
    command_pid: i32,
    exit_code: &'a ExitCode,
    /// Threads that stopped while another one's call was in progress, with their wait status.
    stopped: VecDeque<(i32, i32)>,
}

impl Tracer<'_> {
    fn run(mut command: Command, recording: &Recording, exit_code: &ExitCode) {
        let filter = seccomp_filter();
        // SAFETY: the closure makes two system calls and only reads its own memory.
        unsafe { command.pre_exec(move || start_being_traced(&filter)) };
        let command_pid = command.spawn().unwrap().id() as i32;
        let mut tracer = Tracer { recording, command_pid, exit_code, stopped: VecDeque::new() };
        // The command stops once it has been executed.
        tracer.next_status().unwrap();
        ptrace(libc::PTRACE_SETOPTIONS, command_pid, 0, TRACE_OPTIONS as usize);
        ptrace(libc::PTRACE_CONT, command_pid, 0, 0);
        while let Some((thread, status)) =
            tracer.stopped.pop_front().or_else(|| tracer.next_status())
        {
            if libc::WIFSTOPPED(status) {
                tracer.handle_stop(thread, status);
            }
        }
    }

    /// Waits until a tracee stops or exits. Returns `None` when none is left.
    fn next_status(&self) -> Option<(i32, i32)> {
        let mut status = 0;
        // SAFETY: `status` is valid for the duration of the call. `__WNOTHREAD` excludes other threads' children.
        let thread =
            unsafe { libc::waitpid(-1, &raw mut status, libc::__WALL | libc::__WNOTHREAD) };
        if thread < 0 {
            let is_interrupted = io::Error::last_os_error().kind() == io::ErrorKind::Interrupted;
            return if is_interrupted { self.next_status() } else { None };
        }
        let mut tracees = self.recording.tracees.lock();
        if libc::WIFSTOPPED(status) {
            if status >> 16 == libc::PTRACE_EVENT_EXEC {
                // A thread that calls exec takes over the ID of its process, and its own ID ends without a report.
                let mut former_id: libc::c_ulong = 0;
                ptrace(libc::PTRACE_GETEVENTMSG, thread, 0, (&raw mut former_id) as usize);
                tracees.remove(&(former_id as i32));
            }
            tracees.insert(thread);
            if self.recording.is_powered_off.load(Ordering::SeqCst) {
                kill(thread);
            }
        } else {
            tracees.remove(&thread);
            if thread == self.command_pid {
                let code = if libc::WIFEXITED(status) { libc::WEXITSTATUS(status) } else { -1 };
                let _ = self.exit_code.set(code);
            }
        }
        Some((thread, status))
    }

    fn handle_stop(&mut self, thread: i32, status: i32) {
        let signal = match (status >> 16, libc::WSTOPSIG(status)) {
            (libc::PTRACE_EVENT_SECCOMP, _) if self.record_call(thread) => return,
            // Each new thread starts with a SIGSTOP, which only announces it.
            (0, libc::SIGSTOP | SYSCALL_STOP) => 0,
            (0, signal) => signal,
            _ => 0,
        };
        ptrace(libc::PTRACE_CONT, thread, 0, signal as usize);
    }

    /// Runs and records the thread's call if it concerns the recorded file system, and returns whether it did.
    fn record_call(&mut self, thread: i32) -> bool {
        let Some([number, args @ ..]) = syscall_info(thread) else { return false };
        let call = Syscall { thread, number: number as _, args, device: self.recording.device };
        if !call.may_change_files() {
            return false;
        }
        let recording = self.recording;
        let mut record = recording.record.lock();
        let Some(observation) = call.observe() else { return false };
        ptrace(libc::PTRACE_SYSCALL, thread, 0, 0);
        // Wait for all threads: the exit of a killed process is reported only after its other threads are reaped.
        let mut result = None;
        while let Some((reporter, status)) = self.next_status() {
            self.stopped.push_back((reporter, status));
            if reporter == thread {
                if libc::WIFSTOPPED(status) && libc::WSTOPSIG(status) == SYSCALL_STOP {
                    result = syscall_info(thread).map(|it| it[0] as i64);
                }
                break;
            }
        }
        if let Err(error) = observation.finish(result, &mut record) {
            recording.errors.lock().insert(error);
        }
        true
    }
}

/// Returns the number and the arguments of a call that is about to start, or the result of one that has ended.
fn syscall_info(thread: i32) -> Option<[u64; 7]> {
    // `struct ptrace_syscall_info`, whose first three words are a header.
    let mut info = [0_u64; 11];
    let (size, address) = (size_of_val(&info), (&raw mut info) as usize);
    (ptrace(libc::PTRACE_GET_SYSCALL_INFO, thread, size, address) > 0)
        .then(|| info[3..10].try_into().unwrap())
}

/// A request fails only if the thread has been killed, which `next_status` then reports.
fn ptrace(request: libc::c_uint, thread: i32, address: usize, data: usize) -> libc::c_long {
    // SAFETY: the callers pass integers, or the address of a live buffer of the size that the request fills.
    unsafe { libc::ptrace(request, thread, address, data) }
}

fn kill(thread: i32) {
    // SAFETY: kill only takes integers, and the thread is a tracee of this process.
    unsafe { libc::kill(thread, libc::SIGKILL) };
}

/// Builds a BPF program that stops the process at each call that can change a file.
fn seccomp_filter() -> Vec<libc::sock_filter> {
    let statement = |code: u32, k: u32, jump: usize| libc::sock_filter {
        code: code as u16,
        jt: jump.try_into().unwrap(),
        jf: 0,
        k,
    };
    let numbers = syscalls::numbers();
    let mut program = vec![statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    program.extend(numbers.iter().enumerate().map(|(index, number)| {
        statement(libc::BPF_JMP | libc::BPF_JEQ, *number as u32, numbers.len() - index)
    }));
    let actions = [libc::SECCOMP_RET_ALLOW, libc::SECCOMP_RET_TRACE];
    program.extend(actions.map(|it| statement(libc::BPF_RET, it, 0)));
    program
}

fn start_being_traced(filter: &[libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_ptr().cast_mut() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the program is valid for the duration of the call, which copies it.
    let install = || unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    match ptrace(libc::PTRACE_TRACEME, 0, 0, 0) == 0 && install() == 0 {
        true => Ok(()),
        false => Err(io::Error::last_os_error()),
    }
}

mod tests {
    use kactor_tests::harness::{skip, wait_until};

    use super::super::disk::{self, MemoryDisk};
    use super::*;

    /// Records a shell script. `unrecorded` runs beside it. Returns `None` if the test is skipped.
    fn record(script: &str, unrecorded: impl FnOnce(&Path)) -> Option<Result<Vec<String>, String>> {
        if !nix::unistd::geteuid().is_root() {
            skip("mounting a file system needs root");
            return None;
        }
        disk::enter_mount_namespace();
        let directory = tempfile::tempdir().unwrap();
        let disk = MemoryDisk::mount(directory.path());
        let mut recorder = Recorder::new(&disk.unobstructed_root());
        let (first_point, mut command) = (recorder.point(), Command::new("sh"));
        command.args(["-ec", script]).current_dir(disk.root());
        let exit_code = recorder.spawn(command);
        let exited = || exit_code.get().copied().ok_or_else(|| "it is running".to_owned());
        assert_eq!(wait_until("the script exits", exited), 0, "{script}");
        unrecorded(&disk.root());
        Some(recorder.finish().map(|record| {
            let steps = record.steps()[first_point..].iter();
            let steps = steps.filter(|it| !matches!(it.operation, Operation::Allocate { .. }));
            steps.map(ToString::to_string).collect()
        }))
    }

    #[test]
    fn records_the_changes_of_a_process_and_its_children() {
        let script = "mkdir d; echo one >d/t; echo two >>$PWD/d/t; echo other >/dev/null; sync d/t; \
                      mv d/t a; sync -d a; chmod 700 a; ln -s a l; truncate -s 2 l; rmdir d; sync -f .";
        let Some(steps) = record(script, |_| ()) else { return };
        let expected = [
            "create /d",
            "create /d/t",
            "write /d/t, 4 bytes at 0",
            "write /d/t, 4 bytes at 4",
            "fsync /d/t",
            "rename to /a",
            "fdatasync /a",
            "set the mode or owner of /a",
            "create /l",
            "resize /a to 2 bytes",
            "remove /d",
            "syncfs /",
        ];
        assert_eq!(steps.unwrap(), expected);
    }

    #[test]
    fn an_operation_that_the_model_lacks_is_an_error() {
        let script = "dd if=/dev/zero of=a count=1 oflag=dsync status=none";
        let Some(steps) = record(script, |_| ()) else { return };
        assert!(steps.unwrap_err().contains("the model lacks a write with O_SYNC or O_DSYNC"));
    }

    #[test]
    fn an_unrecorded_change_is_an_error() {
        let overwrite = |root: &Path| std::fs::write(root.join("a"), "two\n").unwrap();
        let Some(steps) = record("echo one >a", overwrite) else { return };
        assert!(steps.unwrap_err().contains("\"a\" differs"));
    }
}
