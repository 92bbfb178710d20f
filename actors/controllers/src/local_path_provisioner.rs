//! The local path provisioner (`kactor.dev/folder`): gives a PVC a local PV, which is a directory on the node of the
//! PVC's first pod.
//!
//! The node creates the directory when a pod mounts it. The PV has a finalizer that the node removes after deleting the
//! data (in `kactor-agent`), so cleanup survives restarts. This controller removes the finalizer only if the node no
//! longer exists. It also expands a PV when its PVC grows; the node then raises the disk quota and updates the PVC.

use std::time::Duration;

use kactor_cache::persistent_volume_claims::SELECTED_NODE;
use kactor_cache::persistent_volumes::{PROVISIONED_BY, ReclaimPolicy};
use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, Node, Object, ObjectChange, PersistentVolume, PersistentVolumeClaim, StorageClass,
};
use kactor_model::components::BuiltInComponent;
use kactor_model::volume_paths::HOLLOW_VOLUMES_DIR;
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_PENDING, EXPANDED_ANNOTATION, HOLD_ANNOTATION, HOSTNAME_LABEL,
    MAX_LOSS_PARAMETER, SURVEY_ANNOTATION,
};
use kactor_protocol::Timestamp;
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER, LOCAL_PV_ROOT_ANNOTATION};
use kactor_protocol::store::Key;
use kactor_volume_model::survey::{
    BACKUP_CHECK_ANNOTATION, BackupCheck, HOLD_FOR_SURVEY, RESTORED_CLUSTER, SurveyRecord,
};
use serde_json::{Value, json};

use crate::controller::{Controller, ReconcileContext};
use crate::disabled_components::{self, is_disabled};
use crate::namespace::namespace_key;
use crate::persistent_volume_binder::STORAGE_PROVISIONER;
use crate::plan::{EventSeverity, ObjectEvent, Plan};
use crate::{finalizers, pv_protection, trashed_volumes};

mod clones;
mod max_loss;

/// How long a Node must be gone before its volumes are released, because it may be recreated under the same name.
const MISSING_NODE_GRACE_PERIOD: Duration = Duration::from_secs(40);

pub struct LocalPathProvisioner;

/// When the volume's node was first seen missing.
#[derive(Debug, Default)]
pub struct MissingVolumeNode {
    since: Option<Timestamp>,
}

impl Controller for LocalPathProvisioner {
    // The name of an existing service account and RBAC role, so it must not change.
    const NAME: &'static str = "folder-provisioner";
    const WATCHES: Watches =
        Watches::Only(&[watches::PVCS, watches::PVS, watches::NODES, watches::NAMESPACES]);
    const HAS_TIMERS: bool = true;
    type KeyState = MissingVolumeNode;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = match change.object() {
            Some(Object::PersistentVolumeClaim(claim)) if needs_provisioning(claim) => {
                vec![claim.meta.key.clone()]
            }
            Some(Object::PersistentVolumeClaim(claim)) => {
                let key =
                    claim.volume.as_deref().map(|it| Key::new("", "persistentvolumes", "", it));
                let volume = key.and_then(|it| cache.persistent_volumes().get(&it.ok()?));
                let outdated = volume.filter(|it| {
                    is_local_path_volume(it)
                        && (needs_expansion(it, claim) || max_loss::differs(it, claim, cache))
                });
                outdated.map(|it| it.meta.key.clone()).into_iter().collect()
            }
            Some(Object::PersistentVolume(volume)) if is_local_path_volume(volume) => {
                vec![volume.meta.key.clone()]
            }
            Some(Object::Namespace(it)) if it.meta.name() == disabled_components::NAMESPACE => {
                let claims = cache.persistent_volume_claims().iter();
                claims.filter(|it| needs_provisioning(it)).map(|it| it.meta.key.clone()).collect()
            }
            Some(Object::Node(node)) if has_base_dir_changed(change) => {
                let claims = cache.persistent_volume_claims().iter();
                let claims = claims
                    .filter(|it| needs_provisioning(it) && it.selected_node() == Some(node.name()))
                    .map(|it| it.meta.key.clone());
                let volumes = cache.persistent_volumes().iter();
                let volumes = volumes
                    .filter(|it| node_of(it) == Some(node.name()))
                    .map(|it| it.meta.key.clone());
                claims.chain(volumes).collect()
            }
            _ => Vec::new(),
        };
        if let Some(Object::PersistentVolumeClaim(source)) = change.object() {
            keys.extend(clones::waiting_for(source, cache));
        }
        if let (Some(Object::PersistentVolume(deleted)), None) = (&change.before, &change.after) {
            keys.extend(clones::claim_to_provision_again(deleted, cache));
        }
        keys.extend(trashed_volumes::affected_keys(change, cache));
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, missing: &mut MissingVolumeNode) -> Plan {
        let mut plan = Plan::new();
        if let Some(claim) = ctx.cache.persistent_volume_claims().get(ctx.key)
            && needs_provisioning(claim)
            && !claim.meta.is_terminating()
        {
            provision(&mut plan, claim, ctx.cache);
        }
        if let Some(claim) = ctx.cache.persistent_volume_claims().get(ctx.key) {
            trashed_volumes::restore(&mut plan, claim, ctx.cache);
        }
        if let Some(volume) = ctx.cache.persistent_volumes().get(ctx.key)
            && is_local_path_volume(volume)
        {
            match claim_of(volume, ctx.cache) {
                Some(claim) if needs_expansion(volume, claim) => expand(&mut plan, volume, claim),
                Some(claim) => max_loss::copy_to_volume(&mut plan, volume, claim, ctx.cache),
                None => {}
            }
            reclaim(&mut plan, volume, ctx, missing);
        }
        plan
    }
}

