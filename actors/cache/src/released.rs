//! The released names of methods that were renamed, so that scheduler plugins compile unchanged.
//!
//! The released paths and type names are in the crate kactor-view. It cannot add methods to this crate's types.

pub(crate) mod fixture_attributes;

use crate::api_services::ApiService;
use crate::certificate_requests::CertificateRequest;
use crate::devices::{DeviceAvailability, ResourceClaim};
use crate::disks::InlineDisk;
use crate::meta::{Labels, Meta};
use crate::nodes::Node;
use crate::persistent_volumes::PersistentVolume;
use crate::resource_quotas::ResourceQuota;
use crate::scheduling::PodSpec;
use crate::stateful_sets::StatefulSet;
use crate::{Object, ObjectChange};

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
