//! Node disks that pods use as block devices or with a file system. Each disk is a loop device backed by a file.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{Kubectl, process, wait_until};

use super::{
    container_cluster, container_cluster_with, pod_manifest, wait_pod_field, wait_pod_ready,
};
use crate::kubelet::client::parse_metrics;

const DISK_BYTES: u64 = 64 << 20;
const CONTENT: &str = "hello disk";

/// Detached on drop; the kernel keeps the device while it is still open.
struct LoopDevice(String);

impl LoopDevice {
    #[track_caller]
    fn attach(image: &Path) -> Self {
        std::fs::File::create(image).unwrap().set_len(DISK_BYTES).unwrap();
        let result =
            process::run(Command::new("losetup").args(["--find", "--show"]).arg(image), "");
        assert!(result.is_ok(), "{}", result.combined());
        Self(result.stdout.trim().to_owned())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").args(["--detach", &self.0]).status();
    }
}

/// Returns the manifests of a PersistentVolume on the disk and its bound PVC.
fn pv_and_pvc(name: &str, mode: &str, disk: &LoopDevice, spec: &str) -> String {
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

fn volumes(claim: &str, extra_fields: &str) -> String {
    format!("volumes: [{{name: v, persistentVolumeClaim: {{claimName: {claim}{extra_fields}}}}}]")
}

/// Checks `container_fs_*` for the pod `writer`, which has the disk at `/dev/xvda`.
fn check_disk_metrics(kubectl: &Kubectl, disk: &LoopDevice) {
    // With cgroup v1, recent kernels count a device's I/O only after a limit was written for it. 0 means no limit.
    let limits = Path::new("/sys/fs/cgroup/blkio/blkio.throttle.read_bps_device");
    if limits.exists() {
        let number =
            std::fs::read_to_string(disk.0.replace("/dev", "/sys/block") + "/dev").unwrap();
        std::fs::write(limits, format!("{} 0", number.trim())).unwrap();
    }
    let script = "dd if=/dev/xvda of=/dev/null bs=64k count=2 iflag=direct && \
                  dd if=/dev/zero of=/dev/xvda bs=64k count=16 seek=1 oflag=direct";
    kubectl.ok(&["exec", "writer", "--", "sh", "-c", script]);
    let path = format!("/api/v1/nodes/{NODE}/proxy/metrics/cadvisor");
    wait_until("the container's disk I/O is reported", || {
        let page = parse_metrics(&kubectl.ok(&["get", "--raw", &path]));
        let values = ["reads", "reads_bytes", "writes", "writes_bytes"].map(|name| {
            let labels = [("pod", "writer"), ("container", "main"), ("device", &disk.0)];
            let samples = page.samples(&format!("container_fs_{name}_total"), &labels);
            samples.first().map_or(0, |it| it.value as u64)
        });
        let expected = [2..1000, 128 << 10..DISK_BYTES, 16..1000, 1 << 20..DISK_BYTES];
        let is_counted = expected.iter().zip(&values).all(|(range, it)| range.contains(it));
        if is_counted { Ok(()) } else { Err(format!("{values:?}")) }
    });
}

#[test]
fn block_volume_is_writable_or_read_only() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let image = cluster.dir().join("raw.img");
    let disk = LoopDevice::attach(&image);
    kubectl.set_up(&pv_and_pvc("raw", "Block", &disk, ""));
    let device = "volumeDevices: [{name: v, devicePath: /dev/xvda}]";
    let write = format!("printf '{CONTENT}' | dd of=/dev/xvda conv=fsync && exec sleep 100000");
    kubectl.set_up(&pod_manifest("writer", &write, device, &volumes("raw", "")));
    wait_pod_ready(&kubectl, "writer");
    let read = "head -c 10 /dev/xvda; (echo x > /dev/xvda) 2>/dev/null || echo ' read-only'; exec sleep 100000";
    kubectl
        .wait_for(&["exec", "writer", "--", "head", "-c", "10", "/dev/xvda"], |it| it == CONTENT);
    kubectl.set_up(&pod_manifest("reader", read, device, &volumes("raw", ", readOnly: true")));
    kubectl.wait_for(&["logs", "reader"], |it| it == "hello disk read-only\n");
    // Readers see the content in the device's page cache before the writer's fsync has finished.
    wait_until("the content reaches the backing file", || {
        let mut start = [0; CONTENT.len()];
        std::fs::File::open(&image).unwrap().read_exact(&mut start).unwrap();
        let text = String::from_utf8_lossy(&start);
        if text == CONTENT { Ok(()) } else { Err(format!("the file starts with {text:?}")) }
    });
    check_disk_metrics(&kubectl, &disk);

    let mounts = "volumeMounts: [{name: v, mountPath: /data}]";
    kubectl.set_up(&pod_manifest(
        "mode-mismatch",
        "exec sleep 100000",
        mounts,
        &volumes("raw", ""),
    ));
    let message = "has volumeMode Block, but is specified in volumeMounts";
    kubectl.wait_for(&["get", "events"], |it| it.contains(message));
    kubectl.ok(&["delete", "pod", "writer", "reader", "mode-mismatch"]);
}