/// Whether the PVC is waiting for this provisioner.
fn needs_provisioning(claim: &PersistentVolumeClaim) -> bool {
    claim.volume.is_none()
        && claim.meta.annotation(STORAGE_PROVISIONER) == Some(LOCAL_PV_PROVISIONER)
}

fn is_local_path_volume(volume: &PersistentVolume) -> bool {
    volume.provisioner() == Some(LOCAL_PV_PROVISIONER)
}

fn node_of(volume: &PersistentVolume) -> Option<&str> {
    volume.meta.labels.get(LOCAL_PV_NODE_LABEL).map(String::as_str)
}

/// Whether a node was added or deleted, or its volume directory changed.
fn has_base_dir_changed(change: &ObjectChange) -> bool {
    let base_dir = |it: &Option<Object>| {
        it.as_ref().map(|it| it.meta().annotation(LOCAL_PV_ROOT_ANNOTATION).map(str::to_owned))
    };
    base_dir(&change.before) != base_dir(&change.after)
}

fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.meta.uid.as_str())
}

fn provision(plan: &mut Plan, claim: &PersistentVolumeClaim, cache: &ClusterCache) {
    let class = cache.storage_classes().iter().find(|it| it.meta.name() == claim.class());
    // Any user can annotate a PVC, so verify that its class names this provisioner.
    let class = class.filter(|it| it.provisioner == LOCAL_PV_PROVISIONER);
    let Some(class) = class else { return };
    let key = Key::new("", "persistentvolumes", "", &volume_name(claim))
        .expect("a name built from a UID is valid");
    if cache.persistent_volumes().get(&key).is_some() {
        return; // the PV binder takes over from here
    }
    if is_disabled(cache, BuiltInComponent::LocalStorage) {
        return report_failure(
            plan,
            claim,
            "kactor runs with --disable local-storage; use another class",
        );
    }
    if let Some(reason) = unsupported_reason(claim, class) {
        return report_failure(plan, claim, reason);
    }
    let source = match clones::check_source(claim, cache) {
        Ok(source) => source,
        Err(reason) => return report_failure(plan, claim, &reason),
    };
    let Some(name) = claim.selected_node() else { return };
    let node = Key::new("", "nodes", "", name).ok().and_then(|it| cache.nodes().get(&it));
    let base_dir = node.and_then(|it| Some((it, it.meta.annotation(LOCAL_PV_ROOT_ANNOTATION)?)));
    let Some((node, base_dir)) = base_dir else {
        report_failure(plan, claim, &format!("node {name:?} has no directory for local volumes"));
        // Clearing the selected node makes the scheduler choose another one.
        plan.patch(&claim.meta, json!({"metadata": {"annotations": {SELECTED_NODE: null}}}));
        return;
    };
    let object = &claim.meta.key;
    let (success_reason, success_message) = match source {
        Some(source) => {
            ("Provisioning", format!("cloning PVC {source} into volume {}", key.name()))
        }
        None => {
            ("ProvisioningSucceeded", format!("Successfully provisioned volume {}", key.name()))
        }
    };
    let failure_message =
        format!("failed to provision volume with StorageClass {:?}", claim.class());
    let mut body = new_volume((claim, class), key.name(), node, base_dir);
    if let Some(source) = source {
        clones::mark_as_clone(&mut body, node.name(), source);
    }
    // The PVC was pending in a restored snapshot. Any user can annotate it, so the record takes nothing from there.
    let was_pending = claim.meta.annotation(SURVEY_ANNOTATION) == Some(claim.meta.uid.as_str());
    let has_data = !base_dir.starts_with(HOLLOW_VOLUMES_DIR);
    if has_data && is_restored(cache) {
        let check = BackupCheck { is_new: !was_pending, has_failed: false };
        body["metadata"]["annotations"][BACKUP_CHECK_ANNOTATION] = check.to_annotation().into();
    }
    if has_data && was_pending {
        let record = SurveyRecord { was_pending: true, ..SurveyRecord::default() };
        body["metadata"]["annotations"][SURVEY_ANNOTATION] = record.to_annotation().into();
        body["metadata"]["annotations"][HOLD_ANNOTATION] = HOLD_FOR_SURVEY.into();
    }
    plan.create(key, body)
        .on_success(ObjectEvent::new(
            object,
            EventSeverity::Normal,
            success_reason,
            success_message,
        ))
        .on_failure(ObjectEvent::new(
            object,
            EventSeverity::Warning,
            "ProvisioningFailed",
            failure_message,
        ));
}

