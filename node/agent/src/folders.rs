//! Folders of this node that are PersistentVolumes: when such a volume is deleted its data goes, and after that its object may.
//!
//! The object holds our finalizer until then. So the data goes once, whoever restarts meanwhile: the feed names the volume
//! again, and a folder that is gone already is no fault. Before data goes the object is read once more, because nothing
//! brings data back.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kactor_protocol::node::{
    ApiTarget, ApiVerb, CallApi, FOLDER_NODE_LABEL, FOLDER_PROVISIONER, ObjectChange,
};
use serde_json::{Value, json};

use crate::folder_sizes;
use crate::perform::{Host, read, refusal};

/// First and longest wait after something that failed.
const AGAIN_FIRST: Duration = Duration::from_secs(1);
const AGAIN_MAX: Duration = Duration::from_secs(60);
/// About an hour.
const GROWTH_ATTEMPTS_MAX: u32 = 64;

/// Volumes whose end is under way, by uid: news of one that is does not begin it again.
#[derive(Debug, Default)]
pub struct Ending(Mutex<BTreeSet<String>>);

impl Ending {
    fn uids(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` while another one is at it.
    fn begin(&self, uid: &str) -> Option<UnderWay<'_>> {
        let is_first = self.uids().insert(uid.to_owned());
        is_first.then(|| UnderWay { ending: self, uid: uid.to_owned() })
    }
}

/// Lasts until the end is through, or is broken off with the agent.
struct UnderWay<'a> {
    ending: &'a Ending,
    uid: String,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.ending.uids().remove(&self.uid);
    }
}

/// What is to be done about a volume now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Due {
    Nothing,
    /// Its data goes, then our finalizer.
    Remove,
    /// Only the finalizer: its policy keeps the data.
    Leave,
}

/// Whoever protects the volume, as a claim that still has it, comes first.
fn due(volume: &Value, node: &str) -> Due {
    let meta = &volume["metadata"];
    let finalizers = meta["finalizers"].as_array().into_iter().flatten();
    let has = |name: &str| finalizers.clone().any(|it| it == name);
    let is_ours = meta["labels"][FOLDER_NODE_LABEL] == node && has(FOLDER_PROVISIONER);
    let is_free = !has("kubernetes.io/pv-protection") && volume["status"]["phase"] != "Bound";
    if !is_ours || !is_free || !meta["deletionTimestamp"].is_string() {
        return Due::Nothing;
    }
    match volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" {
        true => Due::Remove,
        false => Due::Leave,
    }
}

/// Follows a change of a volume of this node: its growth, or its end.
pub async fn follow(host: Host, change: ObjectChange) {
    let volume: Option<Value> =
        change.object.as_ref().and_then(|it| serde_json::from_slice(it).ok());
    let Some(volume) = volume else { return host.sizes.forget_volume(&change.name) };
    if folder_sizes::has_grown(&volume) {
        return follow_growth(&host, &volume).await;
    }
    if due(&volume, &host.config.node_name) == Due::Nothing {
        return;
    }
    let uid = change.uid.as_str();
    let Some(_under_way) = host.ending.begin(uid) else { return };
    let mut wait = AGAIN_FIRST;
    while let Err(why) = end(&host, &change.name, uid).await {
        tracing::warn!(volume = change.name, why, "a volume could not be removed; tried again");
        host.env.sleep(wait).await;
        wait = (wait * 2).min(AGAIN_MAX);
    }
}

/// It gives up in the end: each change of a volume begins another one, and so does each pod that gets it.
async fn follow_growth(host: &Host, volume: &Value) {
    let mut wait = AGAIN_FIRST;
    for _ in 0..GROWTH_ATTEMPTS_MAX {
        let Err(why) = folder_sizes::grow(host, volume).await else { return };
        let name = kactor_objects::meta::name(volume);
        tracing::warn!(volume = name, why, "a volume could not grow");
        if let Some(system) = &host.system {
            system.note(format!("//persistentvolumes//{name}"), format!("can't grow: {why}"));
        }
        host.env.sleep(wait).await;
        wait = (wait * 2).min(AGAIN_MAX);
    }
}

/// One attempt, from the object as it is now.
async fn end(host: &Host, name: &str, uid: &str) -> Result<(), String> {
    let Some(volume) = read(host, volume_target(name)).await? else { return Ok(()) };
    if volume["metadata"]["uid"] != uid {
        return Ok(()); // Another one has its name.
    }
    match due(&volume, &host.config.node_name) {
        Due::Nothing => return Ok(()),
        Due::Remove => host.volumes.remove_folder(name).await.map_err(|it| it.to_string())?,
        Due::Leave => {}
    }
    let finalizers = volume["metadata"]["finalizers"].as_array().into_iter().flatten();
    let left: Vec<&Value> = finalizers.filter(|it| **it != FOLDER_PROVISIONER).collect();
    let body = json!({ "metadata": {
        "uid": uid,
        "resourceVersion": volume["metadata"]["resourceVersion"],
        "finalizers": left,
    } });
    let (verb, target) = (ApiVerb::MergePatch, volume_target(name));
    let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
    let reply = host.control.call(call).await.map_err(|it| it.to_string())?;
    match reply.code {
        200..300 | 404 => Ok(()),
        code => Err(refusal(code, &reply.body)),
    }
}

pub(crate) fn volume_target(name: &str) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "persistentvolumes".to_owned(),
        subresource: None,
        namespace: None,
        name: Some(name.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_goes_only_with_a_deleted_volume_that_nobody_has() {
        let all = json!([FOLDER_PROVISIONER, "kubernetes.io/pv-protection"]);
        let ours = json!([FOLDER_PROVISIONER]);
        for (node, finalizers, phase, policy, is_deleted, expected) in [
            ("n1", &ours, "Released", "Delete", true, Due::Remove),
            ("n1", &ours, "Released", "Retain", true, Due::Leave),
            ("n1", &ours, "Released", "Delete", false, Due::Nothing),
            ("n1", &ours, "Bound", "Delete", true, Due::Nothing),
            ("n1", &all, "Released", "Delete", true, Due::Nothing),
            ("n1", &json!([]), "Released", "Delete", true, Due::Nothing),
            ("n2", &ours, "Released", "Delete", true, Due::Nothing),
        ] {
            let mut volume = json!({
                "metadata": {"labels": {FOLDER_NODE_LABEL: "n1"}, "finalizers": finalizers},
                "spec": {"persistentVolumeReclaimPolicy": policy},
                "status": {"phase": phase},
            });
            if is_deleted {
                volume["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            }
            assert_eq!(due(&volume, node), expected, "{node} {volume}");
        }
    }

    #[test]
    fn an_end_that_is_under_way_is_not_begun_again() {
        let ending = Ending::default();
        let first = ending.begin("u");
        assert!(first.is_some() && ending.begin("u").is_none() && ending.begin("v").is_some());
        drop(first);
        assert!(ending.begin("u").is_some());
    }
}
