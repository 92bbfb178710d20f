//! `kactor volume restore`: puts an order on a PV, and follows the host that carries it out.
//!
//! The restore continues without this command.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use kactor_backups::commands::{BackupListing, HostCommand};
use kactor_backups::engine::Backup;
use kactor_client::blocking::block_on;
use kactor_json::{Value, json};
use kactor_model::volume_transfer::node_affinity;
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING, HOLD_ANNOTATION,
    PROVISIONED_BY_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION,
};
use kactor_model::{json, meta};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER, LOCAL_PV_ROOT_ANNOTATION};
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;
use kactor_volume_model::records::{
    ClaimDescription, HOLD_REASON, RestoreOrder, claim_of, identity_tags, uses_claim,
};

use super::backup::{BackupRow, describe, print_json};
use super::backup_hosts::{BackupHosts, VOLUMES_PATH, claims_path, host_of};
use crate::flags::OutputFormat;
use crate::flags::volume_backup::VolumeRestoreArgs;
use crate::prompt::confirm;

/// How often a cancellation is tried while the host's writes to the PV come first.
const CANCEL_TRIES_MAX: u32 = 8;

/// A PV and the order that was put on it.
type OrderedVolume = (Value, RestoreOrder);

pub fn run(args: &VolumeRestoreArgs) -> anyhow::Result<ExitCode> {
    block_on(async {
        let hosts = BackupHosts::connect(&args.connect)?;
        let ordered = match args.claim.as_deref().map(|it| hosts.claim_name(it)) {
            Some(claim) if args.cancel => return cancel(&hosts, &claim).await,
            Some(claim) => vec![order_claim(&hosts, &claim, args).await?],
            None => order_lost(&hosts, args).await?,
        };
        let (mut rows, mut code) = (Vec::new(), ExitCode::SUCCESS);
        for (volume, order) in &ordered {
            let (claim, name) = (claim_of(volume), meta::name(volume));
            match hosts.follow(&claim, (&order.host, &order.job(name)), Some(name)).await {
                Ok(result) => {
                    if args.connect.output == OutputFormat::Text {
                        let what =
                            result.backup.as_ref().map(|it| format!("restored {}", describe(it)));
                        let what = what.unwrap_or_else(|| "its data is".to_owned());
                        println!("{claim}: {what} on {}", order.host);
                    }
                    rows.extend(result.backup.map(|it| BackupRow::new(&claim, &it)));
                }
                Err(error) => {
                    eprintln!("kactor: failed to restore {claim}: {}", error_chain(&error));
                    code = ExitCode::FAILURE;
                }
            }
        }
        if args.connect.output == OutputFormat::Json {
            print_json(&rows)?;
        }
        Ok(code)
    })
}

fn ensure_confirmed(args: &VolumeRestoreArgs) -> anyhow::Result<()> {
    ensure!(args.yes || confirm("a restore")?, "nothing was changed");
    Ok(())
}

/// Without an ID, returns the newest backup. A volume that is to be replaced gets only one of its own.
fn choose_backup<'a>(
    listing: &'a BackupListing,
    id: Option<&str>,
    replaced: Option<&Value>,
) -> anyhow::Result<&'a Backup> {
    let BackupListing { claim, backups, .. } = listing;
    let repository = escape(&listing.repository);
    let newest = backups.last().with_context(|| format!("{repository} has no backups"))?;
    if let Some(id) = id {
        let matching: Vec<&Backup> = backups.iter().filter(|it| it.id.starts_with(id)).collect();
        let [backup] = matching[..] else {
            bail!("{} backups of {claim} have an ID that starts with {id:?}", matching.len());
        };
        return Ok(backup);
    }
    let Some(volume) = replaced else { return Ok(newest) };
    let tags = identity_tags(meta::name(volume), json::text(volume, "spec.claimRef.uid"));
    backups.iter().rfind(|it| tags.iter().any(|tag| it.tags.contains(tag))).with_context(|| {
        format!(
            "the backups of {claim} are of an earlier PVC with that name; choose one from `kactor volume \
             backups` with --backup"
        )
    })
}

