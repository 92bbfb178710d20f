//! Makes a pod's volumes, and brings those that it has up to date with their objects.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_volumes::content::Files;
use kactor_volumes::plan;

use super::{Host, facts, fetch, storage};
use crate::machine::Observed;
use crate::references::{self, PodReferences};
use crate::spec::Pod;
use crate::{claims, folder_sizes, huge_pages, limits};

/// Makes the volumes, and says what the pod's claims got.
pub(super) async fn mount_all(
    host: &Host,
    pod: &Pod,
    seen: &Observed,
) -> Result<BTreeMap<String, plan::Source>, String> {
    let mut volumes = wanted(host, pod)?;
    let (mut claims, folders) = claims::resolve_all(host, pod, &mut volumes).await?;
    claims.extend(storage::mount(host, pod, &mut volumes).await?);
    claims.extend(mount_file_systems(host, pod, &mut volumes).await?);
    let trouble = make(host, pod, seen, &volumes).await?.1;
    for it in &folders {
        let sized = folder_sizes::begin(host, &pod.metadata.uid, it).await;
        sized
            .map_err(|why| format!("MountVolume.SetUp failed for volume \"{}\" : {why}", it.own))?;
    }
    trouble.map_or(Ok(claims), Err)
}

/// Has programs of the host mount their volumes, and says which have another source in truth.
async fn mount_file_systems(
    host: &Host,
    pod: &Pod,
    volumes: &mut [plan::Volume],
) -> Result<BTreeMap<String, plan::Source>, String> {
    let mut out = BTreeMap::new();
    for volume in volumes {
        let name = volume.name.clone();
        let failed = |why| format!("MountVolume.SetUp failed for volume \"{name}\" : {why}");
        if let plan::Source::Iscsi(lun) = &volume.source {
            volume.source = storage::log_in(host, pod, lun).await.map_err(failed)?;
            out.insert(volume.name.clone(), volume.source.clone());
        }
        let mounted = host.volumes.mount_file_system(&pod.metadata.uid, volume).await;
        let source = mounted.map_err(|it| failed(it.why))?;
        if let Some(source) = source {
            volume.source = source.clone();
            out.insert(volume.name.clone(), source);
        }
    }
    Ok(out)
}

fn wanted(host: &Host, pod: &Pod) -> Result<Vec<plan::Volume>, String> {
    let mut volumes = plan::read(&pod.spec.volumes).map_err(|it| it.to_string())?;
    let allocatable = host.config.facts.allocatable_memory_bytes;
    limits::bound_memory_volumes(pod, allocatable, &mut volumes);
    huge_pages::choose(pod, &mut volumes);
    Ok(volumes)
}

/// Brings a running pod's files up to date with their objects, then what storage drivers have mounted. Its other volumes are not
/// asked for: a claim that is gone must not let a token run out either.
pub async fn refresh(host: &Host, pod: &Pod, seen: &Observed) -> Result<(), String> {
    let volumes = plan::read(&pod.spec.volumes).map_err(|it| it.to_string())?;
    let (files, mut others): (Vec<_>, Vec<_>) =
        volumes.into_iter().partition(|it| matches!(it.source, plan::Source::Projected { .. }));
    others.retain(|it| matches!(seen.claims.get(&it.name), Some(plan::Source::Mounted { .. })));
    folder_sizes::measure(host, &pod.metadata.uid).await;
    let trouble = make(host, pod, seen, &files).await?.1;
    claims::resolve(host, pod, &mut others).await?;
    storage::renew(host, pod, &mut others).await?;
    trouble.map_or(Ok(()), Err)
}

/// Of a pod whose volumes were mounted before. One whose files cannot be made keeps those that it has and hinders no other: a
/// ConfigMap that is gone must not let a token run out. Says where they are, and the first one's trouble.
pub(super) async fn bring_up_to_date(
    host: &Host,
    pod: &Pod,
    seen: &Observed,
) -> Result<(BTreeMap<String, PathBuf>, Option<String>), String> {
    let mut volumes = wanted(host, pod)?;
    claims::recall(&seen.claims, &mut volumes);
    make(host, pod, seen, &volumes).await
}

async fn make(
    host: &Host,
    pod: &Pod,
    seen: &Observed,
    volumes: &[plan::Volume],
) -> Result<(BTreeMap<String, PathBuf>, Option<String>), String> {
    let (contents, trouble) = match fetch(host, pod, &references::of_volumes(volumes)).await {
        Ok(fetched) => {
            let facts = facts(host, pod, seen);
            contents(&PodReferences { pod, facts: &facts, fetched: &fetched }, volumes)
        }
        // Whoever has its files already can do without the control plane.
        Err(why) => (BTreeMap::new(), Some(why)),
    };
    let stamp = host.env.wall().0.to_string();
    let mounted = host.volumes.mount(pod, volumes, contents, &stamp).await;
    Ok((mounted.map_err(|it| it.to_string())?, trouble))
}

/// The files of each volume that has some to be made, and the first one's trouble.
fn contents(
    known: &PodReferences<'_>,
    volumes: &[plan::Volume],
) -> (BTreeMap<String, Files>, Option<String>) {
    let (mut contents, mut trouble) = (BTreeMap::new(), None);
    for volume in volumes {
        let plan::Source::Projected { sources, default_mode } = &volume.source else { continue };
        match kactor_volumes::content::files(sources, *default_mode, known) {
            Ok(files) => drop(contents.insert(volume.name.clone(), files)),
            Err(why) => {
                let name = &volume.name;
                let why = format!("MountVolume.SetUp failed for volume \"{name}\" : {why}");
                trouble = trouble.or(Some(why));
            }
        }
    }
    (contents, trouble)
}
