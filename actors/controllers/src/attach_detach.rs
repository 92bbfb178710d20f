//! Attach/detach controller: maintains a VolumeAttachment for each volume that a node's pods need.
//!
//! Follows Kubernetes' pkg/controller/volume/attachdetach. The CSI driver's external attacher does the work, and holds
//! a finalizer on the object. A volume stays attached while its node has it mounted, unless the node is out of service
//! or has not been ready for some time.
//!
//! Attaching is keyed by volume, and detaching by node. If attaching were keyed by node, two concurrent reconciles
//! could both attach a single-node volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_cache::persistent_volumes::{CsiVolumeSource, ISCSI_ATTACHER};
use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, Node, Object, ObjectChange, PersistentVolume, Pod, VolumeAttachment,
};
use kactor_objects::csi_names;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, ReconcileContext};
use crate::node_taints::OUT_OF_SERVICE;
use crate::plan::{EventSeverity, Plan};

/// How long to wait for a not-ready node to unmount a volume (maxWaitForUnmountDuration).
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(360);

const MANAGED_ANNOTATION: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

pub struct AttachDetachController;

impl Controller for AttachDetachController {
    const NAME: &'static str = "attachdetach-controller";
    const WATCHES: Watches = Watches::Only(&[
        watches::NODES,
        watches::PODS,
        watches::PVCS,
        watches::PVS,
        watches::VOLUME_ATTACHMENTS,
        watches::CSI_DRIVERS,
    ]);
    const HAS_TIMERS: bool = true;
    /// When each attachment stopped being needed, by name.
    type KeyState = BTreeMap<String, Timestamp>;

    /// Returns keys of volumes and of nodes. The nodes may no longer exist.
    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let nodes: BTreeSet<String> =
            change.states().flat_map(|it| affected_nodes(cache, it)).collect();
        let volumes = change.states().flat_map(|it| affected_volumes(cache, change, it));
        let volumes = volumes.filter(|it| it.csi_source().is_some()).map(|it| it.meta.key.clone());
        nodes.iter().filter_map(|it| node_key(it)).chain(volumes).collect()
    }

    fn reconcile(
        &self,
        ctx: &ReconcileContext<'_>,
        unneeded_since_by_name: &mut Self::KeyState,
    ) -> Plan {
        let (mut plan, cache, name) = (Plan::new(), ctx.cache, ctx.key.name());
        if ctx.key.resource() != "nodes" {
            volume_by_name(cache, name).into_iter().for_each(|it| attach(&mut plan, cache, it));
            return plan;
        }
        let node = cache.nodes().get(ctx.key);
        let desired = desired_attachments(cache, name);
        let attachments = cache.volume_attachments().on_node(name);
        // Ignore VolumeAttachments that users created.
        let managed: BTreeMap<&str, &Arc<VolumeAttachment>> = attachments
            .map(|it| (it.meta.name(), it))
            .filter(|it| csi_names::is_attachment_name(it.0))
            .collect();
        unneeded_since_by_name
            .retain(|it, _| managed.contains_key(it.as_str()) && !desired.contains(it));
        let mut to_detach: Vec<&VolumeAttachment> = Vec::new();
        for (name, attachment) in &managed {
            let is_unneeded = !desired.contains(*name) && !attachment.meta.is_terminating();
            let unneeded_since =
                || *unneeded_since_by_name.entry((*name).to_owned()).or_insert(ctx.now);
            if is_unneeded && can_detach(&mut plan, ctx, node, attachment, unneeded_since) {
                to_detach.push(attachment);
            }
        }
        if let Some(node) = node.filter(|it| is_managed(it)) {
            let attached = managed.values().filter(|it| {
                let is_unneeded = to_detach.iter().any(|detached| detached.meta.key == it.meta.key);
                // iSCSI volumes have no attacher: the attachment only records which node may use the volume.
                let csi = volume_of(cache, it).and_then(|it| it.csi_source());
                let is_iscsi = csi.is_some_and(|it| it.driver == ISCSI_ATTACHER);
                (it.is_attached || is_iscsi) && !it.meta.is_terminating() && !is_unneeded
            });
            // Update the node's status before detaching; the node only mounts volumes that are listed there.
            set_volumes_attached(
                &mut plan,
                node,
                attached.filter_map(|it| unique_name(cache, it)).collect(),
            );
        }
        let is_removed_from_status = |it: &&VolumeAttachment| {
            node.is_none_or(|node| !has_volume(&node.volumes_attached, it))
        };
        for attachment in to_detach.into_iter().filter(is_removed_from_status) {
            plan.delete(&attachment.meta);
        }
        plan
    }
}