async fn order_claim(
    hosts: &BackupHosts,
    source: &ClaimName,
    args: &VolumeRestoreArgs,
) -> anyhow::Result<OrderedVolume> {
    let volume = match hosts.volume_of(source).await {
        Err(_) if args.to.is_some() => None,
        other => other?,
    };
    let node = hosts.choose_node(args.host.as_deref(), volume.as_ref()).await?;
    let host = meta::name(&node);
    let replaced = volume.as_ref().filter(|_| args.to.is_none());
    if let Some(old_host) = replaced.map(host_of).filter(|it| *it != host) {
        ensure!(
            args.host.is_some(),
            "{old_host} is down; name the host that takes over with --host"
        );
        let is_up = hosts.ready_nodes().await?.iter().any(|it| meta::name(it) == old_host);
        ensure!(
            !is_up,
            "the volume's host {old_host} is up; use --to, or `kactor volume move` first"
        );
    }
    let listing = hosts.list(host, source).await?;
    let backup = choose_backup(&listing, args.backup.as_deref(), replaced)?;
    let ordered = match replaced {
        Some(volume) => {
            announce_replacement(hosts, volume, backup, host).await?;
            ensure_confirmed(args)?;
            // The PV's annotations may have changed during the prompt.
            let current = hosts.volume_of(source).await?;
            let current = current.filter(|it| meta::uid(it) == meta::uid(volume));
            let current = current.filter(|it| host_of(it) == host_of(volume));
            let current = current.context("the volume has changed; try again")?;
            let order = RestoreOrder::new(&current, host, hosts.env.wall());
            put_order(hosts, current, RestoreOrder { backup: Some(backup.id.clone()), ..order })
                .await?
        }
        None => {
            let name = hosts.claim_name(args.to.as_deref().unwrap_or(&source.name));
            create_claim(hosts, &name, (source, backup), &node).await?
        }
    };
    hosts.send(host, HostCommand::StartRestores).await?;
    Ok(ordered)
}

async fn announce_replacement(
    hosts: &BackupHosts,
    volume: &Value,
    backup: &Backup,
    host: &str,
) -> anyhow::Result<()> {
    let claim = claim_of(volume);
    let pods = hosts.client.get(&format!("/api/v1/namespaces/{}/pods", claim.namespace)).await?;
    let pods = pods.json()?;
    eprintln!("{claim} gets the data of {} on {host}:", describe(backup));
    match host_of(volume) {
        old_host if old_host == host => eprintln!("  - its current data goes to the trash"),
        old_host => eprintln!("  - its data on {old_host} is no longer used"),
    }
    for pod in json::list(&pods, "items").iter().filter(|it| uses_claim(it, &claim.name)) {
        let name = meta::name(pod);
        ensure!(
            !json::list(pod, "metadata.ownerReferences").is_empty(),
            "pod {name} uses the volume, and nothing would create it again; delete it first"
        );
        eprintln!("  - pod {name} is restarted");
    }
    Ok(())
}

/// Returns `false` if the PV has changed since it was read.
async fn annotate(hosts: &BackupHosts, volume: &Value, annotations: Value) -> anyhow::Result<bool> {
    let mut patch = json!({ "metadata": { "annotations": annotations } });
    json::copy(&mut patch, volume, "metadata.resourceVersion");
    let path = format!("{VOLUMES_PATH}/{}", meta::name(volume));
    let response = hosts.client.merge_patch(&path, &patch).await?;
    if response.code == 409 { Ok(false) } else { response.json().map(|_| true) }
}

/// Fails while `host` swaps the volume's directory. Without its order and hold, a pod could start on either data.
fn ensure_not_swapping(volume: &Value, host: &str) -> anyhow::Result<()> {
    ensure!(
        RestoreOrder::of(volume).is_none_or(|it| !it.is_swapping || it.host != host),
        "{host} is already putting the restored data of {} in place; wait for that, and start {host} if it is down",
        claim_of(volume)
    );
    Ok(())
}

async fn put_order(
    hosts: &BackupHosts,
    volume: Value,
    order: RestoreOrder,
) -> anyhow::Result<OrderedVolume> {
    let claim = claim_of(&volume);
    ensure!(
        meta::annotation(&volume, TRANSFER_ANNOTATION).is_none(),
        "{claim} is being moved or cloned; wait for that, or cancel it"
    );
    // Another host may take over, because the one that swaps may be lost.
    ensure_not_swapping(&volume, &order.host)?;
    let text = serde_json::to_string(&order)?;
    // From now on, a missing directory is not created empty.
    let annotations = json!({ RESTORE_ANNOTATION: text, DIRECTORY_ANNOTATION: DIRECTORY_CREATED });
    let is_saved = annotate(hosts, &volume, annotations).await?;
    ensure!(is_saved, "the volume of {claim} has changed; try again");
    Ok((volume, order))
}

