//! The provisioner `kactor.dev/folder`: a claim whose first Pod has a node gets a folder there.
//!
//! The node makes the folder when a Pod mounts it. The volume's object holds a finalizer that the node alone takes away,
//! after it has removed the data (`kactor-agent`, `folders`): so that happens once, whoever restarts meanwhile. Only for a
//! node that is gone it is taken away here. A volume grows here with its claim; the node raises its quota, and tells the claim.

use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::node::{FOLDER_NODE_LABEL, FOLDER_PROVISIONER, FOLDERS_ANNOTATION};
use kactor_protocol::store::Key;
use kactor_view::persistent_volume_claims::SELECTED_NODE;
use kactor_view::persistent_volumes::{PROVISIONED_BY, Reclaim};
use kactor_view::{
    Changed, ClusterView, Node, Object, PersistentVolume, PersistentVolumeClaim, StorageClass,
};
use serde_json::{Value, json};

use crate::controller::{Controller, Pass};
use crate::persistent_volume_binder::STORAGE_PROVISIONER;
use crate::plan::{Note, Plan, Severity};
use crate::{finalizers, volume_protection};

/// A Node may be made again under its name.
const QUARANTINE: Duration = Duration::from_secs(40);
/// On a volume: its node is to look whether the claim knows of its size (`kactor-agent`, `folder_sizes`).
const GROWN: &str = "kactor.dev/grown";
const NO_SOURCE: &str = "claim dataSource is not supported: a folder begins empty. Name a class of the storage driver that has the snapshot or volume";
const HOSTNAME: &str = "kubernetes.io/hostname";

pub struct FolderProvisioner;

/// Since when the node of a volume is gone.
#[derive(Debug, Default)]
pub struct Missing {
    since: Option<Timestamp>,
}

impl Controller for FolderProvisioner {
    const NAME: &'static str = "folder-provisioner";
    type Memory = Missing;

    fn wakes(&self, changed: &Changed, view: &ClusterView) -> Vec<Key> {
        match changed.object() {
            Some(Object::PersistentVolumeClaim(claim)) if is_ours(claim) => {
                vec![claim.meta.key.clone()]
            }
            Some(Object::PersistentVolumeClaim(claim)) => {
                let key =
                    claim.volume.as_deref().map(|it| Key::new("", "persistentvolumes", "", it));
                let volume = key.and_then(|it| view.persistent_volumes().get(&it.ok()?));
                let small = volume.filter(|it| is_folder(it) && is_outgrown(it, claim));
                small.map(|it| it.meta.key.clone()).into_iter().collect()
            }
            Some(Object::PersistentVolume(volume)) if is_folder(volume) => {
                vec![volume.meta.key.clone()]
            }
            Some(Object::Node(node)) if is_news(changed) => {
                let claims = view.persistent_volume_claims().iter();
                let claims = claims
                    .filter(|it| is_ours(it) && it.selected_node() == Some(node.name()))
                    .map(|it| it.meta.key.clone());
                let volumes = view.persistent_volumes().iter();
                let volumes = volumes
                    .filter(|it| node_of(it) == Some(node.name()))
                    .map(|it| it.meta.key.clone());
                claims.chain(volumes).collect()
            }
            _ => Vec::new(),
        }
    }

    fn reconcile(&self, pass: &Pass<'_>, missing: &mut Missing) -> Plan {
        let mut plan = Plan::new();
        if let Some(claim) = pass.view.persistent_volume_claims().get(pass.key)
            && is_ours(claim)
            && !claim.meta.is_terminating()
        {
            provide(&mut plan, claim, pass.view);
        }
        if let Some(volume) = pass.view.persistent_volumes().get(pass.key)
            && is_folder(volume)
        {
            grow(&mut plan, volume, pass.view);
            reclaim(&mut plan, volume, pass, missing);
        }
        plan
    }
}

/// Whether the claim waits for a volume of this provisioner.
fn is_ours(claim: &PersistentVolumeClaim) -> bool {
    claim.volume.is_none() && claim.meta.annotation(STORAGE_PROVISIONER) == Some(FOLDER_PROVISIONER)
}

fn is_folder(volume: &PersistentVolume) -> bool {
    volume.provisioner() == Some(FOLDER_PROVISIONER)
}

