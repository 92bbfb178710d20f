//! The table of built-in kinds. The types of its entries are defined in `descriptor`, and the entries in `kinds`.

use std::sync::{Arc, LazyLock};

use crate::kinds;

pub use crate::descriptor::*;

/// One row for each file in `kinds` that defines entries. `Registry::new` sorts them into discovery order.
static BUILT_IN_KINDS: &[&[Kind]] = &[
    kinds::admission_policy::KINDS,
    kinds::api_service::KINDS,
    kinds::horizontal_pod_autoscaler::KINDS,
    kinds::binding::KINDS,
    kinds::certificate_signing_request::KINDS,
    kinds::cluster_trust_bundle::KINDS,
    kinds::component_status::KINDS,
    kinds::config_map::KINDS,
    kinds::controller_revision::KINDS,
    kinds::crd::KINDS,
    kinds::cron_job::KINDS,
    kinds::csi_driver::KINDS,
    kinds::csi_node::KINDS,
    kinds::csi_storage_capacity::KINDS,
    kinds::daemon_set::KINDS,
    kinds::deployment::KINDS,
    kinds::device_class::KINDS,
    kinds::device_taint_rule::KINDS,
    kinds::pod_disruption_budget::KINDS,
    kinds::endpoint_slice::KINDS,
    kinds::endpoints::KINDS,
    kinds::event::KINDS,
    kinds::flow_schema::KINDS,
    kinds::ingress::KINDS,
    kinds::ingress_class::KINDS,
    kinds::ip_address::KINDS,
    kinds::job::KINDS,
    kinds::lease::KINDS,
    kinds::limit_range::KINDS,
    kinds::namespace::KINDS,
    kinds::network_policy::KINDS,
    kinds::node::KINDS,
    kinds::persistent_volume::KINDS,
    kinds::persistent_volume_claim::KINDS,
    kinds::pod::KINDS,
    kinds::pod_certificate_request::KINDS,
    kinds::pod_template_kind::KINDS,
    kinds::priority_class::KINDS,
    kinds::priority_level::KINDS,
    kinds::rbac::KINDS,
    kinds::replica_set::KINDS,
    kinds::replication_controller::KINDS,
    kinds::resource_claim::KINDS,
    kinds::resource_quota::KINDS,
    kinds::resource_slice::KINDS,
    kinds::review::KINDS,
    kinds::runtime_class::KINDS,
    kinds::secret::KINDS,
    kinds::service::KINDS,
    kinds::service_account::KINDS,
    kinds::service_cidr::KINDS,
    kinds::stateful_set::KINDS,
    kinds::storage_class::KINDS,
    kinds::storage_version_migration::KINDS,
    kinds::volume_attachment::KINDS,
    kinds::volume_attributes_class::KINDS,
    kinds::webhook_configuration::KINDS,
];

static REGISTRY: LazyLock<Registry> = LazyLock::new(|| {
    let kinds_iter = BUILT_IN_KINDS.iter().copied().flatten();
    Registry::new(kinds_iter.map(|it| Arc::new(it.clone())).collect())
});

/// The built-in kinds. `Api::kinds` has all served kinds, including custom resources.
pub fn registry() -> &'static Registry {
    &REGISTRY
}

#[cfg(test)]
mod tests;