/// Creates a PVC, and a PV that is held until it has the backup's data.
async fn create_claim(
    hosts: &BackupHosts,
    name: &ClaimName,
    (source, backup): (&ClaimName, &Backup),
    node: &Value,
) -> anyhow::Result<OrderedVolume> {
    let host = meta::name(node);
    let description = backup.description.as_deref().and_then(|it| serde_json::from_str(it).ok());
    let description: ClaimDescription =
        description.context("another program made this backup; read it with restic")?;
    let ClaimDescription { storage_class, size, access_modes, labels } = description;
    let dir = meta::annotation(node, LOCAL_PV_ROOT_ANNOTATION)
        .with_context(|| format!("{host} has no directory for local volumes"))?;
    let class =
        hosts.get(&format!("/apis/storage.k8s.io/v1/storageclasses/{storage_class}")).await?;
    let policy =
        class.as_ref().and_then(|it| json::opt_text(it, "reclaimPolicy")).unwrap_or("Delete");
    let volume_name = format!("pvc-{}", hosts.env.random_uuid());
    let claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": { "name": name.name, "labels": labels },
        "spec": {
            "accessModes": access_modes,
            "storageClassName": storage_class,
            "volumeName": volume_name,
            "resources": { "requests": { "storage": size } },
        },
    });
    let claim = hosts.client.post(&claims_path(&name.namespace), &claim).await?.json();
    let claim = claim.with_context(|| format!("failed to create PVC {name}"))?;
    let order = RestoreOrder {
        attempt: hosts.env.wall().0,
        host: host.to_owned(),
        source: source.clone(),
        backup: Some(backup.id.clone()),
        only_if_missing: true,
        is_swapping: false,
        error: None,
    };
    let order_text = serde_json::to_string(&order)?;
    let volume = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": volume_name,
            "labels": { LOCAL_PV_NODE_LABEL: host },
            "annotations": {
                PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER,
                DIRECTORY_ANNOTATION: DIRECTORY_CREATED,
                HOLD_ANNOTATION: HOLD_REASON,
                RESTORE_ANNOTATION: order_text,
            },
            "finalizers": [LOCAL_PV_PROVISIONER],
        },
        "spec": {
            "capacity": { "storage": size },
            "accessModes": access_modes,
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": storage_class,
            "claimRef": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": name.namespace,
                "name": name.name,
                "uid": meta::uid(&claim),
            },
            "local": { "path": format!("{dir}/{volume_name}") },
            "nodeAffinity": node_affinity(node),
        },
    });
    let volume = hosts.client.post(VOLUMES_PATH, &volume).await?.json();
    let volume = volume.with_context(|| format!("failed to create the PV; delete PVC {name}"))?;
    Ok((volume, order))
}

async fn order_lost(
    hosts: &BackupHosts,
    args: &VolumeRestoreArgs,
) -> anyhow::Result<Vec<OrderedVolume>> {
    let nodes = hosts.ready_nodes().await?;
    let is_up = |host: &str| nodes.iter().any(|it| meta::name(it) == host);
    if let Some(host) = &args.host {
        ensure!(is_up(host), "{host} is not a ready host");
    }
    let path = format!("{VOLUMES_PATH}?labelSelector={LOCAL_PV_NODE_LABEL}");
    let volumes = hosts.client.get(&path).await?.json()?;
    let namespace = args.connect.remote.namespace.as_ref();
    let mut planned: Vec<OrderedVolume> = Vec::new();
    for volume in json::list(&volumes, "items") {
        let (claim, old_host) = (claim_of(volume), host_of(volume));
        if json::text(volume, "status.phase") != "Bound"
            || meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING)
            || namespace.is_some_and(|it| *it != claim.namespace)
            || (is_up(old_host) && RestoreOrder::of(volume).is_some_and(|it| !it.only_if_missing))
        {
            continue;
        }
        let Some(host) = Some(old_host).filter(|it| is_up(it)).or(args.host.as_deref()) else {
            eprintln!(
                "skipping {claim}: {old_host} is down; name the host that takes over with --host"
            );
            continue;
        };
        let order = RestoreOrder::for_lost_volume(volume, host, hosts.env.wall());
        // An order that no backup can satisfy would be retried forever.
        let listing = hosts.list(host, &order.source).await;
        match listing
            .and_then(|it| choose_backup(&it, order.backup.as_deref(), Some(volume)).map(|_| ()))
        {
            Ok(()) => {
                match host == old_host {
                    true => eprintln!("{claim} is restored on {host} if its directory is missing"),
                    false => eprintln!(
                        "{claim} is restored on {host}; its data on {old_host} is no longer used"
                    ),
                }
                planned.push((volume.clone(), order));
            }
            Err(error) => eprintln!("skipping {claim}: {}", error_chain(&error)),
        }
    }
    ensure!(!planned.is_empty(), "there is no volume to restore");
    ensure_confirmed(args)?;
    let mut ordered = Vec::new();
    for (volume, order) in planned {
        let host = order.host.clone();
        ordered.push(put_order(hosts, volume, order).await?);
        hosts.send(&host, HostCommand::StartRestores).await?;
    }
    Ok(ordered)
}

