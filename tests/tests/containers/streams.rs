//! Streams into a pod: exec, attach, cp, logs and port-forward.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use kactor_tests::harness::kubectl::{Kubectl, with_each_kubectl};
use kactor_tests::harness::process::BackgroundProcess;
use kactor_tests::harness::wait_until;
use sha2::{Digest, Sha256};

use super::{container_cluster, pod_manifest, start_idle_pod, wait_pod_field, wait_pod_ready};

fn sha256_hex(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|it| format!("{it:02x}")).collect()
}

/// Returns pseudo-random bytes, so that a lost or repeated chunk changes the checksum.
fn payload(length: usize) -> Vec<u8> {
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(length).collect()
}

#[test]
fn exec_carries_input_output_and_the_exit_code() {
    let Some(cluster) = container_cluster() else { return };
    with_each_kubectl(&cluster, |kubectl| {
        start_idle_pod(kubectl, "tool");
        let exec = |command: &[&str]| {
            let args: Vec<&str> =
                ["exec", "-i", "tool", "--"].iter().chain(command).copied().collect();
            kubectl.run_with_stdin(&args, "through\n")
        };
        assert_eq!(exec(&["cat"]).stdout, "through\n");
        let failed = exec(&["sh", "-c", "echo out; echo err >&2; exit 7"]);
        assert_eq!((failed.code, failed.stdout.as_str()), (7, "out\n"));
        assert!(failed.stderr.contains("err\n"), "{}", failed.stderr);
        let missing = exec(&["no-such-program"]);
        assert!(
            missing.code != 0 && missing.stderr.contains("no-such-program"),
            "{}",
            missing.combined()
        );
        // Exec returns even if the process does not read its stdin.
        assert_eq!(exec(&["true"]).code, 0);

        let big = payload(6 << 20);
        let remote_sum = kubectl.run_bytes(&["exec", "-i", "tool", "--", "sha256sum"], &big);
        assert_eq!(
            String::from_utf8_lossy(&remote_sum).split(' ').next(),
            Some(sha256_hex(&big).as_str())
        );
        let echoed = kubectl.run_bytes(&["exec", "-i", "tool", "--", "cat"], &big);
        assert_eq!((echoed.len(), sha256_hex(&echoed)), (big.len(), sha256_hex(&big)));
        kubectl.ok(&["delete", "pod", "tool"]);
    });
}

#[test]
fn tty_exec_supports_resize_and_interrupt() {
    let Some(cluster) = container_cluster() else { return };
    with_each_kubectl(&cluster, |kubectl| {
        start_idle_pod(kubectl, "tool");
        let mut shell = kubectl.on_terminal(&["exec", "-it", "tool", "--", "sh"]);
        shell.wait_for("# ");
        shell.type_in("until [ \"$(stty size)\" = '24 80' ]; do :; done; echo first-$((1 + 1))\n");
        shell.wait_for("first-2");
        shell.resize(40, 100);
        shell
            .type_in("until [ \"$(stty size)\" = '40 100' ]; do :; done; echo second-$((1 + 1))\n");
        shell.wait_for("second-2");
        shell.type_in("sleep 54321\n");
        kubectl.wait_for(&["exec", "tool", "--", "ps"], |it| it.contains("sleep 54321"));
        shell.type_in("\u{3}");
        shell.wait_for("# ");
        shell.type_in("echo after-$?\n");
        shell.wait_for("after-130");
        shell.type_in("exit 5\n");
        assert_eq!(shell.wait(), 5);
        kubectl.ok(&["delete", "pod", "tool"]);
    });
}

