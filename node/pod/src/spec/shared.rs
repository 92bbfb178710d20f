//! `PodSpec`, `Container` and `VolumeMount`, which hold the fields that differ between replicas and share all others.
//!
//! Each dereferences to its shared part, so every field is read in the same way. Writing a shared field copies that
//! part first. The shared structs declare all fields, because serde cannot reject unknown fields of a split struct.

use std::mem::take;
use std::ops::{Deref, DerefMut};

use kactor_drivers::interned::Interned;
use serde::Deserialize;

use super::{SharedContainer, SharedPodSpec, SharedVolumeMount, VolumeList};

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(from = "SharedPodSpec")]
pub struct PodSpec {
    pub init_containers: Vec<Container>,
    pub containers: Vec<Container>,
    pub volumes: VolumeList,
    pub hostname: Option<String>,
    pub node_name: Option<String>,
    shared: Interned<SharedPodSpec>,
}

impl From<SharedPodSpec> for PodSpec {
    fn from(mut all: SharedPodSpec) -> Self {
        Self {
            init_containers: take(&mut all.init_containers),
            containers: take(&mut all.containers),
            volumes: take(&mut all.volumes),
            hostname: all.hostname.take(),
            node_name: all.node_name.take(),
            // A clone has none of the spare capacity that parsing leaves in lists.
            shared: Interned::new(all.clone()),
        }
    }
}

impl Deref for PodSpec {
    type Target = SharedPodSpec;

    fn deref(&self) -> &SharedPodSpec {
        &self.shared
    }
}

impl DerefMut for PodSpec {
    fn deref_mut(&mut self) -> &mut SharedPodSpec {
        &mut self.shared
    }
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(from = "SharedContainer")]
pub struct Container {
    pub volume_mounts: Vec<VolumeMount>,
    shared: Interned<SharedContainer>,
}

impl From<SharedContainer> for Container {
    fn from(mut all: SharedContainer) -> Self {
        Self { volume_mounts: take(&mut all.volume_mounts), shared: Interned::new(all.clone()) }
    }
}

impl Deref for Container {
    type Target = SharedContainer;

    fn deref(&self) -> &SharedContainer {
        &self.shared
    }
}

impl DerefMut for Container {
    fn deref_mut(&mut self) -> &mut SharedContainer {
        &mut self.shared
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "SharedVolumeMount")]
pub struct VolumeMount {
    /// The service account token's volume has a random name.
    pub name: String,
    shared: Interned<SharedVolumeMount>,
}

impl From<SharedVolumeMount> for VolumeMount {
    fn from(mut all: SharedVolumeMount) -> Self {
        Self { name: take(&mut all.name), shared: Interned::new(all) }
    }
}

impl Deref for VolumeMount {
    type Target = SharedVolumeMount;

    fn deref(&self) -> &SharedVolumeMount {
        &self.shared
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn replicas_share_their_spec_until_one_changes() {
        let [a, mut b] = ["a", "b"].map(|name| {
            let mount = json!({ "name": name, "mountPath": "/token" });
            let container = json!({ "name": "app", "volumeMounts": [mount] });
            let spec = json!({ "nodeName": name, "hostname": name, "containers": [container] });
            kactor_json::from_value::<PodSpec>(spec).unwrap()
        });
        assert!(std::ptr::eq(&*a.shared, &*b.shared));
        assert!(std::ptr::eq(&*a.containers[0].shared, &*b.containers[0].shared));
        assert_eq!(b.node_name.as_deref(), Some("b"));
        let [mount_a, mount_b] = [&a, &b].map(|it| &it.containers[0].volume_mounts[0]);
        assert!(std::ptr::eq(&*mount_a.shared, &*mount_b.shared));
        assert_eq!(mount_b.name, "b");
        b.containers[0].tty = true;
        assert!(!a.containers[0].tty);
    }
}
