//! Resolves a pod's PVCs: from the PVC to its PersistentVolume, and then to a volume source on this host.
//!
//! Volume types that this node cannot mount, and uses that do not match the volume mode, are rejected with an error
//! that names them. Upstream: the kubelet's desired_state_of_world_populator, whose messages are reused.

use std::collections::BTreeMap;
use std::path::Path;

use kactor_json::Value;
use kactor_model::volume_paths::is_volume_path;
use kactor_model::volume_transfer::volume_path;
use kactor_model::well_known::{HOLD_ANNOTATION, PROVISIONED_BY_ANNOTATION};
use kactor_mounts::local_dir::LocalVolume;
use kactor_mounts::source_error::VolumeSourceError;
use kactor_mounts::volume_spec::{HostPathKind, Volume, VolumeSource};
use kactor_mounts::{csi, file_system, iscsi};
use kactor_pod::spec::Pod;
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};
use kactor_volume_model::records::claim_of;
use kactor_volume_model::survey::{HOLD_FOR_SURVEY, SurveyRecord};

use crate::api::{get_namespaced, get_object};
use crate::volumes::VolumeContext;
use crate::volumes::error::{PodVolumeError, PvSourceError, UnusableVolumeError};
use crate::volumes::local_volume_quota::ClaimedVolume;
use crate::volumes::local_volumes::volume_target;

