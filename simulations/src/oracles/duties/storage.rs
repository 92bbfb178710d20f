//! What the controllers of storage owe: claims and volumes that are made, bound, attached and let go. `volumes.rs` guards against too much.

use kactor_objects::{meta, storage_names, tree};
use kactor_protocol::node::FOLDER_PROVISIONER;
use serde_json::Value;

use super::Duty;
use super::Rule::{Ending, Living};
use super::settled::{Settled, has_ended};

const CLAIMS: &str = "/persistentvolumeclaims";
const VOLUMES: &str = "/persistentvolumes";
const ATTACHMENTS: &str = "storage.k8s.io/volumeattachments";
const ATTRIBUTES_CLASSES: &str = "storage.k8s.io/volumeattributesclasses";
const CLASS_PROTECTION: &str = "kubernetes.io/vac-protection";
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";

pub(super) const DUTIES: &[Duty] = &[
    Duty {
        name: "claims-bound",
        promise: "A claim is bound when a volume is there for it, and a volume's phase says what became of its claim.",
        rules: &[Living(CLAIMS, bound), Living(VOLUMES, phase)],
    },
    Duty {
        name: "folders-provisioned",
        promise: "A claim of folders gets a volume once its node is chosen, which is deleted after it if its policy says so.",
        rules: &[Living(CLAIMS, provisioned), Living(VOLUMES, reclaimed)],
    },
    Duty {
        name: "unused-claims-go",
        promise: "A claim that was deleted is let go when no pod uses it.",
        rules: &[Ending(CLAIMS, unused_claim)],
    },
    Duty {
        name: "unused-volumes-go",
        promise: "A volume that was deleted is let go when no claim has it.",
        rules: &[Ending(VOLUMES, unused_volume)],
    },
    Duty {
        name: "unused-attributes-classes-go",
        promise: "A VolumeAttributesClass that was deleted is let go when no claim or volume names it.",
        rules: &[Ending(ATTRIBUTES_CLASSES, unused_class)],
    },
    Duty {
        name: "ephemeral-volumes-claimed",
        promise: "Each ephemeral volume of a pod has its claim.",
        rules: &[Living("/pods", ephemeral)],
    },
    Duty {
        name: "attachments-follow-pods",
        promise: "A driver's volume has a VolumeAttachment while a pod needs it on a node, and no longer.",
        rules: &[Living("/pods", attached), Living(ATTACHMENTS, detached)],
    },
];

/// The claim that the volume was given to, while that is there.
fn holder<'a>(cluster: &Settled<'a>, volume: &Value) -> Option<&'a Value> {
    let said = |field| tree::text(tree::at(volume, "spec.claimRef"), field);
    cluster.get(CLAIMS, said("namespace"), said("name")).filter(|it| meta::uid(it) == said("uid"))
}

/// Whether nobody could doubt that the volume will do for the claim.
fn is_just_right(volume: &Value, claim: &Value) -> bool {
    let (has, asks) = (&volume["spec"], &claim["spec"]);
    let same = ["accessModes", "volumeMode", "volumeAttributesClassName"];
    // A class may wait for a pod, and an annotation may name one.
    let classes = [tree::text(has, "storageClassName"), tree::text(asks, "storageClassName")];
    let class = |it| meta::annotation(it, "volume.beta.kubernetes.io/storage-class");
    same.iter().all(|it| has[*it] == asks[*it])
        && has["capacity"]["storage"] == asks["resources"]["requests"]["storage"]
        && classes == ["", ""]
        && class(volume).or(class(claim)).is_none()
        && asks["selector"].is_null()
}

fn bound(cluster: &Settled<'_>, claim: &Value) -> Option<String> {
    if tree::text(claim, "status.phase") != "Pending" {
        return None;
    }
    let named = tree::text(claim, "spec.volumeName");
    let is_for_it = |it: &&Value| match tree::at(it, "spec.claimRef") {
        Value::Null => is_just_right(it, claim),
        holder => holder["uid"] == meta::uid(claim),
    };
    let volumes = cluster.all(VOLUMES).filter(|it| !meta::is_terminating(it));
    let volume = volumes.filter(|it| ["", meta::name(it)].contains(&named)).find(is_for_it)?;
    Some(format!("is Pending, and {} is there for it", meta::name(volume)))
}

fn phase(cluster: &Settled<'_>, volume: &Value) -> Option<String> {
    let wanted: &[&str] = match holder(cluster, volume) {
        None if tree::text(volume, "spec.claimRef.uid").is_empty() => &["Available"],
        None => &["Released", "Failed"],
        Some(claim) if tree::text(claim, "spec.volumeName") == meta::name(volume) => &["Bound"],
        Some(_) => return None,
    };
    let is = tree::text(volume, "status.phase");
    (!wanted.contains(&is)).then(|| format!("is {is}, not {}", wanted[0]))
}

fn provisioned(cluster: &Settled<'_>, claim: &Value) -> Option<String> {
    let node = meta::annotation(claim, "volume.kubernetes.io/selected-node")?;
    let class = tree::text(claim, "spec.storageClassName");
    let class = cluster.get("storage.k8s.io/storageclasses", "", class)?;
    let is_its = |it: &Value| tree::text(it, "spec.claimRef.uid") == meta::uid(claim);
    let is_due = class["provisioner"] == FOLDER_PROVISIONER
        && meta::annotation(claim, "volume.kubernetes.io/storage-provisioner").is_some()
        && tree::text(claim, "spec.volumeName").is_empty()
        && !cluster.all(VOLUMES).any(is_its)
        && !cluster.is_told(claim, "ProvisioningFailed");
    is_due.then(|| format!("has no volume on {node}"))
}