fn node_of(volume: &PersistentVolume) -> Option<&str> {
    volume.meta.labels.get(FOLDER_NODE_LABEL).map(String::as_str)
}

/// A node came or went, or keeps its folders elsewhere.
fn is_news(changed: &Changed) -> bool {
    let folders = |it: &Option<Object>| {
        it.as_ref().map(|it| it.meta().annotation(FOLDERS_ANNOTATION).map(str::to_owned))
    };
    folders(&changed.before) != folders(&changed.after)
}

fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.meta.uid.as_str())
}

fn provide(plan: &mut Plan, claim: &PersistentVolumeClaim, view: &ClusterView) {
    let class = view.storage_classes().iter().find(|it| it.meta.name() == claim.class());
    // Anybody may write the annotation on a claim: its class says whose turn it is.
    let class = class.filter(|it| it.provisioner == FOLDER_PROVISIONER);
    let Some(class) = class else { return };
    let key = Key::new("", "persistentvolumes", "", &volume_name(claim)).expect("made from a uid");
    if view.persistent_volumes().get(&key).is_some() {
        return; // the binder goes on
    }
    if let Some(why) = refusal(claim, class) {
        return fail(plan, claim, why);
    }
    let Some(name) = claim.selected_node() else { return };
    let node = Key::new("", "nodes", "", name).ok().and_then(|it| view.nodes().get(&it));
    let folders = node.and_then(|it| Some((it, it.meta.annotation(FOLDERS_ANNOTATION)?)));
    let Some((node, folders)) = folders else {
        fail(plan, claim, &format!("node {name:?} keeps no folders"));
        // The scheduler looks for another one.
        plan.patch(&claim.meta, json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
        return;
    };
    let about = &claim.meta.key;
    let done = format!("Successfully provisioned volume {}", key.name());
    let refused = format!("failed to provision volume with StorageClass {:?}", claim.class());
    let body = new_volume((claim, class), key.name(), node, folders);
    plan.create(key, body)
        .on_done(Note::new(about, Severity::Normal, "ProvisioningSucceeded", done))
        .on_refused(Note::new(about, Severity::Warning, "ProvisioningFailed", refused));
}

/// What a folder cannot be, whatever its node.
fn refusal(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let rows = [
        (!class.is_delayed, "its volumeBindingMode must be WaitForFirstConsumer"),
        (!class.parameters.is_empty(), "it may have no parameters"),
        (!class.mount_options.is_empty(), "it may have no mountOptions"),
        (claim.is_block, "volumeMode Block is not supported"),
        (claim.selector.is_some(), "claim Selector is not supported"),
        (claim.has_source, NO_SOURCE),
        (claim.attributes_class.is_some(), "volumeAttributesClassName is not supported"),
    ];
    rows.into_iter().find(|it| it.0).map(|it| it.1)
}

fn fail(plan: &mut Plan, claim: &PersistentVolumeClaim, why: &str) {
    let message =
        format!("failed to provision volume with StorageClass {:?}: {why}", claim.class());
    plan.note(&claim.meta.key, Severity::Warning, "ProvisioningFailed", message);
}

fn new_volume(
    (claim, class): (&PersistentVolumeClaim, &StorageClass),
    name: &str,
    node: &Node,
    folders: &str,
) -> Value {
    let hostname = node.meta.labels.get(HOSTNAME).map_or(node.name(), String::as_str);
    let host = json!({"key": HOSTNAME, "operator": "In", "values": [hostname]});
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "labels": {FOLDER_NODE_LABEL: node.name()},
            "annotations": {PROVISIONED_BY: FOLDER_PROVISIONER},
            "finalizers": [volume_protection::FINALIZER, FOLDER_PROVISIONER],
        },
        "spec": {
            "capacity": {"storage": claim.requested},
            "accessModes": claim.access_modes,
            "volumeMode": "Filesystem",
            "persistentVolumeReclaimPolicy": class.reclaim,
            "storageClassName": class.meta.name(),
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": claim.meta.namespace(),
                "name": claim.meta.name(),
                "uid": claim.meta.uid.as_str(),
            },
            "local": {"path": format!("{folders}/{name}")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        },
    })
}

/// Whether its class lets it grow was asked when the claim was changed.
fn is_outgrown(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim.requested_bytes > volume.capacity_bytes
        && claim.phase == "Bound"
        && claim.volume.as_deref() == Some(volume.name())
        && volume.is_held_by(&claim.meta)
        && !volume.meta.is_terminating()
}

