//! The memory protection of pod cgroups and their ancestors.
//!
//! A container's `memory.min` and `memory.low` take effect only as far as every cgroup above it covers them. Upstream:
//! the kubelet's `setMemoryQoS` and `ResourceConfigForPod`.

use std::path::PathBuf;
use std::{fs, io};

use kactor_model::QosClass;
use kactor_pod::requests::{pod_requests, qos_class};
use kactor_pod::spec::Pod;

/// The kernel rounds memory amounts down to whole pages, which have at most this size.
pub(super) const PAGE_BYTES_MAX: u64 = 64 << 10;

/// `memory.min` and `memory.low` by cgroup, with paths relative to the node's root cgroup.
#[derive(Debug, Default)]
pub struct MemoryProtection(Vec<(String, u64, u64)>);

impl MemoryProtection {
    /// With `is_enabled` false, all values are zero.
    pub fn from_pods(pods: &[&Pod], is_enabled: bool) -> Self {
        let mut cgroups = Vec::new();
        let (mut guaranteed, mut burstable) = (0_u64, 0_u64);
        for pod in pods {
            let request = u64::try_from(pod_requests(pod).memory_bytes).unwrap_or(0);
            let (uid, bytes) = (&pod.metadata.uid, if is_enabled { request } else { 0 });
            match qos_class(pod) {
                QosClass::Guaranteed => {
                    guaranteed = guaranteed.saturating_add(bytes);
                    cgroups.push((format!("kubepods/guaranteed/pod{uid}"), bytes, 0));
                }
                QosClass::Burstable => {
                    burstable = burstable.saturating_add(bytes);
                    cgroups.push((format!("kubepods/burstable/pod{uid}"), 0, bytes));
                }
                QosClass::BestEffort => {}
            }
        }
        let total = guaranteed.saturating_add(burstable);
        cgroups.extend([
            (String::new(), total, burstable),
            ("kubepods".to_owned(), total, burstable),
            ("kubepods/guaranteed".to_owned(), guaranteed, 0),
            ("kubepods/burstable".to_owned(), 0, burstable),
        ]);
        Self(cgroups)
    }

    /// Writes the values that differ, in cgroups that exist. Blocking. A failed write does not prevent the others.
    pub(super) fn apply(&self, dir_of: impl Fn(&str) -> PathBuf) -> io::Result<()> {
        let mut result = Ok(());
        for (path, min, low) in &self.0 {
            for (name, desired) in [("memory.min", *min), ("memory.low", *low)] {
                let file = dir_of(path).join(name);
                let is_set = |text: &str| {
                    text.trim().parse::<u64>().is_ok_and(|it| it.abs_diff(desired) < PAGE_BYTES_MAX)
                };
                if fs::read_to_string(&file).is_ok_and(|it| !is_set(&it)) {
                    result = result.and(fs::write(&file, desired.to_string()));
                }
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;

    fn pod(uid: &str, resources: Value) -> Pod {
        let containers = [json!({"name": "a", "resources": resources})];
        let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": containers}});
        kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn ancestors_cover_their_pods_and_are_cleared_when_disabled() {
        let guaranteed = pod("g", json!({"limits": {"cpu": "1", "memory": "4Mi"}}));
        let burstable = pod("b", json!({"requests": {"memory": "2Mi"}}));
        let starting = pod("s", json!({"requests": {"memory": "1Mi"}}));
        let expected = [
            ("", [7, 3]),
            ("kubepods", [7, 3]),
            ("kubepods/guaranteed", [4, 0]),
            ("kubepods/guaranteed/podg", [4, 0]),
            ("kubepods/burstable", [0, 3]),
            ("kubepods/burstable/podb", [0, 2]),
        ];
        let root = tempfile::tempdir().unwrap();
        let files =
            |path: &str| ["memory.min", "memory.low"].map(|it| root.path().join(path).join(it));
        for file in expected.iter().flat_map(|it| files(it.0)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "0\n").unwrap();
        }
        for is_enabled in [true, false] {
            let pods = [&guaranteed, &burstable, &starting];
            MemoryProtection::from_pods(&pods, is_enabled)
                .apply(|it| root.path().join(it))
                .unwrap();
            for (path, mebibytes) in expected {
                let actual = files(path)
                    .map(|it| fs::read_to_string(it).unwrap().trim().parse::<u64>().unwrap() >> 20);
                assert_eq!(actual, if is_enabled { mebibytes } else { [0, 0] }, "{path}");
            }
        }
    }
}
