//! A single host with real containers whose data directory is on its own disk, which can lose power or fill up.

use std::fs;
use std::path::{Path, PathBuf};

use kactor_tests::harness::power_cut::LoopDisk;
use kactor_tests::harness::{
    ClientAccess, RestConnection, RestRequest, TestCluster, busybox, wait_until,
};
use nix::mount::{MntFlags, umount2};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::container_cluster_with;

pub(super) const NAMESPACE: &str = "/api/v1/namespaces/default";
const DISK_MIB: u64 = 1024;

/// The fields are dropped in this order: the cluster is purged while its disk is mounted.
pub(super) struct DiskHost {
    pub cluster: TestCluster,
    pub disk: LoopDisk,
    _mount_point: MountPointGuard,
    /// Holds the disk's image and `out`. A power cut does not affect it.
    outside: TempDir,
}

/// Removes the mount point and the cluster's directory, which the cluster cannot do while the disk is mounted.
struct MountPointGuard(PathBuf);

impl Drop for MountPointGuard {
    fn drop(&mut self) {
        self.0.ancestors().take(2).for_each(|it| drop(fs::remove_dir(it)));
    }
}

impl DiskHost {
    /// Starts a host with the busybox image, or reports a skip.
    pub fn start() -> Option<Self> {
        let outside = tempfile::Builder::new().prefix("kactor-test-disk-").tempdir().unwrap();
        let mut disk = None;
        let cluster = container_cluster_with(&[], |cluster| {
            fs::create_dir(cluster.data_dir()).unwrap();
            let image = outside.path().join("disk.img");
            disk = Some(LoopDisk::mount(&image, &cluster.data_dir(), DISK_MIB));
        })?;
        fs::create_dir(outside.path().join("out")).unwrap();
        let _mount_point = MountPointGuard(cluster.data_dir());
        let host = Self { cluster, disk: disk.unwrap(), _mount_point, outside };
        wait_until("the default service account exists", || {
            host.get("serviceaccounts/default").ok_or_else(String::new)
        });
        Some(host)
    }

    /// The directory that the pods of [`Self::pod`] see as `/out`.
    pub fn out(&self) -> PathBuf {
        self.outside.path().join("out")
    }

    /// A place on the disk for files that are not kactor's.
    pub fn scratch(&self) -> PathBuf {
        self.cluster.data_dir().join("lost+found")
    }

    /// Ends all that a power cut ends: kactor, its shims, containers, mounts and network. Then mounts the disk again.
    /// Call it after `disk.cut()`.
    pub fn power_off(&mut self) {
        self.cluster.kill_if_started();
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let kubelet_dir = self.cluster.dir().join("drivers");
        let mount_points = mounts.lines().rev().filter_map(|it| it.split(' ').nth(4));
        for mount_point in mount_points.filter(|it| Path::new(it).starts_with(&kubelet_dir)) {
            let _ = umount2(mount_point, MntFlags::MNT_DETACH); // It may have gone with its peer.
        }
        // A purge finds a host's resources by the path of its data directory. It gets an empty one, so that the real one
        // stays as the cut left it, with a file that names no kubelet directory.
        self.disk.remount_after(|| {
            let files =
                ["kactor.lock", "kubelet-dir.json"].map(|it| self.cluster.data_dir().join(it));
            files.iter().for_each(|it| fs::write(it, "").unwrap());
            let purged = self.cluster.kactor(&["down", "--purge", "--keep-data"]);
            assert!(purged.is_ok(), "{}", purged.combined());
            files.iter().for_each(|it| fs::remove_file(it).unwrap());
        });
    }

    /// Sends a request for a path in the default namespace, and returns the status code and the body.
    pub fn send(&self, request: &RestRequest) -> (u16, Value) {
        let access = ClientAccess::admin(&self.cluster);
        let response = block_on(async { RestConnection::open(&access).await?.send(request).await });
        let response = response.unwrap();
        (response.code, response.json())
    }

    pub fn get(&self, path: &str) -> Option<Value> {
        let (code, body) = self.send(&RestRequest::get(&format!("{NAMESPACE}/{path}")));
        (code == 200).then_some(body)
    }

    #[track_caller]
    pub fn create(&self, resource: &str, object: &Value) {
        let (code, body) =
            self.send(&RestRequest::post(&format!("{NAMESPACE}/{resource}"), object));
        assert_eq!(code, 201, "{body}");
    }

    #[track_caller]
    pub fn delete(&self, path: &str) {
        let (code, body) = self.send(&RestRequest::delete(&format!("{NAMESPACE}/{path}")));
        assert!(code < 300, "{body}");
    }

    pub fn create_claim(&self, name: &str) {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "resources": {"requests": {"storage": "1Mi"}},
        });
        self.create("persistentvolumeclaims", &json!({"metadata": {"name": name}, "spec": spec}));
    }

    /// Returns a pod that runs `script`, with the PVC `claim` at `/data`.
    pub fn pod(&self, name: &str, image: &str, script: &str, claim: Option<&str>) -> Value {
        let mut mounts = vec![json!({"name": "out", "mountPath": "/out"})];
        let mut volumes = vec![json!({"name": "out", "hostPath": {"path": self.out()}})];
        if let Some(claim) = claim {
            mounts.push(json!({"name": "data", "mountPath": "/data"}));
            volumes.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}}));
        }
        let container = json!({
            "name": "main", "image": image, "imagePullPolicy": "IfNotPresent",
            "command": ["sh", "-c", script], "volumeMounts": mounts,
        });
        json!({
            "metadata": {"name": name},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": volumes},
        })
    }

    /// Waits until a pod satisfies `condition`.
    #[track_caller]
    pub fn wait_pod(&self, name: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        wait_until(&format!("the pod {name} {what}"), || {
            let pod = self.get(&format!("pods/{name}")).unwrap_or_default();
            if condition(&pod) { Ok(pod) } else { Err(pod["status"].to_string()) }
        })
    }

    /// Writes the tarball of a busybox image whose `/payload` holds `name`, in a layer of its own.
    pub fn write_image(&self, name: &str) -> PathBuf {
        let mut layer = tar::Builder::new(Vec::new());
        busybox::append_file(&mut layer, "payload", name.as_bytes(), 0o644);
        let layers = [busybox::layer(), layer.into_inner().unwrap()];
        let path = self.outside.path().join("image.tar");
        busybox::write_image(&path, name, &json!({ "Env": ["PATH=/bin"] }), &layers);
        path
    }

    #[track_caller]
    pub fn run(&self, args: &[&str]) -> String {
        let result = self.cluster.kactor(args);
        assert!(result.is_ok(), "kactor {args:?}: {}", result.combined());
        result.stdout
    }
}

pub(super) fn is_ready(pod: &Value) -> bool {
    pod["status"]["containerStatuses"][0]["ready"] == true
}

pub(super) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}
