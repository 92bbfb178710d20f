//! A Pod's claims decide where it may run: where its volumes are, or where they can be.
//!
//! Follows kubernetes scheduler framework/plugins/{volumebinding,volumerestrictions,volumezone}, with their words. A claim
//! that waits for its first Pod is told the node, and the Pod is bound there once the claim has its volume.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::Uid;
use kactor_protocol::node::FOLDER_PROVISIONER;
use kactor_protocol::store::Key;
use kactor_view::persistent_volume_claims::{BOUND_BY_CONTROLLER, PodClaim, SELECTED_NODE};
use kactor_view::persistent_volumes::{Place, find_match};
use kactor_view::{Labels, Meta, PersistentVolume, PersistentVolumeClaim};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::arguments::{self, Fault};
use crate::columns::Columns;
use crate::framework::{Before, Change, Filter, Hint, Plugin, PreBind, Prepared, Seeker, Verdict};

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const NO_SPACE: &str = "node(s) did not have enough free storage";
const WRONG_NODE: &str = "node(s) didn't match PersistentVolume's node affinity";
const GONE: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
const WRONG_ZONE: &str = "node(s) had no available volume zone";
const TAKEN: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";
const NO_DISK: &str = "node(s) had no available disk";
const UNBOUND: &str = "pod has unbound immediate PersistentVolumeClaims";

fn claim_key(pod: &Seeker, claim: &PodClaim) -> Option<Key> {
    Key::new("", "persistentvolumeclaims", pod.key.namespace(), &claim.name).ok()
}

/// The claims of the Pod that are there.
fn claims_of<'a>(
    pod: &'a Seeker,
    nodes: &'a Columns,
) -> impl Iterator<Item = &'a PersistentVolumeClaim> {
    let keys = pod.spec.claims.iter().filter_map(move |it| claim_key(pod, it));
    keys.filter_map(move |it| nodes.storage.claim(&it)).map(|it| &**it)
}

/// A claim with the access mode `ReadWriteOncePod` has one Pod in the whole cluster, a disk that Pods name one writer on a node.
pub struct VolumeRestrictions;

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        "VolumeRestrictions"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }
}

impl Filter for VolumeRestrictions {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let is_alone = |it: &&PersistentVolumeClaim| {
            it.access_modes.iter().any(|mode| mode == "ReadWriteOncePod")
        };
        let alone: Vec<&str> =
            claims_of(pod, nodes).filter(is_alone).map(|it| it.meta.name()).collect();
        let is_taken = !alone.is_empty()
            && nodes.nodes().flat_map(|it| nodes.pods[it].values()).any(|other| {
                other.key != pod.key
                    && other.key.namespace() == pod.key.namespace()
                    && other.spec.claims.iter().any(|it| alone.contains(&it.name.as_str()))
            });
        if !is_taken && pod.spec.disks.is_empty() {
            return Prepared::Skip;
        }
        Prepared::Ask(Box::new(move |node| {
            let others = nodes.pods[node].values().filter(|it| it.key != pod.key);
            let mut in_use = others.flat_map(|it| &it.spec.disks);
            if in_use.any(|theirs| pod.spec.disks.iter().any(|it| it.excludes(theirs))) {
                return Verdict::refused(NO_DISK);
            }
            Verdict::fits_if(!is_taken, TAKEN)
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::PodLeft, Hint::StorageChanged]
    }
}

/// Volumes of a zone or region are mounted on its nodes only.
pub struct VolumeZone;

/// Each with its older name.
const ZONES: [(&str, &str); 2] = [
    ("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"),
    ("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"),
];

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        "VolumeZone"
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }
}

impl Filter for VolumeZone {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        let volumes = claims_of(pod, nodes).filter_map(|it| it.volume.as_deref());
        let labels: Vec<&Labels> = volumes
            .filter_map(|it| nodes.storage.volume(it))
            .map(|it| &it.meta.labels)
            .filter(|it| ZONES.iter().any(|zone| label(it, *zone).is_some()))
            .collect();
        if labels.is_empty() {
            return Prepared::Skip;
        }
        Prepared::Ask(Box::new(move |node| {
            let here = &nodes.labels[node];
            // A cluster of one zone may have no labels at all.
            let is_anywhere = ZONES.iter().all(|zone| label(here, *zone).is_none());
            let fits = labels.iter().all(|it| ZONES.iter().all(|zone| is_in(here, it, *zone)));
            Verdict::fits_if(is_anywhere || fits, WRONG_ZONE)
        }))
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged, Hint::StorageChanged]
    }
}

