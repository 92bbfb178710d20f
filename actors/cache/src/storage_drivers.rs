//! CSI projections: CSIDriver, CSIStorageCapacity, CSINode and VolumeAttachment.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::quantity;
use crate::selector::Selector;
use crate::table::Projected;

/// CSIDriver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageDriver {
    pub meta: Arc<Meta>,
    #[doc(hidden)] // Read it with `requires_attach`.
    pub is_attached: bool,
    #[doc(hidden)] // Read it with `reports_capacity`.
    pub tells_capacity: bool,
}

impl StorageDriver {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let required = json::find(body, "/spec/attachRequired").and_then(Value::as_bool);
        let reports_capacity = json::is_true(body, "/spec/storageCapacity");
        Self { meta, is_attached: required.unwrap_or(true), tells_capacity: reports_capacity }
    }

    /// `spec.storageCapacity`: volumes are provisioned only where a CSIStorageCapacity reports enough space.
    pub fn reports_capacity(&self) -> bool {
        self.tells_capacity
    }

    /// `spec.attachRequired`: whether the driver's volumes need a VolumeAttachment.
    pub fn requires_attach(&self) -> bool {
        self.is_attached
    }
}

impl Projected for StorageDriver {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// CSIStorageCapacity: the capacity of a StorageClass in one topology segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageCapacity {
    pub meta: Arc<Meta>,
    pub class: String,
    /// `nodeTopology`. A missing selector matches no nodes; an empty one matches all.
    pub topology: Selector,
    /// The size of the largest volume that can be provisioned; `None` if none can.
    pub volume_bytes_max: Option<i64>,
}

impl StorageCapacity {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let bytes = |pointer: &str| match json::find(body, pointer)? {
            Value::String(text) => quantity::parse(text, 1),
            other => other.as_i64(),
        };
        Self {
            meta,
            class: json::text(body, "/storageClassName").to_owned(),
            topology: Selector::parse(body.get("nodeTopology")),
            // Prefer `maximumVolumeSize`, because the free capacity may be fragmented.
            volume_bytes_max: bytes("/maximumVolumeSize").or_else(|| bytes("/capacity")),
        }
    }
}

impl Projected for StorageCapacity {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

/// CSINode: the CSI drivers on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsiNode {
    pub meta: Arc<Meta>,
    /// The maximum number of volumes, for each driver that has a limit.
    pub volumes_max: BTreeMap<String, i64>,
}

impl CsiNode {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let limit = |it: &Value| {
            Some((json::text(it, "/name").to_owned(), json::int(it, "/allocatable/count")?))
        };
        let drivers = json::list(body, "/spec/drivers");
        Self { meta, volumes_max: drivers.iter().filter_map(limit).collect() }
    }
}

impl Projected for CsiNode {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeAttachment {
    pub meta: Arc<Meta>,
    pub node: String,
    /// The PersistentVolume's name; empty for an inline volume.
    pub volume: String,
    pub is_attached: bool,
}

impl VolumeAttachment {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            node: json::text(body, "/spec/nodeName").to_owned(),
            volume: json::text(body, "/spec/source/persistentVolumeName").to_owned(),
            is_attached: json::is_true(body, "/status/attached"),
        }
    }
}

impl Projected for VolumeAttachment {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    fn node(&self) -> Option<&str> {
        Some(&self.node)
    }
}
