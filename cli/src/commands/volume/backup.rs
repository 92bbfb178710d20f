//! `kactor volume backup`, which backs volumes up now, and `kactor volume backups`, which lists what is stored.

use std::process::ExitCode;

use anyhow::Context;
use kactor_backups::commands::{BackupListing, HostCommand};
use kactor_backups::engine::{Backup, Consistency};
use kactor_client::admin_api::parse;
use kactor_client::blocking::block_on;
use kactor_model::meta;
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::{error_chain, format_bytes};
use kactor_text::terminal::escape;
use serde::Serialize;

use super::backup_hosts::{BackupHosts, host_of};
use crate::flags::OutputFormat;
use crate::flags::volume_backup::{VolumeBackupArgs, VolumeBackupsArgs};
use crate::print::{self, table};

/// A backup in the output of these commands and of `kactor volume restore`.
#[derive(Serialize)]
pub(super) struct BackupRow {
    namespace: String,
    claim: String,
    id: String,
    time: String,
    host: String,
    bytes: Option<u64>,
    consistency: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repository: Option<String>,
}

impl BackupRow {
    pub fn new(claim: &ClaimName, backup: &Backup) -> Self {
        Self {
            namespace: claim.namespace.clone(),
            claim: claim.name.clone(),
            id: backup.id.clone(),
            time: backup.time.rfc3339(),
            host: backup.hostname.clone(),
            bytes: backup.bytes,
            consistency: backup.consistency.map(Consistency::name),
            repository: None,
        }
    }

    fn cells(&self) -> Vec<String> {
        let cells: [&str; 6] = [
            &self.claim,
            &short_id(&self.id),
            &self.time,
            &self.host,
            &self.bytes.map_or_else(|| "unknown".to_owned(), format_bytes),
            self.consistency.unwrap_or("-"),
        ];
        cells.map(str::to_owned).to_vec()
    }
}

/// The part of an ID that restic shows.
fn short_id(id: &str) -> String {
    id.chars().take(8).collect()
}

pub(super) fn describe(backup: &Backup) -> String {
    let id = short_id(&backup.id);
    let size = backup.bytes.map_or_else(|| "size unknown".to_owned(), format_bytes);
    format!("backup {} of {} ({size})", escape(&id), backup.time)
}

pub(super) fn print_json(rows: &[BackupRow]) -> anyhow::Result<()> {
    #[derive(Serialize)]
    struct Output<'a> {
        backups: &'a [BackupRow],
    }
    print::json(&kactor_json::to_value(Output { backups: rows })?);
    Ok(())
}

pub fn run(args: &VolumeBackupArgs) -> anyhow::Result<ExitCode> {
    block_on(async {
        let hosts = BackupHosts::connect(&args.connect)?;
        let (mut rows, mut code) = (Vec::new(), ExitCode::SUCCESS);
        for name in &args.claims {
            let claim = hosts.claim_name(name);
            match back_up(&hosts, &claim, args.verify).await {
                Ok(backup) => {
                    if args.connect.output == OutputFormat::Text {
                        println!("{claim}: made {}", describe(&backup));
                    }
                    rows.push(BackupRow::new(&claim, &backup));
                }
                Err(error) => {
                    eprintln!("kactor: failed to back up {claim}: {}", error_chain(&error));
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

async fn back_up(
    hosts: &BackupHosts,
    claim: &ClaimName,
    verify_all: bool,
) -> anyhow::Result<Backup> {
    let volume = hosts.volume_of(claim).await?.context("there is no such PVC")?;
    let command = HostCommand::StartBackup { volume: meta::name(&volume).to_owned(), verify_all };
    let job: String = parse(&hosts.send(host_of(&volume), command).await?)?;
    let result = hosts.follow(claim, (host_of(&volume), &job), None).await?;
    result.backup.context("the host reported no backup")
}

pub fn list(args: &VolumeBackupsArgs) -> anyhow::Result<ExitCode> {
    let listings = block_on(read_listings(args))?;
    let mut rows = Vec::new();
    for BackupListing { claim, repository, backups } in &listings {
        let repository = Some(repository.clone());
        let row = |it| BackupRow { repository: repository.clone(), ..BackupRow::new(claim, it) };
        rows.extend(backups.iter().map(row));
    }
    if args.connect.output == OutputFormat::Json {
        return print_json(&rows).map(|()| ExitCode::SUCCESS);
    }
    let cells: Vec<Vec<String>> = rows.iter().map(BackupRow::cells).collect();
    print!("{}", table(&["CLAIM", "ID", "TIME", "HOST", "SIZE", "CONSISTENCY"], &cells));
    if let [listing] = listings.as_slice() {
        println!("\nrestic repository: {}", escape(&listing.repository));
    }
    Ok(ExitCode::SUCCESS)
}

async fn read_listings(args: &VolumeBackupsArgs) -> anyhow::Result<Vec<BackupListing>> {
    let hosts = BackupHosts::connect(&args.connect)?;
    let claim = args.claim.as_deref().map(|it| hosts.claim_name(it));
    let volume = match &claim {
        Some(claim) => hosts.volume_of(claim).await.unwrap_or_default(),
        None => None,
    };
    let node = hosts.choose_node(args.host.as_deref(), volume.as_ref()).await?;
    let (host, namespace) = (meta::name(&node), hosts.client.namespace.clone());
    let claims: Vec<ClaimName> = match claim {
        Some(claim) => vec![claim],
        None => parse(&hosts.send(host, HostCommand::ListClaims { namespace }).await?)?,
    };
    let mut listings = Vec::new();
    for claim in &claims {
        listings.push(hosts.list(host, claim).await?);
    }
    Ok(listings)
}
