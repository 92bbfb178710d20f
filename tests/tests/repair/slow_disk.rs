//! `kactor status` reports a slow disk, and suggests `kactor doctor`, which confirms the problem and says how to fix
//! it.

use std::fs;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_tests::harness::intercept::{self, InterceptAction, InterceptHook, Interceptor};

use super::*;

/// Simulates a disk on which each sync takes `latency` while `is_slow` is set.
fn slow_syncs(latency: Duration, is_slow: &Arc<AtomicBool>) -> InterceptHook {
    let is_slow = is_slow.clone();
    Box::new(move |operation: &intercept::FileOperation| {
        if operation.kind == "sync" && is_slow.load(Ordering::Relaxed) {
            std::thread::sleep(latency);
        }
        InterceptAction::Continue
    })
}

#[test]
fn slow_disk_is_reported_and_confirmed_by_doctor() {
    let is_slow = Arc::new(AtomicBool::new(false));
    let mut host = TestCluster::new_stopped(NodeRuntime::None);
    host.spawn_intercepted(&[], slow_syncs(Duration::from_millis(300), &is_slow));
    host.wait_ready();
    // kactor needs 64 sync samples before it reports a slow disk.
    (0..64).for_each(|nth| write(&host, &format!("fast-{nth}")));
    is_slow.store(true, Ordering::Relaxed);
    let mut n_written = 0;
    let problem = wait_until("the slow disk is reported", || {
        n_written += 1;
        write(&host, &format!("slow-{n_written}"));
        // `wrong` is the problem summary in the status.
        let problem = status(&host)?["wrong"].as_str().unwrap_or_default().to_owned();
        if problem.contains("the disk is slow: the last") { Ok(problem) } else { Err(problem) }
    });

    // Use a nonexistent socket, so that `kactor doctor` does not contact the test machine's container runtimes.
    let (data, no_socket) = (host.data_dir(), host.dir().join("none.sock").display().to_string());
    fs::create_dir(data.join("cri")).unwrap();
    fs::write(data.join("cri/socket"), &no_socket).unwrap();
    let args: Vec<&str> = suggested_command(&problem, "kactor doctor").split(' ').collect();
    let mut doctor = host.command(&args[1..]);
    doctor.arg("--data-dir").arg(&data).env("DOCKER_HOST", format!("unix://{no_socket}"));
    intercept::prepare(doctor.stdout(Stdio::piped()));
    let doctor = doctor.spawn().unwrap();
    Interceptor::attach(doctor.id(), &data, slow_syncs(Duration::from_millis(60), &is_slow));
    let findings = String::from_utf8(doctor.wait_with_output().unwrap().stdout).unwrap();
    assert!(findings.contains("use a faster disk for --data-dir"), "{findings}");
    fs::remove_dir_all(data.join("cri")).unwrap();

    host.kill();
    host.restart(); // This start has no interceptor, so the disk is fast again.
    wait_healthy([&host], 1);
    assert!(is_stored(&host, "slow-1"));
}
