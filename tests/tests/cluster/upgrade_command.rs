//! `kactor upgrade` on hosts with simulated pods, each with its own copy of the binary.
//!
//! Each host runs the new binary in a trial run, and installs it only once the command confirms that the host is
//! healthy. A feature level is a version number that determines which commands a cluster may write to its Raft log.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::process::{self, BackgroundProcess, ProcessOutput};
use kactor_tests::harness::{Kubectl, TestHosts, binary, fake_kactor, kubectl, skip, wait_until};

const LEVEL_VARIABLE: &str = "KACTOR_TEST_LEVEL_MAX";
const NOTHING_RESTARTED: &str = "no host was restarted";

#[track_caller]
fn run_ok(command: &mut Command) -> String {
    let result = process::run(command, "");
    assert!(result.is_ok(), "{command:?}: {}", result.combined());
    result.stdout
}

/// Copies the binary in a child process. If this process wrote the file, executing it could fail with ETXTBSY.
pub(super) fn install(from: &Path, to: &Path) {
    run_ok(Command::new("install").args(["-D", "-m", "755"]).arg(from).arg(to));
}

pub(super) fn installed_binary(host: &TestHost) -> PathBuf {
    host.dir().join("bin/kactor")
}

/// Writes the checksum file that `kactor upgrade` looks for.
pub(super) fn write_checksums(binary: &Path) {
    let checksums = run_ok(Command::new("sha256sum").arg(binary));
    fs::write(binary.with_file_name("SHA256SUMS"), checksums).unwrap();
}

pub(super) fn is_same_file(a: &Path, b: &Path) -> bool {
    process::run(Command::new("cmp").arg(a).arg(b), "").is_ok()
}

/// Creates a version of kactor that supports a higher feature level. It renames `LEVEL_VARIABLE` inside a copy of the
/// binary, so that the copy ignores the limit set by the test.
fn create_new_version(old: &Path, path: &Path) {
    install(old, path);
    let file = fs::File::options().write(true).open(path).unwrap();
    let patterns = ["-Fabo", LEVEL_VARIABLE];
    let matches = run_ok(Command::new("grep").env("LC_ALL", "C").args(patterns).arg(path));
    for (offset, _) in matches.lines().map(|it| it.split_once(':').unwrap()) {
        file.write_all_at(b"_", offset.parse().unwrap()).unwrap();
    }
    write_checksums(path);
}

fn upgrade_command(host: &TestHost, binary: &Path, flags: &[&str]) -> Command {
    let mut command = host.command(&["upgrade", binary.to_str().unwrap()]);
    command.args(flags);
    if !flags.contains(&"--min-ready") {
        command.args(["--min-ready", "0"]);
    }
    if !flags.contains(&"--kubeconfig") {
        command.arg("--data-dir").arg(host.data_dir());
    }
    command
}

/// Runs `kactor upgrade` without the harness's timeout: the command can take longer and has timeouts of its own.
pub(super) fn upgrade(host: &TestHost, binary: &Path, flags: &[&str]) -> ProcessOutput {
    let output = upgrade_command(host, binary, flags).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    ProcessOutput { code: output.status.code().unwrap_or(-1), stdout, stderr }
}

#[track_caller]
fn assert_output(result: &ProcessOutput, code: i32, texts: &[&str]) {
    let output = result.combined();
    assert!(
        result.code == code && texts.iter().all(|it| output.contains(it)),
        "{texts:?}: {output}"
    );
}

#[track_caller]
fn wait_for_output(host: &TestHost, text: &str) {
    let has_printed = || host.output().contains(text).then_some(()).ok_or_else(|| host.output());
    wait_until(&format!("{} prints {text:?}", host.name()), has_printed);
}

fn feature_level(hosts: &TestHosts) -> u64 {
    wait_until("host-1 responds", || hosts.status(0))["featureLevel"]["cluster"].as_u64().unwrap()
}

/// While this file exists, a new binary crashes on host-2.
fn crash_trigger_file(host: &TestHost) -> PathBuf {
    host.dir().join("crash")
}