/// A kubelet asks for this controller with an annotation. A virtual kubelet does not, and handles volumes by itself.
fn is_managed(node: &Node) -> bool {
    node.is_kactor_host() || node.meta.annotation(MANAGED_ANNOTATION).is_some()
}

/// The nodes whose attachments depend on the object.
fn affected_nodes(cache: &ClusterCache, object: &Object) -> Vec<String> {
    let mut nodes = Vec::new();
    match object {
        Object::Node(node) => nodes.push(node.name().to_owned()),
        Object::Pod(pod) if !pod.spec.claims.is_empty() => {
            nodes.extend(pod.node.as_deref().map(str::to_owned));
        }
        Object::PersistentVolumeClaim(claim) => {
            nodes.extend(nodes_using_pvc(cache, claim.meta.namespace(), claim.meta.name()));
        }
        Object::PersistentVolume(volume) => nodes.extend(nodes_using_volume(cache, volume)),
        Object::VolumeAttachment(it) => nodes.push(it.node.clone()),
        // `StorageDriver` is a CSIDriver object.
        Object::StorageDriver(_) => {
            nodes.extend(cache.nodes().iter().map(|it| it.name().to_owned()))
        }
        _ => {}
    }
    nodes
}

/// The volumes that may need attaching because of `object`, which is the old or new state in `change`.
fn affected_volumes<'a>(
    cache: &'a ClusterCache,
    change: &ObjectChange,
    object: &'a Object,
) -> Vec<&'a PersistentVolume> {
    let on_node =
        |node: &'a str| cache.pods().on_node(node).flat_map(move |it| volumes_of(cache, it));
    let mut volumes = Vec::new();
    match object {
        Object::Node(node) if change.before.is_none() => volumes.extend(on_node(node.name())),
        Object::Pod(pod) => volumes.extend(volumes_of(cache, pod)),
        Object::PersistentVolumeClaim(claim) => {
            volumes.extend(bound_volume(cache, claim.meta.namespace(), claim.meta.name()));
        }
        Object::PersistentVolume(volume) => volumes.extend(volume_by_name(cache, volume.name())),
        Object::VolumeAttachment(it) => {
            // Other attachments may be waiting for this one to be deleted: those on other nodes, or one with the same
            // handle and thus the same name.
            volumes.extend(volume_of(cache, it));
            if change.after.is_none() {
                volumes.extend(on_node(&it.node));
            }
        }
        // `StorageDriver` is a CSIDriver object.
        Object::StorageDriver(_) => {
            volumes.extend(cache.persistent_volumes().iter().map(|it| &**it))
        }
        _ => {}
    }
    volumes
}

fn node_key(name: &str) -> Option<Key> {
    Key::new("", "nodes", "", name).ok()
}

/// The names of the attachments that the node's pods need.
fn desired_attachments(cache: &ClusterCache, node: &str) -> BTreeSet<String> {
    let pods = cache.pods().on_node(node).filter(|it| !it.is_terminal());
    let csi = pods.flat_map(|it| volumes_of(cache, it)).filter_map(|it| it.csi_source());
    let attachable = csi.filter(|it| requires_attach(cache, &it.driver));
    attachable.map(|it| csi_names::attachment_name(&it.driver, &it.handle, node)).collect()
}

fn volumes_of<'a>(
    cache: &'a ClusterCache,
    pod: &Pod,
) -> impl Iterator<Item = &'a PersistentVolume> {
    pod.spec.claims.iter().filter_map(move |it| bound_volume(cache, pod.meta.namespace(), &it.name))
}

fn bound_volume<'a>(
    cache: &'a ClusterCache,
    namespace: &str,
    claim: &str,
) -> Option<&'a PersistentVolume> {
    let key = Key::new("", "persistentvolumeclaims", namespace, claim).ok()?;
    let claim = cache.persistent_volume_claims().get(&key).filter(|it| it.is_bound())?;
    let volume = volume_by_name(cache, claim.volume.as_deref()?)?;
    volume.is_bound_to(&claim.meta).then_some(volume)
}

fn volume_by_name<'a>(cache: &'a ClusterCache, volume: &str) -> Option<&'a PersistentVolume> {
    let key = Key::new("", "persistentvolumes", "", volume).ok()?;
    cache.persistent_volumes().get(&key).map(|it| &**it)
}

fn volume_of<'a>(
    cache: &'a ClusterCache,
    attachment: &VolumeAttachment,
) -> Option<&'a PersistentVolume> {
    volume_by_name(cache, &attachment.volume)
}