#[test]
fn empty_disk_is_formatted_once() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let disk = LoopDevice::attach(&cluster.dir().join("files.img"));
    kubectl.set_up(&pv_and_pvc("files", "Filesystem", &disk, "mountOptions: [noatime]"));
    let mounts = "volumeMounts: [{name: v, mountPath: /data}]";
    let script = "echo $HOSTNAME >> /data/names; cat /data/names; grep ' /data ext4 ' /proc/mounts \
                  >/dev/null && echo mounted; exec sleep 100000";
    for (name, expected) in [("first", "first\nmounted\n"), ("second", "first\nsecond\nmounted\n")]
    {
        kubectl.set_up(&pod_manifest(name, script, mounts, &volumes("files", "")));
        wait_pod_field(&kubectl, name, ".status.phase", |it| it == "Running");
        kubectl.wait_for(&["logs", name], |it| it == expected);
        kubectl.ok(&["delete", "pod", name]);
    }
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.lines().any(|it| it.starts_with(&format!("{} ", disk.0))), "{mounts}");
}

#[test]
fn iscsi_logs_in_for_pods_and_out_after_restart() {
    let with_fake_iscsiadm = |cluster: &mut kactor_tests::harness::TestCluster| {
        let bin_dir = cluster.dir().join("programs");
        std::fs::create_dir_all(&bin_dir).unwrap();
        let script_path = bin_dir.join("iscsiadm");
        std::fs::write(&script_path, include_str!("disks/iscsiadm.sh")).unwrap();
        std::fs::set_permissions(script_path, std::fs::Permissions::from_mode(0o755)).unwrap();
        cluster.set_env("PATH", &format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", bin_dir.display()));
    };
    let Some(mut cluster) = container_cluster_with(&[], with_fake_iscsiadm) else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let (disk, fake_iscsi_dir) =
        (LoopDevice::attach(&cluster.dir().join("lun.img")), cluster.dir().join("programs"));
    std::fs::write(fake_iscsi_dir.join("disk"), &disk.0).unwrap();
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
    kubectl.set_up(&secret("wrong"));
    kubectl.set_up(&pv_and_pvc("lun", "Filesystem", &disk, "").replace(&local, &iscsi));
    let mounts = "volumeMounts: [{name: v, mountPath: /data}]";
    kubectl.set_up(&pod_manifest(
        "writer",
        "echo kept > /data/file; exec sleep 100000",
        mounts,
        &volumes("lun", ""),
    ));
    let events =
        kubectl.wait_for(&["get", "events"], |it| it.contains("--login failed: exit status 24"));
    assert!(!events.contains("sesame") && !cluster.output().contains("sesame"), "{events}");
    kubectl.ok_with_stdin(&["replace", "-f", "-"], &secret("right"));
    wait_pod_ready(&kubectl, "writer");
    assert!(kubectl.ok(&["get", "volumeattachments"]).contains("iscsi.kactor.dev"));

    kubectl.set_up(&pod_manifest(
        "reader",
        "exec sleep 100000",
        mounts,
        &format!("volumes: [{{name: v, {iscsi}}}]"),
    ));
    wait_pod_ready(&kubectl, "reader");
    kubectl.wait_for(&["exec", "reader", "--", "cat", "/data/file"], |it| it == "kept\n");
    cluster.kill();
    cluster.restart();
    kubectl.ok(&["delete", "pod", "writer"]);
    assert!(fake_iscsi_dir.join("session").exists());
    kubectl.wait_for(&["get", "volumeattachments", "-o", "name"], str::is_empty);
    kubectl.ok(&["delete", "pod", "reader"]);
    wait_until("the iSCSI session and record are removed", || {
        match ["session", "record"].into_iter().find(|it| fake_iscsi_dir.join(it).exists()) {
            Some(name) => Err(format!("the {name} still exists")),
            None => Ok(()),
        }
    });
}
