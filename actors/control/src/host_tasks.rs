//! Starts the tasks with which a control host writes its own objects. A fork has no hosts, and does not run them.

use std::sync::Arc;

use crate::manifest_sync::{self, ManifestSource};
use crate::{ControlPlane, identity_lease, role_label};

pub struct HostTasks {
    /// Whether a Node has this host's name.
    pub has_node: bool,
    pub manifests: Option<Arc<dyn ManifestSource>>,
}

impl HostTasks {
    /// Call it once the default objects are durable.
    pub fn start(self, control_plane: &ControlPlane) {
        let ControlPlane { api, endpoints, .. } = control_plane;
        let host = endpoints.host.to_string();
        if self.has_node {
            role_label::start(api.clone(), host.clone());
        }
        identity_lease::start(api.clone(), host.clone());
        if let Some(source) = self.manifests {
            manifest_sync::start(api.clone(), endpoints.records.clone(), host, source);
        }
    }
}