fn grow(plan: &mut Plan, volume: &PersistentVolume, view: &ClusterView) {
    let holder = volume.holder.as_ref();
    let key = holder.map(|it| Key::new("", "persistentvolumeclaims", &it.namespace, &it.name));
    let claim = key.and_then(|it| view.persistent_volume_claims().get(&it.ok()?));
    let Some(claim) = claim.filter(|it| is_outgrown(volume, it)) else { return };
    let (about, name, size) = (&claim.meta.key, volume.name(), &claim.requested);
    let patch = json!({
        "metadata": {"annotations": {GROWN: "true"}},
        "spec": {"capacity": {"storage": size}},
    });
    let done = format!("volume {name} has {size}; the claim shows that once a pod has it mounted");
    let refused = format!("failed to expand volume {name} to {size}");
    plan.patch_exactly(&volume.meta, patch)
        .on_done(Note::new(about, Severity::Normal, "FileSystemResizeRequired", done))
        .on_refused(Note::new(about, Severity::Warning, "VolumeResizeFailed", refused));
}

/// Deletes a volume whose claim is gone, if its policy says so; the rest is the node's, as long as there is one.
fn reclaim(plan: &mut Plan, volume: &PersistentVolume, pass: &Pass<'_>, missing: &mut Missing) {
    let meta = &volume.meta;
    if !meta.is_terminating() {
        if volume.phase == "Released" && volume.reclaim == Reclaim::Delete {
            // Whoever keeps the data at the last moment says so in the volume: another policy, or another claim.
            plan.delete_exactly(meta, None);
        }
        return;
    }
    let node = node_of(volume).and_then(|it| Key::new("", "nodes", "", it).ok());
    let is_there = node.is_some_and(|it| pass.view.nodes().get(&it).is_some());
    if is_there || !meta.has_finalizer(FOLDER_PROVISIONER) {
        missing.since = None;
        return;
    }
    let due = missing.since.get_or_insert(pass.now).plus(QUARANTINE);
    if pass.now < due {
        plan.again_at(due);
        return;
    }
    let message = "its node is gone: what it kept there is left behind";
    plan.note(&meta.key, Severity::Warning, "VolumeLeftBehind", message);
    finalizers::remove(plan, meta, FOLDER_PROVISIONER);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistent_volume_binder::PersistentVolumeBinder;
    use crate::plan::{Facts, Request};
    use crate::testing::{Life, plan};
    use crate::volume_protection::VolumeProtection;
    use kactor_view::fixture::{self, key_of};

    const OURS: &str = r#".metadata.annotations={"volume.kubernetes.io/storage-provisioner":"kactor.dev/folder","volume.kubernetes.io/selected-node":"n1"}"#;
    const NODE: &str = r#"node/n1 .metadata.annotations={"kactor.dev/folders":"/data"}"#;
    const CLASS: &str = "sc/local by=kactor.dev/folder delayed";

    #[test]
    fn a_claim_gets_a_folder_on_its_node_and_the_volume_goes_after_it() {
        let mut life = Life::new(&format!(
            "{NODE}\n{CLASS}\npvc/data class=local size=1Gi mode=ReadWriteOnce at=n1"
        ));
        let settle = |life: &mut Life| {
            for _ in 0..3 {
                life.settle(&PersistentVolumeBinder);
                life.settle(&FolderProvisioner);
                life.settle(&VolumeProtection);
            }
        };
        settle(&mut life);
        let volume = key_of("pv/pvc-uid-pvc-data");
        let made = life.world.body(&volume).unwrap().clone();
        assert_eq!(made["spec"]["local"]["path"], "/data/pvc-uid-pvc-data");
        assert_eq!(made["metadata"]["labels"]["kactor.dev/node"], "n1");
        assert_eq!(made["status"]["phase"], "Bound");
        let claim = life.world.body(&key_of("pvc/data")).unwrap();
        assert_eq!(claim["status"]["phase"], "Bound");

        life.world.delete(&key_of("pvc/data"));
        settle(&mut life);
        let going = life.world.body(&volume).unwrap();
        assert!(going["metadata"]["deletionTimestamp"].is_string());
        let left = json!(["kactor.dev/folder"]);
        assert_eq!(going["metadata"]["finalizers"], left, "the node has the last word");
    }

    #[test]
    fn a_folder_grows_with_its_own_claim_and_never_shrinks() {
        let ours = "by=kactor.dev/folder claim=default/c@uid-pvc-c";
        for (volume, size, grows) in [
            (ours, "2Gi", true),
            (ours, "1024Mi", false),
            (ours, "1Mi", false),
            ("by=example.com/disk claim=default/c@uid-pvc-c", "2Gi", false),
            ("by=kactor.dev/folder claim=default/c@another", "2Gi", false),
        ] {
            let cluster = format!("pv/v size=1Gi {volume} <- subject\npvc/c bound=v size={size}");
            let planned = plan(&FolderProvisioner, &cluster, 9).to_string();
            let patch = r#""spec":{"capacity":{"storage":"2Gi"}}"#;
            assert_eq!(planned.contains(patch) && planned.contains(GROWN), grows, "{planned}");
            assert_eq!(planned.is_empty(), !grows, "{planned}");
        }
    }

    #[test]
    fn a_volume_is_deleted_only_as_it_was_seen() {
        let volume = "pv/v by=kactor.dev/folder reclaim=Delete phase=Released <- subject";
        let planned = plan(&FolderProvisioner, volume, 9);
        let Request::Delete { precondition, .. } = &planned.effects[0].request else {
            panic!("{planned}")
        };
        let world = fixture::parse(volume);
        let seen = world.view().meta(world.subject()).expect("it is there").revision;
        assert_eq!(precondition.revision, Some(seen));
    }

    #[test]
    fn what_a_folder_cannot_be_is_refused_by_name() {
        let why = |why: &str| {
            format!(
                "warning pvc/c ProvisioningFailed: failed to provision volume with StorageClass \"local\": {why}\n"
            )
        };
        let no_folders = why("node \"n1\" keeps no folders");
        let looks_on = format!(
            "patch pvc/c {{\"metadata\":{{\"annotations\":{{\"volume.kubernetes.io/selected-node\":null}}}}}}\n{no_folders}"
        );
        for (claim, class, node, expected) in [
            (
                "",
                "sc/local by=kactor.dev/folder",
                NODE,
                why("its volumeBindingMode must be WaitForFirstConsumer"),
            ),
            ("", "sc/local by=example.com/disk delayed", NODE, String::new()),
            (".spec.volumeMode=Block", CLASS, NODE, why("volumeMode Block is not supported")),
            (".spec.selector={}", CLASS, NODE, why("claim Selector is not supported")),
            (r#".spec.dataSource={"kind":"VolumeSnapshot"}"#, CLASS, NODE, why(NO_SOURCE)),
            ("", CLASS, "node/n1", looks_on.clone()),
            ("", CLASS, "", looks_on),
            ("deleting=5", CLASS, NODE, String::new()),
            ("bound=v", "sc/local", NODE, String::new()),
        ] {
            let cluster = format!("pvc/c class=local {OURS} {claim} <- subject\n{class}\n{node}");
            assert_eq!(plan(&FolderProvisioner, &cluster, 9).to_string(), expected, "{claim}");
        }
    }

    #[test]
    fn a_volume_of_a_node_that_is_gone_may_go_after_a_while() {
        let volume = "pv/v by=kactor.dev/folder label=kactor.dev/node:n1 finalizer=kactor.dev/folder deleting=5 <- subject";
        let mut missing = Missing::default();
        let mut at = |now: u64, node: &str| {
            let world = fixture::parse(&format!("{volume}\n{node}"));
            let (facts, now) = (Facts::default(), Timestamp::from_seconds(now));
            let pass = Pass { view: world.view(), key: world.subject(), facts: &facts, now };
            FolderProvisioner.reconcile(&pass, &mut missing).to_string()
        };
        assert_eq!(at(10, "node/n1"), "");
        assert_eq!(at(20, ""), "again at 60s\n");
        assert_eq!(at(30, "node/n1"), "", "it is back");
        assert_eq!(at(40, ""), "again at 80s\n");
        let planned = at(80, "");
        assert!(planned.starts_with(r#"patch pv/v {"metadata":{"finalizers":[]}}"#), "{planned}");
    }
}
