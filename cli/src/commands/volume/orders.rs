//! Announces, stores and follows what `kactor volume restore` and `kactor volume use` have planned.
//!
//! A stored order is carried out without the command.

use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use kactor_client::blocking::block_on;
use kactor_history::response::OrderedRestore;
use kactor_json::{Value, json};
use kactor_model::{json, meta};
use kactor_protocol::node_calls::ClaimName;
use kactor_text::format::{error_chain, format_duration};
use kactor_text::terminal::escape;
use kactor_volume_model::commands::HostCommand;
use kactor_volume_model::records::{RestoreOrder, claim_of, host_of, uses_claim};
use kactor_volume_ops::evidence::{Candidate, Evidence, HostAnswer};
use kactor_volume_ops::failover;
use kactor_volume_ops::plan::{self, NewClaim, PlannedVolume, Stamp, VolumePlan};
use kactor_volume_ops::settings::BACKUP_LABEL;

use super::backup::{BackupRow, describe, print_json};
use super::backup_hosts::{BackupHosts, VOLUMES_PATH, claims_path};
use crate::flags::{ConnectArgs, OutputFormat};
use crate::prompt::confirm;

/// How often a write is tried while a host's writes to the PV come first.
pub(super) const WRITE_TRIES_MAX: u32 = 8;

/// A PV and the order that was put on it, if it needed one.
pub(super) type OrderedVolume = (Value, Option<RestoreOrder>);

pub(super) struct Orders<'a> {
    pub hosts: &'a BackupHosts,
    pub is_confirmed: bool,
}

/// Says what becomes of the volume's directories.
fn describe_losers(evidence: &Evidence, volume: &Value, order: &RestoreOrder) -> Vec<String> {
    let (host, old_host, mut lines) = (order.host.as_str(), host_of(volume), Vec::new());
    let subject = match host == old_host {
        true => "its current data".to_owned(),
        false => {
            lines.push(format!("its data on {old_host} is no longer used"));
            format!("its other directory on {host}")
        }
    };
    let Some(report) = evidence.report(host) else {
        lines.push(match order.only_if_missing {
            true => format!("if {host} has a directory of it, that is kept instead"),
            false => format!("{subject} goes to the trash, which a host of 0.2 may empty at once"),
        });
        return lines;
    };
    let is_in_the_way = report.copies.iter().any(|it| {
        it.volume == meta::name(volume) && !it.is_in_trash() && order.local != Some(it.to_ref())
    });
    if is_in_the_way {
        lines.push(match report.trash_retention_ms {
            _ if order.only_if_missing && host == old_host => format!("{subject} is kept instead"),
            0 => format!("{subject} is DELETED, because the trash of {host} is switched off"),
            ms => format!("{subject} goes to the trash for {}", format_duration(ms / 1000)),
        });
    }
    lines
}

fn warn(warnings: Vec<String>) {
    for warning in warnings {
        eprintln!("warning: {}", escape(&warning));
    }
}

/// Waits until the host has carried out the order of an undo.
pub fn follow_undo(connect: &ConnectArgs, restore: &OrderedRestore) -> anyhow::Result<()> {
    let OrderedRestore { claim, volume, host, job } = restore;
    block_on(async {
        let hosts = BackupHosts::connect(connect)?;
        hosts.start_restore(claim, host).await?;
        hosts.follow_restore(claim, (host.as_str(), job.as_str()), volume).await.map(drop)
    })
}

