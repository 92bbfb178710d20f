//! Explains PersistentVolumeClaims and PersistentVolumes.

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::well_known::{NO_PROVISIONER, SELECTED_NODE_ANNOTATION};
use kactor_model::{json, meta, quantity};

use crate::cluster::{ApiResourceType, Cluster, Lookup};
use crate::code;
use crate::finding::Finding;
use crate::near_miss::closest;
use crate::object::{condition, join_truncated, kubectl_name, message, title};
use crate::volume_copies::{explain_backup, explain_hold};

const BUILT_IN_PROVISIONER_PREFIX: &str = "kactor.dev/";

/// Says how to save a claim that is being deleted.
pub(crate) fn undo_advice(claim: &Value) -> String {
    format!("To keep its data, run `kactor undo pvc/{}` now.", kubectl_name(claim))
}

pub(crate) async fn explain_claim(cluster: &Cluster<'_>, claim: &Value) -> Finding {
    let (this, volume) = (title(claim), json::text(claim, "spec.volumeName"));
    if let Some(finding) = cluster.volume_if_readable(volume).await.as_ref().and_then(explain_hold)
    {
        return finding;
    }
    match json::text(claim, "status.phase") {
        "Bound" => Finding::healthy(format!("{this} is bound to the volume {volume}.")),
        "Lost" => code::VOLUME_LOST
            .proved(format!(
                "{this} has lost its volume {volume}, which was deleted or bound to another claim."
            ))
            .with_fix(
                "Create that PersistentVolume again, or recreate the claim to get an empty volume.",
            )
            .with_link(claim, "Lost"),
        _ => explain_pending_claim(cluster, claim).await.with_link(claim, "Pending"),
    }
}

/// Also reports what keeps no pod from using the claim: a resize that has not happened, or a flawed backup.
pub(crate) async fn explain_claim_and_size(cluster: &Cluster<'_>, claim: &Value) -> Finding {
    let finding = explain_claim(cluster, claim).await;
    let [wanted, actual] = [&claim["spec"]["resources"]["requests"], &claim["status"]["capacity"]]
        .map(|it| &it["storage"]);
    let bytes = |it: &Value| quantity::from_json(it).ok().map(|it| it.value());
    if claim["status"]["phase"] != "Bound"
        || bytes(actual).is_none()
        || bytes(wanted) <= bytes(actual)
    {
        let volume = cluster.volume_if_readable(json::text(claim, "spec.volumeName")).await;
        return volume
            .as_ref()
            .and_then(explain_backup)
            .filter(|_| !finding.is_problem())
            .unwrap_or(finding);
    }
    let cause = format!(
        "{} requests {}, but its volume still has {}",
        title(claim),
        json::text(wanted, ""),
        json::text(actual, "")
    );
    if condition(claim, "FileSystemResizePending", "True").is_some() {
        return code::IN_PROGRESS
            .waiting(format!("{cause}: the file system grows when a node mounts it."))
            .with_fix("Start or restart a pod that uses the claim.");
    }
    let fix = "Check that the volume's driver can expand it. A hand-made PersistentVolume does not grow: enlarge the \
               storage and raise its spec.capacity, or copy the data to a larger claim.";
    match cluster.last_event(claim, &["VolumeResizeFailed", "ExternalExpanding"]).await {
        Some(event) if event["type"] == "Warning" => {
            code::VOLUME_RESIZE.proved(format!("{cause}: {}.", message(&event))).with_fix(fix)
        }
        _ => code::IN_PROGRESS
            .waiting(format!("{cause}: no driver has expanded it yet."))
            .with_fix(fix),
    }
}

async fn explain_pending_claim(cluster: &Cluster<'_>, claim: &Value) -> Finding {
    let finding = explain_provisioning(cluster, claim).await;
    if finding.is_problem() { explain_mismatch(cluster, claim, finding).await } else { finding }
}

/// Explains a claim for which the scheduler has found no PersistentVolume.
pub(crate) async fn explain_unmatched_claim(cluster: &Cluster<'_>, claim: &Value) -> Finding {
    if matches!(json::text(claim, "status.phase"), "Bound" | "Lost") {
        return explain_claim(cluster, claim).await;
    }
    let general = explain_provisioning(cluster, claim).await;
    explain_mismatch(cluster, claim, general).await.with_link(claim, "Pending")
}

