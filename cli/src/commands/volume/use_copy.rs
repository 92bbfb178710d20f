//! `kactor volume use`: gives a PVC the copy that the user has chosen.

use std::process::ExitCode;

use anyhow::ensure;
use kactor_client::blocking::block_on;
use kactor_model::meta;
use kactor_text::format::error_chain;
use kactor_volume_model::records::host_of;
use kactor_volume_model::report::ReportRequest;
use kactor_volume_model::survey::SurveyRecord;
use kactor_volume_ops::plan;

use super::backup_hosts::BackupHosts;
use super::holdings::Holdings;
use super::orders::Orders;
use crate::flags::volume::VolumeUseArgs;

pub fn run(args: &VolumeUseArgs) -> anyhow::Result<ExitCode> {
    block_on(async {
        let hosts = BackupHosts::connect(&args.connect)?;
        let orders = Orders { hosts: &hosts, is_confirmed: args.yes };
        let claim = hosts.claim_name(&args.claim);
        let volume = hosts.volume_of(&claim).await?;
        // A new PVC may need the size of the data.
        let request = ReportRequest { with_sizes: volume.is_none() };
        let mut evidence = Holdings::read(&hosts.client, request).await?.evidence;
        let home = volume
            .as_ref()
            .map(|it| SurveyRecord::of(it).unwrap_or_default().destination(host_of(it)).to_owned());
        let wanted = home.as_deref().filter(|it| evidence.report(it).is_some());
        let mut node = hosts.choose_node(wanted, volume.as_ref()).await?;
        let local =
            evidence.copies().find(|(host, it)| volume.is_none() && it.id(host) == args.copy);
        let source = local.and_then(|it| it.1.claim.clone()).unwrap_or_else(|| claim.clone());
        // The choice also outdates the backups of the other copies, and they describe a PVC that is gone.
        if evidence.report(meta::name(&node)).is_none_or(|it| it.has_backup_store) {
            match hosts.list(meta::name(&node), &source).await {
                Ok(listing) => evidence = evidence.with_backups(listing),
                Err(error) => {
                    eprintln!("warning: failed to list the backups: {}", error_chain(&error))
                }
            }
        }
        let chosen = plan::find_copy(&evidence, volume.as_ref(), &args.copy)?;
        match chosen.as_local() {
            Some((host, _)) => node = hosts.choose_node(Some(host), None).await?,
            None => ensure!(
                home.as_deref().is_none_or(|it| it == meta::name(&node)),
                "the volume's host is down; run `kactor volume restore` with --backup and --host"
            ),
        }
        let ordered = match &volume {
            Some(volume) => orders.replace(&evidence, volume, chosen, meta::name(&node)).await?,
            None => orders.create(&evidence, (&source, &chosen), &claim, &node).await?,
        };
        orders.follow(&[ordered], args.connect.output).await
    })
}
