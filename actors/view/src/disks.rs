//! Disks that a Pod names itself, without a claim: on one node they have one writer or many readers.

use serde_json::Value;

use crate::json;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// With its type in front.
    name: String,
    is_read_only: bool,
}

impl Disk {
    /// Whether two Pods with these cannot be on one node (kube-scheduler, VolumeRestrictions).
    pub fn excludes(&self, other: &Self) -> bool {
        self.name == other.name && !(self.is_read_only && other.is_read_only)
    }
}

pub(crate) fn of_pod(body: &Value) -> Vec<Disk> {
    let mut disks = Vec::new();
    for volume in json::list(body, "/spec/volumes").iter().filter_map(Value::as_object) {
        for (kind, source) in volume {
            let field = |at| json::text(source, at);
            let names = match kind.as_str() {
                "iscsi" => vec![field("/iqn").to_owned()],
                "gcePersistentDisk" => vec![field("/pdName").to_owned()],
                "awsElasticBlockStore" => vec![field("/volumeID").to_owned()],
                // One monitor in common makes it the same cluster.
                "rbd" => {
                    let at = |monitor| format!("{monitor} {}/{}", field("/pool"), field("/image"));
                    json::texts(source, "/monitors").into_iter().map(at).collect()
                }
                _ => continue,
            };
            let is_read_only = json::is_true(source, "/readOnly") && kind != "awsElasticBlockStore";
            disks
                .extend(names.iter().map(|it| Disk { name: format!("{kind} {it}"), is_read_only }));
        }
    }
    disks
}