/// Explains why the PersistentVolume that was made for the claim does not match it. Without one, `general` remains.
async fn explain_mismatch(cluster: &Cluster<'_>, claim: &Value, general: Finding) -> Finding {
    let Some(volumes) = cluster.list(ApiResourceType::new("v1", "persistentvolumes"), "").await
    else {
        return general;
    };
    let named = json::opt_text(claim, "spec.volumeName");
    if let Some(name) = named.filter(|name| volumes.iter().all(|it| meta::name(it) != *name))
        && let Some(similar) = closest(
            name,
            volumes.iter().filter(|it| it["status"]["phase"] == "Available").map(meta::name),
        )
    {
        return code::CLAIM_UNBOUND
            .likely(format!(
                "{} names the volume {name}, which was not found; {similar} is Available.",
                title(claim)
            ))
            .with_fix(format!("Recreate the claim with volumeName: {similar}."));
    }
    let is_reserved = |it: &Value| {
        let owner = &it["spec"]["claimRef"];
        owner["name"] == meta::name(claim) && owner["namespace"] == meta::namespace(claim)
    };
    let has_class = |it: &Value| {
        json::text(it, "spec.storageClassName") == json::text(claim, "spec.storageClassName")
    };
    // A provisioned or bound volume belongs to another claim, unless this claim names it.
    let is_spare = |it: &Value| {
        it["status"]["phase"] != "Bound"
            && meta::annotation(it, "pv.kubernetes.io/provisioned-by").is_none()
    };
    let candidates =
        volumes.iter().filter(|it| named.map_or(is_spare(it), |name| meta::name(it) == name));
    let nearest = candidates
        .map(|it| (it, differences(claim, it)))
        .min_by_key(|it| (!is_reserved(it.0), !has_class(it.0), it.1.len()));
    let is_taken = |it: &&Value| {
        has_class(it)
            && it["status"]["phase"] == "Bound"
            && !is_reserved(it)
            && meta::annotation(it, "pv.kubernetes.io/provisioned-by").is_none()
    };
    if named.is_none()
        && !nearest.as_ref().is_some_and(|it| has_class(it.0) || is_reserved(it.0))
        && let Some(taken) = volumes.iter().find(is_taken)
        && has_no_provisioner(cluster, claim).await
    {
        let owner = &taken["spec"]["claimRef"];
        let cause = format!(
            "{} has no volume: {} of its class is bound to the claim {}/{}, and a volume serves one claim, whatever its size.",
            title(claim),
            title(taken),
            json::text(owner, "namespace"),
            json::text(owner, "name")
        );
        return code::CLAIM_UNBOUND
            .proved(cause)
            .with_fix(
                "Create another PersistentVolume for this claim, or let the pods share that claim.",
            )
            .with_evidence(general.cause);
    }
    let Some((volume, differences)) = nearest.filter(|it| !it.1.is_empty()) else { return general };
    let is_meant = named.is_some() || is_reserved(volume) || has_class(volume);
    let (reasons, fixes): (Vec<String>, Vec<String>) = differences.into_iter().unzip();
    let (this, reason, fix) = (title(volume), reasons.join("; "), fixes.join(" "));
    if is_meant {
        let state = format!(
            "{}, does not match {}",
            json::text(volume, "status.phase"),
            meta::full_name(claim)
        );
        return code::CLAIM_UNBOUND
            .proved(format!("{} cannot bind to {this}: {reason}.", title(claim)))
            .with_fix(fix)
            .with_link(volume, state);
    }
    let is_provisioned = !json::text(claim, "spec.storageClassName").is_empty()
        && !has_no_provisioner(cluster, claim).await;
    if reasons.len() > 1 || is_provisioned {
        return general;
    }
    // A volume of another class may be meant for another claim.
    let general_fix = general.fix.as_deref().unwrap_or_default();
    let fix = format!("{general_fix} Only if {this} is meant for this claim: {fix}");
    let cause = format!("{} {this} is free, but {reason}.", general.cause);
    Finding { chain: general.chain, ..code::CLAIM_UNBOUND.likely(cause).with_fix(fix.trim_start()) }
}

async fn has_no_provisioner(cluster: &Cluster<'_>, claim: &Value) -> bool {
    let Some(name) = json::opt_text(claim, "spec.storageClassName") else { return false };
    match cluster.get(ApiResourceType::STORAGE_CLASSES, "", name).await {
        Lookup::Found(class) => class["provisioner"] == NO_PROVISIONER,
        lookup => lookup.is_missing(),
    }
}

