//! What is resolved as late as in runc, and what comes back after someone has removed it.

use std::fs;
use std::process::Command;

use kactor_drivers::{Driver, SandboxSpec};

use crate::node::{host_mount, run, shell, wait_for_log, with_node};

#[test]
fn home_comes_from_the_passwd_file_that_the_container_sees() {
    with_node("home", async |node| {
        let passwd = node.dir.join("passwd");
        fs::write(&passwd, "sync:x:4242:4242::/home/sync:/bin/sh\n").unwrap();
        let mut spec = node.container(&node.create_pod("a").await);
        spec.security.run_as_user = Some(4242);
        spec.mounts.push(host_mount(&passwd, "/etc/passwd"));
        spec.command = shell("echo home=$HOME; exec sleep 100000");
        node.start(&spec).await;
        wait_for_log(&spec, "home=");
        assert!(fs::read_to_string(&spec.log_path).unwrap().contains("home=/home/sync\n"));
        fs::write(&passwd, "sync:x:4242:4242::/moved:/bin/sh\n").unwrap();
        assert_eq!(node.exec(&spec.id, "echo $HOME").await, "/moved\n");

        spec.id.name = "explicit".to_owned();
        spec.env.push(("HOME".to_owned(), "/own".to_owned()));
        assert_eq!(node.start_and_exec(&spec, "echo $HOME").await, "/own\n");
    });
}

#[test]
fn a_passwd_path_that_is_no_ordinary_file_is_not_read() {
    with_node("passwd", async |node| {
        let mut spec = node.container(&node.create_pod("a").await);
        spec.env.push(("A".to_owned(), "\nroot:x:0:0::/from-proc:\n".to_owned()));
        node.start(&spec).await;
        for replace in ["mkfifo", "ln -s /dev/zero", "ln -s /proc/1/environ"] {
            node.exec(&spec.id, &format!("rm -f /etc/passwd; {replace} /etc/passwd")).await;
            assert_eq!(node.exec(&spec.id, "echo $HOME").await, "/\n", "{replace}");
        }
    });
}

#[test]
fn sysctls_of_a_link_are_set_once_the_network_exists() {
    with_node("sysctls", async |node| {
        let mut pod = SandboxSpec::new("a", "d", "p");
        pod.sysctls.extend([("net.ipv4.conf.eth0.rp_filter".to_owned(), "2".to_owned())]);
        let netns = node.driver.create_sandbox(&pod).await.unwrap().netns.unwrap();
        let spec = node.container(&pod.id);
        node.driver.create_container(&spec).await.unwrap();
        let error = node.driver.start_container(&spec.id).await.unwrap_err().to_string();
        assert!(error.contains("setting sysctl net.ipv4.conf.eth0.rp_filter"), "{error}");

        let mut ip = Command::new("nsenter");
        ip.arg(format!("--net={}", netns.display()));
        run(ip.args(["ip", "link", "add", "eth0", "type", "veth", "peer", "name", "other"]));
        node.driver.start_container(&spec.id).await.unwrap();
        assert_eq!(node.exec(&spec.id, "cat /proc/sys/net/ipv4/conf/eth0/rp_filter").await, "2\n");
    });
}

#[test]
fn a_deleted_log_returns_with_the_next_line() {
    with_node("log", async |node| {
        let spec = node.container(&node.create_pod("a").await);
        node.start(&spec).await;
        fs::remove_file(&spec.log_path).unwrap();
        node.exec(&spec.id, "echo again >/proc/1/fd/1").await;
        wait_for_log(&spec, "again");
    });
}
