//! The sizes of folders that are PersistentVolumes: kept where the file system can, said to be not where not, and how full they are.
//!
//! The control plane lets the volume grow; its claim hears of that from here, once the quota has followed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kactor_csi::{Amounts, Usage, VolumeUse};
use kactor_objects::{meta, quantity, tree};
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_volumes::quota::{Fill, Unkept};
use serde_json::Value;

use crate::perform::{Host, core, growth, refusal, say_grown};
use crate::unenforced::event_of;

/// On a volume, by the provisioner: it has grown since it was made, and its claim may not know yet.
const GROWN: &str = "kactor.dev/grown";

#[derive(Debug, Default)]
pub struct Sizes(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// By the pods' uids, then by PersistentVolume.
    pods: BTreeMap<String, BTreeMap<String, VolumeUse>>,
    /// Volumes whose claims were told that their size is not kept.
    told: BTreeSet<String>,
}

impl Sizes {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Of the pod's folders that have a quota, as they were measured last.
    pub fn usage_of(&self, pod_uid: &str) -> Vec<VolumeUse> {
        self.known().pods.get(pod_uid).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    pub(crate) fn forget_pod(&self, uid: &str) {
        self.known().pods.remove(uid);
    }

    pub(crate) fn forget_volume(&self, name: &str) {
        self.known().told.remove(name);
    }

    /// Pods that share a volume share its numbers.
    fn take(&self, volume: &str, usage: Usage) {
        let mut known = self.known();
        known.pods.values_mut().filter_map(|it| it.get_mut(volume)).for_each(|it| it.usage = usage);
    }
}

/// A folder that a pod has under the name `own`, with its objects.
pub(crate) struct Claimed {
    pub own: String,
    pub claim: Value,
    pub volume: Value,
}

/// When the folder is there, and before a container writes to it.
pub(crate) async fn begin(host: &Host, pod_uid: &str, it: &Claimed) -> Result<(), String> {
    let name = meta::name(&it.volume);
    match keep(host, &it.volume).await? {
        Some(Ok(fill)) => {
            let claim = Some(meta::name(&it.claim).to_owned());
            let used = VolumeUse { name: it.own.clone(), claim, usage: usage(host, fill) };
            let mut known = host.sizes.known();
            known.pods.entry(pod_uid.to_owned()).or_default().insert(name.to_owned(), used);
        }
        Some(Err(why)) => say_unkept(host, it, why).await,
        None => {}
    }
    // Somebody else changed the claim: that holds up no pod. It is read and told once more.
    if !tell_growth(host, &it.claim, &it.volume).await?
        && let Err(why) = grow(host, &it.volume).await
    {
        tracing::warn!(volume = name, why, "a claim hears of its new size with its next pod");
    }
    Ok(())
}

/// Measures the pod's folders anew.
pub(crate) async fn measure(host: &Host, pod_uid: &str) {
    let volumes: Vec<String> = host
        .sizes
        .known()
        .pods
        .get(pod_uid)
        .into_iter()
        .flat_map(BTreeMap::keys)
        .cloned()
        .collect();
    for volume in volumes {
        // No size is smaller, so none changes.
        match host.volumes.keep_size(&volume, 0).await {
            Ok(Some(Ok(fill))) => host.sizes.take(&volume, usage(host, fill)),
            // Old numbers would hide that it fills up.
            _ => host
                .sizes
                .take(&volume, Usage { at_ms: host.env.wall().0, bytes: None, inodes: None }),
        }
    }
}

pub(crate) fn has_grown(volume: &Value) -> bool {
    meta::annotation(volume, GROWN).is_some() && !meta::is_terminating(volume)
}

/// One attempt to follow a volume's growth. A claim that no pod of this node has is not ours to read: its next pod tells it.
pub(crate) async fn grow(host: &Host, volume: &Value) -> Result<(), String> {
    keep(host, volume).await?;
    let holder = &volume["spec"]["claimRef"];
    let (namespace, name) = (tree::text(holder, "namespace"), tree::text(holder, "name"));
    if name.is_empty() {
        return Ok(());
    }
    let target = core("persistentvolumeclaims", namespace, name);
    let call = CallApi { verb: ApiVerb::Get, target, options: vec![], body: bytes::Bytes::new() };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    let claim: Value = match reply.code {
        200 => serde_json::from_slice(&reply.body).unwrap_or_default(),
        403 | 404 => return Ok(()),
        code => return Err(refusal(code, &reply.body)),
    };
    match claim["metadata"]["uid"] != holder["uid"] || tell_growth(host, &claim, volume).await? {
        true => Ok(()),
        false => Err("the claim changed while it was told of its new size".to_owned()),
    }
}

async fn keep(host: &Host, volume: &Value) -> Result<Option<Result<Fill, Unkept>>, String> {
    let size = quantity::of_json(tree::at(volume, "spec.capacity.storage")).ok();
    let bytes = size.and_then(|it| u64::try_from(it.value()).ok()).unwrap_or(0);
    let name = meta::name(volume);
    let kept = host.volumes.keep_size(name, bytes).await.map_err(|it| it.to_string())?;
    if let Some(Ok(fill)) = kept {
        host.sizes.take(name, usage(host, fill));
    }
    Ok(kept)
}

/// `false` if the claim has changed since it was read.
async fn tell_growth(host: &Host, claim: &Value, volume: &Value) -> Result<bool, String> {
    let capacity = tree::text(volume, "spec.capacity.storage");
    Ok(growth(claim, capacity).is_none() || say_grown(host, claim, capacity).await?)
}

fn usage(host: &Host, it: Fill) -> Usage {
    let bytes =
        Amounts { total: it.limit_bytes, used: it.used_bytes, available: it.available_bytes };
    let (used, available) = (it.used_inodes, it.available_inodes);
    let inodes = Amounts { total: used.saturating_add(available), used, available };
    Usage { at_ms: host.env.wall().0, bytes: Some(bytes), inodes: Some(inodes) }
}

/// Once for a volume in each life of the node. It is no warning: most disks are so, and nothing has gone wrong.
async fn say_unkept(host: &Host, it: &Claimed, why: Unkept) {
    let (node, volume) = (&host.config.node_name, meta::name(&it.volume));
    if !host.sizes.known().told.insert(volume.to_owned()) {
        return;
    }
    let folder = host.volumes.folders().join(volume);
    let message =
        format!("node {node} does not keep folder {} to its size: {why}", folder.display());
    let holder = &it.volume["spec"]["claimRef"];
    let (namespace, name) = (tree::text(&it.claim, "metadata.namespace"), meta::name(&it.claim));
    if let Some(system) = &host.system {
        system.note(format!("//persistentvolumeclaims/{namespace}/{name}"), message.clone());
        system.note(format!("//persistentvolumes//{volume}"), message.clone());
    }
    let about = serde_json::json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "namespace": namespace, "name": name, "uid": holder["uid"],
    });
    let event = event_of(host, about, ("Normal", "SizeNotEnforced"), &message);
    let target = ApiTarget { name: None, ..core("events", namespace, "") };
    let body = event.to_string().into();
    let call = CallApi { verb: ApiVerb::Create, target, options: vec![], body };
    if !host.control.call(call).await.is_ok_and(|it| it.code < 300) {
        host.sizes.forget_volume(volume); // The next pod says it.
    }
}

#[cfg(test)]
mod tests;
