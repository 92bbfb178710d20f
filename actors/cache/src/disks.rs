//! Inline disk volumes of a pod. On one node, a disk can have one writer or many readers.

use serde_json::Value;

use crate::json;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InlineDisk {
    /// The disk's identifier, prefixed with its volume type.
    name: String,
    is_read_only: bool,
}

impl InlineDisk {
    /// Whether pods that use these two disks cannot share a node (kube-scheduler's VolumeRestrictions).
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.name == other.name && !(self.is_read_only && other.is_read_only)
    }
}

pub(crate) fn parse_pod_disks(body: &Value) -> Vec<InlineDisk> {
    let mut disks = Vec::new();
    for volume in json::list(body, "/spec/volumes").iter().filter_map(Value::as_object) {
        for (kind, source) in volume {
            let field = |pointer| json::text(source, pointer);
            let names = match kind.as_str() {
                "iscsi" => vec![field("/iqn").to_owned()],
                "gcePersistentDisk" => vec![field("/pdName").to_owned()],
                "awsElasticBlockStore" => vec![field("/volumeID").to_owned()],
                // Two RBD volumes are in the same Ceph cluster if they share a monitor.
                "rbd" => {
                    let disk_name =
                        |monitor| format!("{monitor} {}/{}", field("/pool"), field("/image"));
                    json::texts(source, "/monitors").into_iter().map(disk_name).collect()
                }
                _ => continue,
            };
            let is_read_only = json::is_true(source, "/readOnly") && kind != "awsElasticBlockStore";
            disks.extend(
                names.iter().map(|it| InlineDisk { name: format!("{kind} {it}"), is_read_only }),
            );
        }
    }
    disks
}
