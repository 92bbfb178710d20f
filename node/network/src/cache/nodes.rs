//! Reads what the network needs of a Node.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::well_known::TRIAL_ANNOTATION;
use serde::Deserialize;

use super::{NodeNetworkInfo, ObjectParseError};
use crate::encryption::KEY_ANNOTATION;
use crate::peering::NodePeering;

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeObject {
    metadata: NodeMetadata,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeMetadata {
    annotations: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeAddress {
    r#type: String,
    address: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NodeSpec {
    #[serde(rename = "podCIDR")]
    pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Vec<String>,
    unschedulable: bool,
}

pub(super) fn parse_node(object: &Value) -> Result<Option<NodeNetworkInfo>, ObjectParseError> {
    let NodeObject { mut metadata, spec, status } = Deserialize::deserialize(object)?;
    let cidr_strings = if spec.pod_cidrs.is_empty() { vec![spec.pod_cidr] } else { spec.pod_cidrs };
    let pod_cidrs = cidr_strings.iter().filter_map(|it| it.parse().ok()).collect();
    let internal = status.addresses.iter().filter(|it| it.r#type == "InternalIP");
    let addresses = internal.filter_map(|it| it.address.parse().ok()).collect();
    let zone = metadata.labels.remove("topology.kubernetes.io/zone").unwrap_or_default();
    let key = metadata.annotations.remove(KEY_ANNOTATION);
    let peering = NodePeering::read(object);
    let is_in_trial = metadata.annotations.contains_key(TRIAL_ANNOTATION);
    Ok(Some(NodeNetworkInfo {
        pod_cidrs,
        addresses,
        zone,
        public_key: key,
        peering,
        is_in_trial,
        is_draining: spec.unschedulable,
    }))
}