#[test]
fn attach_supports_stdin_and_tty() {
    let Some(cluster) = container_cluster() else { return };
    with_each_kubectl(&cluster, |kubectl| {
        let never = "restartPolicy: Never";
        kubectl.set_up(&pod_manifest(
            "once",
            "while read line; do echo got-$line; done; echo end; exit 3",
            "stdin: true, stdinOnce: true",
            never,
        ));
        wait_pod_ready(kubectl, "once");
        let output = kubectl.ok_with_stdin(&["attach", "-i", "once"], "one\ntwo\n");
        assert!(output.contains("got-one\ngot-two\nend\n"), "{output}");
        // Only the pod reports the exit code.
        wait_pod_field(kubectl, "once", ".status.phase", |it| it == "Failed");

        kubectl.set_up(&pod_manifest(
            "ticks",
            "while true; do echo tick; sleep 0.2; done",
            "",
            never,
        ));
        wait_pod_ready(kubectl, "ticks");
        kubectl.start(&["attach", "ticks"]).wait_for("tick");

        kubectl.set_up(&pod_manifest(
            "tty",
            "while read line; do echo saw-$line; done",
            "stdin: true, tty: true",
            never,
        ));
        wait_pod_ready(kubectl, "tty");
        let mut terminal = kubectl.on_terminal(&["attach", "-it", "tty"]);
        terminal.type_in("this\n");
        terminal.wait_for("saw-this");
        terminal.type_in("\u{4}");
        assert_eq!(terminal.wait(), 0);
        kubectl.ok(&["delete", "pod", "once", "ticks", "tty"]);
    });
}

#[test]
fn cp_copies_files_and_directories_both_ways() {
    let Some(cluster) = container_cluster() else { return };
    with_each_kubectl(&cluster, |kubectl| {
        start_idle_pod(kubectl, "tool");
        let big = payload(3 << 20);
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        std::fs::create_dir(path("sent")).unwrap();
        std::fs::write(path("sent/big"), &big).unwrap();
        std::fs::write(path("sent/with a space"), "content").unwrap();
        kubectl.ok(&["cp", &path("sent"), "tool:/tmp/sent"]);
        assert_eq!(kubectl.ok(&["exec", "tool", "--", "cat", "/tmp/sent/with a space"]), "content");
        let remote_sum = kubectl.ok(&["exec", "tool", "--", "sha256sum", "/tmp/sent/big"]);
        assert_eq!(remote_sum.split(' ').next(), Some(sha256_hex(&big).as_str()));
        kubectl.ok(&["cp", "tool:/tmp/sent", &path("back")]);
        assert_eq!(sha256_hex(&std::fs::read(path("back/big")).unwrap()), sha256_hex(&big));
        assert_eq!(std::fs::read(path("back/with a space")).unwrap(), b"content");
        kubectl.ok(&["delete", "pod", "tool"]);
    });
}

#[test]
fn logs_can_be_followed_and_remain_until_pod_deletion() {
    let Some(cluster) = container_cluster() else { return };
    with_each_kubectl(&cluster, |kubectl| {
        let never = "restartPolicy: Never";
        kubectl.set_up(&pod_manifest(
            "counter",
            "for i in $(seq 1 20); do echo line $i; sleep 0.1; done; echo last",
            "",
            never,
        ));
        let full_log: String =
            (1..=20).map(|it| format!("line {it}\n")).collect::<String>() + "last\n";
        wait_pod_field(kubectl, "counter", ".status.phase", |it| it != "Pending");
        assert_eq!(
            kubectl.ok(&["logs", "-f", "counter"]),
            full_log,
            "logs -f returns the full log"
        );
        wait_pod_field(kubectl, "counter", ".status.phase", |it| it == "Succeeded");
        // Logs are still available after the pod has finished.
        assert_eq!(
            kubectl.ok(&["logs", "counter"]),
            full_log,
            "the log remains after the pod has finished"
        );
        assert_eq!(kubectl.ok(&["logs", "-f", "--tail=2", "counter"]), "line 20\nlast\n");
        assert_eq!(kubectl.ok(&["logs", "--since=1h", "--limit-bytes=6", "counter"]), "line 1");
        assert_eq!(kubectl.ok(&["logs", "--since-time=2100-01-01T00:00:00Z", "counter"]), "");
        let timed = kubectl.ok(&["logs", "--timestamps", "counter"]);
        let (time, text) = timed.lines().next().unwrap().split_once(' ').unwrap();
        assert!(time.starts_with("20") && time.ends_with('Z') && text == "line 1", "{timed}");
        let error = kubectl.fails(&["logs", "--previous", "counter"]);
        assert!(
            error.contains("previous terminated container \"main\" in pod \"counter\" not found"),
            "{error}"
        );

        kubectl.set_up(&pod_manifest("restarts", "echo run; sleep 1; exit 1", "", ""));
        wait_pod_field(kubectl, "restarts", ".status.containerStatuses[0].restartCount", |it| {
            it >= "1"
        });
        assert_eq!(kubectl.ok(&["logs", "--previous", "restarts"]), "run\n");
        let uid = kubectl.field("pod/counter", ".metadata.uid");
        kubectl.ok(&["delete", "pod", "counter", "restarts"]);
        let data_dir = cluster.data_dir();
        wait_until("the logs are deleted with the pod", || {
            match has_path_containing(&data_dir, &uid) {
                true => Err(format!("a path under {} contains {uid}", data_dir.display())),
                false => Ok(()),
            }
        });
    });
}

