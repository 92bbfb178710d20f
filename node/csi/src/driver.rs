//! A CSI driver on this node: its node information and capabilities, and calls to its Node service.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_plugins::{GrpcCallError, PluginClient};
use prost::Message;

use crate::messages::{Empty, NodeGetCapabilitiesResponse, NodeGetInfoResponse, NodeRpc};

/// What a driver reports about itself and this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsiDriverInfo {
    pub name: String,
    /// The driver's ID for this node.
    pub node_id: String,
    /// The maximum number of volumes; `None` means unlimited.
    pub volumes_max: Option<i64>,
    /// The node's topology segments, which become node labels.
    pub topology: BTreeMap<String, String>,
    pub capabilities: NodeCapabilities,
}

/// A driver's optional Node service capabilities.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeCapabilities {
    /// STAGE_UNSTAGE_VOLUME: a volume is staged once per node before it is published to pods.
    pub stage_unstage: bool,
    pub expand_volume: bool,
    /// SINGLE_NODE_MULTI_WRITER: the driver distinguishes one writer on a node from several.
    pub single_node_multi_writer: bool,
    /// VOLUME_MOUNT_GROUP: the driver applies the pod's fsGroup itself.
    pub volume_mount_group: bool,
    /// GET_VOLUME_STATS: the driver reports volume usage.
    pub volume_stats: bool,
}

impl NodeCapabilities {
    fn from_response(response: &NodeGetCapabilitiesResponse) -> Self {
        let has = |kind: i32| {
            response.capabilities.iter().any(|it| it.rpc.as_ref().is_some_and(|it| it.kind == kind))
        };
        Self {
            stage_unstage: has(NodeRpc::STAGE_UNSTAGE_VOLUME),
            expand_volume: has(NodeRpc::EXPAND_VOLUME),
            single_node_multi_writer: has(NodeRpc::SINGLE_NODE_MULTI_WRITER),
            volume_mount_group: has(NodeRpc::VOLUME_MOUNT_GROUP),
            volume_stats: has(NodeRpc::GET_VOLUME_STATS),
        }
    }
}

/// A registered CSI driver.
#[derive(Clone)]
pub(crate) struct CsiDriver {
    plugin: PluginClient,
    pub info: CsiDriverInfo,
}

impl CsiDriver {
    /// Queries the driver's node information and capabilities.
    pub async fn connect(
        plugin: PluginClient,
        name: String,
        timeout: Duration,
    ) -> Result<Self, GrpcCallError> {
        let node: NodeGetInfoResponse =
            plugin.call("/csi.v1.Node/NodeGetInfo", &Empty {}, timeout).await?;
        let capabilities: NodeGetCapabilitiesResponse =
            plugin.call("/csi.v1.Node/NodeGetCapabilities", &Empty {}, timeout).await?;
        let info = CsiDriverInfo {
            name,
            node_id: node.node_id,
            volumes_max: Some(node.max_volumes_per_node).filter(|it| *it > 0),
            topology: node.accessible_topology.map(|it| it.segments).unwrap_or_default(),
            capabilities: NodeCapabilities::from_response(&capabilities),
        };
        Ok(Self { plugin, info })
    }

    /// Calls a method of the driver's Node service.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<A, GrpcCallError> {
        self.plugin.call(&format!("/csi.v1.Node/{method}"), request, timeout).await
    }
}