fn is_restored(cache: &ClusterCache) -> bool {
    let namespace = cache.namespaces().get(&namespace_key("kube-system"));
    namespace.is_some_and(|it| it.meta.annotation(SURVEY_ANNOTATION) == Some(RESTORED_CLUSTER))
}

/// Returns why this PVC or class cannot be provisioned on any node.
fn unsupported_reason(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let checks = [
        (
            !class.waits_for_first_consumer(),
            "the class's volumeBindingMode must be WaitForFirstConsumer",
        ),
        (
            class.parameters.keys().any(|it| it != MAX_LOSS_PARAMETER),
            "parameters are not supported, except maxLoss",
        ),
        (
            max_loss::has_invalid_parameter(class),
            "the parameter maxLoss must be a duration from 40s to 24h",
        ),
        (!class.mount_options.is_empty(), "mountOptions are not supported"),
        (claim.is_block, "volumeMode Block is not supported"),
        (claim.selector.is_some(), "claim Selector is not supported"),
        (claim.attributes_class.is_some(), "volumeAttributesClassName is not supported"),
    ];
    checks.into_iter().find(|it| it.0).map(|it| it.1)
}

fn report_failure(plan: &mut Plan, claim: &PersistentVolumeClaim, reason: &str) {
    let message =
        format!("failed to provision volume with StorageClass {:?}: {reason}", claim.class());
    plan.record_event(&claim.meta.key, EventSeverity::Warning, "ProvisioningFailed", message);
}

fn new_volume(
    (claim, class): (&PersistentVolumeClaim, &StorageClass),
    name: &str,
    node: &Node,
    base_dir: &str,
) -> Value {
    let hostname = node.meta.labels.get(HOSTNAME_LABEL).map_or(node.name(), String::as_str);
    let host = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]});
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "labels": {LOCAL_PV_NODE_LABEL: node.name()},
            "annotations": {PROVISIONED_BY: LOCAL_PV_PROVISIONER, DIRECTORY_ANNOTATION: DIRECTORY_PENDING},
            "finalizers": [pv_protection::FINALIZER, LOCAL_PV_PROVISIONER],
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
            "local": {"path": format!("{base_dir}/{name}")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        },
    })
}

