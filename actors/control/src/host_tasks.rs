//! Starts the tasks with which a control host writes its own objects. A fork has no hosts, and does not run them.

use std::sync::Arc;

use kactor_client::admin_api::settings::Setting;
use kactor_controllers::load_balancer::EXTERNAL_CONTROLLER;
use kactor_model::components::{BuiltInComponent, DisabledComponents};

use crate::manifest_sync::{self, ManifestSource};
use crate::shared_settings::{self, FingerprintFn};
use crate::{
    ControlPlane, identity_lease, load_balancer_pool, released_load_balancers, role_label,
};

pub struct HostTasks {
    /// Whether a Node has this host's name.
    pub has_node: bool,
    pub manifests: Option<Arc<dyn ManifestSource>>,
    pub settings: Vec<Setting>,
    pub admission_fingerprint: FingerprintFn,
    /// `None` keeps the stored pool.
    pub load_balancer_pool: Option<String>,
    pub disabled: DisabledComponents,
}

impl HostTasks {
    /// Call it once the default objects are durable.
    pub fn start(self, control_plane: &ControlPlane) {
        let ControlPlane { system, api, endpoints, .. } = control_plane;
        if self.load_balancer_pool.as_deref() == Some(EXTERNAL_CONTROLLER)
            || self.disabled.contains(BuiltInComponent::LoadBalancer)
        {
            released_load_balancers::record_ownership(api.clone());
        }
        if let Some(pool) = self.load_balancer_pool {
            load_balancer_pool::store_in_cluster(api.clone(), pool);
        }
        let host = endpoints.host.to_string();
        if self.has_node {
            role_label::start(api.clone(), host.clone());
        }
        identity_lease::start(api.clone(), host.clone());
        if let Some(source) = self.manifests {
            manifest_sync::start(api.clone(), endpoints.records.clone(), host, source);
        }
        shared_settings::publish(
            api.clone(),
            endpoints.records.clone(),
            endpoints.host.clone(),
            self.settings,
            self.admission_fingerprint,
        );
        system.clone().start_repacking();
    }
}
