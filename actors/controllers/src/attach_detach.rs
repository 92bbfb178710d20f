//! Attach and detach: a VolumeAttachment for each volume that a node's Pods need, as long as they do.
//!
//! Follows kubernetes pkg/controller/volume/attachdetach. The driver's attacher does the work and holds the object meanwhile. A volume
//! stays attached while its node has it mounted; only a node that is out of service, or not ready for a while, is not waited for.
//!
//! A volume's key attaches it, a node's key detaches. Two nodes planned beside each other would both get a volume that is for one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_objects::storage_names;
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_view::persistent_volumes::{DrivenBy, ISCSI_ATTACHER};
use kactor_view::{Changed, ClusterView, Node, Object, PersistentVolume, Pod, VolumeAttachment};
use serde_json::{Value, json};

use crate::controller::{Controller, Pass};
use crate::node_taints::OUT_OF_SERVICE;
use crate::plan::{Plan, Severity};

/// How long a node that is not ready may keep what it has mounted (maxWaitForUnmountDuration).
const UNMOUNT_MAX: Duration = Duration::from_secs(360);

pub struct AttachDetach;

impl Controller for AttachDetach {
    const NAME: &'static str = "attachdetach-controller";
    /// Since when an attachment is no longer needed, by name.
    type Memory = BTreeMap<String, Timestamp>;

    /// The keys are those of volumes, and of nodes, which need not exist any more.
    fn wakes(&self, changed: &Changed, view: &ClusterView) -> Vec<Key> {
        let nodes: BTreeSet<String> =
            changed.sides().flat_map(|it| nodes_woken(view, it)).collect();
        let volumes = changed.sides().flat_map(|it| volumes_woken(view, changed, it));
        let volumes = volumes.filter(|it| it.driven.is_some()).map(|it| it.meta.key.clone());
        nodes.iter().filter_map(|it| node_key(it)).chain(volumes).collect()
    }

    fn reconcile(&self, pass: &Pass<'_>, since: &mut Self::Memory) -> Plan {
        let (mut plan, view, name) = (Plan::new(), pass.view, pass.key.name());
        if pass.key.resource() != "nodes" {
            named(view, name).into_iter().for_each(|it| attach(&mut plan, view, it));
            return plan;
        }
        let node = view.nodes().get(pass.key);
        let wanted = wanted(view, name);
        let attachments = view.volume_attachments().on_node(name);
        // Users may have made some of their own.
        let known: BTreeMap<&str, &Arc<VolumeAttachment>> = attachments
            .map(|it| (it.meta.name(), it))
            .filter(|it| storage_names::is_attachment(it.0))
            .collect();
        since.retain(|it, _| known.contains_key(it.as_str()) && !wanted.contains(it));
        let mut over: Vec<&VolumeAttachment> = Vec::new();
        for (name, attachment) in &known {
            let is_over = !wanted.contains(*name) && !attachment.meta.is_terminating();
            let began = || *since.entry((*name).to_owned()).or_insert(pass.now);
            if is_over && is_free(&mut plan, pass, node, attachment, began) {
                over.push(attachment);
            }
        }
        if let Some(node) = node {
            let stay = known.values().filter(|it| {
                let is_over = over.iter().any(|gone| gone.meta.key == it.meta.key);
                // Nobody answers for these: the attachment only says whose turn it is.
                let driven = volume_of(view, it).and_then(|it| it.driven.as_ref());
                let is_iscsi = driven.is_some_and(|it| it.driver == ISCSI_ATTACHER);
                (it.is_attached || is_iscsi) && !it.meta.is_terminating() && !is_over
            });
            // The node hears of it before it happens, and mounts nothing that it was not told of.
            say_attached(&mut plan, node, stay.filter_map(|it| unique_name(view, it)).collect());
        }
        let is_told = |it: &&VolumeAttachment| {
            node.is_none_or(|node| !has_volume(&node.volumes_attached, it))
        };
        for attachment in over.into_iter().filter(is_told) {
            plan.delete(&attachment.meta);
        }
        plan
    }
}