/// A driver without a CSIDriver object requires attaching.
fn requires_attach(cache: &ClusterCache, driver: &str) -> bool {
    let key = Key::new("storage.k8s.io", "csidrivers", "", driver).ok();
    // `storage_drivers` are the CSIDriver objects.
    key.and_then(|it| cache.storage_drivers().get(&it)).is_none_or(|it| it.requires_attach())
}

fn unique_name(cache: &ClusterCache, attachment: &VolumeAttachment) -> Option<String> {
    let CsiVolumeSource { driver, handle } = volume_of(cache, attachment)?.csi_source()?;
    Some(csi_names::unique_volume_name(driver, handle))
}

/// Whether the attachment's volume is among these unique volume names. The PersistentVolume need not exist.
fn has_volume(names: &[String], attachment: &VolumeAttachment) -> bool {
    names.iter().filter_map(|it| csi_names::split_unique_volume_name(it)).any(|(driver, handle)| {
        csi_names::attachment_name(driver, handle, &attachment.node) == attachment.meta.name()
    })
}

/// The nodes of the pods that use the PVC.
fn nodes_using_pvc(cache: &ClusterCache, namespace: &str, claim: &str) -> Vec<String> {
    let pods = cache.pods().referring_to(namespace, claim);
    let users = pods.filter(|it| it.spec.claims.iter().any(|it| it.name == claim));
    users.filter_map(|it| it.node.as_deref().map(str::to_owned)).collect()
}

fn nodes_using_volume(cache: &ClusterCache, volume: &PersistentVolume) -> Vec<String> {
    let claim_ref = volume.claim_ref().filter(|_| volume.csi_source().is_some());
    claim_ref.map(|it| nodes_using_pvc(cache, &it.namespace, &it.name)).unwrap_or_default()
}

/// Whether the volume is unmounted, or the controller has stopped waiting for the node to unmount it.
fn can_detach(
    plan: &mut Plan,
    ctx: &ReconcileContext<'_>,
    node: Option<&Arc<Node>>,
    attachment: &VolumeAttachment,
    unneeded_since: impl FnOnce() -> Timestamp,
) -> bool {
    let Some(node) = node else { return true };
    let is_mounted = has_volume(&node.volumes_in_use, attachment);
    if !is_mounted || node.taints.iter().any(|it| it.key == OUT_OF_SERVICE) {
        return true;
    }
    if node.ready().is_some_and(|it| it.is_true()) {
        return false; // The node updates its status once it has unmounted.
    }
    let until = unneeded_since().plus(UNMOUNT_TIMEOUT);
    if ctx.now < until {
        plan.requeue_at(until);
    }
    ctx.now >= until
}

fn set_volumes_attached(plan: &mut Plan, node: &Node, names: BTreeSet<String>) {
    if node.volumes_attached.iter().eq(&names) {
        return;
    }
    let list: Vec<Value> = names.iter().map(|it| json!({ "name": it, "devicePath": "" })).collect();
    let list = if list.is_empty() { Value::Null } else { Value::Array(list) };
    // Require this exact revision: the node may have just reported one of the removed volumes as in use.
    plan.patch_status_if_unchanged(&node.meta, json!({ "volumesAttached": list }));
}

/// Attaches the volume to each node whose pods need it. A single-node volume goes to one node, and pods on other nodes
/// get a warning.
fn attach(plan: &mut Plan, cache: &ClusterCache, volume: &PersistentVolume) {
    let (Some(CsiVolumeSource { driver, handle }), Some(claim)) =
        (volume.csi_source(), volume.claim_ref())
    else {
        return;
    };
    if !requires_attach(cache, driver) {
        return;
    }
    let name = volume.name();
    let is_shared =
        volume.access_modes.iter().any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany");
    let (mut seen, mut is_assigned) = (BTreeSet::new(), false);
    for pod in
        cache.pods().referring_to(&claim.namespace, &claim.name).filter(|it| !it.is_terminal())
    {
        let Some(node) = pod.node.as_deref() else { continue };
        if !volumes_of(cache, pod).any(|it| it.name() == name) || !seen.insert(node) {
            continue;
        }
        let attachment = csi_names::attachment_name(driver, handle, node);
        let Ok(key) = Key::new("storage.k8s.io", "volumeattachments", "", &attachment) else {
            continue;
        };
        let needs_attach =
            node_key(node).and_then(|it| cache.nodes().get(&it)).is_some_and(|it| is_managed(it))
                && cache.volume_attachments().get(&key).is_none();
        if !needs_attach {
            continue;
        }
        let mut attachments = cache.volume_attachments().iter();
        if !is_shared && (is_assigned || attachments.any(|it| it.volume == name && it.node != node))
        {
            let message = format!(
                "Multi-Attach error for volume {name:?} Volume is already exclusively attached to one node and can't be attached to another"
            );
            plan.record_event(&pod.meta.key, EventSeverity::Warning, "FailedAttachVolume", message);
            continue;
        }
        is_assigned = true;
        let body = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "VolumeAttachment",
            "metadata": { "name": attachment },
            "spec": {
                "attacher": driver,
                "nodeName": node,
                "source": { "persistentVolumeName": name },
            },
        });
        plan.create(key, body);
    }
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::testing::{FakeCluster, plan};

    const CLUSTER: &str = "