fn label<'a>(labels: &'a Labels, (name, older): (&str, &str)) -> Option<&'a String> {
    labels.get(name).or_else(|| labels.get(older))
}

/// A volume of several zones names them all: `a__b`.
fn is_in(node: &Labels, volume: &Labels, zone: (&str, &str)) -> bool {
    let Some(wanted) = label(volume, zone) else { return true };
    label(node, zone).is_some_and(|it| wanted.split("__").any(|one| one == it))
}

/// Bound volumes must be reachable, and unbound claims must be able to get theirs.
#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct VolumeBinding {
    bind_timeout_seconds: u32,
}

impl Default for VolumeBinding {
    fn default() -> Self {
        Self { bind_timeout_seconds: 600 }
    }
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, Fault> {
        Ok(Arc::new(arguments::read::<Self>(args)?))
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn pre_bind(&self) -> Option<&dyn PreBind> {
        Some(self)
    }
}

/// What a Pod's claims are, in so far as it may run at all.
#[derive(Default)]
struct Wanted<'a> {
    bound: Vec<&'a PersistentVolumeClaim>,
    /// They wait for a node.
    open: Vec<Open<'a>>,
}

struct Open<'a> {
    claim: &'a PersistentVolumeClaim,
    /// Those that it may get, if they are reached from the node. None once somebody makes one for it.
    volumes: Vec<&'a Arc<PersistentVolume>>,
}

/// How an open claim gets its volume on a node.
enum Way<'a> {
    /// It gets this one, which is there.
    Volume(&'a PersistentVolume),
    /// Its class makes one.
    Made,
}

/// Refused with what holds wherever the Pod would run.
fn wanted<'a>(pod: &Seeker, nodes: &'a Columns) -> Result<Wanted<'a>, String> {
    let mut wanted = Wanted::default();
    for named in &pod.spec.claims {
        let name = &named.name;
        let found = claim_key(pod, named).and_then(|it| nodes.storage.claim(&it));
        let Some(claim) = found else {
            return Err(match named.is_ephemeral {
                true => format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                ),
                false => format!("persistentvolumeclaim {name:?} not found"),
            });
        };
        if claim.phase == "Lost" {
            let volume = claim.volume.as_deref().unwrap_or_default();
            return Err(format!(
                "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {volume:?}"
            ));
        }
        if claim.meta.is_terminating() {
            return Err(format!("persistentvolumeclaim {name:?} is being deleted"));
        }
        if named.is_ephemeral && !claim.meta.is_controlled_by(&Uid::from(pod.uid.as_str())) {
            let namespace = pod.key.namespace();
            return Err(format!(
                "PVC {namespace}/{name} was not created for pod {namespace}/{} (pod is not owner)",
                pod.key.name()
            ));
        }
        let class = nodes.storage.class(claim.class());
        if claim.is_bound() {
            wanted.bound.push(claim);
        } else if claim.volume.is_none() && class.is_some_and(|it| it.is_delayed) {
            let volumes = match claim.selected_node() {
                Some(_) => Vec::new(),
                None => nodes.storage.volumes_for(claim),
            };
            wanted.open.push(Open { claim, volumes });
        } else {
            return Err(UNBOUND.to_owned());
        }
    }
    // Small ones first, so that they leave the large volumes to the others.
    wanted.open.sort_by_key(|it| it.claim.requested_bytes);
    Ok(wanted)
}

