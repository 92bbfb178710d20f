//! Brings the data of a deleted PersistentVolumeClaim back with it.
//!
//! The restored claim names its former volume. If that PV still exists, the undo retains it and binds it to the new
//! claim, as the caller. If its data is in a host's trash, the provisioner creates the PV again, which needs no
//! permission beyond creating the claim.

mod replacement;

use std::time::Duration;

use kactor_api::{
    Api, Body, Caller, DryRun, Operation, Options, PatchType, Preconditions, Request, Status,
    StatusReason,
};
use kactor_json::{Value, json};
use kactor_model::well_known::{BOUND_BY_CONTROLLER_ANNOTATION, PVC_PROTECTION_FINALIZER};
use kactor_objects::{json, meta};
use kactor_protocol::Deadline;
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::store::Key;
use kactor_volume_model::trash::{DeletedVolume, TRASH_ANNOTATION};

pub(crate) use self::replacement::{is_displaced, replaced_by};
use crate::target::{is_namespace, resource_of};

const RECLAIM_POLICY: &str = "spec.persistentVolumeReclaimPolicy";
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPTS_MAX: u32 = 5;
const SCANNED_OBJECTS_MAX: usize = 10_000;

/// Where the data of a deleted claim is.
#[derive(Debug, PartialEq, Eq)]
enum ClaimData {
    /// Its PV exists and is not being deleted.
    InVolume {
        is_retained: bool,
    },
    /// Its PV is being deleted, and this host has not yet handled that.
    LeavingHost(String),
    InTrash(String),
    Gone,
}

pub(crate) fn is_claim(key: &Key) -> bool {
    key.as_str().starts_with("//persistentvolumeclaims/")
}

fn get(api: &Api, key: &Key) -> Option<Value> {
    let stored = api.store().get(key)?;
    let mut object: Value = serde_json::from_slice(&api.decrypt_stored(&stored)?).ok()?;
    meta::set_resource_version(&mut object, stored.modified);
    Some(object)
}

fn keys_below(api: &Api, prefix: &str) -> Vec<Key> {
    let page = api.store().range(prefix, None, SCANNED_OBJECTS_MAX, None);
    page.into_iter().flat_map(|it| it.items).map(|it| it.key).collect()
}

/// Returns the claim's PV, unless that has been given to another claim.
fn volume_of(api: &Api, key: &Key, claim: &Value) -> Option<(Key, Value)> {
    let name = json::opt_text(claim, "spec.volumeName")?;
    let volume_key = Key::new("", "persistentvolumes", "", name).ok()?;
    let volume = get(api, &volume_key)?;
    let owner =
        (json::text(&volume, "spec.claimRef.namespace"), json::text(&volume, "spec.claimRef.name"));
    let is_own = owner == (key.namespace(), key.name()) || owner.1.is_empty();
    is_own.then_some((volume_key, volume))
}

fn is_retained(volume: &Value) -> bool {
    json::text(volume, RECLAIM_POLICY) == "Retain"
}

/// A host lists an entry before its PV disappears, so the PV must be read first.
fn locate(api: &Api, key: &Key, claim: &Value) -> ClaimData {
    let volume = volume_of(api, key, claim).map(|it| it.1);
    if let Some(volume) = volume.as_ref().filter(|it| !meta::is_terminating(it)) {
        return ClaimData::InVolume { is_retained: is_retained(volume) };
    }
    let name = json::text(claim, "spec.volumeName");
    let deleted = DeletedVolume { namespace: key.namespace(), claim: key.name(), volume: name };
    let holder = keys_below(api, "//nodes/").into_iter().find(|it| {
        let node = get(api, it).unwrap_or_default();
        meta::annotation(&node, TRASH_ANNOTATION).and_then(|it| deleted.find(it)).is_some()
    });
    let leaving = volume.as_ref().filter(|it| !is_retained(it));
    match (holder, leaving.and_then(|it| meta::label(it, LOCAL_PV_NODE_LABEL))) {
        (Some(node), _) => ClaimData::InTrash(node.name().to_owned()),
        (None, Some(host)) => ClaimData::LeavingHost(host.to_owned()),
        (None, None) => ClaimData::Gone,
    }
}

