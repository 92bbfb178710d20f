//! Dynamic resource allocation (DRA) projections: ResourceClaim, ResourceClaimTemplate, DeviceClass and ResourceSlice.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Labels, Meta};
use crate::scheduling::NodeTerm;
use crate::table::Projected;

/// Annotation on a ResourceClaim generated from a template: the name of its entry in the pod's `spec.resourceClaims`.
pub const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";
/// Annotation on the ResourceClaim that the scheduler creates for a pod's extended resources.
pub const EXTENDED_RESOURCE_CLAIM: &str = "resource.kubernetes.io/extended-resource-claim";
/// Finalizer on an allocated ResourceClaim.
pub const CLAIM_FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// Identifies a device in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceId {
    pub driver: String,
    pub pool: String,
    pub name: String,
}

impl DeviceId {
    /// The device of an allocation result, or of an entry of a claim's `status.devices`.
    pub fn of_result(result: &Value) -> Self {
        Self {
            driver: json::text(result, "/driver").to_owned(),
            pool: json::text(result, "/pool").to_owned(),
            name: json::text(result, "/device").to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceClaim {
    pub meta: Arc<Meta>,
    #[doc(hidden)] // Read it with `device_spec`.
    pub wishes: Value,
    /// `status.allocation`; null until the claim is allocated.
    pub allocation: Value,
    /// `status.reservedFor`
    pub reserved: Vec<Value>,
    /// The allocation's node selector terms; empty means all nodes.
    node_terms: Vec<NodeTerm>,
    device_statuses: Vec<Value>,
}

impl ResourceClaim {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let field = |pointer: &str| json::find(body, pointer).cloned().unwrap_or_default();
        Self {
            meta,
            wishes: field("/spec/devices"),
            allocation: field("/status/allocation"),
            reserved: json::list(body, "/status/reservedFor").to_vec(),
            node_terms: parse_node_terms(body, "/status/allocation/nodeSelector"),
            device_statuses: json::list(body, "/status/devices").to_vec(),
        }
    }

    pub fn is_allocated(&self) -> bool {
        !self.allocation.is_null()
    }

    pub fn is_reserved_for(&self, uid: &str) -> bool {
        self.reserved.iter().any(|it| json::text(it, "/uid") == uid)
    }

    /// Whether the allocated devices are available on the node.
    pub fn is_available_on(&self, node: &str, labels: &Labels) -> bool {
        self.node_terms.is_empty() || self.node_terms.iter().any(|it| it.matches(node, labels))
    }

    /// `status.allocation.devices.results`: the allocated devices, each with its request's tolerations.
    pub fn allocation_results(&self) -> &[Value] {
        json::list(&self.allocation, "/devices/results")
    }

    /// `status.devices`: what the drivers report about the allocated devices.
    pub fn device_statuses(&self) -> &[Value] {
        &self.device_statuses
    }

    /// Whether the scheduler created this claim for a pod's extended resources.
    pub fn is_for_extended_resources(&self) -> bool {
        self.meta.annotation(EXTENDED_RESOURCE_CLAIM) == Some("true")
    }

    /// The devices that are allocated in whole or in part, that is, all except those with admin access.
    pub fn devices(&self) -> impl Iterator<Item = DeviceId> {
        let results = self.allocation_results().iter();
        results.filter(|it| !json::is_true(it, "/adminAccess")).map(DeviceId::of_result)
    }

    /// `spec.devices`: the device requests and constraints.
    pub fn device_spec(&self) -> &Value {
        &self.wishes
    }
}

/// The template from which a ResourceClaim is generated for each pod that references it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceClaimTemplate {
    pub meta: Arc<Meta>,
    /// The template's `spec`: the metadata and spec of the generated claims.
    pub body: Value,
}

impl ResourceClaimTemplate {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self { meta, body: body.get("spec").cloned().unwrap_or_default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceClass {
    pub meta: Arc<Meta>,
    pub spec: Value,
}

impl DeviceClass {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self { meta, spec: body.get("spec").cloned().unwrap_or_default() }
    }
}

/// The nodes on which a device is available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceAvailability {
    Everywhere,
    Node(String),
    Nodes(Vec<NodeTerm>),
    Nowhere,
}

impl DeviceAvailability {
    fn parse(value: &Value) -> Self {
        if json::is_true(value, "/allNodes") {
            return Self::Everywhere;
        }
        if let Some(node) = json::opt_text(value, "/nodeName") {
            return Self::Node(node.to_owned());
        }
        match parse_node_terms(value, "/nodeSelector") {
            terms if terms.is_empty() => Self::Nowhere,
            terms => Self::Nodes(terms),
        }
    }