/// Whether any path under `dir` contains `text`.
fn has_path_containing(dir: &std::path::Path, text: &str) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut entries = entries.map(|it| it.path());
    entries.any(|it| it.to_string_lossy().contains(text) || has_path_containing(&it, text))
}

#[test]
fn port_forward_supports_concurrent_connections_and_half_close() {
    let Some(cluster) = container_cluster() else { return };
    with_each_kubectl(&cluster, |kubectl| {
        kubectl.set_up(&pod_manifest(
            "echo",
            "nc -ll -p 7000 -e cat & nc -ll -p 7001 -e sha256sum",
            "",
            "",
        ));
        wait_pod_ready(kubectl, "echo");
        // Wait until both listen: ports 1B58 and 1B59, state 0A.
        let listening = "cat /proc/net/tcp /proc/net/tcp6 | grep -E ':1B5[89] 0*:0000 0A' | wc -l";
        kubectl.wait_for(&["exec", "echo", "--", "sh", "-c", listening], |it| it.trim() == "2");
        let (_forward, ports) = start_port_forward(kubectl, "echo", &[7000, 7001]);
        // Two interleaved connections: neither waits for the other to close.
        let mut streams = [
            TcpStream::connect(("127.0.0.1", ports[0])).unwrap(),
            TcpStream::connect(("127.0.0.1", ports[0])).unwrap(),
        ];
        for round in 0..3 {
            for (index, stream) in streams.iter_mut().enumerate() {
                let sent = format!("{round}-{index}\n");
                stream.write_all(sent.as_bytes()).unwrap();
                let mut received = vec![0; sent.len()];
                stream.read_exact(&mut received).unwrap();
                assert_eq!(String::from_utf8(received).unwrap(), sent);
            }
        }
        drop(streams);
        // The response only arrives after the request is half-closed.
        let big = payload(4 << 20);
        let mut stream = TcpStream::connect(("127.0.0.1", ports[1])).unwrap();
        stream.write_all(&big).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert_eq!(response.split(' ').next(), Some(sha256_hex(&big).as_str()));
        // Both directions at once.
        let stream = TcpStream::connect(("127.0.0.1", ports[0])).unwrap();
        let mut writer = stream.try_clone().unwrap();
        let echoed = std::thread::scope(|scope| {
            scope.spawn(|| {
                writer.write_all(&big).unwrap();
                writer.shutdown(Shutdown::Write).unwrap();
            });
            let mut echoed = Vec::new();
            (&stream).read_to_end(&mut echoed).unwrap();
            echoed
        });
        assert_eq!((echoed.len(), sha256_hex(&echoed)), (big.len(), sha256_hex(&big)));
        kubectl.ok(&["delete", "pod", "echo"]);
    });
}

/// Starts `kubectl port-forward` and returns the local ports that it chose.
fn start_port_forward(
    kubectl: &Kubectl,
    pod: &str,
    ports: &[u16],
) -> (BackgroundProcess, Vec<u16>) {
    let port_args: Vec<String> = ports.iter().map(|it| format!(":{it}")).collect();
    let target = format!("pod/{pod}");
    let mut args = vec!["port-forward", "--address=127.0.0.1", &target];
    args.extend(port_args.iter().map(String::as_str));
    let mut forward = kubectl.start(&args);
    let local_ports = ports.iter().map(|port| {
        let line = forward.wait_for(&format!("-> {port}"));
        let local = line.split(':').nth(1).and_then(|it| it.split(' ').next());
        local.and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("{line}"))
    });
    let local_ports: Vec<u16> = local_ports.collect();
    assert_eq!(local_ports.iter().collect::<BTreeSet<_>>().len(), ports.len());
    (forward, local_ports)
}
