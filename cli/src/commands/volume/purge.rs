//! `kactor volume purge`: deletes an orphan, or a trash entry before it expires.

use std::process::ExitCode;

use anyhow::bail;
use kactor_client::blocking::block_on;
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;
use kactor_volume_model::report::{CopyState, PURGE_OPERATION, REMOVE_OPERATION, VolumeNames};

use super::host_paths::operation_path;
use super::list::{HOST_TIMEOUT, MOVED_SUFFIX, TRASH_STATE, VolumeRow, list_all};
use crate::flags::OutputFormat;
use crate::flags::volume::VolumePurgeArgs;
use crate::progress::Progress;
use crate::{print, prompt};

pub fn run(args: &VolumePurgeArgs) -> anyhow::Result<ExitCode> {
    block_on(purge(args))
}

async fn purge(args: &VolumePurgeArgs) -> anyhow::Result<ExitCode> {
    let client = args.connect.client()?.with_timeout(HOST_TIMEOUT);
    let mut list = list_all(&client, args.connect.remote.namespace.as_deref()).await?;
    let is_named = |it: &VolumeRow| {
        it.id.as_ref() == Some(&args.volume)
            || (it.volume == args.volume && it.state == TRASH_STATE)
    };
    let (named, others): (Vec<_>, Vec<_>) =
        std::mem::take(&mut list.volumes).into_iter().partition(is_named);
    list.volumes = named;
    for warning in &list.warnings {
        eprintln!("warning: {}", escape(warning));
    }
    if list.volumes.is_empty() {
        bail!(
            "volume {:?} was not found in the trash, and no copy has that ID; see `kactor volume list`",
            args.volume
        );
    }
    for it in &list.volumes {
        let id = it.id.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
        let entry = format!("the data of {}/{} on {}{id}", it.namespace, it.claim, it.host);
        if it.copy.as_ref().is_some_and(|it| it.state == CopyState::Assigned) {
            bail!(
                "{} belongs to a PV; only trash entries and orphans can be purged",
                escape(&entry)
            );
        }
        if let Some(loss) = describe_loss(it, &others) {
            eprintln!("warning: {} {loss}", escape(&entry));
        }
        if !args.yes {
            println!("{} will be deleted; this cannot be undone", escape(&entry));
            if !prompt::confirm("purging a volume")? {
                return Ok(ExitCode::FAILURE);
            }
        }
        let (operation, body) = match &it.copy {
            Some(copy) => (REMOVE_OPERATION, kactor_json::to_value(copy.to_ref())?),
            None => (
                PURGE_OPERATION,
                kactor_json::to_value(VolumeNames { volumes: vec![it.volume.clone()] })?,
            ),
        };
        let path = operation_path(&it.host, operation);
        let response = client.post(&path, &body);
        Progress::new(&Env::host()).during("deleting the data", response).await?.json()?;
        if args.connect.output == OutputFormat::Text {
            println!("deleted {}", escape(&entry));
        }
    }
    if args.connect.output == OutputFormat::Json {
        print::json(&kactor_json::to_value(&list)?);
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns `None` for what a move has left behind, as long as the moved data exists.
fn describe_loss(row: &VolumeRow, others: &[VolumeRow]) -> Option<&'static str> {
    let lineage = |it: &VolumeRow| Some(it.copy.as_ref()?.identity.as_ref()?.lineage.clone());
    let is_related = |it: &VolumeRow| {
        it.volume == row.volume || (lineage(it).is_some() && lineage(it) == lineage(row))
    };
    if !others.iter().any(|it| it.used_bytes.is_some() && is_related(it)) {
        return Some(
            "is the only copy on any host that answers; `kactor volume backups` shows if it has a backup",
        );
    }
    let is_moved = row.claim.ends_with(MOVED_SUFFIX);
    (!is_moved).then_some("may be the only copy of its latest writes")
}