    pub fn includes_node(&self, node: &str, labels: &Labels) -> bool {
        match self {
            Self::Everywhere => true,
            Self::Node(name) => name == node,
            Self::Nodes(terms) => terms.iter().any(|it| it.matches(node, labels)),
            Self::Nowhere => false,
        }
    }
}

/// Devices of one driver's pool. A pool may consist of several slices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceSlice {
    pub meta: Arc<Meta>,
    pub driver: String,
    pub pool: String,
    /// The pool generation. Only the slices with the pool's highest generation are valid.
    pub generation: i64,
    /// `spec.pool.resourceSliceCount`: the number of slices in this generation of the pool.
    pub n_slices: i64,
    /// `spec.nodeSelector`
    pub selector: Value,
    /// Each device, with the nodes on which it is available.
    pub devices: Vec<(DeviceAvailability, Value)>,
}

impl ResourceSlice {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let spec = body.get("spec").unwrap_or(&Value::Null);
        let slice_availability = DeviceAvailability::parse(spec);
        let is_per_device = json::is_true(spec, "/perDeviceNodeSelection");
        let device = |it: &Value| {
            let availability = if is_per_device {
                DeviceAvailability::parse(it)
            } else {
                slice_availability.clone()
            };
            (availability, it.clone())
        };
        Self {
            meta,
            driver: json::text(spec, "/driver").to_owned(),
            pool: json::text(spec, "/pool/name").to_owned(),
            generation: json::int(spec, "/pool/generation").unwrap_or(0),
            n_slices: json::int(spec, "/pool/resourceSliceCount").unwrap_or(1),
            selector: spec.get("nodeSelector").cloned().unwrap_or_default(),
            devices: json::list(spec, "/devices").iter().map(device).collect(),
        }
    }
}

/// Whether a device toleration matches a device taint.
pub fn tolerates(toleration: &Value, taint: &Value) -> bool {
    kactor_model::taints::tolerates(&toleration.into(), &taint.into())
}

fn parse_node_terms(value: &Value, pointer: &str) -> Vec<NodeTerm> {
    let selector = json::find(value, pointer).unwrap_or(&Value::Null);
    json::list(selector, "/nodeSelectorTerms")
        .iter()
        .map(|it| NodeTerm::parse(&it.into(), 0))
        .collect()
}

macro_rules! projected {
    ($($kind:ident)*) => {
        $(impl Projected for $kind {
            fn meta(&self) -> &Arc<Meta> {
                &self.meta
            }
        })*
    };
}

projected! { ResourceClaimTemplate DeviceClass }

impl Projected for ResourceSlice {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    /// Indexes the slice by its pool name.
    fn uses(&self) -> Vec<&str> {
        vec![&self.pool]
    }
}

impl Projected for ResourceClaim {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    /// Indexes the claim by the UIDs in `status.reservedFor`.
    fn uses(&self) -> Vec<&str> {
        self.reserved.iter().map(|it| json::text(it, "/uid")).collect()
    }
}

/// An entry of a pod's `spec.resourceClaims`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceClaim {
    /// The entry's name within the pod.
    pub alias: String,
    /// `resourceClaimName`; `None` if the claim is generated from a template.
    pub name: Option<String>,
    pub template: Option<String>,
}

pub(crate) fn parse_pod_claims(body: &Value) -> Vec<DeviceClaim> {
    let text = |it: &Value, pointer: &str| json::opt_text(it, pointer).map(str::to_owned);
    let claim = |it: &Value| DeviceClaim {
        alias: json::text(it, "/name").to_owned(),
        name: text(it, "/resourceClaimName"),
        template: text(it, "/resourceClaimTemplateName"),
    };
    json::list(body, "/spec/resourceClaims").iter().map(claim).collect()
}
