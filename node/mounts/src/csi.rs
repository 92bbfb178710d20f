//! CSI volume sources, from a PersistentVolume or inline in a pod.

use std::collections::BTreeMap;

use kactor_json::Value;
use serde::Deserialize;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CsiSource {
    pub driver: String,
    pub fs_type: String,
    pub is_read_only: bool,
    pub attributes: BTreeMap<String, String>,
    /// The Secret for NodePublishVolume, which is read before each mount.
    pub publish_secret: Option<SecretReference>,
    /// `None` for an ephemeral inline volume.
    pub persistent: Option<CsiPersistentSource>,
}

/// The fields that only a PersistentVolume has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CsiPersistentSource {
    pub name: String,
    /// The CSI volume handle.
    pub handle: String,
    pub access_modes: Vec<String>,
    pub mount_options: Vec<String>,
    /// The capacity as written in the PV.
    pub capacity: String,
    pub claim_name: String,
    /// A raw device, without a file system (`volumeMode: Block`).
    pub is_block: bool,
    pub stage_secret: Option<SecretReference>,
    pub expand_secret: Option<SecretReference>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct SecretReference {
    /// Defaults to the pod's namespace.
    pub namespace: Option<String>,
    #[serde(default)]
    pub name: String,
}

/// `spec.volumes[].csi` of a pod.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RawCsiSource {
    driver: String,
    #[serde(default)]
    fs_type: String,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    volume_attributes: BTreeMap<String, String>,
    node_publish_secret_ref: Option<SecretReference>,
}

impl From<RawCsiSource> for CsiSource {
    fn from(raw: RawCsiSource) -> Self {
        Self {
            driver: raw.driver,
            fs_type: raw.fs_type,
            is_read_only: raw.read_only,
            attributes: raw.volume_attributes,
            publish_secret: raw.node_publish_secret_ref,
            persistent: None,
        }
    }
}

/// Parses a PersistentVolume. Returns `None` if it is not a CSI volume.
pub fn from_pv(volume: &Value) -> Option<CsiSource> {
    let (spec, csi) = (&volume["spec"], &volume["spec"]["csi"]);
    let to_string = |it: &Value| it.as_str().unwrap_or_default().to_owned();
    let to_strings = |it: &Value| -> Vec<String> {
        it.as_array().into_iter().flatten().map(to_string).collect()
    };
    let secret = |field: &str| SecretReference::deserialize(&csi[field]).ok();
    let attributes = csi["volumeAttributes"].as_object().into_iter().flatten();
    csi.is_object().then(|| CsiSource {
        driver: to_string(&csi["driver"]),
        fs_type: to_string(&csi["fsType"]),
        // As in Kubernetes, the pod's PVC reference decides whether the mount is read-only; the PV's `readOnly` is for
        // the attacher.
        is_read_only: false,
        attributes: attributes.map(|(key, value)| (key.to_string(), to_string(value))).collect(),
        publish_secret: secret("nodePublishSecretRef"),
        persistent: Some(CsiPersistentSource {
            name: to_string(&volume["metadata"]["name"]),
            handle: to_string(&csi["volumeHandle"]),
            access_modes: to_strings(&spec["accessModes"]),
            mount_options: to_strings(&spec["mountOptions"]),
            capacity: to_string(&spec["capacity"]["storage"]),
            claim_name: to_string(&spec["claimRef"]["name"]),
            is_block: spec["volumeMode"] == "Block",
            stage_secret: secret("nodeStageSecretRef"),
            expand_secret: secret("nodeExpandSecretRef"),
        }),
    })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::volume_spec::{VolumeSource, parse};

    #[test]
    fn parses_csi_persistent_volume() {
        let volume = json!({"metadata": {"name": "pv"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "mountOptions": ["noatime"],
            "capacity": {"storage": "1Gi"}, "claimRef": {"namespace": "d", "name": "c"},
            "csi": {"driver": "x.io", "volumeHandle": "h", "fsType": "xfs", "readOnly": true,
                "volumeAttributes": {"a": "b"},
                "nodeStageSecretRef": {"namespace": "s", "name": "key"}},
        }});
        let stage_secret =
            SecretReference { namespace: Some("s".to_owned()), name: "key".to_owned() };
        let expected = CsiSource {
            driver: "x.io".to_owned(),
            fs_type: "xfs".to_owned(),
            attributes: [("a".to_owned(), "b".to_owned())].into(),
            persistent: Some(CsiPersistentSource {
                name: "pv".to_owned(),
                handle: "h".to_owned(),
                access_modes: vec!["ReadWriteOnce".to_owned()],
                mount_options: vec!["noatime".to_owned()],
                capacity: "1Gi".to_owned(),
                claim_name: "c".to_owned(),
                is_block: false,
                stage_secret: Some(stage_secret),
                expand_secret: None,
            }),
            ..CsiSource::default()
        };
        assert_eq!(from_pv(&volume), Some(expected));
        assert_eq!(from_pv(&json!({"spec": {"nfs": {}}})), None);
    }

    #[test]
    fn parses_inline_csi_volume() {
        let volume = json!({"name": "v", "csi": {"driver": "x.io", "readOnly": true,
            "nodePublishSecretRef": {"name": "key"}}});
        let mut volumes = parse(&[volume]).unwrap();
        let VolumeSource::Csi(it) = volumes.remove(0).source else { panic!("not a CSI volume") };
        assert!(it.is_read_only && it.persistent.is_none());
        assert_eq!(it.publish_secret.unwrap().name, "key");
    }
}
