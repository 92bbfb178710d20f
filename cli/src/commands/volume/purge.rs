//! `kactor volume purge`: deletes the data of a volume in the trash before it expires.

use std::process::ExitCode;

use anyhow::bail;
use kactor_agent::volume_report::{PURGE_OPERATION, VolumeNames};
use kactor_client::blocking::block_on;
use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

use super::list::{HOST_TIMEOUT, VolumeList, list_trash};
use super::operation_path;
use crate::flags::OutputFormat;
use crate::flags::volume::VolumePurgeArgs;
use crate::progress::Progress;
use crate::{print, prompt};

pub fn run(args: &VolumePurgeArgs) -> anyhow::Result<ExitCode> {
    block_on(purge(args))
}

async fn purge(args: &VolumePurgeArgs) -> anyhow::Result<ExitCode> {
    let client = args.connect.client()?.with_timeout(HOST_TIMEOUT);
    let mut list: VolumeList = list_trash(&client).await?;
    let namespace = args.connect.remote.namespace.as_deref();
    list.volumes.retain(|it| {
        it.volume == args.volume && namespace.is_none_or(|namespace| it.namespace == namespace)
    });
    for warning in &list.warnings {
        eprintln!("warning: {warning}");
    }
    if list.volumes.is_empty() {
        bail!("volume {:?} was not found in the trash; see `kactor volume list`", args.volume);
    }
    for it in &list.volumes {
        let entry = format!("the data of {}/{} on {}", it.namespace, it.claim, it.host);
        if !args.yes {
            println!("{} will be deleted; this cannot be undone", escape(&entry));
            if !prompt::confirm("purging a volume")? {
                return Ok(ExitCode::FAILURE);
            }
        }
        let body = kactor_json::to_value(VolumeNames { volumes: vec![it.volume.clone()] })?;
        let path = operation_path(&it.host, PURGE_OPERATION);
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