fn reclaimed(_: &Settled<'_>, volume: &Value) -> Option<String> {
    let is_due = meta::annotation(volume, "pv.kubernetes.io/provisioned-by")? == FOLDER_PROVISIONER
        && tree::text(volume, "status.phase") == "Released"
        && tree::text(volume, "spec.persistentVolumeReclaimPolicy") == "Delete";
    is_due.then(|| "was released and is not deleted".to_owned())
}

fn unused_class(cluster: &Settled<'_>, class: &Value) -> Option<String> {
    let places = [
        "spec.volumeAttributesClassName",
        "status.currentVolumeAttributesClassName",
        "status.modifyVolumeStatus.targetVolumeAttributesClassName",
    ];
    let names_it = |it: &Value| places.iter().any(|at| tree::text(it, at) == meta::name(class));
    let is_kept = tree::list(class, "metadata.finalizers").iter().any(|it| it == CLASS_PROTECTION);
    let is_due = is_kept && !cluster.all(CLAIMS).chain(cluster.all(VOLUMES)).any(names_it);
    is_due.then(|| format!("is named by nobody and keeps the finalizer {CLASS_PROTECTION}"))
}

fn ephemeral_claim(pod: &Value, volume: &Value) -> Option<String> {
    let name = || format!("{}-{}", meta::name(pod), tree::text(volume, "name"));
    volume["ephemeral"].is_object().then(name)
}

/// The names of a pod's claims.
fn claims(pod: &Value) -> impl Iterator<Item = String> {
    tree::list(pod, "spec.volumes").iter().filter_map(move |it| {
        let named = it["persistentVolumeClaim"]["claimName"].as_str();
        named.map(str::to_owned).or_else(|| ephemeral_claim(pod, it))
    })
}

fn unused_claim(cluster: &Settled<'_>, claim: &Value) -> Option<String> {
    let mut pods = cluster.within("/pods", meta::namespace(claim));
    let is_due = meta::finalizers(claim).contains(&CLAIM_PROTECTION)
        && !pods.any(|pod| claims(pod).any(|it| it == meta::name(claim)));
    is_due.then(|| format!("is used by no pod and keeps the finalizer {CLAIM_PROTECTION}"))
}

fn unused_volume(cluster: &Settled<'_>, volume: &Value) -> Option<String> {
    let is_due = meta::finalizers(volume).contains(&VOLUME_PROTECTION)
        && tree::text(volume, "status.phase") != "Bound"
        && holder(cluster, volume).is_none();
    is_due.then(|| format!("has no claim and keeps the finalizer {VOLUME_PROTECTION}"))
}

fn ephemeral(cluster: &Settled<'_>, pod: &Value) -> Option<String> {
    let volumes = tree::list(pod, "spec.volumes").iter();
    let mut names = volumes.filter_map(|it| ephemeral_claim(pod, it));
    let name = names.find(|it| cluster.get(CLAIMS, meta::namespace(pod), it).is_none())?;
    (!cluster.is_told(pod, "FailedCreate")).then(|| format!("has no claim {name}"))
}

/// The volumes of drivers that a pod needs on its node.
fn driven<'a>(cluster: &Settled<'a>, pod: &Value) -> Vec<&'a Value> {
    let claims = claims(pod).filter_map(|it| cluster.get(CLAIMS, meta::namespace(pod), &it));
    let bound = claims.filter(|it| tree::text(it, "status.phase") == "Bound");
    let volumes =
        bound.filter_map(|it| cluster.get(VOLUMES, "", tree::text(it, "spec.volumeName")));
    volumes.filter(|it| it["spec"]["csi"].is_object() && !has_ended(pod)).collect()
}

/// Volumes with the same handle are one to their driver, and have one attachment.
fn attachment_name(volume: &Value, node: &str) -> String {
    let said = |field| tree::text(tree::at(volume, "spec.csi"), field);
    storage_names::attachment(said("driver"), said("volumeHandle"), node)
}

fn attached(cluster: &Settled<'_>, pod: &Value) -> Option<String> {
    let node = meta::name(cluster.get("/nodes", "", tree::text(pod, "spec.nodeName"))?);
    let volume = driven(cluster, pod).into_iter().find(|volume| {
        let driver = tree::text(volume, "spec.csi.driver");
        let driver = cluster.get("storage.k8s.io/csidrivers", "", driver);
        let mut modes = tree::list(volume, "spec.accessModes").iter();
        let is_shared = modes.any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany");
        let is_its =
            |it: &Value| tree::text(it, "spec.source.persistentVolumeName") == meta::name(volume);
        let is_elsewhere = !is_shared && cluster.all(ATTACHMENTS).any(is_its);
        driver.is_none_or(|it| it["spec"]["attachRequired"] != false)
            && cluster.get(ATTACHMENTS, "", &attachment_name(volume, node)).is_none()
            && !is_elsewhere
    })?;
    Some(format!("needs {} on {node}, which has no VolumeAttachment", meta::name(volume)))
}

fn detached(cluster: &Settled<'_>, attachment: &Value) -> Option<String> {
    let (name, node) = (meta::name(attachment), tree::text(attachment, "spec.nodeName"));
    let in_use = cluster.get("/nodes", "", node).map(|it| tree::list(it, "status.volumesInUse"));
    // Those of other names are their users' business.
    if !storage_names::is_attachment(name) || in_use.is_some_and(|it| !it.is_empty()) {
        return None;
    }
    let pods = cluster.all("/pods").filter(|it| tree::text(it, "spec.nodeName") == node);
    let mut needed = pods.flat_map(|it| driven(cluster, it));
    let is_needed = needed.any(|it| attachment_name(it, node) == name);
    (!is_needed).then(|| format!("is needed by no pod of {node}"))
}