/// Returns each reason that keeps the volume from the claim, with its fix.
fn differences(claim: &Value, volume: &Value) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut differ = |field: &str, wanted: &str, offered: &str| {
        let fix = match field {
            "volumeMode" => format!(
                "Use a volume with volumeMode {wanted:?}. Changing the claim's mode also needs a change to its pods: \
                 Block needs volumeDevices, and Filesystem needs volumeMounts."
            ),
            _ => format!("Recreate the claim with {field} {offered:?}, or change the volume."),
        };
        found.push((
            format!("the claim asks for {field} {wanted:?}, and the volume has {offered:?}"),
            fix,
        ));
    };
    for (field, default) in [("storageClassName", ""), ("volumeMode", "Filesystem")] {
        let [wanted, offered] =
            [claim, volume].map(|it| it["spec"][field].as_str().unwrap_or(default));
        if wanted != offered {
            differ(field, wanted, offered);
        }
    }
    let (wanted, offered) = (
        &claim["spec"]["resources"]["requests"]["storage"],
        &volume["spec"]["capacity"]["storage"],
    );
    let bytes = |it: &Value| quantity::from_json(it).map_or(0, |it| it.value());
    if bytes(wanted) > bytes(offered) {
        differ(
            "storage",
            wanted.as_str().unwrap_or_default(),
            offered.as_str().unwrap_or_default(),
        );
    }
    let [wanted, offered] = [claim, volume].map(|it| json::texts(it, "spec.accessModes"));
    if wanted.iter().any(|it| !offered.contains(it)) {
        differ("accessModes", &wanted.join(", "), &offered.join(", "));
    }
    if claim["spec"]["selector"].is_object()
        && let Ok(selector) = LabelSelector::from_object(&claim["spec"]["selector"])
        && !selector.matches(meta::labels(volume))
    {
        let reason = format!("the volume's labels do not match the claim's selector {selector}");
        found.push((reason, "Label the volume to match.".to_owned()));
    }
    let owner = &volume["spec"]["claimRef"];
    let owner_name = format!("{}/{}", json::text(owner, "namespace"), json::text(owner, "name"));
    if volume["status"]["phase"] == "Released" {
        found.push((
            format!("the volume is Released and still refers to the deleted claim {owner_name}"),
            format!(
                "To reuse it with its data, run `kubectl patch pv {} -p '{{\"spec\":{{\"claimRef\":null}}}}'`.",
                kubectl_name(volume)
            ),
        ));
    } else if owner.is_object() && owner_name != meta::full_name(claim) {
        let fix = "A volume serves one claim. Use that claim, or create another volume.";
        found.push((format!("the volume belongs to the claim {owner_name}"), fix.to_owned()));
    }
    found
}

