//! A snapshot is restored on a spare machine in the real cluster's network.

use std::net::{SocketAddr, TcpListener};

use kactor_tests::harness::wait_until;

use super::site::Site;
use crate::backup::assert_fails;

const LOAD_BALANCER_IP: &str = "10.203.0.64";
const TRIAL: &str = "this cluster is a trial of a restore";

/// Leaves host-1 running, and host-2 as the host of the commands.
fn start_real_cluster() -> Option<Site> {
    let mut site = Site::new(2, &[])?;
    let pool = format!("--load-balancer-pool={LOAD_BALANCER_IP}-{LOAD_BALANCER_IP}");
    site.up(0, &format!("{} {pool}", site.flags.join(" ")));
    site.create_app("db", "host-1", "monday");
    site.kubectl().ok(&["create", "service", "loadbalancer", "db", "--tcp=80"]);
    wait_for_address(&site);
    site.back_up("db");
    site.save_snapshot();
    site.control = 1;
    Some(site)
}

fn has_address(site: &Site) -> bool {
    let address = SocketAddr::new(LOAD_BALANCER_IP.parse().unwrap(), 0);
    site.host().in_netns(|| TcpListener::bind(address).is_ok())
}

fn wait_for_address(site: &Site) {
    wait_until("the host has the load balancer's address", || {
        if has_address(site) { Ok(()) } else { Err(site.kactor("status").combined()) }
    });
}

/// Starts the restored cluster, and waits until its controller has given the address to host-2.
fn restore(site: &mut Site, flags: &str) {
    site.ok(&format!("snapshot restore {}/snapshot --yes {flags}", site.dir().display()));
    site.boot(1);
    site.ok("leave --host host-1 --yes");
    site.assert_rows("db", "monday");
    let announcer = r"jsonpath={.metadata.annotations.kactor\.dev/announced-by}";
    site.kubectl().wait_for(&["get", "service/db", "-o", announcer], |it| it == "host-2");
}

fn assert_is_trial(site: &Site) {
    assert!(!has_address(site));
    assert_fails(&site.kactor("volume backup db"), "writes no backups");
    site.wait_output("status", TRIAL);
    assert!(!has_address(site));
}

#[test]
fn restore_beside_the_running_cluster_is_a_trial_until_the_user_ends_it() {
    let Some(mut site) = start_real_cluster() else { return };
    restore(&mut site, "");
    assert_is_trial(&site);

    site.power_off(0);
    site.kubectl().ok(&["annotate", "namespace", "kube-system", "kactor.dev/trial-"]);
    site.hosts.host(1).kill();
    site.boot(1);
    wait_for_address(&site);
    site.back_up("db");
}

#[test]
fn restore_of_a_stopped_cluster_is_a_trial_only_on_request() {
    let Some(mut site) = start_real_cluster() else { return };
    site.power_off(0);
    restore(&mut site, "--trial");
    assert_is_trial(&site);

    site.wipe(1);
    restore(&mut site, "");
    wait_for_address(&site);
    site.back_up("db");
    assert!(!site.kactor("status").combined().contains(TRIAL));
}