async fn cancel(hosts: &BackupHosts, claim: &ClaimName) -> anyhow::Result<ExitCode> {
    for _ in 0..CANCEL_TRIES_MAX {
        let Some(order) = remove_order(hosts, claim).await? else { continue };
        // A host that is down removes its copy when it starts.
        let _ = hosts.send(&order.host, HostCommand::StartRestores).await;
        eprintln!("canceled the restore of {claim}; if it has no data, its pods keep waiting");
        return Ok(ExitCode::SUCCESS);
    }
    bail!("the volume of {claim} keeps changing; try again")
}

/// Returns `None` if the PV has changed since it was read.
async fn remove_order(
    hosts: &BackupHosts,
    claim: &ClaimName,
) -> anyhow::Result<Option<RestoreOrder>> {
    let volume =
        hosts.volume_of(claim).await?.with_context(|| format!("there is no PVC {claim}"))?;
    let order =
        RestoreOrder::of(&volume).with_context(|| format!("{claim} is not being restored"))?;
    // A host that has left the cluster will never finish.
    if hosts.get(&format!("/api/v1/nodes/{}", order.host)).await?.is_some() {
        ensure_not_swapping(&volume, &order.host).context("it is too late to cancel")?;
    }
    let mut annotations = json!({ RESTORE_ANNOTATION: null });
    if meta::annotation(&volume, HOLD_ANNOTATION) == Some(HOLD_REASON) {
        annotations[HOLD_ANNOTATION] = Value::Null;
    }
    Ok(annotate(hosts, &volume, annotations).await?.then_some(order))
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;

    use super::*;

    #[test]
    fn only_another_host_may_supersede_an_order_during_its_swap() {
        for (is_swapping, host, is_allowed) in
            [(false, "a", true), (true, "a", false), (true, "b", true)]
        {
            let mut volume = json!({ "metadata": { "name": "pvc-1" } });
            let order =
                RestoreOrder { is_swapping, ..RestoreOrder::new(&volume, "a", Timestamp(1)) };
            let text = serde_json::to_string(&order).unwrap();
            meta::set_annotation(&mut volume, RESTORE_ANNOTATION, &text);
            assert_eq!(ensure_not_swapping(&volume, host).is_ok(), is_allowed, "{text} {host}");
        }
    }

    #[test]
    fn backup_of_an_earlier_pvc_replaces_data_only_if_it_is_named() {
        let backups = [("a1", "claim-uid=1"), ("a2", "volume=pvc-1"), ("b3", "claim-uid=3")];
        let backups = backups.map(|(id, tag)| Backup {
            id: id.to_owned(),
            time: Timestamp::EPOCH,
            hostname: String::new(),
            tags: vec![tag.to_owned()],
            description: None,
            bytes: None,
            files: 0,
            consistency: None,
        });
        let claim = ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() };
        let listing = BackupListing { claim, repository: String::new(), backups: backups.to_vec() };
        let volume = |name: &str, uid: &str| {
            Some(json!({ "metadata": { "name": name }, "spec": { "claimRef": { "uid": uid } } }))
        };
        for (id, replaced, expected) in [
            (None, None, Some("b3")),
            (None, volume("pvc-1", "1"), Some("a2")),
            (None, volume("pvc-9", "9"), None),
            (Some("b"), volume("pvc-9", "9"), Some("b3")),
            (Some("a"), None, None),
            (Some("c"), None, None),
        ] {
            let chosen = choose_backup(&listing, id, replaced.as_ref()).ok();
            assert_eq!(chosen.map(|it| it.id.as_str()), expected, "{id:?} {replaced:?}");
        }
    }
}
