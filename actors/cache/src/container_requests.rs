//! Per-container resource requests, from which the HPA computes utilization.

use kactor_model::json;
use kactor_model::pod_resources::{self, ContainerRole, ResourceQuantities};
use serde_json::Value;

use crate::quantity::Resources;

/// The requests of a regular or sidecar container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerRequests {
    pub name: String,
    pub requests: Resources,
}

impl ContainerRequests {
    /// Parses the requests of all regular and sidecar containers.
    pub fn parse_all(pod: &Value) -> Vec<Self> {
        Self::of_spec(&kactor_json::Value::from(&pod["spec"]))
    }

    pub(crate) fn of_spec(spec: &kactor_json::Value) -> Vec<Self> {
        let all_containers = pod_resources::containers(spec);
        let containers = all_containers.filter(|it| it.0 != ContainerRole::Init).map(|it| it.1);
        let parse = |it: &kactor_json::Value| Self {
            name: json::text(it, "name").to_owned(),
            requests: Resources::from_json(json::get(it, "resources.requests")),
        };
        // The cache holds this for every pod, and `collect` would reserve space for four.
        let mut requests = Vec::with_capacity(json::list(spec, "containers").len());
        requests.extend(containers.map(parse));
        requests
    }
}
