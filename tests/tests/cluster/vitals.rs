//! A wrong clock and a frozen disk are problems in `kactor status`, and do no lasting harm.

use kactor_tests::harness::{TestHosts, wait_until};

use crate::cluster::scenarios::{CLIENTS, verify};
use crate::cluster::workload::Workload;
use crate::supervision::{enable_panics, panic_actors};

#[track_caller]
fn wait_for_problem(hosts: &TestHosts, index: usize, text: &str) {
    wait_until(&format!("host {index} reports {text:?}"), || {
        let summary = hosts.status(index)?["wrong"].to_string();
        if summary.contains(text) { Ok(()) } else { Err(summary) }
    });
}

#[test]
fn start_with_old_clocks_replaces_no_host_certificate() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.join(1, "worker");
    let certificates = |hosts: &TestHosts| {
        [0, 1].map(|it: usize| {
            std::fs::read_to_string(hosts.all()[it].data_dir().join("host/host.crt")).unwrap()
        })
    };
    let before = certificates(&hosts);
    for index in [1, 0] {
        assert!(hosts.host(index).stop().success());
        hosts.host(index).attach_clock().set_offset(-20 * 365 * 86_400);
        hosts.host(index).spawn_with(&[]);
    }
    for host in hosts.all() {
        wait_for_problem(&hosts, 0, &format!("on host {}, the system date is", host.name()));
    }
    wait_until("the worker has declined to renew", || {
        let args = ["inspect", "host-certificate", "--host", hosts.all()[1].name()];
        let output = hosts.all()[0].kactor(&args).combined();
        if output.contains("set the clock") { Ok(()) } else { Err(output) }
    });
    assert_eq!(certificates(&hosts), before);
    for index in [0, 1] {
        hosts.host(index).kill();
        hosts.host(index).clock().set_offset(0);
        hosts.host(index).start();
    }
}

fn check_freeze_is_reported(hosts: &mut TestHosts, leader: usize) {
    hosts.host(leader).disk().freeze();
    let text = format!("on host {}, the disk is slow or frozen", hosts.all()[leader].name());
    (0..4).for_each(|index| wait_for_problem(hosts, index, &text));
    hosts.host(leader).disk().thaw();
    wait_until("the problem has ended", || {
        let summary = hosts.status(3)?["wrong"].to_string();
        if summary.contains(&text) { Err(summary) } else { Ok(()) }
    });
}

#[test]
fn every_host_reports_the_leaders_frozen_disk() {
    let Some(mut hosts) = TestHosts::new(4) else { return };
    for index in 0..3 {
        hosts.host(index).attach_disk(1024);
        enable_panics(hosts.host(index));
    }
    hosts.host(0).start();
    hosts.join(1, "any");
    hosts.join(2, "any");
    hosts.wait_voters(3);
    let leader = hosts.leader();
    hosts.join(3, "worker");
    panic_actors(&hosts.all()[leader], |it| it == "vitals");
    check_freeze_is_reported(&mut hosts, leader); // No client writes yet.
    let load = Workload::start_on(&hosts, &[0, 1, 2], CLIENTS);
    load.wait_for_writes(20);
    check_freeze_is_reported(&mut hosts, leader);
    load.wait_for_writes(20);
    verify("frozen disk", load);
}