/// Whether the PVC requests more than the volume's capacity. The API has already checked `allowVolumeExpansion`.
fn needs_expansion(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim.requested_bytes > volume.capacity_bytes
        && claim.phase == "Bound"
        && claim.volume.as_deref() == Some(volume.name())
        && volume.is_bound_to(&claim.meta)
        && !volume.meta.is_terminating()
}

fn claim_of<'a>(
    volume: &PersistentVolume,
    cache: &'a ClusterCache,
) -> Option<&'a PersistentVolumeClaim> {
    let claim = volume.claim_ref()?;
    cache
        .persistent_volume_claims()
        .get(&Key::new("", "persistentvolumeclaims", &claim.namespace, &claim.name).ok()?)
        .map(|it| &**it)
}

fn expand(plan: &mut Plan, volume: &PersistentVolume, claim: &PersistentVolumeClaim) {
    let (object, name, size) = (&claim.meta.key, volume.name(), &claim.requested);
    let patch = json!({
        "metadata": {"annotations": {EXPANDED_ANNOTATION: "true"}},
        "spec": {"capacity": {"storage": size}},
    });
    let success_message =
        format!("volume {name} was expanded to {size}; the PVC is updated once a pod mounts it");
    let failure_message = format!("failed to expand volume {name} to {size}");
    plan.patch_if_unchanged(&volume.meta, patch)
        .on_success(ObjectEvent::new(
            object,
            EventSeverity::Normal,
            "FileSystemResizeRequired",
            success_message,
        ))
        .on_failure(ObjectEvent::new(
            object,
            EventSeverity::Warning,
            "VolumeResizeFailed",
            failure_message,
        ));
}

/// Deletes a released volume if its policy is `Delete`. The node removes the data, as long as the node exists.
fn reclaim(
    plan: &mut Plan,
    volume: &PersistentVolume,
    ctx: &ReconcileContext<'_>,
    missing: &mut MissingVolumeNode,
) {
    let meta = &volume.meta;
    if !meta.is_terminating() {
        if volume.phase == "Released" && volume.reclaim == ReclaimPolicy::Delete {
            // Require the observed revision: a user may have just changed the reclaim policy or `claimRef` to keep the
            // data.
            plan.delete_if_unchanged(meta, None);
        }
        return;
    }
    let node = node_of(volume).and_then(|it| Key::new("", "nodes", "", it).ok());
    // A kubelet that has taken over the name would never delete the data.
    let node_exists =
        node.and_then(|it| ctx.cache.nodes().get(&it)).is_some_and(|it| it.is_kactor_host());
    if node_exists || !meta.has_finalizer(LOCAL_PV_PROVISIONER) {
        missing.since = None;
        return;
    }
    let due = missing.since.get_or_insert(ctx.now).plus(MISSING_NODE_GRACE_PERIOD);
    if ctx.now < due {
        plan.requeue_at(due);
        return;
    }
    let message = "the volume's node no longer exists; its data was not deleted";
    plan.record_event(&meta.key, EventSeverity::Warning, "VolumeLeftBehind", message);
    finalizers::remove(plan, meta, LOCAL_PV_PROVISIONER);
}

// Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistent_volume_binder::PersistentVolumeBinder;
    use crate::plan::{Observations, PlanOperation};
    use crate::pv_protection::PvProtectionController;
    use crate::testing::{FakeCluster, plan};
    use kactor_cache::fixture::{self, key_of};

    const PROVISIONER_ANNOTATIONS: &str = r#".metadata.annotations={"volume.kubernetes.io/storage-provisioner":"kactor.dev/folder","volume.kubernetes.io/selected-node":"n1"}"#;
    const NODE: &str = r#"node/n1 .metadata.annotations={"kactor.dev/folders":"/data"}"#;
    const CLASS: &str = "sc/local provisioner=kactor.dev/folder wait-for-consumer";

    #[test]
    fn provisions_on_selected_node_and_deletes_after_pvc() {
        let mut fake = FakeCluster::new(&format!(
            "{NODE}\n{CLASS}\npvc/data class=local size=1Gi mode=ReadWriteOnce selected-node=n1"
        ));
        let settle = |fake: &mut FakeCluster| {
            for _ in 0..3 {
                fake.settle(&PersistentVolumeBinder);
                fake.settle(&LocalPathProvisioner);
                fake.settle(&PvProtectionController);
            }
        };
        settle(&mut fake);
        let volume = key_of("pv/pvc-uid-pvc-data");
        let created = fake.fixture.body(&volume).unwrap().clone();
        assert_eq!(created["spec"]["local"]["path"], "/data/pvc-uid-pvc-data");
        assert_eq!(created["metadata"]["labels"]["kactor.dev/node"], "n1");
        assert_eq!(created["status"]["phase"], "Bound");
        let claim = fake.fixture.body(&key_of("pvc/data")).unwrap();
        assert_eq!(claim["status"]["phase"], "Bound");

        fake.fixture.delete(&key_of("pvc/data"));
        settle(&mut fake);
        let terminating = fake.fixture.body(&volume).unwrap();
        assert!(terminating["metadata"]["deletionTimestamp"].is_string());
        let remaining = json!(["kactor.dev/folder"]);
        assert_eq!(
            terminating["metadata"]["finalizers"], remaining,
            "only the node removes the last finalizer"
        );
    }

    #[test]
    fn holds_only_the_volume_of_a_claim_from_a_restored_snapshot() {
        for (mark, is_held) in [("uid-pvc-c", true), ("another", false)] {
            let annotations = PROVISIONER_ANNOTATIONS
                .replace('}', &format!(r#","kactor.dev/survey":"{mark}"}}"#));
            let mut fake = FakeCluster::new(&format!(
                "{NODE}\n{CLASS}\npvc/c class=local size=1Gi mode=ReadWriteOnce {annotations}"
            ));
            fake.settle(&LocalPathProvisioner);
            let volume = fake.fixture.body(&key_of("pv/pvc-uid-pvc-c")).unwrap();
            let annotations = &volume["metadata"]["annotations"];
            let record = SurveyRecord::parse(annotations[SURVEY_ANNOTATION].as_str());
            assert_eq!(record.is_some_and(|it| it.was_pending), is_held);
            assert_eq!(annotations[HOLD_ANNOTATION].is_string(), is_held);
        }
    }

    #[test]
    fn new_volume_is_compared_with_backups_only_in_a_restored_cluster() {
        for mark in ["", r#".metadata.annotations={"kactor.dev/survey":"restored"}"#] {
            let mut fake = FakeCluster::new(&format!(
                "{NODE}\n{CLASS}\nns/kube-system {mark}\npvc/c class=local size=1Gi {PROVISIONER_ANNOTATIONS}"
            ));
            fake.settle(&LocalPathProvisioner);
            let volume = fake.fixture.body(&key_of("pv/pvc-uid-pvc-c")).unwrap();
            let annotations = &volume["metadata"]["annotations"];
            let check = BackupCheck::parse(annotations[BACKUP_CHECK_ANNOTATION].as_str());
            assert_eq!(check.map(|it| it.is_new), (!mark.is_empty()).then_some(true));
            assert!(annotations[HOLD_ANNOTATION].is_null());
        }
    }

    #[test]
    fn expands_with_own_pvc_and_never_shrinks() {
        let local_volume = "provisioner=kactor.dev/folder claim=default/c@uid-pvc-c";
        for (volume, size, should_expand) in [
            (local_volume, "2Gi", true),
            (local_volume, "1024Mi", false),
            (local_volume, "1Mi", false),
            ("provisioner=example.com/disk claim=default/c@uid-pvc-c", "2Gi", false),
            ("provisioner=kactor.dev/folder claim=default/c@another", "2Gi", false),
        ] {
            let cluster = format!("pv/v size=1Gi {volume} <- subject\npvc/c bound=v size={size}");
            let planned = plan(&LocalPathProvisioner, &cluster, 9).to_string();
            let patch = r#""spec":{"capacity":{"storage":"2Gi"}}"#;
            assert_eq!(
                planned.contains(patch) && planned.contains(EXPANDED_ANNOTATION),
                should_expand,
                "{planned}"
            );
            assert_eq!(planned.is_empty(), !should_expand, "{planned}");
        }
    }

    #[test]
    fn deletion_requires_observed_revision() {
        let volume = "pv/v provisioner=kactor.dev/folder reclaim=Delete phase=Released <- subject";
        let planned = plan(&LocalPathProvisioner, volume, 9);
        let PlanOperation::Delete { precondition, .. } = &planned.requests[0].operation else {
            panic!("{planned}")
        };
        let fixture = fixture::parse(volume);
        let observed_revision =
            fixture.cache().meta(fixture.subject()).expect("the fixture has the volume").revision;
        assert_eq!(precondition.revision, Some(observed_revision));
    }

    #[test]
    fn rejects_unsupported_claims_with_reason() {
        let reason = |reason: &str| {
            format!(
                "warning pvc/c ProvisioningFailed: failed to provision volume with StorageClass \"local\": {reason}\n"
            )
        };
        let no_directory = reason("node \"n1\" has no directory for local volumes");
        let rescheduled = format!(
            "patch pvc/c {{\"metadata\":{{\"annotations\":{{\"volume.kubernetes.io/selected-node\":null}}}}}}\n{no_directory}"
        );
        for (claim, class, node, expected) in [
            (
                "",
                "sc/local provisioner=kactor.dev/folder",
                NODE,
                reason("the class's volumeBindingMode must be WaitForFirstConsumer"),
            ),
            ("", "sc/local provisioner=example.com/disk wait-for-consumer", NODE, String::new()),
            (".spec.volumeMode=Block", CLASS, NODE, reason("volumeMode Block is not supported")),
            (".spec.selector={}", CLASS, NODE, reason("claim Selector is not supported")),
            (
                r#".spec.dataSource={"kind":"VolumeSnapshot"}"#,
                CLASS,
                NODE,
                reason(clones::DATA_SOURCE_UNSUPPORTED),
            ),
            ("", CLASS, "node/n1", rescheduled.clone()),
            ("", CLASS, "", rescheduled),
            ("deleting=5", CLASS, NODE, String::new()),
            ("bound=v", "sc/local", NODE, String::new()),
        ] {
            let cluster = format!(
                "pvc/c class=local {PROVISIONER_ANNOTATIONS} {claim} <- subject\n{class}\n{node}"
            );
            assert_eq!(plan(&LocalPathProvisioner, &cluster, 9).to_string(), expected, "{claim}");
        }
    }

    #[test]
    fn releases_volume_of_deleted_node_after_grace_period() {
        let volume = "pv/v provisioner=kactor.dev/folder label=kactor.dev/node:n1 finalizer=kactor.dev/folder deleting=5 <- subject";
        let mut missing = MissingVolumeNode::default();
        let mut reconcile_at = |now: u64, node: &str| {
            let fixture = fixture::parse(&format!("{volume}\n{node}"));
            let (observations, now) = (Observations::default(), Timestamp::from_seconds(now));
            let ctx = ReconcileContext {
                cache: fixture.cache(),
                key: fixture.subject(),
                observations: &observations,
                now,
            };
            LocalPathProvisioner.reconcile(&ctx, &mut missing).to_string()
        };
        assert_eq!(reconcile_at(10, "node/n1"), "");
        assert_eq!(reconcile_at(20, ""), "requeue at 60s\n");
        assert_eq!(reconcile_at(30, "node/n1"), "", "the node exists again");
        assert_eq!(reconcile_at(40, ""), "requeue at 80s\n");
        let planned = reconcile_at(80, "");
        assert!(planned.starts_with(r#"patch pv/v {"metadata":{"finalizers":[]}}"#), "{planned}");
    }
}
