//! The CPU weights of the QoS class cgroups, and the limits of `kubepods` above them.
//!
//! A pod's weight only counts against its siblings, so each class's weight must equal the requests of its pods. The
//! drivers create and remove these cgroups; this module only adjusts existing ones. Upstream: the kubelet's QoS and
//! node container managers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use kactor_drivers::cgroups::{CgroupDriver, Hierarchy, instance_path};
use kactor_drivers::spec::CgroupLimits;
use kactor_model::QosClass;
use kactor_pod::requests::{pod_requests, qos_class};
use kactor_pod::spec::Pod;

use crate::node::node_object::{
    DEFAULT_EVICTION_MEMORY_BYTES, MachineInfo, allocatable_memory_bytes,
};
use crate::resources::memory_protection::{MemoryProtection, PAGE_BYTES_MAX};

/// The node's allocatable CPU and the CPU requests of each QoS class, in millicores.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuRequests {
    allocatable: i64,
    guaranteed: i64,
    burstable: i64,
}

impl CpuRequests {
    pub fn from_pods(pods: &[&Pod], allocatable: i64) -> Self {
        let sum = |class: QosClass| {
            let members = pods.iter().filter(|it| qos_class(it) == class);
            members.map(|it| pod_requests(it).cpu_milli).fold(0, i64::saturating_add)
        };
        Self {
            allocatable,
            guaranteed: sum(QosClass::Guaranteed),
            burstable: sum(QosClass::Burstable),
        }
    }
}

#[derive(Debug)]
pub struct QosCgroups {
    hierarchy: Hierarchy,
    cgroup_driver: CgroupDriver,
    /// The root of this node's cgroup tree.
    root: String,
    memory_limit_bytes: u64,
    /// Whether this process has written the memory protection, replacing that of an earlier run.
    has_written_protection: AtomicBool,
}

impl QosCgroups {
    /// Returns `None` if no cgroups are mounted. `instance` distinguishes kactor nodes that share a kernel.
    pub fn detect(
        instance: &str,
        cgroup_driver: CgroupDriver,
        machine_info: &MachineInfo,
    ) -> Option<Self> {
        let hierarchy = Hierarchy::detect().ok()??;
        // Subtract at most the default eviction threshold from the limit, as the kubelet does, so that memory above a
        // higher threshold stays usable. Otherwise the kernel would kill a container before the node could evict a pod.
        let eviction_memory_bytes =
            machine_info.eviction_memory_bytes.map(|it| it.min(DEFAULT_EVICTION_MEMORY_BYTES));
        let memory_limit_bytes = allocatable_memory_bytes(&MachineInfo {
            eviction_memory_bytes,
            ..machine_info.clone()
        });
        Some(Self {
            hierarchy,
            cgroup_driver,
            root: instance_path(instance),
            memory_limit_bytes,
            has_written_protection: AtomicBool::new(false),
        })
    }

    /// Writes the values that differ. Blocking. A failed write does not prevent the others.
    pub fn apply(&self, cpu: CpuRequests) -> io::Result<()> {
        let memory = i64::try_from(self.memory_limit_bytes).ok();
        let mut result = Ok(());
        for (path, millicores, memory_limit_bytes) in [
            // The node's root cgroup competes with the host's services, as `kubepods` does under a kubelet.
            ("", cpu.allocatable, None),
            ("kubepods", cpu.allocatable, memory),
            ("kubepods/guaranteed", cpu.guaranteed, None),
            ("kubepods/burstable", cpu.burstable, None),
            ("kubepods/besteffort", 0, None),
        ] {
            // `limit_files` raises the shares to the kernel's minimum of 2.
            let shares = u64::try_from(millicores).unwrap_or(0).saturating_mul(1024) / 1000;
            let limits = CgroupLimits {
                cpu_shares: Some(shares),
                memory_limit_bytes,
                ..CgroupLimits::default()
            };
            for (file, desired) in self.hierarchy.limit_files(&self.path(path), &limits) {
                if fs::read_to_string(&file).is_ok_and(|it| !self.is_set(it.trim(), &desired)) {
                    result = result.and(fs::write(&file, desired));
                }
            }
        }
        result
    }

    /// Returns the memory protection to apply. If it is disabled, it is only cleared once.
    pub(crate) fn memory_protection(
        &self,
        pods: &[&Pod],
        is_enabled: bool,
    ) -> Option<MemoryProtection> {
        let is_due = is_enabled || !self.has_written_protection.load(Ordering::Relaxed);
        is_due.then(|| MemoryProtection::from_pods(pods, is_enabled))
    }

    /// Blocking. Does nothing under cgroup v1.
    pub(crate) fn protect(&self, protection: &MemoryProtection) -> io::Result<()> {
        if let Hierarchy::V2(mount_point) = &self.hierarchy {
            protection.apply(|it| mount_point.join(self.path(it).trim_start_matches('/')))?;
        }
        self.has_written_protection.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// systemd may reset the files of a slice. The next heartbeat writes them again.
    fn path(&self, below_root: &str) -> String {
        self.cgroup_driver.path(&format!("{}/{below_root}", self.root))
    }

    fn is_set(&self, actual: &str, desired: &str) -> bool {
        let limit = self.memory_limit_bytes;
        let is_rounded = |it: u64| it <= limit && limit - it < PAGE_BYTES_MAX;
        actual == desired || (desired.parse() == Ok(limit) && actual.parse().is_ok_and(is_rounded))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;

    fn pod(resources: Value) -> Pod {
        let containers = [json!({"name": "a", "resources": resources})];
        let pod = json!({"metadata": {"uid": "u"}, "spec": {"containers": containers}});
        kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn class_weights_follow_pod_requests_on_v1_and_v2() {
        let amounts = json!({"cpu": "2", "memory": "1Gi"});
        let guaranteed = pod(json!({"requests": amounts, "limits": amounts}));
        let burstable = pod(json!({"requests": {"cpu": "250m"}}));
        let cpu =
            CpuRequests::from_pods(&[&guaranteed, &burstable, &burstable, &pod(json!({}))], 4000);
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().to_owned();
        let v1 = Hierarchy::V1(vec![(vec!["cpu".to_owned(), "memory".to_owned()], root.clone())]);
        for (hierarchy, cpu_file, memory_file, expected) in [
            (v1, "cpu.shares", "memory.limit_in_bytes", ["4096", "2048", "512", "2"]),
            (Hierarchy::V2(root.clone()), "cpu.weight", "memory.max", ["157", "79", "20", "1"]),
        ] {
            let cgroups = QosCgroups {
                hierarchy,
                cgroup_driver: CgroupDriver::Cgroupfs,
                root: format!("/{cpu_file}"),
                memory_limit_bytes: 1 << 30,
                has_written_protection: AtomicBool::new(false),
            };
            let kubepods = root.join(cpu_file).join("kubepods");
            cgroups.apply(cpu).unwrap();
            assert!(!kubepods.exists(), "`apply` must not create cgroups");
            let files = ["", "guaranteed", "burstable", "besteffort"]
                .map(|it| kubepods.join(it).join(cpu_file));
            for file in files.iter().chain([&kubepods.join(memory_file)]) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "100\n").unwrap();
            }
            cgroups.apply(cpu).unwrap();
            assert_eq!(files.map(|it| fs::read_to_string(it).unwrap()), expected);
            assert_eq!(fs::read_to_string(kubepods.join(memory_file)).unwrap(), "1073741824");
        }
    }
}