/// A control host and two workers at feature level 1. host-3 has opted out of remote upgrades.
fn start_cluster(binary: &Path) -> Option<TestHosts> {
    let mut hosts = TestHosts::new(3)?;
    for index in 0..3 {
        let join_args = if index == 0 { Vec::new() } else { hosts.join_args("worker") };
        let mut args: Vec<&str> = join_args.iter().map(String::as_str).collect();
        let host = hosts.host(index);
        if index == 2 {
            args.push("--no-remote-upgrade");
        } else {
            install(binary, &installed_binary(host));
            host.set_program(&installed_binary(host));
            host.set_env(LEVEL_VARIABLE, "1");
        }
        if index == 1 {
            let library = host.dir().join("crash.so");
            fake_kactor::compile_trial_crash(&library, &crash_trigger_file(host));
            host.set_env("LD_PRELOAD", library.to_str().unwrap());
        }
        host.spawn_with(&args);
        host.wait_ready();
    }
    Some(hosts)
}

/// Neither a role with all non-resource paths nor a worker may upgrade.
fn check_authorization(hosts: &TestHosts, kubectl: &Kubectl, binary: &Path) {
    let rule = ["create", "clusterrole", "paths", "--verb=get,post", "--non-resource-url=*"];
    kubectl.ok(&rule);
    kubectl.ok(&["create", "clusterrolebinding", "paths", "--clusterrole=paths", "--user=eve"]);
    kubectl.wait_for(&["get", "--raw", "/kactor/v1/status", "--as=eve"], |_| true);
    let request = ["create", "--raw", "/kactor/v1/upgrade?host=host-1", "-f", "-"];
    assert!(kubectl.ok_with_stdin(&request, "\"Status\"").contains("sha256"));
    for user in [&["--as=eve"][..], &["--as=system:node:host-2", "--as-group=system:nodes"]] {
        let error = kubectl.fails_with_stdin(&[&request[..], user].concat(), "\"Status\"");
        assert!(error.contains("Forbidden"), "{user:?}: {error}");
    }
    assert_output(&upgrade(&hosts.all()[1], binary, &[]), 1, &["this host is a worker"]);
    let request = ["create", "--raw", "/kactor/v1/upgrade?host=host-3", "-f", "-"];
    // host-3 may still be reconnecting after the restarts of host-1.
    let reply = wait_until("host-3 responds", || {
        let reply = kubectl.ok_with_stdin(&request, r#"{"Begin": {"id": 1, "size_bytes": 1}}"#);
        if reply.contains("Unreachable") { Err(reply) } else { Ok(reply) }
    });
    assert!(reply.contains("Disabled"), "the host itself enforces its opt-out: {reply}");
}

fn check_bad_binaries(control: &TestHost, fake: &Path) {
    let rejected = |flags: &[&str], error: &str| {
        assert_output(&upgrade(control, fake, flags), 1, &[error]);
    };
    fs::write(fake, "#!/bin/sh\necho this is a script\n").unwrap();
    rejected(&[], "not a 64-bit Linux executable");
    fake_kactor::compile(fake, 1, "");
    rejected(&[], "pass --sha256");
    rejected(&["--sha256", &"0".repeat(64)], "checksum mismatch");
    write_checksums(fake);
    rejected(&["--host", "host-9"], "the cluster's hosts are host-1, host-2, host-3");
    assert_output(&upgrade(control, fake, &["--dry-run"]), 0, &["2 host(s)", NOTHING_RESTARTED]);
    // Set the ELF header's `e_machine` to RISC-V.
    fs::File::options().write(true).open(fake).unwrap().write_all_at(&[243], 18).unwrap();
    write_checksums(fake);
    rejected(&[], "host host-1 needs a binary for");
    assert!(!control.output().contains("stopping"), "{}", control.output());

    for (body, timeout, error) in [
        ("return 0;", "120", "the new binary exited (exit status: 0)"),
        ("pause();", "1", "not confirmed as healthy within 1 s"),
    ] {
        fake_kactor::compile(fake, 1, body);
        write_checksums(fake);
        let result = upgrade(control, fake, &["--timeout", timeout]);
        assert_output(&result, 1, &[error, "host-1: runs its old binary"]);
    }
}

#[test]
fn upgrades_hosts_and_rolls_back_after_failures() {
    let Some(kubectl_binary) = kubectl::kubectl_binaries().pop() else {
        return skip("this needs kubectl");
    };
    let temp = tempfile::tempdir().unwrap();
    // Without its symbols, the binary takes half as long to send.
    let old = temp.path().join("old");
    run_ok(Command::new("strip").arg("-o").arg(&old).arg(binary::kactor_with_hooks()));
    let Some(mut hosts) = start_cluster(&old) else { return };
    let (fake, new) = (temp.path().join("fake"), temp.path().join("new/kactor"));
    let kubectl = Kubectl::for_host(kubectl_binary, &hosts.all()[0], "default");
    let assert_installed = |hosts: &TestHosts, expected: &Path| {
        for path in hosts.all()[..2].iter().map(installed_binary) {
            assert!(is_same_file(&path, expected), "{path:?} is not {expected:?}");
            wait_until("no staged binary remains", || {
                let n_files = fs::read_dir(path.parent().unwrap()).unwrap().count();
                if n_files == 1 { Ok(()) } else { Err(format!("{n_files} files")) }
            });
        }
    };
    check_bad_binaries(&hosts.all()[0], &fake);
    check_authorization(&hosts, &kubectl, &fake);

    // The second host fails, so the first one is rolled back too.
    create_new_version(&old, &new);
    fs::write(crash_trigger_file(&hosts.all()[1]), "").unwrap();
    let result = upgrade(&hosts.all()[0], &new, &[]);
    // The leader restarted before its first Raft snapshot, so it replayed its whole log. It must not raise the feature
    // level during the replay, because that would prevent the rollback.
    let steps = ["host-1: upgraded", "host-2: the new binary exited", "host-1: rolled back"];
    assert_output(&result, 1, &steps);
    assert_installed(&hosts, &old);

    fs::remove_file(crash_trigger_file(&hosts.all()[1])).unwrap();
    let result = upgrade(&hosts.all()[0], &new, &["--host", "host-2"]);
    assert_output(&result, 0, &["upgraded 1 host(s)"]);

    // The command is killed during the last host's trial, which must not have raised the feature level.
    let control = &hosts.all()[0];
    let flags = ["--min-ready", "14", "--timeout", "15"];
    let mut command = BackgroundProcess::start(&mut upgrade_command(control, &new, &flags));
    command.wait_for("host-1: restarting");
    wait_for_output(control, "trial run of the new binary for up to 15 s");
    drop(command);
    wait_for_output(control, "not confirmed as healthy within 15 s");
    hosts.host(0).wait_ready();
    assert_eq!(feature_level(&hosts), 1);

    let kubeconfig = hosts.all()[0].kubeconfig();
    let result = upgrade(&hosts.all()[2], &new, &["--kubeconfig", kubeconfig.to_str().unwrap()]);
    assert_output(&result, 0, &["host-1: upgraded", "host-2: already runs", "host-3: skipped"]);
    assert_installed(&hosts, &new);
    wait_until("the feature level rises", || match feature_level(&hosts) {
        1 => Err("it is 1".to_owned()),
        _ => Ok(()),
    });
    let result = upgrade(&hosts.all()[0], &fake, &[]);
    assert_output(&result, 1, &["only supports up to 1", NOTHING_RESTARTED]);
    assert!(hosts.host(0).stop().success(), "the process has kept its PID");
}

/// A shell script stands in for a host that shuts down slowly. The stop timeout of a failed trial run must not apply to
/// it.
#[test]
fn stop_during_trial_waits_for_the_host() {
    let host =
        "trap 'sleep 11; echo stopped; exit 86' TERM; kill $PPID; while sleep 0.2; do :; done";
    let args = ["upgrade-trial", "/nonexistent/kactor", "/bin/sh", "120", "sh", "-c", host];
    assert_eq!(run_ok(Command::new(binary::kactor()).args(args)).trim(), "stopped");
}