/// How each open claim gets its volume on the node, or why the Pod cannot run there.
fn ways<'a>(
    wanted: &Wanted<'a>,
    nodes: &'a Columns,
    node: usize,
) -> Result<Vec<(&'a PersistentVolumeClaim, Way<'a>)>, Vec<String>> {
    let (name, labels) = (&**nodes.name(node), &nodes.labels[node]);
    let mut reasons: Vec<&str> = Vec::new();
    for claim in &wanted.bound {
        match claim.volume.as_deref().and_then(|it| nodes.storage.volume(it)) {
            None => reasons.push(GONE),
            Some(volume) if !volume.is_reached_from(name, labels) => reasons.push(WRONG_NODE),
            Some(_) => {}
        }
    }
    let mut ways: Vec<(&PersistentVolumeClaim, Way<'_>)> = Vec::new();
    for open in &wanted.open {
        let is_used = |volume: &PersistentVolume| {
            ways.iter().any(|(_, way)| matches!(way, Way::Volume(it) if it.name() == volume.name()))
        };
        match way(open, nodes, node, is_used) {
            Ok(way) => ways.push((open.claim, way)),
            Err(reason) => {
                reasons.push(reason);
                break;
            }
        }
    }
    reasons.sort_unstable();
    reasons.dedup();
    if reasons.is_empty() {
        Ok(ways)
    } else {
        Err(reasons.into_iter().map(str::to_owned).collect())
    }
}

fn way<'a>(
    Open { claim, volumes }: &Open<'a>,
    nodes: &'a Columns,
    node: usize,
    is_used: impl Fn(&PersistentVolume) -> bool,
) -> Result<Way<'a>, &'static str> {
    let (name, labels) = (&**nodes.name(node), &nodes.labels[node]);
    if let Some(selected) = claim.selected_node() {
        // Somebody makes its volume there, and may tell already that the room for it is gone.
        return (selected == name).then_some(Way::Made).ok_or(NO_VOLUME);
    }
    let free = volumes.iter().copied().filter(|it| !is_used(it));
    if let Some(volume) = find_match(claim, free, Place::Node(name, labels)) {
        return Ok(Way::Volume(volume));
    }
    let class = nodes.storage.class(claim.class()).ok_or(NO_VOLUME)?;
    let is_able = class.provisioner != FOLDER_PROVISIONER || nodes.keeps_folders[node];
    if !is_able || !class.provisions_for(labels) {
        return Err(NO_VOLUME);
    }
    nodes.storage.capacities.suffice(claim, class, labels).then_some(Way::Made).ok_or(NO_SPACE)
}

impl Filter for VolumeBinding {
    fn prepare<'a>(&self, pod: &'a Seeker, nodes: &'a Columns) -> Prepared<'a> {
        if pod.spec.claims.is_empty() {
            return Prepared::Skip;
        }
        match wanted(pod, nodes) {
            Err(reason) => Prepared::Nowhere(reason),
            Ok(wanted) => Prepared::Ask(Box::new(move |node| match ways(&wanted, nodes, node) {
                Ok(_) => Verdict::Fits,
                Err(reasons) => Verdict::Refused(reasons),
            })),
        }
    }

    fn hints(&self) -> &'static [Hint] {
        &[Hint::NodeAdded, Hint::NodeChanged, Hint::StorageChanged]
    }
}

impl PreBind for VolumeBinding {
    fn wait_max(&self) -> Duration {
        Duration::from_secs(self.bind_timeout_seconds.into())
    }

    fn before(&self, pod: &Seeker, nodes: &Columns, node: usize) -> Before {
        let Ok(wanted) = wanted(pod, nodes) else { return Before::Never };
        let Ok(ways) = ways(&wanted, nodes, node) else { return Before::Never };
        if ways.is_empty() {
            return Before::Ready;
        }
        let name = nodes.name(node);
        let changes = ways.into_iter().filter_map(|(claim, way)| match way {
            Way::Volume(volume) => hold(claim, volume),
            Way::Made if claim.selected_node().is_some() => None,
            Way::Made => {
                let patch = json!({"metadata": {"annotations": {SELECTED_NODE: &**name}}});
                Some(Change::new(&claim.meta, patch))
            }
        });
        Before::Waits(changes.collect())
    }
}

/// The volume names the claim; the binder does the rest.
fn hold(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Change> {
    if volume.is_held_by(&claim.meta) {
        return None;
    }
    let patch = json!({
        "metadata": {"annotations": {BOUND_BY_CONTROLLER: "yes"}},
        "spec": {"claimRef": reference(&claim.meta)},
    });
    Some(Change { promises: Some(claim.meta.key.clone()), ..Change::new(&volume.meta, patch) })
}

fn reference(claim: &Meta) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "namespace": claim.namespace(),
        "name": claim.name(),
        "uid": claim.uid.as_str(),
    })
}
