//! Deprecated names of the items that scheduler plugins can use, kept so that existing plugins compile unchanged.
//!
//! Each name is also re-exported at its old path. Enums are re-exports rather than type aliases, because variants
//! cannot be imported through a type alias; rustc does not warn about a deprecated re-export.

use crate::api_services::{ApiService, ServiceReference};
use crate::certificate_requests::CertificateRequest;
use crate::definitions::CrdNames;
use crate::devices::{DeviceAvailability, ResourceClaim};
use crate::disks::InlineDisk;
use crate::meta::{Labels, Meta};
use crate::network_policies::AddressGroups;
use crate::nodes::Node;
use crate::persistent_volumes::{ClaimRef, CsiVolumeSource, PersistentVolume};
use crate::resource_quotas::ResourceQuota;
use crate::scheduling::PodSpec;
use crate::stateful_sets::StatefulSet;
use crate::termination::{ContainerExitCode, PodTermination};
use crate::{CurrentValue, LeaderEpoch, Object, ObjectChange};

#[deprecated(note = "renamed to `DeviceAvailability`")]
pub use crate::devices::DeviceAvailability as Reach;

#[deprecated(note = "renamed to `AddressGroup`")]
pub use crate::network_policies::AddressGroup as Group;

#[deprecated(note = "renamed to `NamespaceScope`")]
pub use crate::network_policies::NamespaceScope as Namespaces;

#[deprecated(note = "renamed to `ReclaimPolicy`")]
pub use crate::persistent_volumes::ReclaimPolicy as Reclaim;

#[deprecated(note = "renamed to `VolumeTopology`")]
pub use crate::persistent_volumes::VolumeTopology as Place;

#[deprecated(note = "renamed to `UnsatisfiableAction`")]
pub use crate::scheduling::UnsatisfiableAction as Unsatisfiable;

#[deprecated(note = "renamed to `DeploymentStrategy`")]
pub use crate::workloads::DeploymentStrategy as Strategy;

#[deprecated(note = "renamed to `termination`")]
pub mod ending {
    pub use crate::termination::*;
}

#[deprecated(note = "renamed to `InlineDisk`")]
pub type Disk = InlineDisk;

#[deprecated(note = "renamed to `ServiceReference`")]
pub type ServerPlace = ServiceReference;

#[deprecated(note = "renamed to `CrdNames`")]
pub type Names = CrdNames;

#[deprecated(note = "renamed to `ContainerExitCode`")]
pub type Exit = ContainerExitCode;

#[deprecated(note = "renamed to `PodTermination`")]
pub type Ending = PodTermination;

#[deprecated(note = "renamed to `AddressGroups`")]
pub type Groups = AddressGroups;

#[deprecated(note = "renamed to `ClaimRef`")]
pub type Holder = ClaimRef;

#[deprecated(note = "renamed to `CsiVolumeSource`")]
pub type DrivenBy = CsiVolumeSource;

#[deprecated(note = "renamed to `ObjectChange`")]
pub type Changed = ObjectChange;

#[deprecated(note = "renamed to `CurrentValue`")]
pub type Current<'a> = CurrentValue<'a>;

#[deprecated(note = "renamed to `LeaderEpoch`")]
pub type Reign = LeaderEpoch;

impl ApiService {
    #[deprecated(note = "renamed to `is_backed_by`")]
    pub fn is_behind(&self, namespace: &str, service: &str) -> bool {
        self.is_backed_by(namespace, service)
    }
}

impl CertificateRequest {
    #[deprecated(note = "renamed to `has_condition`")]
    pub fn is(&self, condition: &str) -> bool {
        self.has_condition(condition)
    }
}

impl ResourceClaim {
    #[deprecated(note = "renamed to `is_available_on`")]
    pub fn is_reached_from(&self, node: &str, labels: &Labels) -> bool {
        self.is_available_on(node, labels)
    }
}

impl DeviceAvailability {
    #[deprecated(note = "renamed to `includes_node`")]
    pub fn has(&self, node: &str, labels: &Labels) -> bool {
        self.includes_node(node, labels)
    }
}

impl InlineDisk {
    #[deprecated(note = "renamed to `conflicts_with`")]
    pub fn excludes(&self, other: &Self) -> bool {
        self.conflicts_with(other)
    }
}

impl Node {
    #[deprecated(note = "renamed to `supports_local_volumes`")]
    pub fn keeps_folders(&self) -> bool {
        self.supports_local_volumes()
    }
}

impl PersistentVolume {
    #[deprecated(note = "renamed to `is_accessible_from`")]
    pub fn is_reached_from(&self, node: &str, labels: &Labels) -> bool {
        self.is_accessible_from(node, labels)
    }

    #[deprecated(note = "renamed to `is_bound_to`")]
    pub fn is_held_by(&self, claim: &Meta) -> bool {
        self.is_bound_to(claim)
    }
}

impl ResourceQuota {
    #[deprecated(note = "renamed to `is_status_current`")]
    pub fn is_counted(&self) -> bool {
        self.is_status_current()
    }
}

impl PodSpec {
    #[deprecated(note = "renamed to `depends_on_node_name`")]
    pub fn reads_names(&self) -> bool {
        self.depends_on_node_name()
    }
}

impl StatefulSet {
    #[deprecated(note = "renamed to `owns_claim_name`")]
    pub fn names_claim(&self, claim: &str) -> bool {
        self.owns_claim_name(claim)
    }
}

impl ObjectChange {
    #[deprecated(note = "renamed to `added`")]
    pub fn appeared(object: Object) -> Self {
        Self::added(object)
    }

    #[deprecated(note = "renamed to `states`")]
    pub fn sides(&self) -> impl Iterator<Item = &Object> {
        self.states()
    }
}

impl crate::fixture::ClusterFixture {
    #[deprecated(note = "renamed to `cache`")]
    pub fn view(&self) -> &crate::ClusterCache {
        self.cache()
    }

    #[deprecated(note = "renamed to `apply_line`")]
    pub fn line(&mut self, line: &str) -> ObjectChange {
        self.apply_line(line)
    }
}

impl<T: crate::Projected> crate::Table<T> {
    #[deprecated(note = "renamed to `terminal`")]
    pub fn ended(&self) -> impl ExactSizeIterator<Item = &std::sync::Arc<T>> {
        self.terminal()
    }

    #[deprecated(note = "renamed to `referring_to`")]
    pub fn using(
        &self,
        namespace: &str,
        referent: &str,
    ) -> impl Iterator<Item = &std::sync::Arc<T>> {
        self.referring_to(namespace, referent)
    }
}