/// The nodes whose attachments depend on the object.
fn nodes_woken(view: &ClusterView, object: &Object) -> Vec<String> {
    let mut nodes = Vec::new();
    match object {
        Object::Node(node) => nodes.push(node.name().to_owned()),
        Object::Pod(pod) if !pod.spec.claims.is_empty() => {
            nodes.extend(pod.node.as_deref().map(str::to_owned));
        }
        Object::PersistentVolumeClaim(claim) => {
            nodes.extend(nodes_of(view, claim.meta.namespace(), claim.meta.name()));
        }
        Object::PersistentVolume(volume) => nodes.extend(nodes_with(view, volume)),
        Object::VolumeAttachment(it) => nodes.push(it.node.clone()),
        Object::StorageDriver(_) => {
            nodes.extend(view.nodes().iter().map(|it| it.name().to_owned()))
        }
        _ => {}
    }
    nodes
}

/// The volumes that may have to be attached now that the object, one side of the change, is as it is.
fn volumes_woken<'a>(
    view: &'a ClusterView,
    changed: &Changed,
    object: &'a Object,
) -> Vec<&'a PersistentVolume> {
    let on_node =
        |node: &'a str| view.pods().on_node(node).flat_map(move |it| volumes_of(view, it));
    let mut volumes = Vec::new();
    match object {
        Object::Node(node) if changed.before.is_none() => volumes.extend(on_node(node.name())),
        Object::Pod(pod) => volumes.extend(volumes_of(view, pod)),
        Object::PersistentVolumeClaim(claim) => {
            volumes.extend(bound_to(view, claim.meta.namespace(), claim.meta.name()));
        }
        Object::PersistentVolume(volume) => volumes.extend(named(view, volume.name())),
        Object::VolumeAttachment(it) => {
            // Others may have waited for it to go: on other nodes, or for its name, with the same handle.
            volumes.extend(volume_of(view, it));
            if changed.after.is_none() {
                volumes.extend(on_node(&it.node));
            }
        }
        Object::StorageDriver(_) => {
            volumes.extend(view.persistent_volumes().iter().map(|it| &**it))
        }
        _ => {}
    }
    volumes
}

fn node_key(name: &str) -> Option<Key> {
    Key::new("", "nodes", "", name).ok()
}

/// The names of the attachments that the node's Pods need.
fn wanted(view: &ClusterView, node: &str) -> BTreeSet<String> {
    let pods = view.pods().on_node(node).filter(|it| !it.is_terminal());
    let driven = pods.flat_map(|it| volumes_of(view, it)).filter_map(|it| it.driven.as_ref());
    let attached = driven.filter(|it| is_attached(view, &it.driver));
    attached.map(|it| storage_names::attachment(&it.driver, &it.handle, node)).collect()
}

fn volumes_of<'a>(view: &'a ClusterView, pod: &Pod) -> impl Iterator<Item = &'a PersistentVolume> {
    pod.spec.claims.iter().filter_map(move |it| bound_to(view, pod.meta.namespace(), &it.name))
}

fn bound_to<'a>(
    view: &'a ClusterView,
    namespace: &str,
    claim: &str,
) -> Option<&'a PersistentVolume> {
    let key = Key::new("", "persistentvolumeclaims", namespace, claim).ok()?;
    let claim = view.persistent_volume_claims().get(&key).filter(|it| it.is_bound())?;
    let volume = named(view, claim.volume.as_deref()?)?;
    volume.is_held_by(&claim.meta).then_some(volume)
}

fn named<'a>(view: &'a ClusterView, volume: &str) -> Option<&'a PersistentVolume> {
    let key = Key::new("", "persistentvolumes", "", volume).ok()?;
    view.persistent_volumes().get(&key).map(|it| &**it)
}

fn volume_of<'a>(
    view: &'a ClusterView,
    attachment: &VolumeAttachment,
) -> Option<&'a PersistentVolume> {
    named(view, &attachment.volume)
}

/// A driver that says nothing of itself has its volumes attached.
fn is_attached(view: &ClusterView, driver: &str) -> bool {
    let key = Key::new("storage.k8s.io", "csidrivers", "", driver).ok();
    key.and_then(|it| view.storage_drivers().get(&it)).is_none_or(|it| it.is_attached)
}

