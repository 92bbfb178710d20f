//! Checks the volume types of a restricted pod: only cluster-provided volumes and PVCs are allowed.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::json;

use super::{PodRef, SecurityViolation, plural, quoted};

const PERMITTED: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
const RESTRICTED: [&str; 21] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "gitRepo",
    "nfs",
    "iscsi",
    "glusterfs",
    "rbd",
    "flexVolume",
    "cinder",
    "cephfs",
    "flocker",
    "fc",
    "azureFile",
    "vsphereVolume",
    "quobyte",
    "azureDisk",
    "photonPersistentDisk",
    "portworxVolume",
    "scaleIO",
    "storageos",
];

pub(super) fn check_volume_types(pod: &PodRef<'_>) -> Option<SecurityViolation> {
    let has_source = |volume: &Value, source: &str| !json::get(volume, source).is_null();
    let forbidden_volumes: Vec<&Value> = json::list(pod.spec, "volumes")
        .iter()
        .filter(|volume| !PERMITTED.iter().any(|it| has_source(volume, it)))
        .collect();
    let names: Vec<&str> = forbidden_volumes.iter().map(|it| json::text(it, "name")).collect();
    let source = |volume: &&Value| RESTRICTED.into_iter().find(|it| has_source(volume, it));
    let sources: BTreeSet<&str> =
        forbidden_volumes.iter().map(|it| source(it).unwrap_or("unknown")).collect();
    if names.is_empty() {
        return None;
    }
    let detail = format!(
        "{} {} {} {} {}",
        plural("volume", "volumes", names.len()),
        quoted(&names),
        plural("uses", "use", names.len()),
        plural("restricted volume type", "restricted volume types", sources.len()),
        quoted(&sources),
    );
    Some(SecurityViolation { reason: "restricted volume types", detail })
}