node/n1  ready=True
node/n2  ready=True
pvc/c    bound=v
pv/v     claim=default/c@uid-pvc-c csi=x.io^h mode=ReadWriteOnce
pod/p    node=n1 claim=c
";
    const IN_USE: &str = "kubernetes.io/csi/x.io^h";

    fn attachment_name_on(node: &str) -> String {
        csi_names::attachment_name("x.io", "h", node)
    }

    fn with_volume_as_subject(cluster: &str) -> String {
        cluster.replace("mode=ReadWriteOnce", "mode=ReadWriteOnce <- subject")
    }

    fn planned(cluster: &str, now: u64) -> String {
        plan(&AttachDetachController, cluster, now).to_string()
    }

    #[test]
    fn attaches_for_pods_and_detaches_after_unmount() {
        let mut fake = FakeCluster::new(CLUSTER);
        fake.settle(&AttachDetachController);
        let attachment = key_of(&format!("attachment/{}", attachment_name_on("n1")));
        let spec = json!({"attacher": "x.io", "nodeName": "n1",
            "source": {"persistentVolumeName": "v"}});
        assert_eq!(fake.fixture.body(&attachment).unwrap()["spec"], spec);

        fake.set_field(&attachment, "/status", json!({"attached": true}));
        fake.settle(&AttachDetachController);
        let node = key_of("node/n1");
        let mut status = fake.fixture.body(&node).unwrap()["status"].clone();
        assert_eq!(status["volumesAttached"], json!([{"name": IN_USE, "devicePath": ""}]));

        status["volumesInUse"] = json!([IN_USE]);
        fake.set_field(&node, "/status", status.clone());
        fake.fixture.delete(&key_of("pod/p"));
        fake.settle(&AttachDetachController);
        assert!(fake.fixture.body(&attachment).is_some(), "the volume is still mounted");

        status["volumesInUse"] = Value::Null;
        fake.set_field(&node, "/status", status);
        fake.settle(&AttachDetachController);
        assert!(fake.fixture.body(&attachment).is_none());
        assert!(fake.fixture.body(&node).unwrap()["status"]["volumesAttached"].is_null());
    }

    #[test]
    fn assigns_iscsi_volume_to_one_node_without_attacher() {
        let cluster = CLUSTER.replace("csi=x.io^h", r#".spec.iscsi={"lun":1}"#);
        let mut fake = FakeCluster::new(&format!("{cluster}pod/q node=n2 claim=c"));
        fake.settle(&AttachDetachController);
        let attached =
            |node| fake.fixture.body(&key_of(node)).unwrap()["status"]["volumesAttached"].clone();
        let expected = json!([{"name": "kubernetes.io/csi/iscsi.kactor.dev^v", "devicePath": ""}]);
        assert_eq!([attached("node/n1"), attached("node/n2")], [expected, Value::Null]);
    }

    #[test]
    fn attaches_to_a_kubelet_only_if_it_asks() {
        let annotation = format!(r#".metadata.annotations={{"{MANAGED_ANNOTATION}":"true"}}"#);
        for (attribute, is_attached) in [(annotation.as_str(), true), ("", false)] {
            let node = format!("node/n1 kubelet {attribute}");
            let cluster = with_volume_as_subject(CLUSTER).replace("node/n1", &node);
            assert_eq!(planned(&cluster, 0).contains("create "), is_attached, "{node}");
        }
    }

    #[test]
    fn attaches_only_when_required() {
        let subject = with_volume_as_subject(CLUSTER);
        let created = format!("create attachment/{}\n", attachment_name_on("n1"));
        for (extra_objects, expected) in [
            ("", created.as_str()),
            ("csidriver/x.io", created.as_str()),
            ("csidriver/x.io .spec.attachRequired=false", ""),
            ("pod/p node=n1 claim=c phase=Succeeded", ""),
            ("pod/p claim=c", ""),
            ("pvc/c", ""),
            ("pv/v claim=default/c@uid-pvc-c", ""),
        ] {
            assert_eq!(
                planned(&format!("{subject}\n{extra_objects}"), 9),
                expected,
                "{extra_objects}"
            );
        }
    }

    #[test]
    fn reports_multi_attach_error_for_single_node_volume() {
        let other = format!(
            "attachment/{} .spec.nodeName=n1 .spec.source.persistentVolumeName=v",
            attachment_name_on("n1")
        );
        let cluster = with_volume_as_subject(&format!("{CLUSTER}\n{other}\npod/q node=n2 claim=c"));
        let output = planned(&cluster, 9);
        assert!(
            output.contains("FailedAttachVolume: Multi-Attach error for volume \"v\""),
            "{output}"
        );
        let shared = cluster.replace("ReadWriteOnce", "ReadWriteMany");
        assert_eq!(
            planned(&shared, 9),
            format!("create attachment/{}\n", attachment_name_on("n2"))
        );
    }

    #[test]
    fn concurrent_nodes_get_single_node_volume_in_turn() {
        let cluster = format!("{CLUSTER}\npod/q node=n2 claim=c");
        // Keys are reconciled concurrently on the same cache.
        let variants = [
            with_volume_as_subject(&cluster),
            format!("{cluster}\nnode/n1 <- subject"),
            format!("{cluster}\nnode/n2 <- subject"),
        ];
        let output: String = variants.iter().map(|it| planned(it, 9)).collect();
        assert_eq!(output.matches("create attachment/").count(), 1, "{output}");
        assert!(output.contains("Multi-Attach error"), "{output}");

        let mut fake = FakeCluster::new(&cluster);
        let has_attachments = |fake: &FakeCluster| {
            ["n1", "n2"].map(|it| {
                fake.fixture
                    .body(&key_of(&format!("attachment/{}", attachment_name_on(it))))
                    .is_some()
            })
        };
        fake.settle(&AttachDetachController);
        assert_eq!(has_attachments(&fake), [true, false]);
        fake.fixture.delete(&key_of("pod/p"));
        fake.settle(&AttachDetachController);
        assert_eq!(has_attachments(&fake), [false, true]);
    }

    #[test]
    fn deleting_attachment_requeues_volume_with_same_handle() {
        let name = format!("attachment/{}", attachment_name_on("n1"));
        let former = format!("{name} .spec.nodeName=n1 .spec.source.persistentVolumeName=former");
        let mut fake = FakeCluster::new(&format!("{CLUSTER}\n{former}"));
        let deletion = fake.fixture.delete(&key_of(&name));
        assert!(
            crate::testing::affected_keys(&AttachDetachController, &deletion, fake.fixture.cache())
                .contains(&key_of("pv/v"))
        );
    }

    #[test]
    fn does_not_wait_for_out_of_service_node() {
        let attachment = |name: &str| {
            format!("attachment/{name} .spec.nodeName=n1 .spec.source.persistentVolumeName=v")
        };
        let volume = "pv/v csi=x.io^h";
        let in_use = format!(r#".status.volumesInUse=["{IN_USE}"]"#);
        let managed = attachment(&attachment_name_on("n1"));
        let delete_request = format!("delete attachment/{}\n", attachment_name_on("n1"));
        let deleted = delete_request.as_str();
        for (node, attachment, expected) in [
            (format!("node/n1 {in_use} ready=True <- subject"), &managed, ""),
            (format!("node/n1 {in_use} ready=Unknown <- subject"), &managed, "requeue at 369s\n"),
            (
                format!("node/n1 {in_use} taint={OUT_OF_SERVICE}:NoExecute <- subject"),
                &managed,
                deleted,
            ),
            ("node/n1 <- subject".to_owned(), &managed, deleted),
            ("node/n1 <- subject".to_owned(), &attachment("user-created"), ""),
        ] {
            let cluster = format!("{volume}\n{attachment}\n{node}");
            assert_eq!(planned(&cluster, 9), expected, "{node} {attachment}");
        }
        let without_volume = format!("{managed}\nnode/n1 {in_use} ready=True <- subject");
        assert_eq!(
            planned(&without_volume, 9),
            "",
            "the PV is deleted, but the volume is still mounted"
        );
    }

    #[test]
    fn updates_node_status_before_detaching() {
        let attachment = format!(
            "attachment/{} .spec.nodeName=n1 .spec.source.persistentVolumeName=v",
            attachment_name_on("n1")
        );
        let attached = format!(r#".status.volumesAttached=[{{"name":"{IN_USE}"}}]"#);
        let cluster = format!("pv/v csi=x.io^h\n{attachment}\nnode/n1 {attached} <- subject");
        assert_eq!(planned(&cluster, 9), "status node/n1 {\"volumesAttached\":null}\n");
    }
}
