//! The proxy and cluster DNS run in sandboxes, and fail independently of each other.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::hosts::TestHost;
use kactor_tests::harness::{Kubectl, TestHosts, binary, kubectl, process, skip, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::load::{DnsClient, REQUEST, connect};
use super::{dataplane_pids, process_name, wait_for_pids, write};
use crate::supervision::{enable_panics, panic_actors};

const FLAGS: [&str; 4] = ["--service-cidr", "10.96.0.0/16", "--ingress-memory-limit", "512Mi"];

/// Starts one host that serves an Ingress whose Service has no endpoints.
fn start(runtime: &'static str) -> Option<(TestHosts, Kubectl)> {
    let Some(binary) = kubectl::kubectl_binaries().pop() else {
        skip("this needs kubectl");
        return None;
    };
    let mut hosts = TestHosts::new(1)?;
    hosts.host(0).set_runtime(runtime);
    enable_panics(hosts.host(0));
    hosts.host(0).set_env("KACTOR_TEST_PROXY_HANG_SECONDS", "3");
    hosts.host(0).spawn_with(&FLAGS);
    hosts.host(0).wait_ready();
    let host = &hosts.all()[0];
    let kubectl = Kubectl::for_host(binary, host, "default");
    write(&kubectl, &["create", "service", "clusterip", "web", "--tcp=80"], "");
    let rule = "--rule=web.example.com/*=web:80";
    write(&kubectl, &["create", "ingress", "web", "--class=kactor", rule], "");
    wait_until("the proxy responds", || send_request(host).and_then(read_response));
    Some((hosts, kubectl))
}

fn send_request(host: &TestHost) -> Result<TcpStream, String> {
    let mut stream = connect(host.address()).map_err(|it| it.to_string())?;
    stream.write_all(REQUEST.as_bytes()).map_err(|it| it.to_string())?;
    Ok(stream)
}

fn read_response(mut stream: TcpStream) -> Result<(), String> {
    let mut start = [0; 12];
    stream.read_exact(&mut start).map_err(|it| it.to_string())?;
    if &start == b"HTTP/1.1 503" { Ok(()) } else { Err(String::from_utf8_lossy(&start).into()) }
}

#[track_caller]
fn child_pid(host: &TestHost, name: &str) -> i32 {
    wait_until(&format!("{name} runs"), || {
        let pids = dataplane_pids(&host.data_dir());
        pids.iter().copied().find(|it| process_name(*it) == name).ok_or(format!("{pids:?}"))
    })
}

/// The words that follow `key` in a file of `/proc`.
fn proc_field(pid: i32, file: &str, key: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let line = text.lines().find_map(|it| it.strip_prefix(key)).unwrap();
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn assert_sandboxed(pid: i32, id: &str, memory_bytes: u64) {
    let status = |key: &str| proc_field(pid, "status", key);
    for key in ["Uid:", "Gid:"] {
        assert!(status(key).split(' ').all(|it| it.ends_with(id)), "{key} {}", status(key));
    }
    for key in ["CapInh:", "CapPrm:", "CapEff:", "CapBnd:", "CapAmb:"] {
        assert_eq!(status(key), "0000000000000000", "{key}");
    }
    assert_eq!(["Groups:", "NoNewPrivs:", "Seccomp:"].map(status), ["", "1", "2"]);
    let limit = proc_field(pid, "limits", "Max data size");
    assert_eq!(limit, format!("{memory_bytes} {memory_bytes} bytes"));
    for entry in fs::read_dir(format!("/proc/{pid}/root")).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(name == "etc" || name == "run", "{name:?}");
    }
    let environment = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    assert!(!environment.split('\0').any(|it| it.starts_with("PATH=")), "{environment}");
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    for target in descriptors.filter_map(|it| fs::read_link(it.path()).ok()) {
        // The DNS server reads its copy of resolv.conf periodically.
        let is_expected = target.ends_with("null") || target.ends_with("resolv.conf");
        assert!(target.is_relative() || is_expected, "{} is open", target.display());
    }
}

#[test]
fn proxy_of_kactor_up_cannot_open_the_key_of_the_ca() {
    let Some((mut hosts, kubectl)) = start("none") else { return };
    let (host, data_dir) = (&hosts.all()[0], hosts.all()[0].data_dir());
    assert_sandboxed(child_pid(host, "kactor-proxy"), "65521", 512 << 20);

    let key = data_dir.join("pki/ca.key");
    assert!(fs::read(&key).is_ok());
    let mut probe = Command::new(binary::kactor());
    probe.args(["dataplane", "--data-dir"]).arg(&data_dir).arg("--probe").arg(&key);
    let result = process::run(probe.args(["/../../pki/ca.key", "/etc/hosts"]), "");
    let lines: Vec<&str> = result.stdout.lines().filter_map(|it| it.split(" (").next()).collect();
    let key_line = format!("read {}: denied", key.display());
    let expected = [
        key_line.as_str(),
        "read /../../pki/ca.key: denied",
        "read /etc/hosts: allowed",
        "create a file: denied",
        "open a Unix socket: denied",
        "exceed the memory limit: denied",
        "resolve localhost: allowed",
    ];
    assert_eq!(lines, expected, "{}", result.combined());

    proxy_serves_and_logs_after_panics(host, &kubectl);
    hosts.host(0).kill();
    wait_for_pids(&data_dir, "the proxy ends with kactor", <[i32]>::is_empty);
}

/// Needs a host without a runtime, where the actors around the proxy run in `kactor up`.
fn proxy_serves_and_logs_after_panics(host: &TestHost, kubectl: &Kubectl) {
    let proxy = child_pid(host, "kactor-proxy");
    panic_actors(host, |it| it == "dataplane-child");
    wait_for_pids(&host.data_dir(), "the old proxy is gone", |it| !it.contains(&proxy));
    send_request(host).and_then(read_response).unwrap();

    panic_actors(host, |it| it.starts_with("dataplane-child/log"));
    let access_log = "nginx.ingress.kubernetes.io/enable-access-log=true";
    write(kubectl, &["annotate", "--overwrite", "ingress", "web", access_log], "");
    wait_until("the log of kactor has a request", || {
        send_request(host).and_then(read_response)?;
        let log = host.output();
        if log.contains("status=503 bytes=") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn killed_or_hung_proxy_is_replaced_and_dns_keeps_serving() {
    let Some((hosts, kubectl)) = start("embedded") else { return };
    let host = &hosts.all()[0];
    let service = kubectl.field("service/web", ".spec.clusterIP").parse().unwrap();
    let resolve = |seconds| {
        let result = host.in_netns(DnsClient::new).resolve(service, Duration::from_secs(seconds));
        result.map_err(|it| it.to_string())
    };
    wait_until("DNS responds", || resolve(1));
    let dns = child_pid(host, "kactor-dns");
    assert_sandboxed(dns, "65522", 2 << 30);

    for signal in [Signal::SIGKILL, Signal::SIGSTOP] {
        let proxy = child_pid(host, "kactor-proxy");
        assert_sandboxed(proxy, "65521", 512 << 20);
        kill(Pid::from_raw(proxy), signal).unwrap();
        if signal == Signal::SIGKILL {
            wait_for_pids(&host.data_dir(), "the proxy is gone", |it| !it.contains(&proxy));
        } else {
            wait_until("all threads of the proxy are stopped", || {
                let threads = fs::read_dir(format!("/proc/{proxy}/task")).unwrap().flatten();
                let mut stats =
                    threads.filter_map(|it| fs::read_to_string(it.path().join("stat")).ok());
                stats.find(|it| !it.contains(") T ")).map_or(Ok(()), Err)
            });
        }
        // The port stays open, and the next process answers.
        let waiting = send_request(host).unwrap();
        resolve(60).unwrap();
        read_response(waiting).unwrap();
        assert_ne!(child_pid(host, "kactor-proxy"), proxy);
    }
    assert_eq!(child_pid(host, "kactor-dns"), dns);
    // The change makes kactor ask the dataplane for its status at once.
    write(&kubectl, &["create", "service", "clusterip", "other", "--tcp=80"], "");
    wait_until("status reports the restarts", || {
        let status = hosts.status(0)?.to_string();
        if status.contains("restarted 2 times: it did not respond") { Ok(()) } else { Err(status) }
    });

    panic_actors(host, |it| it == "dataplane");
    write(&kubectl, &["delete", "--ignore-not-found", "service", "web"], "");
    wait_until("DNS follows a change after the panic", || match resolve(1) {
        Err(error) if error.starts_with("unexpected response") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