fn policy_command(volume: &str, policy: &str) -> String {
    format!(
        "kubectl patch pv {volume} -p '{{\"spec\":{{\"persistentVolumeReclaimPolicy\":\"{policy}\"}}}}'"
    )
}

/// Adjusts `claim`, which is to be created in place of `old`, and says what becomes of its data.
pub(crate) fn plan(api: &Api, key: &Key, old: &Value, claim: &mut Value) -> Option<String> {
    let had_volume = is_claim(key) && json::opt_text(old, "spec.volumeName").is_some();
    had_volume.then(|| describe(locate(api, key, old), old, claim))
}

fn describe(data: ClaimData, old: &Value, claim: &mut Value) -> String {
    let name = json::text(old, "spec.volumeName");
    // A claim that was restored before has named its provisioned volume itself.
    let was_provisioned =
        meta::annotation(old, BOUND_BY_CONTROLLER_ANNOTATION).is_some() || name.starts_with("pvc-");
    match data {
        ClaimData::InVolume { is_retained: true } => {
            format!("volume {name} was retained with its data; the claim is bound to it again")
        }
        ClaimData::InVolume { is_retained: false } => format!(
            "volume {name} still has its data; it gets the reclaim policy Retain, and the claim is bound to it \
             again. Once the claim is Bound, you can go back with: {}",
            policy_command(name, "Delete")
        ),
        ClaimData::InTrash(host) => {
            format!("the data of volume {name} comes back from the trash of host {host}")
        }
        ClaimData::LeavingHost(host) => format!(
            "host {host} has not yet deleted volume {name}; the claim waits, and its data comes back from the \
             trash of that host. If the host is stopped, do not start it with --volume-trash-retention 0"
        ),
        ClaimData::Gone if was_provisioned => {
            json::remove(claim, "spec.volumeName");
            format!(
                "the data in deleted volume {name} cannot be restored, except from a backup; the claim gets a \
                 new, empty volume"
            )
        }
        ClaimData::Gone => {
            format!("the data in deleted volume {name} cannot be restored; the claim waits for it")
        }
    }
}

/// Whether `current` is a claim whose deletion waits, and which `ClaimWriter` can replace. Plan it like a deleted one.
pub(crate) fn is_replaceable(api: &Api, key: &Key, current: &Value) -> bool {
    let namespace = || get(api, &Key::new("", "namespaces", "", key.namespace()).ok()?);
    is_claim(key)
        && meta::is_terminating(current)
        && namespace().is_some_and(|it| !meta::is_terminating(&it))
}

/// Text to append to the advice to wait until `key` is gone: how to save the data that would go with it.
pub(crate) fn advice_before_waiting(api: &Api, key: &Key) -> String {
    let claims = match (is_namespace(key), is_claim(key)) {
        (true, _) => keys_below(api, &format!("//persistentvolumeclaims/{}/", key.name())),
        (_, true) => vec![key.clone()],
        _ => Vec::new(),
    };
    let mut volumes = claims.iter().filter_map(|it| volume_of(api, it, &get(api, it)?));
    match volumes.any(|it| !is_retained(&it.1)) {
        true => format!(
            ". Its volumes are deleted with it, and only local ones go into a trash; to be sure of their data, \
             first run for each: {}",
            policy_command("VOLUME", "Retain")
        ),
        false => String::new(),
    }
}

/// Creates claims, as the caller.
pub(crate) struct ClaimWriter<'a> {
    pub api: &'a Api,
    pub caller: &'a Caller,
    pub dry_run: DryRun,
    /// Whether the volume of a replaced claim may be deleted.
    pub deletes_volumes: bool,
    /// The `managedFields` of the deleted claim.
    pub managers: &'a [Value],
}

