//! Node, as the scheduler and the node controllers read it.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_protocol::Timestamp;
use kactor_protocol::node::FOLDERS_ANNOTATION;
use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::quantity::Resources;
use crate::table::Projected;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaintEffect {
    NoSchedule,
    PreferNoSchedule,
    NoExecute,
}

impl TaintEffect {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "NoSchedule" => Some(Self::NoSchedule),
            "PreferNoSchedule" => Some(Self::PreferNoSchedule),
            "NoExecute" => Some(Self::NoExecute),
            _ => None,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoSchedule => "NoSchedule",
            Self::PreferNoSchedule => "PreferNoSchedule",
            Self::NoExecute => "NoExecute",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Taint {
    pub key: String,
    pub value: String,
    pub effect: TaintEffect,
    pub added: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub meta: Arc<Meta>,
    pub is_unschedulable: bool,
    pub taints: Vec<Taint>,
    pub pod_cidr: Option<String>,
    /// The second of `podCIDRs`, in a dual-stack cluster.
    pub pod_cidr6: Option<String>,
    /// What other hosts reach it by (`InternalIP`).
    pub addresses: Vec<String>,
    pub allocatable: Resources,
    pub conditions: Vec<Condition>,
    /// `status.declaredFeatures`
    pub features: Vec<String>,
    /// Unique names of the volumes that the node has mounted, and of those that it is told are attached.
    pub volumes_in_use: Vec<String>,
    pub volumes_attached: Vec<String>,
    /// Bytes by the fingerprint of each name: a node says up to 250 names.
    pub images: Arc<BTreeMap<u64, i64>>,
}

impl Node {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let allocatable = json::find(body, "/status/allocatable")
            .or_else(|| json::find(body, "/status/capacity"));
        Self {
            meta,
            is_unschedulable: json::is_true(body, "/spec/unschedulable"),
            taints: json::list(body, "/spec/taints").iter().filter_map(taint).collect(),
            pod_cidr: json::opt_text(body, "/spec/podCIDR").map(str::to_owned),
            pod_cidr6: json::texts(body, "/spec/podCIDRs").into_iter().nth(1),
            addresses: json::list(body, "/status/addresses")
                .iter()
                .filter(|it| json::text(it, "/type") == "InternalIP")
                .map(|it| json::text(it, "/address").to_owned())
                .collect(),
            allocatable: Resources::parse(allocatable),
            conditions: Condition::parse_all(body, "/status/conditions"),
            features: json::texts(body, "/status/declaredFeatures"),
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

    /// Whether it has a place for volumes that are folders.
    pub fn keeps_folders(&self) -> bool {
        self.meta.annotation(FOLDERS_ANNOTATION).is_some()
    }

    pub fn ready(&self) -> Option<&Condition> {
        Condition::find(&self.conditions, "Ready")
    }
}

/// Of an image's name; without a tag or digest it means `latest`.
pub(crate) fn image_fingerprint(name: &str) -> u64 {
    let last = name.rsplit('/').next().unwrap_or_default();
    match last.contains(':') {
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

fn taint(entry: &Value) -> Option<Taint> {
    Some(Taint {
        key: json::text(entry, "/key").to_owned(),
        value: json::text(entry, "/value").to_owned(),
        effect: TaintEffect::parse(json::text(entry, "/effect"))?,
        added: json::time(entry, "/timeAdded"),
    })
}

impl Projected for Node {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