fn unique_name(view: &ClusterView, attachment: &VolumeAttachment) -> Option<String> {
    let DrivenBy { driver, handle } = volume_of(view, attachment)?.driven.as_ref()?;
    Some(storage_names::volume(driver, handle))
}

/// Whether its volume is among these, by their unique names. The PersistentVolume may be gone.
fn has_volume(names: &[String], attachment: &VolumeAttachment) -> bool {
    names.iter().filter_map(|it| storage_names::parts(it)).any(|(driver, handle)| {
        storage_names::attachment(driver, handle, &attachment.node) == attachment.meta.name()
    })
}

/// Nodes with Pods that use the claim.
fn nodes_of(view: &ClusterView, namespace: &str, claim: &str) -> Vec<String> {
    let pods = view.pods().using(namespace, claim);
    let users = pods.filter(|it| it.spec.claims.iter().any(|it| it.name == claim));
    users.filter_map(|it| it.node.as_deref().map(str::to_owned)).collect()
}

fn nodes_with(view: &ClusterView, volume: &PersistentVolume) -> Vec<String> {
    let holder = volume.holder.as_ref().filter(|_| volume.driven.is_some());
    holder.map(|it| nodes_of(view, &it.namespace, &it.name)).unwrap_or_default()
}

/// Whether nobody has the volume mounted any more, or its node is given up.
fn is_free(
    plan: &mut Plan,
    pass: &Pass<'_>,
    node: Option<&Arc<Node>>,
    attachment: &VolumeAttachment,
    began: impl FnOnce() -> Timestamp,
) -> bool {
    let Some(node) = node else { return true };
    let is_mounted = has_volume(&node.volumes_in_use, attachment);
    if !is_mounted || node.taints.iter().any(|it| it.key == OUT_OF_SERVICE) {
        return true;
    }
    if node.ready().is_some_and(|it| it.is_true()) {
        return false; // It says so when it is done.
    }
    let until = began().plus(UNMOUNT_MAX);
    if pass.now < until {
        plan.again_at(until);
    }
    pass.now >= until
}

fn say_attached(plan: &mut Plan, node: &Node, names: BTreeSet<String>) {
    if node.volumes_attached.iter().eq(&names) {
        return;
    }
    let list: Vec<Value> = names.iter().map(|it| json!({ "name": it, "devicePath": "" })).collect();
    let list = if list.is_empty() { Value::Null } else { Value::Array(list) };
    // Of this very revision: the node may just have said that it uses one of those that go.
    plan.patch_status_exactly(&node.meta, json!({ "volumesAttached": list }));
}