impl ClaimWriter<'_> {
    /// Creates the claim and binds its former volume to it, if that exists.
    ///
    /// A claim whose deletion waits for its pods is replaced while they keep running. Its volume is retained first, so
    /// the data is safe at every step, and repeating the undo continues from there.
    pub(crate) async fn create(
        &self,
        key: &Key,
        claim: &Value,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let name = json::text(claim, "spec.volumeName");
        let is_other = |it: &Value| replacement::has_other_volume(claim, it);
        let current = get(self.api, key).filter(|it| meta::is_terminating(it) || is_other(it));
        let is_volume_going =
            volume_of(self.api, key, claim).is_some_and(|it| meta::is_terminating(&it.1));
        let pods = match &current {
            Some(current) if is_other(current) => {
                self.prepare_replacement(key, claim, current).await?
            }
            // Only this claim still holds the volume back.
            Some(_) if is_volume_going => {
                return Err(Status::bad_request(format!(
                    "volume {name} is being deleted too. To save its data, first run: {}. Then stop the claim's \
                     pods, run `kactor undo pv/{name}` when the volume is gone, and repeat this undo",
                    policy_command(name, "Retain")
                )));
            }
            _ => Vec::new(),
        };
        let volume = match self.retain(key, claim).await {
            Ok(volume) => volume,
            Err(status) => {
                let problem = format!(
                    "failed to retain volume {name}: {}. An administrator can save its data with: {}",
                    status.message,
                    policy_command(name, "Retain")
                );
                if current.is_some() {
                    return Err(Status::bad_request(format!(
                        "{problem}. Keep the claim's pods until then. If they stop anyway, repeat the undo: a \
                         local volume comes back from its host's trash"
                    )));
                }
                warnings.push(problem);
                None
            }
        };
        if let Some(current) = &current {
            if self.dry_run == DryRun::All {
                return Ok(());
            }
            self.finish_deletion(key, claim, current).await?;
        }
        let uid = self.send(key, Operation::Create, claim.clone(), self.dry_run).await?;
        let Some((volume_key, volume)) = volume.filter(|it| it.1["spec"]["claimRef"].is_object())
        else {
            return self.restart_pods(&pods).await;
        };
        // The claim's name is repeated, so that the reference stays consistent if it has just been changed.
        let reference = json!({"namespace": key.namespace(), "name": key.name(), "uid": uid.as_str(), "resourceVersion": null});
        let patch =
            json!({"metadata": {"uid": meta::uid(&volume)}, "spec": {"claimRef": reference}});
        if let Err(status) = self.patch(&volume_key, patch).await {
            warnings.push(format!(
                "failed to bind volume {name}: {}. The claim stays Pending until an administrator runs: kubectl \
                 patch pv {name} -p '{{\"spec\":{{\"claimRef\":{{\"uid\":null}}}}}}'",
                status.message
            ));
        }
        self.restart_pods(&pods).await
    }

    /// Returns the PV, or `None` if it is too late. Retaining a PV that is being deleted would keep its data out of the
    /// trash, so the patch requires the version that was read.
    async fn retain(&self, key: &Key, claim: &Value) -> Result<Option<(Key, Value)>, Status> {
        let mut n_attempts = 0;
        loop {
            n_attempts += 1;
            let found = volume_of(self.api, key, claim).filter(|it| !meta::is_terminating(&it.1));
            let Some((volume_key, volume)) = found.as_ref().filter(|it| !is_retained(&it.1)) else {
                return Ok(found);
            };
            let patch = json!({
                "metadata": {"resourceVersion": json::text(volume, "metadata.resourceVersion")},
                "spec": {"persistentVolumeReclaimPolicy": "Retain"},
            });
            match self.patch(volume_key, patch).await {
                Ok(_) => return Ok(found),
                Err(status)
                    if matches!(status.reason, StatusReason::Conflict | StatusReason::NotFound)
                        && n_attempts < ATTEMPTS_MAX => {}
                Err(status) => return Err(status),
            }
        }
    }

    /// Says why `current` must stay: `claim` would be rejected, or another program still needs `current`.
    async fn obstacle(&self, key: &Key, claim: &Value, current: &Value) -> Option<String> {
        let finalizers = meta::finalizers(current);
        match finalizers.iter().find(|it| **it != PVC_PROTECTION_FINALIZER) {
            Some(finalizer) => Some(format!("it has the finalizer {finalizer}")),
            None => match self.send(key, Operation::Create, claim.clone(), DryRun::All).await {
                Err(status) if status.reason != StatusReason::AlreadyExists => Some(status.message),
                _ => None,
            },
        }
    }

    /// Removes `current` without waiting for its pods.
    async fn finish_deletion(
        &self,
        key: &Key,
        claim: &Value,
        current: &Value,
    ) -> Result<(), Status> {
        if !meta::is_terminating(current) {
            // If it was bound since it was read, its volume is not retained.
            let resource_version = Some(json::text(current, "metadata.resourceVersion").to_owned());
            self.delete(key, Preconditions { uid: None, resource_version }, self.dry_run).await?;
        } else if let Some(obstacle) = self.obstacle(key, claim, current).await {
            return Err(Status::bad_request(format!(
                "its volume is retained, but the claim cannot be replaced yet: {obstacle}. Stop its pods, and \
                 repeat the undo when the claim is gone"
            )));
        }
        let patch = json!({"metadata": {"uid": meta::uid(current), "finalizers": null}});
        match self.patch(key, patch).await {
            Err(status) if status.reason != StatusReason::NotFound => Err(status),
            _ => Ok(()),
        }
    }

    async fn patch(&self, key: &Key, patch: Value) -> Result<String, Status> {
        self.send(key, Operation::Patch(PatchType::Merge), patch, self.dry_run).await
    }

    async fn send(
        &self,
        key: &Key,
        operation: Operation,
        body: Value,
        dry_run: DryRun,
    ) -> Result<String, Status> {
        let former_managers = (operation == Operation::Create).then(|| self.managers.to_vec());
        let options = Options { dry_run, former_managers, ..Options::default() };
        self.request(key, operation, Some(body), options).await
    }

    /// Returns the object's UID.
    async fn request(
        &self,
        key: &Key,
        operation: Operation,
        body: Option<Value>,
        options: Options,
    ) -> Result<String, Status> {
        let mut resource = resource_of(key, "v1");
        if operation == Operation::Create {
            resource.name = None;
        }
        let request = Request {
            caller: self.caller.clone(),
            resource,
            operation,
            options,
            body: body.map(Body::Json),
            deadline: Deadline::after(self.api.env().monotonic(), WRITE_TIMEOUT),
        };
        let object = self.api.handle(request).await?.object.to_json();
        Ok(meta::uid(&object).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_keeps_its_volume_unless_provisioned_data_is_gone() {
        let host = || "n1".to_owned();
        for (data, name, kept, text) in [
            (ClaimData::InVolume { is_retained: true }, "pvc-1", "pvc-1", "was retained"),
            (ClaimData::InVolume { is_retained: false }, "pvc-1", "pvc-1", "policy Retain"),
            (ClaimData::InTrash(host()), "pvc-1", "pvc-1", "trash of host n1"),
            (ClaimData::LeavingHost(host()), "pvc-1", "pvc-1", "the claim waits"),
            (ClaimData::Gone, "pvc-1", "", "new, empty volume"),
            (ClaimData::Gone, "static", "static", "cannot be restored"),
        ] {
            let old = json!({"spec": {"volumeName": name}});
            let mut claim = old.clone();
            let warning = describe(data, &old, &mut claim);
            assert!(warning.contains(text), "{warning}");
            assert_eq!(json::text(&claim, "spec.volumeName"), kept, "{warning}");
        }
    }
}
