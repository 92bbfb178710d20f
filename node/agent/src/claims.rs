//! Where the volumes of a pod's claims are: from the claim to its PersistentVolume, and to a place on this host.
//!
//! A kind of volume that this node does not mount is refused by name, and so is a use that the volume is not made for.
//! Upstream: kubelet desired_state_of_world_populator, with its words.

use std::collections::BTreeMap;

use kactor_protocol::node::{FOLDER_NODE_LABEL, FOLDER_PROVISIONER};
use kactor_volumes::plan::{HostPathKind, Source, Volume};
use kactor_volumes::{driven, file_system, iscsi};
use serde_json::Value;

use crate::folder_sizes::Claimed;
use crate::folders::volume_target;
use crate::perform::{Host, get, read};
use crate::spec::Pod;

/// Made by the provisioner of this name.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// What every volume's spec has beside its source.
const COMMON: [&str; 9] = [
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

/// Puts the source of its PersistentVolume in the place of each claim, and says which it is, by volume.
pub async fn resolve(
    host: &Host,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<BTreeMap<String, Source>, String> {
    Ok(resolve_all(host, pod, volumes).await?.0)
}

/// As `resolve`, and says which of them are folders of this node.
pub(crate) async fn resolve_all(
    host: &Host,
    pod: &Pod,
    volumes: &mut [Volume],
) -> Result<(BTreeMap<String, Source>, Vec<Claimed>), String> {
    let (mut out, mut folders) = (BTreeMap::new(), Vec::new());
    for volume in volumes {
        let Source::Claim { name } = &volume.source else { continue };
        let is_ephemeral = name.is_none();
        let name = name.clone().unwrap_or_else(|| format!("{}-{}", pod.metadata.name, volume.name));
        let (namespace, own) = (&pod.metadata.namespace, volume.name.clone());
        let failed =
            |why| format!("volume \"{own}\": error processing PVC {namespace}/{name}: {why}");
        let (claim, found) = find(host, pod, &name, is_ephemeral).await.map_err(failed)?;
        volume.source = source_for(pod, &own, &found, &host.config.node_name).map_err(failed)?;
        out.insert(own.clone(), volume.source.clone());
        if matches!(volume.source, Source::Folder { .. }) {
            folders.push(Claimed { own, claim, volume: found });
        }
    }
    Ok((out, folders))
}

/// As `resolve` has found them before.
pub fn recall(known: &BTreeMap<String, Source>, volumes: &mut [Volume]) {
    for volume in volumes {
        if let Some(source) = known.get(&volume.name) {
            volume.source = source.clone();
        }
    }
}

/// The claim and its PersistentVolume.
async fn find(
    host: &Host,
    pod: &Pod,
    name: &str,
    is_ephemeral: bool,
) -> Result<(Value, Value), String> {
    let claim = get(host, pod, "persistentvolumeclaims", name).await?;
    let claim = claim.ok_or_else(|| format!("persistentvolumeclaim \"{name}\" not found"))?;
    if is_ephemeral && !is_owned(&claim, &pod.metadata.uid) {
        return Err("the PVC was not created for the pod (pod is not owner)".to_owned());
    }
    let unbound = || "PVC is not bound".to_owned();
    let volume = claim["spec"]["volumeName"].as_str().filter(|it| !it.is_empty());
    let volume = volume.ok_or_else(unbound)?;
    let found = read(host, volume_target(volume)).await?;
    let found = found.ok_or_else(|| format!("persistentvolume \"{volume}\" not found"))?;
    // Each names the other: the claim's status, which says so, may come later than the pod.
    if found["spec"]["claimRef"]["uid"] != claim["metadata"]["uid"] {
        return Err(unbound());
    }
    Ok((claim, found))
}

fn source_for(pod: &Pod, own: &str, volume: &Value, node: &str) -> Result<Source, String> {
    let found = check_use(pod, own, volume).and_then(|()| {
        match iscsi::of_volume(volume, is_claimed_to_read(pod, own))? {
            Some(lun) => Ok(Source::Iscsi(Box::new(lun))),
            None => source(volume, node),
        }
    });
    let name = volume["metadata"]["name"].as_str().unwrap_or_default();
    found.map_err(|why| format!("persistentvolume \"{name}\": {why}"))
}

pub(crate) fn is_claimed_to_read(pod: &Pod, own: &str) -> bool {
    let volume = pod.spec.volumes.iter().find(|it| it["name"] == own);
    volume.is_some_and(|it| it["persistentVolumeClaim"]["readOnly"] == true)
}

/// What has a file system is mounted, and what has none is a device.
fn check_use(pod: &Pod, own: &str, volume: &Value) -> Result<(), String> {
    let mut containers = pod.spec.all_containers();
    let (mode, field, is_wrong) = match is_block(volume) {
        true => {
            let is_mounted = containers.any(|it| it.volume_mounts.iter().any(|it| it.name == own));
            ("Block", "volumeMounts", is_mounted)
        }
        false => {
            let is_device = containers.any(|it| it.volume_devices.iter().any(|it| it.name == own));
            ("Filesystem", "volumeDevices", is_device)
        }
    };
    match is_wrong {
        true => Err(format!("has volumeMode {mode}, but is specified in {field}")),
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

/// Where the volume is on this node.
fn source(volume: &Value, node: &str) -> Result<Source, String> {
    let (meta, spec) = (&volume["metadata"], &volume["spec"]);
    if let Some(driven) = driven::of_volume(volume) {
        return Ok(Source::Driven(Box::new(driven)));
    }
    if is_block(volume) {
        let disk = spec["local"]["path"].as_str().map(str::to_owned);
        let path = disk.ok_or("this node has volumeMode Block for csi, iscsi and local volumes")?;
        return Ok(Source::HostPath { path, kind: HostPathKind::BlockDevice });
    }
    let is_folder = meta["annotations"][PROVISIONED_BY] == FOLDER_PROVISIONER;
    if !is_folder && let Some(found) = file_system::of_volume(volume)? {
        return Ok(Source::FileSystem(Box::new(found)));
    }
    if spec["mountOptions"].as_array().is_some_and(|it| !it.is_empty()) {
        return Err("this node does not honour mountOptions".to_owned());
    }
    if is_folder {
        let home = meta["labels"][FOLDER_NODE_LABEL].as_str().unwrap_or_default();
        if home != node {
            return Err(format!("its folder is on node \"{home}\", not on this one"));
        }
        let volume = meta["name"].as_str().unwrap_or_default().to_owned();
        return Ok(Source::Folder { volume });
    }
    if let Some(path) = spec["hostPath"]["path"].as_str() {
        let kind: Option<HostPathKind> = serde_json::from_value(spec["hostPath"]["type"].clone())
            .map_err(|error| format!("hostPath.type: {error}"))?;
        return Ok(Source::HostPath { path: path.to_owned(), kind: kind.unwrap_or_default() });
    }
    let fields = spec.as_object().into_iter().flat_map(|it| it.keys());
    let kind = fields.map(String::as_str).find(|it| !COMMON.contains(it)).unwrap_or("unknown");
    Err(format!(
        "this node does not mount {kind} volumes; csi, hostPath, iscsi, local and nfs are mounted"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_are_found_on_the_host_or_refused_by_name() {
        let host_path = |path: &str, kind| Source::HostPath { path: path.to_owned(), kind };
        let folder = |node: &str| {
            json!({
                "metadata": {
                    "name": "pvc-1",
                    "labels": {FOLDER_NODE_LABEL: node},
                    "annotations": {PROVISIONED_BY: FOLDER_PROVISIONER},
                },
                "spec": {"local": {"path": "/somewhere/pvc-1"}},
            })
        };
        let spec = |spec: Value| json!({ "metadata": {"name": "v"}, "spec": spec });
        for (volume, expected) in [
            (folder("n1"), Ok(Source::Folder { volume: "pvc-1".to_owned() })),
            (folder("n2"), Err("its folder is on node \"n2\", not on this one")),
            (spec(json!({"hostPath": {"path": "/a"}})), Ok(host_path("/a", HostPathKind::Any))),
            (
                spec(json!({"hostPath": {"path": "/a", "type": "DirectoryOrCreate"}})),
                Ok(host_path("/a", HostPathKind::DirectoryOrCreate)),
            ),
            (
                spec(json!({"accessModes": [], "fc": {"lun": 0}})),
                Err(
                    "this node does not mount fc volumes; csi, hostPath, iscsi, local and nfs are mounted",
                ),
            ),
            (
                spec(json!({"volumeMode": "Block", "local": {"path": "/dev/sdb"}})),
                Ok(host_path("/dev/sdb", HostPathKind::BlockDevice)),
            ),
            (
                spec(json!({"volumeMode": "Block", "hostPath": {"path": "/dev/sdb"}})),
                Err("this node has volumeMode Block for csi, iscsi and local volumes"),
            ),
            (
                spec(json!({"mountOptions": ["noatime"], "hostPath": {"path": "/disk"}})),
                Err("this node does not honour mountOptions"),
            ),
        ] {
            assert_eq!(source(&volume, "n1"), expected.map_err(str::to_owned), "{volume}");
        }
        for mounted in
            [json!({"local": {"path": "/disk"}}), json!({"nfs": {"path": "/", "server": "s"}})]
        {
            let found = source(&spec(mounted), "n1");
            assert!(matches!(found, Ok(Source::FileSystem(_))), "{found:?}");
        }
    }

    #[test]
    fn a_volume_is_used_as_what_it_is() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"name":"p","namespace":"d","uid":"u"},"spec":{"containers":[{"name":"a",
            "volumeMounts":[{"name":"folder","mountPath":"/a"}],
            "volumeDevices":[{"name":"device","devicePath":"/dev/a"}]}]}}"#,
        )
        .unwrap();
        for (own, mode, expected) in [
            ("folder", "Filesystem", Ok(())),
            ("device", "Block", Ok(())),
            ("folder", "Block", Err("has volumeMode Block, but is specified in volumeMounts")),
            (
                "device",
                "Filesystem",
                Err("has volumeMode Filesystem, but is specified in volumeDevices"),
            ),
        ] {
            let volume = json!({"spec": {"volumeMode": mode}});
            assert_eq!(
                check_use(&pod, own, &volume),
                expected.map_err(str::to_owned),
                "{own} {mode}"
            );
        }
    }

    #[test]
    fn an_ephemeral_claim_is_its_pods_own() {
        let claim = json!({"metadata": {"ownerReferences": [{"uid": "u", "controller": true}]}});
        assert!(is_owned(&claim, "u") && !is_owned(&claim, "v") && !is_owned(&json!({}), "u"));
    }
}