/// PV spec fields that are not a volume source.
const NON_SOURCE_FIELDS: [&str; 9] = [
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

/// Replaces each PVC source with the source of its PersistentVolume, and returns the resolved sources by volume name.
pub(crate) async fn resolve(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<BTreeMap<String, VolumeSource>, PodVolumeError> {
    Ok(resolve_all(ctx, pod, volumes).await?.0)
}

/// Like `resolve`, but also returns the local PVs that this node provisioned.
pub(crate) async fn resolve_all(
    ctx: &VolumeContext,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<(BTreeMap<String, VolumeSource>, Vec<ClaimedVolume>), PodVolumeError> {
    let (mut sources, mut local_volumes) = (BTreeMap::new(), Vec::new());
    for volume in volumes {
        let VolumeSource::Pvc { name } = &volume.source else { continue };
        let is_ephemeral = name.is_none();
        let name = name.clone().unwrap_or_else(|| format!("{}-{}", pod.metadata.name, volume.name));
        let (namespace, volume_name) = (&pod.metadata.namespace, volume.name.clone());
        let failed = |source| PodVolumeError::Pvc {
            volume: volume_name.clone(),
            claim: format!("{namespace}/{name}"),
            source: Box::new(source),
        };
        let (claim, pv) = get_pvc_and_pv(ctx, pod, &name, is_ephemeral).await.map_err(failed)?;
        volume.source = source_for(pod, &volume_name, &pv, &ctx.config.node_name)
            .map_err(|it| failed(it.into()))?;
        sources.insert(volume_name.clone(), volume.source.clone());
        if pv["metadata"]["annotations"][PROVISIONED_BY_ANNOTATION] == LOCAL_PV_PROVISIONER
            && (matches!(volume.source, VolumeSource::LocalDir { .. })
                || (pv["spec"]["hostPath"].is_object() && is_provisioned_path(&pv)))
        {
            local_volumes.push(ClaimedVolume { volume_name, claim, volume: pv });
        }
    }
    Ok((sources, local_volumes))
}

fn is_provisioned_path(volume: &Value) -> bool {
    is_volume_path(Path::new(volume_path(volume)), kactor_model::meta::name(volume))
}

/// Applies the sources that an earlier `resolve` returned.
pub fn apply_resolved(resolved: &BTreeMap<String, VolumeSource>, volumes: &mut [Volume]) {
    for volume in volumes {
        if let Some(source) = resolved.get(&volume.name) {
            volume.source = source.clone();
        }
    }
}

/// Fetches the PVC and its PersistentVolume.
async fn get_pvc_and_pv(
    ctx: &VolumeContext,
    pod: &Pod,
    name: &str,
    is_ephemeral: bool,
) -> Result<(Value, Value), PodVolumeError> {
    let claim =
        get_namespaced(ctx.control_plane.as_ref(), pod, "persistentvolumeclaims", name).await?;
    let claim = claim.ok_or_else(|| UnusableVolumeError::PvcNotFound { name: name.to_owned() })?;
    if is_ephemeral && !is_owned(&claim, &pod.metadata.uid) {
        return Err(UnusableVolumeError::PvcNotOwned.into());
    }
    let volume = claim["spec"]["volumeName"].as_str().filter(|it| !it.is_empty());
    let volume = volume.ok_or(UnusableVolumeError::PvcNotBound)?;
    let pv = get_object(ctx.control_plane.as_ref(), volume_target(volume)).await?;
    let pv = pv.ok_or_else(|| UnusableVolumeError::PvNotFound { name: volume.to_owned() })?;
    // Check that the PV and the PVC reference each other instead of checking the PVC's phase, because `Bound` may be
    // written after the pod arrives.
    if pv["spec"]["claimRef"]["uid"] != claim["metadata"]["uid"] {
        return Err(UnusableVolumeError::PvcNotBound.into());
    }
    if let Some(reason) = kactor_model::meta::annotation(&pv, HOLD_ANNOTATION) {
        let detail = SurveyRecord::of(&pv)
            .filter(|it| reason == HOLD_FOR_SURVEY && (it.waiting.is_some() || it.is_diverged()))
            .map(|it| format!(": it {}; {}", it.cause(), it.advice(&claim_of(&pv))));
        let (name, reason) = (volume.to_owned(), format!("{reason}{}", detail.unwrap_or_default()));
        return Err(UnusableVolumeError::PvHeld { name, reason }.into());
    }
    Ok((claim, pv))
}

fn source_for(
    pod: &Pod,
    volume_name: &str,
    volume: &Value,
    node: &str,
) -> Result<VolumeSource, UnusableVolumeError> {
    let source = check_volume_mode(pod, volume_name, volume).and_then(|()| {
        match iscsi::from_pv(volume, is_read_only_pvc(pod, volume_name))? {
            Some(lun) => Ok(VolumeSource::Iscsi(Box::new(lun))),
            None => pv_source(volume, node),
        }
    });
    let name = volume["metadata"]["name"].as_str().unwrap_or_default();
    source.map_err(|source| UnusableVolumeError::PvUnsupported { name: name.to_owned(), source })
}

pub(crate) fn is_read_only_pvc(pod: &Pod, volume_name: &str) -> bool {
    let volume = pod.spec.volumes.find(volume_name);
    volume.is_some_and(|it| it["persistentVolumeClaim"]["readOnly"] == true)
}

/// Checks that Filesystem volumes are used in `volumeMounts` and Block volumes in `volumeDevices`.
fn check_volume_mode(pod: &Pod, volume_name: &str, volume: &Value) -> Result<(), PvSourceError> {
    let mut containers = pod.spec.all_containers();
    let (mode, field, is_mismatch) = match is_block(volume) {
        true => {
            let is_mounted =
                containers.any(|it| it.volume_mounts.iter().any(|it| it.name == volume_name));
            ("Block", "volumeMounts", is_mounted)
        }
        false => {
            let is_device =
                containers.any(|it| it.volume_devices.iter().any(|it| it.name == volume_name));
            ("Filesystem", "volumeDevices", is_device)
        }
    };
    match is_mismatch {
        true => Err(PvSourceError::VolumeModeMismatch { mode, field }),
        false => Ok(()),
    }
}

fn is_block(volume: &Value) -> bool {
    volume["spec"]["volumeMode"] == "Block"
}

fn is_owned(claim: &Value, pod_uid: &str) -> bool {
    let owners = claim["metadata"]["ownerReferences"].as_array();
    owners.into_iter().flatten().any(|it| it["controller"] == true && it["uid"] == pod_uid)
}

/// Converts a PersistentVolume to its volume source on this node.
fn pv_source(volume: &Value, node: &str) -> Result<VolumeSource, PvSourceError> {
    let (meta, spec) = (&volume["metadata"], &volume["spec"]);
    if let Some(source) = csi::from_pv(volume) {
        return Ok(VolumeSource::Csi(Box::new(source)));
    }
    if is_block(volume) {
        let disk = spec["local"]["path"].as_str().map(str::to_owned);
        let path = disk.ok_or(PvSourceError::BlockUnsupported)?;
        return Ok(VolumeSource::HostPath { path, kind: HostPathKind::BlockDevice });
    }
    let is_local_dir = meta["annotations"][PROVISIONED_BY_ANNOTATION] == LOCAL_PV_PROVISIONER;
    if !is_local_dir && let Some(mount) = file_system::from_pv(volume)? {
        return Ok(VolumeSource::FileSystem(Box::new(mount)));
    }
    if spec["mountOptions"].as_array().is_some_and(|it| !it.is_empty()) {
        return Err(PvSourceError::MountOptionsUnsupported);
    }
    if is_local_dir {
        let owner_node = meta["labels"][LOCAL_PV_NODE_LABEL].as_str().unwrap_or_default();
        if owner_node != node {
            return Err(PvSourceError::OnOtherNode { node: owner_node.to_owned() });
        }
        // An imported hostPath volume never had an fsGroup applied, and doing so now could break its application. The
        // kind `Directory` keeps a lost volume from being replaced by an empty one.
        if let Some(path) = spec["hostPath"]["path"].as_str() {
            return Ok(VolumeSource::HostPath {
                path: path.to_owned(),
                kind: HostPathKind::Directory,
            });
        }
        return Ok(VolumeSource::LocalDir { volume: LocalVolume::from_pv(volume) });
    }
    if let Some(path) = spec["hostPath"]["path"].as_str() {
        let kind: Option<HostPathKind> = kactor_json::from_value(spec["hostPath"]["type"].clone())
            .map_err(|source| VolumeSourceError::Malformed { field: "hostPath.type", source })?;
        return Ok(VolumeSource::HostPath {
            path: path.to_owned(),
            kind: kind.unwrap_or_default(),
        });
    }
    let fields = spec.as_object().into_iter().flat_map(|it| it.keys());
    let kind = fields
        .map(|it| it.as_str())
        .find(|it| !NON_SOURCE_FIELDS.contains(it))
        .unwrap_or("unknown");
    Err(PvSourceError::UnsupportedType { kind: kind.to_owned() })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn resolves_supported_sources_and_rejects_others() {
        let host_path = |path: &str, kind| VolumeSource::HostPath { path: path.to_owned(), kind };
        let local_dir = |node: &str| {
            json!({
                "metadata": {
                    "name": "pvc-1",
                    "labels": {LOCAL_PV_NODE_LABEL: node},
                    "annotations": {PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER},
                },
                "spec": {"local": {"path": "/somewhere/kubelet/volumes/pvc-1"}},
            })
        };
        let mut imported = local_dir("n1");
        imported["spec"] =
            json!({"hostPath": {"path": "/k3s/pvc-1_a_b", "type": "DirectoryOrCreate"}});
        let spec = |spec: Value| json!({ "metadata": {"name": "v"}, "spec": spec });
        for (volume, expected) in [
            (local_dir("n1"), Ok(VolumeSource::LocalDir { volume: LocalVolume::named("pvc-1") })),
            (imported, Ok(host_path("/k3s/pvc-1_a_b", HostPathKind::Directory))),
            (local_dir("n2"), Err("its directory is on node \"n2\", not on this node")),
            (spec(json!({"hostPath": {"path": "/a"}})), Ok(host_path("/a", HostPathKind::Any))),
            (
                spec(json!({"hostPath": {"path": "/a", "type": "DirectoryOrCreate"}})),
                Ok(host_path("/a", HostPathKind::DirectoryOrCreate)),
            ),
            (
                spec(json!({"accessModes": [], "fc": {"lun": 0}})),
                Err(
                    "unsupported volume type fc; supported types are csi, hostPath, iscsi, local and nfs",
                ),
            ),
            (
                spec(json!({"volumeMode": "Block", "local": {"path": "/dev/sdb"}})),
                Ok(host_path("/dev/sdb", HostPathKind::BlockDevice)),
            ),
            (
                spec(json!({"volumeMode": "Block", "hostPath": {"path": "/dev/sdb"}})),
                Err("volumeMode Block is supported only for csi, iscsi and local volumes"),
            ),
            (
                spec(json!({"mountOptions": ["noatime"], "hostPath": {"path": "/disk"}})),
                Err("mountOptions are not supported for this volume type"),
            ),
        ] {
            assert_eq!(
                pv_source(&volume, "n1").map_err(|it| it.to_string()),
                expected.map_err(str::to_owned),
                "{volume}"
            );
        }
        for source_spec in
            [json!({"local": {"path": "/disk"}}), json!({"nfs": {"path": "/", "server": "s"}})]
        {
            let source = pv_source(&spec(source_spec), "n1");
            assert!(matches!(source, Ok(VolumeSource::FileSystem(_))), "{source:?}");
        }
    }

    #[test]
    fn rejects_volume_mode_mismatch() {
        let pod = kactor_pod::spec::parse(
            br#"{"metadata":{"name":"p","namespace":"d","uid":"u"},"spec":{"containers":[{"name":"a",
            "volumeMounts":[{"name":"dir","mountPath":"/a"}],
            "volumeDevices":[{"name":"device","devicePath":"/dev/a"}]}]}}"#,
        )
        .unwrap();
        for (volume_name, mode, expected) in [
            ("dir", "Filesystem", Ok(())),
            ("device", "Block", Ok(())),
            ("dir", "Block", Err("has volumeMode Block, but is specified in volumeMounts")),
            (
                "device",
                "Filesystem",
                Err("has volumeMode Filesystem, but is specified in volumeDevices"),
            ),
        ] {
            let volume = json!({"spec": {"volumeMode": mode}});
            assert_eq!(
                check_volume_mode(&pod, volume_name, &volume).map_err(|it| it.to_string()),
                expected.map_err(str::to_owned),
                "{volume_name} {mode}"
            );
        }
    }

    #[test]
    fn ephemeral_pvc_must_be_owned_by_pod() {
        let claim = json!({"metadata": {"ownerReferences": [{"uid": "u", "controller": true}]}});
        assert!(is_owned(&claim, "u") && !is_owned(&claim, "v") && !is_owned(&json!({}), "u"));
    }
}