impl Orders<'_> {
    pub fn confirm(&self) -> anyhow::Result<()> {
        ensure!(self.is_confirmed || confirm("a restore")?, "nothing was changed");
        Ok(())
    }

    /// Fails if the host lacks the disk or the space.
    async fn check(
        &self,
        evidence: &Evidence,
        order: &RestoreOrder,
        volume: Option<&Value>,
    ) -> anyhow::Result<()> {
        let host = order.host.as_str();
        if let Some(HostAnswer::Silent(error)) = evidence.hosts.get(host) {
            bail!("{host} does not say what it holds: {error}");
        }
        let backup =
            order.backup.clone().filter(|_| order.local.is_none() && !evidence.runs_0_2(host));
        let Some(backup) = backup else { return Ok(()) };
        let (source, volume) = (order.source.clone(), volume.map(|it| meta::name(it).to_owned()));
        let checked =
            self.hosts.send(host, HostCommand::CheckRestore { source, backup, volume }).await;
        checked
            .map(drop)
            .with_context(|| format!("failed to restore {}; nothing was changed", order.source))
    }

    /// Checks the plan, and prints what it does. `group` are the volumes that are restored with this one.
    pub async fn announce(
        &self,
        evidence: &Evidence,
        volume: &Value,
        plan: &VolumePlan,
        group: &[PlannedVolume],
    ) -> anyhow::Result<()> {
        let claim = claim_of(volume);
        if plan.chosen.is_none() && plan.order.is_none() {
            eprintln!(
                "{claim} stops waiting; no copy was found, so it starts as a new volume unless its host has one"
            );
            return Ok(());
        }
        let what = plan
            .chosen
            .as_ref()
            .map_or_else(|| "its unfinished restore".to_owned(), ToString::to_string);
        let Some(order) = &plan.order else {
            eprintln!(
                "{claim} keeps {}; its other copies become outdated, so retention removes such backups in time",
                escape(&what)
            );
            return Ok(());
        };
        self.check(evidence, order, Some(volume)).await?;
        let mut lines = describe_losers(evidence, volume, order);
        if failover::is_pending(volume, order) {
            let old_host = host_of(volume);
            lines.push(format!("if {old_host} returns with the data first, this is canceled"));
        }
        if !order.only_if_missing || order.host != host_of(volume) {
            let pods = self
                .hosts
                .client
                .get(&format!("/api/v1/namespaces/{}/pods", claim.namespace))
                .await?
                .json()?;
            for pod in json::list(&pods, "items").iter().filter(|it| uses_claim(it, &claim.name)) {
                let (name, node) = (meta::name(pod), json::text(pod, "spec.nodeName"));
                if !json::list(pod, "metadata.ownerReferences").is_empty() {
                    lines.push(format!("pod {name} is restarted"));
                    continue;
                }
                ensure!(
                    evidence.report(node).is_none() && !evidence.runs_0_2(node),
                    "pod {name} uses the volume, and nothing would create it again; delete it first"
                );
                lines.push(format!("pod {name} has no controller; create it again"));
            }
        }
        eprintln!("{claim} gets the data of {} on {}", escape(&what), order.host);
        lines.iter().for_each(|it| eprintln!("  - {}", escape(it)));
        plan.chosen.iter().for_each(|it| warn(plan::warnings_among(evidence, it, group)));
        Ok(())
    }

    /// Returns `false` if the PV has changed since it was read.
    pub async fn annotate(&self, volume: &Value, annotations: &Value) -> anyhow::Result<bool> {
        let path = format!("{VOLUMES_PATH}/{}", meta::name(volume));
        let response =
            self.hosts.client.merge_patch(&path, &plan::annotate(volume, annotations)).await?;
        if response.code == 409 { Ok(false) } else { response.json().map(|_| true) }
    }

    pub async fn store(&self, volume: &Value, plan: VolumePlan) -> anyhow::Result<OrderedVolume> {
        for _ in 0..WRITE_TRIES_MAX {
            let current = self.hosts.get(&format!("{VOLUMES_PATH}/{}", meta::name(volume))).await?;
            let Some(current) = current.filter(|it| plan::is_still_valid(volume, it)) else {
                break;
            };
            if self.annotate(&current, &plan.annotations).await? {
                if let Some(order) = &plan.order {
                    self.hosts.start_restore(&claim_of(volume), &order.host).await?;
                }
                return Ok((current, plan.order));
            }
        }
        bail!("the volume of {} has changed; try again", claim_of(volume))
    }

    /// Gives an existing PVC the data of `chosen`, once the user agrees.
    pub async fn replace(
        &self,
        evidence: &Evidence,
        volume: &Value,
        chosen: Candidate,
        host: &str,
    ) -> anyhow::Result<OrderedVolume> {
        let stamp = Stamp::new(&self.hosts.env);
        let plan = plan::replace(evidence, volume, chosen, host, stamp)?;
        self.announce(evidence, volume, &plan, &[]).await?;
        self.confirm()?;
        self.store_and_select(evidence, volume, plan).await
    }

    /// Like `store`, and keeps the PVC selected for backups.
    pub async fn store_and_select(
        &self,
        evidence: &Evidence,
        volume: &Value,
        plan: VolumePlan,
    ) -> anyhow::Result<OrderedVolume> {
        let chosen = plan.chosen.clone();
        let ordered = self.store(volume, plan).await?;
        if let Some(chosen) = chosen
            && let Err(error) = self.continue_backups(evidence, volume, &chosen).await
        {
            let (claim, error) = (claim_of(volume), error_chain(&error));
            eprintln!("warning: scheduled backups may skip {claim}: {}", escape(&error));
        }
        Ok(ordered)
    }

    /// Selects the PVC for backups if its new data was selected as another PVC's.
    async fn continue_backups(
        &self,
        evidence: &Evidence,
        volume: &Value,
        chosen: &Candidate,
    ) -> anyhow::Result<()> {
        let (name, mut evidence) = (claim_of(volume), evidence.clone());
        if let Some((host, copy)) = chosen.as_local()
            && let Some(source) = copy.claim.as_ref().filter(|it| **it != name)
            && evidence.report(host).is_some_and(|it| it.has_backup_store)
        {
            evidence = evidence.with_backups(self.hosts.list(host, source).await?);
        }
        let Some(former) = plan::former_labels(&evidence, volume, chosen) else { return Ok(()) };
        let path = format!("{}/{}", claims_path(&name.namespace), name.name);
        let claim = self.hosts.get(&path).await?.context("it was deleted")?;
        let was_labeled = former.get(BACKUP_LABEL).is_some_and(|it| it == "true");
        match meta::label(&claim, BACKUP_LABEL) {
            Some("true") => {}
            Some(value) => bail!("it has the label {BACKUP_LABEL}={value}"),
            None if was_labeled => {
                let patch = json!({ "metadata": { "labels": { BACKUP_LABEL: "true" } } });
                self.hosts.client.merge_patch(&path, &patch).await?.json()?;
                eprintln!("{name} gets the label {BACKUP_LABEL}=true, which its data had");
            }
            None => {
                let mut former = former.iter();
                let lost = former.find(|(key, value)| meta::label(&claim, key) != Some(value));
                if let Some((key, value)) = lost {
                    bail!("its data was backed up with the label {key}={value}, which it lacks");
                }
            }
        }
        Ok(())
    }

    /// Creates the PVC `name` with the data of a copy of the PVC `source`.
    pub async fn create(
        &self,
        evidence: &Evidence,
        (source, chosen): (&ClaimName, &Candidate),
        name: &ClaimName,
        node: &Value,
    ) -> anyhow::Result<OrderedVolume> {
        let BackupHosts { env, client } = self.hosts;
        let volume_name = format!("pvc-{}", env.random_uuid());
        let new = NewClaim::new(
            evidence,
            (source, chosen),
            (name, volume_name.as_str()),
            node,
            Stamp::new(env),
        )?;
        self.check(evidence, &new.order, None).await?;
        let (class, size) = (&new.description.storage_class, &new.description.size);
        let found =
            self.hosts.get(&format!("/apis/storage.k8s.io/v1/storageclasses/{class}")).await?;
        let policy =
            new.reclaim_policy(found.as_ref().and_then(|it| json::opt_text(it, "reclaimPolicy")));
        eprintln!(
            "{}",
            escape(&format!(
                "{name} is created ({size}, class {class}, policy {policy}) with {chosen}, the data of {source}"
            ))
        );
        if new.is_guessed {
            eprintln!(
                "warning: its former class and labels are unknown; label it again, or scheduled backups may skip it"
            );
        }
        warn(plan::warnings(evidence, chosen));
        self.confirm()?;
        let claims = claims_path(&name.namespace);
        let claim = client.post(&claims, &new.claim()).await?.json();
        let claim = claim.with_context(|| format!("failed to create PVC {name}"))?;
        let volume = client.post(VOLUMES_PATH, &new.volume(meta::uid(&claim), policy)).await?;
        // After any other error, the PV may exist.
        if (400..500).contains(&volume.code) {
            client.delete(&format!("{claims}/{}", name.name)).await?;
        }
        let volume = volume.json().with_context(|| format!("failed to create the PV of {name}"))?;
        self.hosts.start_restore(name, &new.order.host).await?;
        Ok((volume, Some(new.order)))
    }

    /// Whether `order` was a failover that has ended with the volume on its old host, which is up.
    async fn has_stayed(&self, volume: &Value, order: &RestoreOrder) -> anyhow::Result<bool> {
        if !failover::is_pending(volume, order) {
            return Ok(false);
        }
        let old_host = host_of(volume);
        let current = self.hosts.get(&format!("{VOLUMES_PATH}/{}", meta::name(volume))).await?;
        let is_up = self.hosts.ready_nodes().await?.iter().any(|it| meta::name(it) == old_host);
        Ok(is_up
            && current
                .is_some_and(|it| host_of(&it) == old_host && RestoreOrder::of(&it).is_none()))
    }

    pub async fn follow(
        &self,
        ordered: &[OrderedVolume],
        output: OutputFormat,
    ) -> anyhow::Result<ExitCode> {
        let (mut rows, mut code) = (Vec::new(), ExitCode::SUCCESS);
        for (volume, order) in ordered {
            let (claim, name) = (claim_of(volume), meta::name(volume));
            let host = order.as_ref().map_or(host_of(volume), |it| it.host.as_str());
            let result = match order {
                Some(order) => self
                    .hosts
                    .follow_restore(&claim, (host, &order.job(name)), name)
                    .await
                    .map(|it| it.backup),
                None => Ok(None),
            };
            match result {
                Ok(backup) => {
                    if output == OutputFormat::Text {
                        let what = backup.as_ref().map(|it| format!("restored {}", describe(it)));
                        println!("{claim}: {} on {host}", what.as_deref().unwrap_or("its data is"));
                    }
                    rows.extend(backup.map(|it| BackupRow::new(&claim, &it)));
                }
                Err(error) => {
                    eprintln!("kactor: {}", error_chain(&error));
                    if let Some(order) = order
                        && self.has_stayed(volume, order).await.unwrap_or(false)
                    {
                        let old_host = host_of(volume);
                        eprintln!("{old_host} is up again, so {claim} stays there with its data");
                    }
                    code = ExitCode::FAILURE;
                }
            }
        }
        if output == OutputFormat::Json {
            print_json(&rows)?;
        }
        Ok(code)
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;
    use kactor_protocol::node::LOCAL_PV_NODE_LABEL;

    use super::*;

    #[test]
    fn promises_the_trash_only_for_data_that_goes_there() {
        let volume =
            json!({ "metadata": { "name": "pvc-1", "labels": { LOCAL_PV_NODE_LABEL: "a" } } });
        for (host, name, retention_ms, expected) in [
            ("a", "pvc-1", 60_000, "its current data goes to the trash"),
            ("a", "pvc-1", 0, "its current data is DELETED"),
            ("a", "pvc-2", 60_000, ""),
            (
                "b",
                "pvc-1",
                60_000,
                "its data on a is no longer used; its other directory on b goes",
            ),
        ] {
            let copy = json!({ "volume": name, "path": "/", "state": "orphan" });
            let report = json!({ "copies": [copy], "trashRetentionMs": retention_ms });
            let answer = HostAnswer::of_response(200, report.to_string().as_bytes());
            let evidence = Evidence::new([(host.to_owned(), answer)].into(), &[]);
            let order = RestoreOrder::new(&volume, host, Timestamp::EPOCH);
            let text = describe_losers(&evidence, &volume, &order).join("; ");
            assert!(text.starts_with(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
    }
}