async fn explain_provisioning(cluster: &Cluster<'_>, claim: &Value) -> Finding {
    let this = title(claim);
    if let Some(volume) = json::opt_text(claim, "spec.volumeName") {
        let detail = cluster.last_warning(claim).await.map(|it| format!(": {}", message(&it)));
        return code::CLAIM_UNBOUND.proved(format!(
                "{this} is not bound to the volume {volume} that it names{}.",
                detail.unwrap_or_default()
            )).with_fix("Check that the PersistentVolume exists, is Available, and has the claim's class, size and access modes. \
             If it was deleted, the claim waits for it while `kactor volume list` shows it.");
    }
    let Some(class_name) = json::opt_text(claim, "spec.storageClassName") else {
        return code::CLAIM_UNBOUND
            .proved(format!(
                "{this} has no StorageClass, and no existing PersistentVolume matches it."
            ))
            .with_fix(format!(
                "Create a matching PersistentVolume, or recreate the claim with a class{}.",
                class_choices(cluster, None).await
            ));
    };
    let class = match cluster.get(ApiResourceType::STORAGE_CLASSES, "", class_name).await {
        Lookup::Found(class) => class,
        Lookup::Unreadable => Value::Null,
        Lookup::Missing => {
            return code::NOT_FOUND
                .proved(format!(
                    "StorageClass {class_name} does not exist, so {this} cannot get a volume."
                ))
                .with_fix(format!(
                    "Create that class, or recreate the claim with another one{}.",
                    class_choices(cluster, None).await
                ))
                .with_path_link(format!("storageclass/{class_name}"), "does not exist");
        }
    };
    if let Some(event) = cluster.last_event(claim, &["ProvisioningFailed"]).await {
        return code::PROVISIONING_FAILED.proved(format!("Provisioning a volume for {this} failed: {}.", message(&event))).with_fix(match message(&event).contains("ReadWriteMany") || message(&event).contains("access mode") {
                true => "Recreate the claim with accessModes: [ReadWriteOnce], or use a class for shared storage.".to_owned(),
                false if message(&event).contains("volumeMode Block") => "Recreate the claim with volumeMode: Filesystem and mount it with volumeMounts, or use a class that offers block devices.".to_owned(),
                false if message(&event).contains("DataSource") => "Recreate the claim with a dataSource that exists and is ready in its own namespace, or without one for an empty volume.".to_owned(),
                false => format!("Correct the claim or StorageClass {class_name} as the message says."),
            });
    }
    let provisioner = json::text(&class, "provisioner");
    if class["volumeBindingMode"] == "WaitForFirstConsumer"
        && meta::annotation(claim, SELECTED_NODE_ANNOTATION).is_none()
    {
        let pods =
            cluster.list(ApiResourceType::PODS, meta::namespace(claim)).await.unwrap_or_default();
        let bypasses = |pod: &&Value| {
            pod["spec"]["nodeName"].is_string()
                && json::list(pod, "spec.volumes")
                    .iter()
                    .any(|it| it["persistentVolumeClaim"]["claimName"] == meta::name(claim))
        };
        if let Some(pod) = pods.iter().find(bypasses) {
            return code::CLAIM_UNBOUND.proved(format!(
                    "{this} gets no volume: StorageClass {class_name} waits for the scheduler (WaitForFirstConsumer), \
                     which {} bypasses with spec.nodeName.",
                    title(pod)
                )).with_fix(format!(
                    "Replace nodeName with nodeSelector: {{kubernetes.io/hostname: {}}}, and recreate the pod.",
                    json::text(pod, "spec.nodeName")
                ));
        }
        return code::CLAIM_UNUSED.waiting(format!(
            "{this} gets its volume when the first pod that uses it is scheduled, as StorageClass {class_name} specifies."
        ));
    }
    if provisioner == NO_PROVISIONER {
        return code::CLAIM_UNBOUND.proved(format!("No PersistentVolume matches {this}, and StorageClass {class_name} has no provisioner.")).with_fix("Create a PersistentVolume with the claim's class, size and access modes.")
        .with_link(&class, "has no provisioner");
    }
    if provisioner.is_empty() || provisioner.starts_with(BUILT_IN_PROVISIONER_PREFIX) {
        return code::IN_PROGRESS
            .waiting(format!("{this} is waiting for its volume to be created."));
    }
    code::PROVISIONING_FAILED.likely(format!("The provisioner {provisioner} has not created a volume for {this}.")).with_fix(format!(
            "Check that this CSI driver is installed and that its controller pod is running, and read that pod's log. \
             Without that driver, recreate the claim with another class{}.",
            class_choices(cluster, Some(provisioner)).await
        ))
    .with_link(&class, format!("uses the provisioner {provisioner}"))
}

async fn class_choices(cluster: &Cluster<'_>, failing_provisioner: Option<&str>) -> String {
    let mut classes = cluster.list(ApiResourceType::STORAGE_CLASSES, "").await.unwrap_or_default();
    classes.retain(|it| failing_provisioner.is_none_or(|name| it["provisioner"] != name));
    match classes.is_empty() {
        true => String::new(),
        false => format!(" (available: {})", join_truncated(classes.iter().map(meta::name))),
    }
}

pub(crate) fn explain_volume(volume: &Value) -> Finding {
    if let Some(finding) = explain_hold(volume).or_else(|| explain_backup(volume)) {
        return finding;
    }
    let this = title(volume);
    let claim = json::text(volume, "spec.claimRef.name");
    match json::text(volume, "status.phase") {
        "Bound" => Finding::healthy(format!("{this} is bound to the claim {claim}.")),
        "Available" => Finding::healthy(format!("{this} is available to claims.")),
        "Released" => code::VOLUME_RELEASED.waiting(format!(
            "{this} still holds the data of the deleted claim {claim}, so no other claim gets it."
        ))
        .with_fix(format!(
            "To reuse it with its data, remove spec.claimRef with `kubectl edit pv {}`.",
            kubectl_name(volume)
        )),
        "Failed" => code::REPORTS_FAILURE.proved(format!(
            "{this} has failed: {}.",
            message(&volume["status"])
        )),
        _ => code::IN_PROGRESS.waiting(format!("{this} is Pending.")),
    }
}
