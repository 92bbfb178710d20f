//! Disks of a node that pods get whole, or with a file system. A disk is a file of the test behind a loop device.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use kactor_tests::harness::kubectl::newest;
use kactor_tests::harness::process;

use super::{cluster, cluster_with, pod, reaches, ready};

const DISK_BYTES: u64 = 64 << 20;
const WORDS: &str = "hello disk";

/// Let go when it is dropped; what still has it open keeps it as long.
struct Disk(String);

impl Disk {
    #[track_caller]
    fn over(image: &Path) -> Self {
        std::fs::File::create(image).unwrap().set_len(DISK_BYTES).unwrap();
        let answer =
            process::run(Command::new("losetup").args(["--find", "--show"]).arg(image), "");
        assert!(answer.is_ok(), "{}", answer.both());
        Self(answer.stdout.trim().to_owned())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

/// A PersistentVolume on the disk, and the claim that has it.
fn claimed(name: &str, mode: &str, disk: &Disk, spec: &str) -> String {
    format!(
        "apiVersion: v1\nkind: PersistentVolume\nmetadata: {{name: {name}}}\nspec:\n  \
         capacity: {{storage: 64Mi}}\n  accessModes: [ReadWriteOnce]\n  volumeMode: {mode}\n  \
         storageClassName: ''\n  local: {{path: {}}}\n  {spec}\n  \
         nodeAffinity: {{required: {{nodeSelectorTerms: [{{matchExpressions: \
         [{{key: kubernetes.io/os, operator: In, values: [linux]}}]}}]}}}}\n---\n\
         apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: {name}}}\nspec: \
         {{accessModes: [ReadWriteOnce], volumeMode: {mode}, storageClassName: '', volumeName: {name}, \
         resources: {{requests: {{storage: 64Mi}}}}}}\n---\n",
        disk.0
    )
}

fn volumes(claim: &str, more: &str) -> String {
    format!("volumes: [{{name: v, persistentVolumeClaim: {{claimName: {claim}{more}}}}}]")
}

#[test]
fn a_raw_disk_is_a_device_that_a_pod_writes_or_only_reads() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let image = cluster.folder().join("raw.img");
    let disk = Disk::over(&image);
    kubectl.give(&claimed("raw", "Block", &disk, ""));
    let device = "volumeDevices: [{name: v, devicePath: /dev/own}]";
    let write = format!("printf '{WORDS}' | dd of=/dev/own conv=fsync && exec sleep 100000");
    kubectl.give(&pod("writes", &write, device, &volumes("raw", "")));
    ready(&kubectl, "writes");
    let read =
        "head -c 10 /dev/own; (echo x > /dev/own) 2>/dev/null || echo ' stays'; exec sleep 100000";
    kubectl.until(&["exec", "writes", "--", "head", "-c", "10", "/dev/own"], |it| it == WORDS);
    kubectl.give(&pod("reads", read, device, &volumes("raw", ", readOnly: true")));
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        let why = "a disk can't be given for reading alone";
        kubectl.until(&["get", "events"], |it| it.contains(why));
    } else {
        kubectl.until(&["logs", "reads"], |it| it == "hello disk stays\n");
    }
    assert!(std::fs::read(&image).unwrap().starts_with(WORDS.as_bytes()));

    let folder = "volumeMounts: [{name: v, mountPath: /data}]";
    kubectl.give(&pod("wrong", "exec sleep 100000", folder, &volumes("raw", "")));
    let why = "has volumeMode Block, but is specified in volumeMounts";
    kubectl.until(&["get", "events"], |it| it.contains(why));
    kubectl.ok(&["delete", "pod", "writes", "reads", "wrong"]);
}

#[test]
fn an_empty_disk_gets_its_file_system_once() {
    let Some(cluster) = cluster() else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let disk = Disk::over(&cluster.folder().join("files.img"));
    kubectl.give(&claimed("files", "Filesystem", &disk, "mountOptions: [noatime]"));
    let folder = "volumeMounts: [{name: v, mountPath: /data}]";
    let script = "echo $HOSTNAME >> /data/names; cat /data/names; grep ' /data ext4 ' /proc/mounts \
                  >/dev/null && echo mounted; exec sleep 100000";
    for (name, expected) in [("first", "first\nmounted\n"), ("second", "first\nsecond\nmounted\n")]
    {
        kubectl.give(&pod(name, script, folder, &volumes("files", "")));
        reaches(&kubectl, name, ".status.phase", |it| it == "Running");
        kubectl.until(&["logs", name], |it| it == expected);
        kubectl.ok(&["delete", "pod", name]);
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.lines().any(|it| it.starts_with(&format!("{} ", disk.0))), "{mounts}");
}

#[test]
fn an_iscsi_disk_is_logged_in_for_its_pods_and_out_after_a_restart() {
    let with_stand_in = |cluster: &mut kactor_tests::harness::Cluster| {
        let programs = cluster.folder().join("programs");
        std::fs::create_dir_all(&programs).unwrap();
        let program = programs.join("iscsiadm");
        std::fs::write(&program, include_str!("disks/iscsiadm.sh")).unwrap();
        std::fs::set_permissions(program, std::fs::Permissions::from_mode(0o755)).unwrap();
        cluster.set("PATH", &format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", programs.display()));
    };
    let Some(mut cluster) = cluster_with(&[], with_stand_in) else { return };
    let Some(kubectl) = newest(&cluster) else { return };
    let (disk, target) =
        (Disk::over(&cluster.folder().join("lun.img")), cluster.folder().join("programs"));
    std::fs::write(target.join("disk"), &disk.0).unwrap();
    let secret = |password: &str| {
        format!(
            "apiVersion: v1\nkind: Secret\nmetadata: {{name: chap}}\nstringData: \
             {{node.session.auth.username: me, node.session.auth.password: {password} sesame}}\n"
        )
    };
    let iscsi = format!(
        "iscsi: {{targetPortal: 127.0.0.1, iqn: 'iqn.2026-01.com.example:{}', lun: 1, \
         chapAuthSession: true, secretRef: {{name: chap}}}}",
        cluster.port()
    );
    let local = format!("local: {{path: {}}}", disk.0);
    kubectl.give(&secret("wrong"));
    kubectl.give(&claimed("lun", "Filesystem", &disk, "").replace(&local, &iscsi));
    let folder = "volumeMounts: [{name: v, mountPath: /data}]";
    kubectl.give(&pod(
        "writes",
        "echo kept > /data/file; exec sleep 100000",
        folder,
        &volumes("lun", ""),
    ));
    let events =
        kubectl.until(&["get", "events"], |it| it.contains("--login failed: exit status 24"));
    assert!(!events.contains("sesame") && !cluster.output().contains("sesame"), "{events}");
    kubectl.ok_with(&["replace", "-f", "-"], &secret("right"));
    ready(&kubectl, "writes");
    assert!(kubectl.ok(&["get", "volumeattachments"]).contains("iscsi.kactor.dev"));

    kubectl.give(&pod(
        "reads",
        "exec sleep 100000",
        folder,
        &format!("volumes: [{{name: v, {iscsi}}}]"),
    ));
    ready(&kubectl, "reads");
    kubectl.until(&["exec", "reads", "--", "cat", "/data/file"], |it| it == "kept\n");
    cluster.kill();
    cluster.restart();
    kubectl.ok(&["delete", "pod", "writes"]);
    assert!(target.join("session").exists());
    kubectl.until(&["get", "volumeattachments", "-o", "name"], str::is_empty);
    kubectl.ok(&["delete", "pod", "reads"]);
    assert!(!target.join("session").exists() && !target.join("record").exists());
}