/// To each node whose Pods need it; one that is not shared to a single node, and the Pods of the others are told so.
fn attach(plan: &mut Plan, view: &ClusterView, volume: &PersistentVolume) {
    let (Some(DrivenBy { driver, handle }), Some(claim)) = (&volume.driven, &volume.holder) else {
        return;
    };
    if !is_attached(view, driver) {
        return;
    }
    let name = volume.name();
    let is_shared =
        volume.access_modes.iter().any(|it| it == "ReadOnlyMany" || it == "ReadWriteMany");
    let (mut seen, mut is_given) = (BTreeSet::new(), false);
    for pod in view.pods().using(&claim.namespace, &claim.name).filter(|it| !it.is_terminal()) {
        let Some(node) = pod.node.as_deref() else { continue };
        if !volumes_of(view, pod).any(|it| it.name() == name) || !seen.insert(node) {
            continue;
        }
        let attachment = storage_names::attachment(driver, handle, node);
        let Ok(key) = Key::new("storage.k8s.io", "volumeattachments", "", &attachment) else {
            continue;
        };
        let is_due = node_key(node).is_some_and(|it| view.nodes().get(&it).is_some())
            && view.volume_attachments().get(&key).is_none();
        if !is_due {
            continue;
        }
        let mut all = view.volume_attachments().iter();
        if !is_shared && (is_given || all.any(|it| it.volume == name && it.node != node)) {
            let message = format!(
                "Multi-Attach error for volume {name:?} Volume is already exclusively attached to one node and can't be attached to another"
            );
            plan.note(&pod.meta.key, Severity::Warning, "FailedAttachVolume", message);
            continue;
        }
        is_given = true;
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

#[cfg(test)]
mod tests {
    use kactor_view::fixture::key_of;

    use super::*;
    use crate::testing::{Life, plan};

    const CLUSTER: &str = "
node/n1  ready=True
node/n2  ready=True
pvc/c    bound=v
pv/v     claim=default/c@uid-pvc-c csi=x.io^h mode=ReadWriteOnce
pod/p    node=n1 claim=c
";
    const IN_USE: &str = "kubernetes.io/csi/x.io^h";

    fn name(node: &str) -> String {
        storage_names::attachment("x.io", "h", node)
    }

    fn of_volume(cluster: &str) -> String {
        cluster.replace("mode=ReadWriteOnce", "mode=ReadWriteOnce <- subject")
    }

    fn planned(cluster: &str, now: u64) -> String {
        plan(&AttachDetach, cluster, now).to_string()
    }

    #[test]
    fn a_volume_is_attached_for_its_pods_and_detached_once_it_is_unmounted() {
        let mut life = Life::new(CLUSTER);
        life.settle(&AttachDetach);
        let attachment = key_of(&format!("attachment/{}", name("n1")));
        let spec = json!({"attacher": "x.io", "nodeName": "n1",
            "source": {"persistentVolumeName": "v"}});
        assert_eq!(life.world.body(&attachment).unwrap()["spec"], spec);

        life.change(&attachment, "/status", json!({"attached": true}));
        life.settle(&AttachDetach);
        let node = key_of("node/n1");
        let mut status = life.world.body(&node).unwrap()["status"].clone();
        assert_eq!(status["volumesAttached"], json!([{"name": IN_USE, "devicePath": ""}]));

        status["volumesInUse"] = json!([IN_USE]);
        life.change(&node, "/status", status.clone());
        life.world.delete(&key_of("pod/p"));
        life.settle(&AttachDetach);
        assert!(life.world.body(&attachment).is_some(), "it is still mounted");

        status["volumesInUse"] = Value::Null;
        life.change(&node, "/status", status);
        life.settle(&AttachDetach);
        assert!(life.world.body(&attachment).is_none());
        assert!(life.world.body(&node).unwrap()["status"]["volumesAttached"].is_null());
    }

    #[test]
    fn an_iscsi_disk_is_given_to_one_node_without_an_attacher() {
        let cluster = CLUSTER.replace("csi=x.io^h", r#".spec.iscsi={"lun":1}"#);
        let mut life = Life::new(&format!("{cluster}pod/q node=n2 claim=c"));
        life.settle(&AttachDetach);
        let told =
            |node| life.world.body(&key_of(node)).unwrap()["status"]["volumesAttached"].clone();
        let given = json!([{"name": "kubernetes.io/csi/iscsi.kactor.dev^v", "devicePath": ""}]);
        assert_eq!([told("node/n1"), told("node/n2")], [given, Value::Null]);
    }

    #[test]
    fn what_needs_no_attaching_gets_none() {
        let subject = of_volume(CLUSTER);
        let created = format!("create attachment/{}\n", name("n1"));
        for (more, expected) in [
            ("", created.as_str()),
            ("csidriver/x.io", created.as_str()),
            ("csidriver/x.io .spec.attachRequired=false", ""),
            ("pod/p node=n1 claim=c phase=Succeeded", ""),
            ("pod/p claim=c", ""),
            ("pvc/c", ""),
            ("pv/v claim=default/c@uid-pvc-c", ""),
        ] {
            assert_eq!(planned(&format!("{subject}\n{more}"), 9), expected, "{more}");
        }
    }

    #[test]
    fn one_node_at_a_time_has_a_volume_that_is_not_shared() {
        let other = format!(
            "attachment/{} .spec.nodeName=n1 .spec.source.persistentVolumeName=v",
            name("n1")
        );
        let cluster = of_volume(&format!("{CLUSTER}\n{other}\npod/q node=n2 claim=c"));
        let told = planned(&cluster, 9);
        assert!(told.contains("FailedAttachVolume: Multi-Attach error for volume \"v\""), "{told}");
        let shared = cluster.replace("ReadWriteOnce", "ReadWriteMany");
        assert_eq!(planned(&shared, 9), format!("create attachment/{}\n", name("n2")));
    }

    #[test]
    fn of_two_nodes_that_need_it_at_once_one_gets_it_and_the_other_after_it() {
        let cluster = format!("{CLUSTER}\npod/q node=n2 claim=c");
        // Keys are planned beside each other, on one view.
        let all = [
            of_volume(&cluster),
            format!("{cluster}\nnode/n1 <- subject"),
            format!("{cluster}\nnode/n2 <- subject"),
        ];
        let told: String = all.iter().map(|it| planned(it, 9)).collect();
        assert_eq!(told.matches("create attachment/").count(), 1, "{told}");
        assert!(told.contains("Multi-Attach error"), "{told}");

        let mut life = Life::new(&cluster);
        let has = |life: &Life| {
            ["n1", "n2"]
                .map(|it| life.world.body(&key_of(&format!("attachment/{}", name(it)))).is_some())
        };
        life.settle(&AttachDetach);
        assert_eq!(has(&life), [true, false]);
        life.world.delete(&key_of("pod/p"));
        life.settle(&AttachDetach);
        assert_eq!(has(&life), [false, true]);
    }

    #[test]
    fn a_volume_is_looked_at_when_an_attachment_of_its_handle_goes() {
        let name = format!("attachment/{}", name("n1"));
        let former = format!("{name} .spec.nodeName=n1 .spec.source.persistentVolumeName=former");
        let mut life = Life::new(&format!("{CLUSTER}\n{former}"));
        let gone = life.world.delete(&key_of(&name));
        assert!(AttachDetach.wakes(&gone, life.world.view()).contains(&key_of("pv/v")));
    }

    #[test]
    fn a_node_that_is_out_of_service_is_not_waited_for() {
        let attachment = |name: &str| {
            format!("attachment/{name} .spec.nodeName=n1 .spec.source.persistentVolumeName=v")
        };
        let volume = "pv/v csi=x.io^h";
        let in_use = format!(r#".status.volumesInUse=["{IN_USE}"]"#);
        let ours = attachment(&name("n1"));
        let gone = format!("delete attachment/{}\n", name("n1"));
        let deleted = gone.as_str();
        for (node, attachment, expected) in [
            (format!("node/n1 {in_use} ready=True <- subject"), &ours, ""),
            (format!("node/n1 {in_use} ready=Unknown <- subject"), &ours, "again at 369s\n"),
            (
                format!("node/n1 {in_use} taint={OUT_OF_SERVICE}:NoExecute <- subject"),
                &ours,
                deleted,
            ),
            ("node/n1 <- subject".to_owned(), &ours, deleted),
            ("node/n1 <- subject".to_owned(), &attachment("a-users-own"), ""),
        ] {
            let cluster = format!("{volume}\n{attachment}\n{node}");
            assert_eq!(planned(&cluster, 9), expected, "{node} {attachment}");
        }
        let without_volume = format!("{ours}\nnode/n1 {in_use} ready=True <- subject");
        assert_eq!(planned(&without_volume, 9), "", "its object is gone, its files are in use");
    }

    #[test]
    fn a_node_is_told_before_a_volume_is_detached() {
        let attachment = format!(
            "attachment/{} .spec.nodeName=n1 .spec.source.persistentVolumeName=v",
            name("n1")
        );
        let attached = format!(r#".status.volumesAttached=[{{"name":"{IN_USE}"}}]"#);
        let cluster = format!("pv/v csi=x.io^h\n{attachment}\nnode/n1 {attached} <- subject");
        assert_eq!(planned(&cluster, 9), "status node/n1 {\"volumesAttached\":null}\n");
    }
}
