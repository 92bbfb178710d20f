//! Runs the commands of `docs/tutorial.md` on three hosts and compares their output with the page.
//!
//! Each host is a network namespace. The harness adds the flags that keep the hosts' files apart.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{TestHosts, kubectl, skip, wait_until};

const PAGE: &str = include_str!("../../docs/tutorial.md");
/// A reader repeats these until the cluster has caught up. Every other command must succeed the first time.
const READ_ONLY: [&str; 4] = ["kubectl get ", "kubectl exec ", "curl ", "kactor status"];

/// A command in a `console` block, with the output that the page shows for it.
struct TutorialStep {
    host: usize,
    command: &'static str,
    expected_lines: Vec<&'static str>,
}

fn parse_steps() -> Vec<TutorialStep> {
    let mut steps: Vec<TutorialStep> = Vec::new();
    for block in PAGE.split("```").skip(1).step_by(2) {
        let Some(block) = block.strip_prefix("console\n") else {
            assert!(steps.is_empty(), "only the installation may be left untested:\n{block}");
            continue;
        };
        assert!(block.starts_with("host-"), "a block must start with a prompt:\n{block}");
        for line in block.lines() {
            let prompt = |host: usize| {
                let command = line.strip_prefix(format!("host-{}# ", host + 1).as_str())?;
                Some(TutorialStep { host, command, expected_lines: Vec::new() })
            };
            match (0..3).find_map(prompt) {
                Some(step) => steps.push(step),
                None => steps
                    .last_mut()
                    .expect("the block starts with a prompt")
                    .expected_lines
                    .push(line),
            }
        }
    }
    steps
}

/// Compares word by word. Paths and words with a digit (addresses, times, generated names) match any word.
fn line_matches(expected: &str, actual: &str) -> bool {
    let varies = |word: &str| word.starts_with('/') || word.bytes().any(|it| it.is_ascii_digit());
    let (expected, actual) = (expected.split_whitespace(), actual.split_whitespace());
    expected.clone().count() == actual.clone().count()
        && expected.zip(actual).all(|(expected, actual)| expected == actual || varies(expected))
}

impl TutorialStep {
    /// Checks that each expected line matches a distinct line of the output.
    fn check_output(&self, output: &str) -> Result<(), String> {
        let mut unmatched: Vec<&str> = output.lines().collect();
        // The `verdict` line of `kactor status` also mentions a slow disk, which depends on the machine's load.
        let is_compared = |it: &str| !["", "…"].contains(&it.trim()) && !it.starts_with("verdict");
        for expected in self.expected_lines.iter().copied().filter(|it| is_compared(it)) {
            let Some(index) = unmatched.iter().position(|it| line_matches(expected, it)) else {
                return Err(format!("the page shows\n{expected}\nbut the output is\n{output}"));
            };
            unmatched.remove(index);
        }
        Ok(())
    }

    fn check_result(&self, result: &ProcessOutput) -> Result<String, String> {
        let output = result.combined();
        if !result.is_ok() {
            return Err(format!("exit code {}: {output}", result.code));
        }
        self.check_output(&output)?;
        Ok(output)
    }
}

/// Runs a command line on a host until it exits.
fn run(host: &TestHost, kubectl: &Path, line: &str) -> ProcessOutput {
    if let Some(args) = line.strip_prefix("kactor ") {
        return host.kactor(&args.split(' ').collect::<Vec<_>>());
    }
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("kubectl() {{ \"$KUBECTL\" \"$@\"; }}; {line}"));
    // Proxy settings of the machine must not apply.
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    shell.env("HOME", host.dir().join("home"));
    shell.current_dir(host.dir());
    shell.envs(kubectl::LAZY_GC);
    shell.env("KUBECTL", kubectl).env("KUBECONFIG", host.kubeconfig());
    host.in_netns(|| process::run(&mut shell, ""))
}

/// Runs a command that changes the cluster.
///
/// If the leader changes during a write, the response is a 504 with Retry-After. kubectl then sends the request again,
/// and may find the object that its first request created. The command must then work once that object is deleted.
fn run_write(host: &TestHost, kubectl: &Path, step: &TutorialStep, line: &str) -> ProcessOutput {
    let result = run(host, kubectl, line);
    if !line.starts_with("kubectl ") || !result.stderr.contains("already exists") {
        return result;
    }
    // The page shows a line such as `service/web exposed`.
    let object = step.expected_lines.first().and_then(|it| it.split(' ').next());
    let object = object.expect("the page names the new object");
    let deleted = run(host, kubectl, &format!("kubectl delete --ignore-not-found {object}"));
    assert!(deleted.is_ok(), "{}{}", result.combined(), deleted.combined());
    run(host, kubectl, line)
}

/// Repeats a request to the Ingress until each of the three pods has responded.
fn wait_for_all_pods(mut request: impl FnMut() -> ProcessOutput) {
    let mut responses = BTreeSet::new();
    wait_until("a response from each pod", || {
        responses.extend(Some(request().stdout).filter(|it| it.starts_with("hello from web-")));
        if responses.len() == 3 { Ok(()) } else { Err(format!("{responses:?}")) }
    });
}

#[test]
fn tutorial_commands_work_as_shown() {
    let steps = parse_steps();
    assert!(steps.iter().any(|it| it.command.starts_with("curl ")), "the Ingress is never called");
    assert!(steps.iter().any(|it| it.command.contains(" https://")), "HTTPS is never used");
    let has_curl = Command::new("curl").arg("--version").output().is_ok();
    let (Some(kubectl), true) = (kubectl::kubectl_binaries().pop(), has_curl) else {
        return skip("this needs kubectl and curl");
    };
    let Some(mut hosts) = TestHosts::new(3) else { return };
    for index in 0..hosts.len() {
        hosts.host(index).set_runtime("embedded");
        hosts.host(index).listen_on_all_addresses();
    }
    let mut token = String::new();
    for step in &steps {
        println!("host-{}# {}", step.host + 1, step.command);
        let line = step.command.replace("192.0.2.", "10.203.0.").replace("TOKEN", &token);
        let host = hosts.host(step.host);
        if let Some(flags) = line.strip_prefix("kactor up") {
            host.spawn_with(&flags.split_whitespace().collect::<Vec<_>>());
            host.wait_ready();
            wait_until(step.command, || step.check_output(&host.output()));
            continue;
        }
        let output = match READ_ONLY.iter().any(|it| line.starts_with(it)) {
            true => wait_until(step.command, || step.check_result(&run(host, &kubectl, &line))),
            false => {
                let result = run_write(host, &kubectl, step, &line);
                step.check_result(&result).unwrap_or_else(|it| panic!("{line}: {it}"))
            }
        };
        if let Some((_, rest)) = output.split_once("--token ") {
            token = rest.lines().next().unwrap_or_default().trim().to_owned();
        }
        if line.starts_with("kubectl get pods") {
            let nodes: BTreeSet<&str> =
                output.split_whitespace().filter(|it| it.starts_with("host-")).collect();
            assert!(nodes.len() > 1, "no request would cross hosts:\n{output}");
        }
        if line.starts_with("curl ") {
            wait_for_all_pods(|| run(host, &kubectl, &line));
        }
        if line.starts_with("kactor down") {
            assert!(host.wait_exit().success(), "{}", host.output());
        }
    }
    for host in hosts.all() {
        assert!(!host.data_dir().exists(), "the tutorial leaves data on {}", host.name());
    }
}
