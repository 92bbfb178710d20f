//! The Node fields that the informer cache keeps for the scheduler and the node controllers.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_model::hosts::is_kactor_version;
use kactor_protocol::Revision;
use kactor_protocol::node::LOCAL_PV_ROOT_ANNOTATION;
use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::quantity::Resources;
use crate::table::Projected;

pub use kactor_model::{Taint, TaintEffect};

/// Marks a kactor host in `Node::features`, because `Node` cannot gain a field: scheduler plugins destructure it.
const KACTOR_HOST_FEATURE: &str = "kactor.dev/host";
/// On the Node of a host that answers no control host, not even with its kernel. The value is the time of the verdict.
pub const SUSPECTED_ANNOTATION: &str = "kactor.dev/suspected-down";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub meta: Arc<Meta>,
    pub is_unschedulable: bool,
    pub taints: Vec<Taint>,
    pub pod_cidr: Option<String>,
    /// The second of `podCIDRs`, in a dual-stack cluster.
    pub pod_cidr6: Option<String>,
    /// The node's `InternalIP` addresses.
    pub addresses: Vec<String>,
    pub allocatable: Resources,
    pub conditions: Vec<Condition>,
    /// `status.declaredFeatures`, and on a kactor host the entry that [`Node::is_kactor_host`] reads.
    pub features: Vec<String>,
    /// `status.volumesInUse` and `status.volumesAttached`, as unique volume names.
    pub volumes_in_use: Vec<String>,
    pub volumes_attached: Vec<String>,
    /// Image sizes in bytes, keyed by the hash of the image name. A node reports up to 250 names.
    pub images: Arc<BTreeMap<u64, i64>>,
}

impl Node {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let allocatable = json::find(body, "/status/allocatable")
            .or_else(|| json::find(body, "/status/capacity"));
        Self {
            meta,
            is_unschedulable: json::is_true(body, "/spec/unschedulable"),
            taints: json::list(body, "/spec/taints")
                .iter()
                .filter_map(|it| Taint::parse(&it.into()))
                .collect(),
            pod_cidr: json::opt_text(body, "/spec/podCIDR").map(str::to_owned),
            pod_cidr6: json::texts(body, "/spec/podCIDRs").into_iter().nth(1),
            addresses: json::list(body, "/status/addresses")
                .iter()
                .filter(|it| json::text(it, "/type") == "InternalIP")
                .map(|it| json::text(it, "/address").to_owned())
                .collect(),
            allocatable: Resources::parse(allocatable),
            conditions: Condition::parse_all(body, "/status/conditions"),
            features: features(body),
            volumes_in_use: json::texts(body, "/status/volumesInUse"),
            volumes_attached: json::list(body, "/status/volumesAttached")
                .iter()
                .map(|it| json::text(it, "/name").to_owned())
                .collect(),
            images: Arc::new(images(body)),
        }
    }

    pub fn name(&self) -> &str {
        self.meta.name()
    }

    /// Whether a kactor host runs this Node, and not a kubelet or a virtual kubelet.
    pub fn is_kactor_host(&self) -> bool {
        self.features.last().is_some_and(|it| it == KACTOR_HOST_FEATURE)
    }

    /// Whether the host seems to have lost power or its network. The Node may still be Ready.
    pub fn is_suspected(&self) -> bool {
        self.meta.annotation(SUSPECTED_ANNOTATION).is_some() && self.is_kactor_host()
    }

    /// Whether the node has a directory for local-path volumes.
    pub fn supports_local_volumes(&self) -> bool {
        self.meta.annotation(LOCAL_PV_ROOT_ANNOTATION).is_some()
    }

    pub fn ready(&self) -> Option<&Condition> {
        Condition::find(&self.conditions, "Ready")
    }
}

/// What the versions of a Node have shown about its boots.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeBoot {
    id_fingerprint: u64,
    revision: Revision,
    /// The revision of the Node's last version with an earlier boot ID. A pod that was written later may have been
    /// reported in this boot already, because a node sends its own status and those of its pods at once.
    pub previous_boot_through: Option<Revision>,
}

impl NodeBoot {
    /// A version without a boot ID changes nothing: a client has cleared it, and the node writes it again.
    pub(crate) fn next(previous: Option<&Self>, revision: Revision, node: &Value) -> Option<Self> {
        let id = json::text(node, "/status/nodeInfo/bootID");
        if id.is_empty() {
            return previous.copied();
        }
        let id_fingerprint = json::fingerprint(id.as_bytes());
        let previous_boot_through =
            previous.and_then(|it| match it.id_fingerprint == id_fingerprint {
                true => it.previous_boot_through,
                false => Some(it.revision),
            });
        Some(Self { id_fingerprint, revision, previous_boot_through })
    }
}

fn features(body: &Value) -> Vec<String> {
    let mut features = json::texts(body, "/status/declaredFeatures");
    features.retain(|it| it != KACTOR_HOST_FEATURE);
    if is_kactor_version(json::text(body, "/status/nodeInfo/kubeletVersion")) {
        features.push(KACTOR_HOST_FEATURE.to_owned());
    }
    features
}

/// Hashes an image name. A name without tag or digest means `latest`.
pub(crate) fn image_fingerprint(name: &str) -> u64 {
    let last_segment = name.rsplit('/').next().unwrap_or_default();
    match last_segment.contains(':') {
        true => json::fingerprint(name.as_bytes()),
        false => json::fingerprint(format!("{name}:latest").as_bytes()),
    }
}

fn images(body: &Value) -> BTreeMap<u64, i64> {
    let mut images = BTreeMap::new();
    for image in json::list(body, "/status/images") {
        let bytes = json::int(image, "/sizeBytes").unwrap_or(0);
        for name in json::texts(image, "/names") {
            images.insert(image_fingerprint(&name), bytes);
        }
    }
    images
}

impl Projected for Node {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
