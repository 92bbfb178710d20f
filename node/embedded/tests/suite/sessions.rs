//! Exec and attach sessions: who owns their output until its end, and that none holds up the rest of the pod.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, select};
use kactor_drivers::driver::exec_sync;
use kactor_drivers::{
    AttachSpec, ContainerId, ContainerSpec, Driver, ExecSpec, OnDrop, Propagation, Stdin, Terminal,
};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, unmount};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::node::{host_mount, shell, wait_for_log, wait_until, with_node};

fn user_command(script: &str) -> ExecSpec {
    ExecSpec {
        command: shell(script),
        stdin: Stdin::Closed,
        terminal: Terminal::None,
        size: None,
        on_drop: OnDrop::Detach,
    }
}

#[test]
fn a_command_runs_to_its_end_after_its_client_has_gone() {
    with_node("detached", async |node| {
        let mut spec = node.container(&node.create_pod("a").await);
        spec.mounts.push(host_mount(&node.dir, "/host"));
        node.start(&spec).await;
        // More than a pipe holds, on both streams.
        let script = "until [ -e /host/gone ]; do sleep 0.05; done; seq 100000 && seq 100000 >&2 && touch /host/done";
        drop(node.driver.exec(&spec.id, &user_command(script)).await.unwrap());
        fs::write(node.dir.join("gone"), "").unwrap();
        wait_until("the command has finished", || node.dir.join("done").exists());
    });
}

#[test]
fn a_slow_client_gets_the_end_of_the_output_after_the_pod_is_removed() {
    with_node("slow", async |node| {
        let mut spec = node.container(&node.create_pod("a").await);
        // The client's pipe takes 64 KiB, and the rest is still in the container's when it exits.
        (spec.command, spec.stdin) = (shell("read x; head -c 120000 /dev/zero"), Stdin::Once);
        node.start(&spec).await;
        let attached = node.driver.attach(&spec.id, &AttachSpec { stdin: Stdin::Open }).await;
        let mut session = attached.unwrap();
        session.stdin.take().unwrap().write_all(b"\n").await.unwrap();
        assert_eq!(session.exit.await.unwrap().code, 0);
        node.driver.remove_sandbox(&spec.id.sandbox).await.unwrap();
        let mut output = Vec::new();
        session.stdout.unwrap().read_to_end(&mut output).await.unwrap();
        assert_eq!(output.len(), 120_000);
    });
}

#[test]
fn sessions_have_a_limit_that_leaves_room_for_the_node() {
    with_node("crowd", async |node| {
        kactor_runtime::env::open_files::connections_max();
        let spec = node.container(&node.create_pod("a").await);
        node.start(&spec).await;
        let mut sessions = Vec::new();
        let refusal = loop {
            match node.driver.attach(&spec.id, &AttachSpec { stdin: Stdin::Closed }).await {
                Ok(session) => sessions.push(session),
                Err(error) => break error.to_string(),
            }
        };
        let limit = format!("limit of {} exec and attach sessions", sessions.len());
        assert!(sessions.len() > 64 && refusal.contains(&limit), "{refusal}");
        let refused = node.driver.exec(&spec.id, &user_command("true")).await;
        assert!(refused.is_err_and(|it| it.to_string().contains(&limit)));
        assert_eq!(node.exec(&spec.id, "echo probe").await, "probe\n");
        node.driver.remove_container(&spec.id).await.unwrap();
    });
}

/// A shared tmpfs on which a FUSE mount without a server can appear, which stands for an NFS server that is down.
struct Volume {
    dir: PathBuf,
    fuse: Option<File>,
}

impl Volume {
    fn new(dir: PathBuf) -> Self {
        fs::create_dir(&dir).unwrap();
        mount("none", &dir, "tmpfs", MountFlags::empty(), None).unwrap();
        rustix::mount::mount_change(&dir, MountPropagationFlags::SHARED).unwrap();
        fs::create_dir(dir.join("nas")).unwrap();
        Self { dir, fuse: None }
    }

    fn hang(&mut self) {
        let fuse =
            self.fuse.insert(File::options().read(true).write(true).open("/dev/fuse").unwrap());
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", fuse.as_raw_fd());
        let options = std::ffi::CString::new(options).unwrap();
        mount("silent", self.dir.join("nas"), "fuse", MountFlags::empty(), &*options).unwrap();
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.fuse = None;
        unmount(&self.dir, UnmountFlags::DETACH).unwrap();
    }
}

#[test]
fn a_hung_volume_holds_up_only_its_own_container() {
    with_node("hung", async |node| {
        let mut volume = Volume::new(node.dir.join("volume"));
        let web = node.container(&node.create_pod("a").await);
        let on_volume = |name: &str| {
            let id = ContainerId { name: name.to_owned(), ..web.id.clone() };
            let mut spec = ContainerSpec { id, log_path: node.dir.join(name), ..web.clone() };
            spec.mounts.push(host_mount(&volume.dir, "/mnt"));
            spec.mounts[0].propagation = Propagation::HostToContainer;
            spec.working_dir = Some("/mnt/nas".to_owned());
            spec
        };
        let (backup, late) = (on_volume("backup"), on_volume("late"));
        node.start(&web).await;
        node.start(&backup).await;
        node.driver.create_container(&late).await.unwrap();
        volume.hang();

        // A process keeps its shim's command line until it runs its command.
        let n_in_setup = || node.processes("--pod").len() - 1;
        let probe = exec_sync(&node.driver, &backup.id, shell("true"));
        let hung = select(node.driver.start_container(&late.id), probe.boxed_local());
        let neighbor = async {
            while n_in_setup() < 2 {
                node.env.sleep(Duration::from_millis(20)).await;
            }
            assert_eq!(node.exec(&web.id, "echo served >/proc/1/fd/1; echo ok").await, "ok\n");
            wait_for_log(&web, "served");
        };
        let is_neighbor_first =
            matches!(select(hung, neighbor.boxed_local()).await, Either::Right(_));
        assert!(is_neighbor_first, "the neighbor waited until the shim gave up on the volume");
        wait_until("the abandoned probe is killed", || n_in_setup() == 1);
    });
}
