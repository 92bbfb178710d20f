//! `volume restore`, `volume use` and `undo`: shells around the real plans, which tell the oracles what was chosen.

use anyhow::{Context, ensure};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::{HOLD_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION};
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::commands::HostCommand;
use kactor_volume_model::records::{RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::HostSummary;
use kactor_volume_model::survey::SurveyRecord;
use kactor_volume_ops::evidence::{Candidate, CopySource, Evidence};
use kactor_volume_ops::plan::{self, NewClaim, Stamp, VolumePlan};

use crate::cluster::Cluster;
use crate::control::{CLAIMS, NAMESPACE, VOLUMES, resource};
use crate::file_tree::Directory;
use crate::truth::{BUCKET, DataCopy, UserChoice};

/// What a command has read.
struct Inquiry {
    store_id: String,
    claim: ClaimName,
    volume: Option<Value>,
    /// Where a backup would be restored.
    host: String,
    evidence: Evidence,
    stamp: Stamp,
    /// The copies of which the command promises to take the newest.
    visible: Vec<DataCopy>,
}

fn claim_name(name: &str) -> ClaimName {
    ClaimName { namespace: NAMESPACE.to_owned(), name: name.to_owned() }
}

fn is_idle(volume: &Value) -> bool {
    [HOLD_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION]
        .iter()
        .all(|it| meta::annotation(volume, it).is_none())
}

impl Cluster {
    /// `spare` takes over if the volume has no host that is up.
    async fn inquire(&self, claim: &str, spare: &str) -> anyhow::Result<Inquiry> {
        let (store_id, volume) = (self.model.control().store_id.clone(), self.volume(claim).ok());
        let host = volume
            .as_ref()
            .map(host_of)
            .filter(|it| self.model.is_reachable(it))
            .filter(|it| !self.model.truth().machines[*it].has_failed_disk)
            .unwrap_or(spare)
            .to_owned();
        let (mut visible, claim) = (self.model.truth().copies(), claim_name(claim));
        let listing = self.command(&host, HostCommand::ListBackups { claim: claim.clone() }).await;
        let mut evidence = self.ask_hosts().await;
        if listing.is_err() && volume.as_ref().and_then(SurveyRecord::of).is_some() {
            visible.retain(|it| it.place != BUCKET);
        } else {
            evidence = evidence.with_backups(serde_json::from_slice(&listing?)?);
        }
        ensure!(evidence.report(&host).is_some(), "{host} does not say what it holds");
        visible.retain(|it| it.place == BUCKET || evidence.is_known(it.place));
        Ok(Inquiry {
            store_id,
            claim,
            volume,
            host,
            evidence,
            stamp: Stamp::new(&self.model.env),
            visible,
        })
    }

    fn contents(&self, chosen: &Candidate) -> anyhow::Result<Directory> {
        let truth = self.model.truth();
        match &chosen.source {
            CopySource::Local { host, copy } => Ok(truth.directory(host, &copy.path)?),
            CopySource::Backup(backup) => {
                let stored = truth.backups.iter().find(|it| it.listed.id == backup.id);
                Ok(Directory {
                    files: stored.expect("it was listed").files,
                    ..Directory::default()
                })
            }
        }
    }

    /// Makes the host's check, and takes the time of the prompt.
    async fn confirm(
        &self,
        inquiry: &Inquiry,
        order: Option<&RestoreOrder>,
        volume: Option<String>,
    ) -> anyhow::Result<()> {
        if let Some(RestoreOrder { host, source, backup: Some(backup), local: None, .. }) =
            order.cloned()
        {
            self.command(&host, HostCommand::CheckRestore { source, backup, volume }).await?;
        }
        self.model.sleep_ms(self.model.rng.below(500)).await;
        ensure!(self.model.is_current(&inquiry.store_id), "the connection was lost");
        Ok(())
    }

    async fn store_plan(
        &self,
        command: &'static str,
        inquiry: &Inquiry,
        volume: &Value,
        planned: VolumePlan,
    ) -> anyhow::Result<()> {
        let (claim, name) = (inquiry.claim.name.as_str(), meta::name(volume).to_owned());
        let source = planned.chosen.as_ref().map(|it| self.contents(it)).transpose()?;
        self.confirm(inquiry, planned.order.as_ref(), Some(name.clone())).await?;
        let current = self.volume(claim)?;
        ensure!(plan::is_still_valid(volume, &current), "the volume has changed");
        self.annotate(&current, &planned.annotations).await?;
        let own = self.directory_of(&current);
        let mut truth = self.model.truth();
        if let Some(source) = source {
            let choice = UserChoice { command, claim: claim.to_owned(), volume: name, source };
            truth.check_newest(&choice, &inquiry.visible);
            truth.choose(choice);
        }
        if planned.order.is_none()
            || (planned.chosen.is_none() && SurveyRecord::of(volume).is_some())
        {
            truth.give_up(claim, own); // No pod restarts for this.
        } else if is_idle(&current) && own.inode > 0 {
            self.user.borrow_mut().replaced.insert(claim.to_owned(), (current, own));
        }
        Ok(())
    }

    async fn create_from(
        &self,
        command: &'static str,
        inquiry: &Inquiry,
        chosen: &Candidate,
        claim: &str,
    ) -> anyhow::Result<()> {
        let (control, volume, source) =
            (self.model.control(), self.new_volume_name(), self.contents(chosen)?);
        let node = control.objects().nodes
            [chosen.as_local().map_or(inquiry.host.as_str(), |it| it.0)]
        .clone();
        let new = NewClaim::new(
            &inquiry.evidence,
            (&inquiry.claim, chosen),
            (&claim_name(claim), volume.as_str()),
            &node,
            inquiry.stamp,
        )?;
        self.confirm(inquiry, Some(&new.order), None).await?;
        control.client.create(resource(CLAIMS), new.claim()).await?;
        let object = new.volume(meta::uid(&control.objects().claims[claim]), "Delete");
        control.client.create(resource(VOLUMES), object).await?;
        self.model.truth().choose(UserChoice { command, claim: claim.to_owned(), volume, source });
        Ok(())
    }

    pub(crate) async fn restore(
        &self,
        claim: &str,
        pick: Option<usize>,
        spare: &str,
    ) -> anyhow::Result<()> {
        let mut inquiry = self.inquire(claim, spare).await?;
        inquiry.visible.retain(|it| pick.is_none() && it.place == BUCKET);
        let Inquiry { evidence, volume, host, stamp, .. } = &inquiry;
        let id =
            pick.and_then(|it| evidence.backups.iter().cycle().nth(it)).map(|it| it.id.as_str());
        let chosen = plan::choose_backup(evidence, volume.as_ref(), id)?;
        let Some(volume) = volume else {
            return self.create_from("restore of a deleted claim", &inquiry, &chosen, claim).await;
        };
        let command =
            if host_of(volume) == host.as_str() { "restore in place" } else { "takeover" };
        let planned = plan::replace(evidence, volume, chosen, host, *stamp)?;
        self.store_plan(command, &inquiry, volume, planned).await
    }

    pub(crate) async fn restore_to(
        &self,
        source: &str,
        claim: &str,
        host: &str,
    ) -> anyhow::Result<()> {
        let inquiry = Inquiry { host: host.to_owned(), ..self.inquire(source, host).await? };
        let chosen = plan::choose_backup(&inquiry.evidence, inquiry.volume.as_ref(), None)?;
        self.create_from("restore --to", &inquiry, &chosen, claim).await
    }

    pub(crate) async fn restore_lost(&self, claim: &str, spare: &str) -> anyhow::Result<()> {
        let inquiry = self.inquire(claim, spare).await?;
        let volume = inquiry.volume.as_ref().context("there is no such claim")?;
        let is_ordered = RestoreOrder::of(volume)
            .is_some_and(|it| !it.only_if_missing && self.model.is_reachable(&it.host));
        ensure!(!is_ordered, "it is being restored");
        let planned = plan::restore_lost(&inquiry.evidence, volume, &inquiry.host, inquiry.stamp)?;
        self.store_plan("restore --lost", &inquiry, volume, planned.context("it has its data")?)
            .await
    }

    pub(crate) async fn use_copy(
        &self,
        claim: &str,
        host: &str,
        pick: usize,
    ) -> anyhow::Result<()> {
        let inquiry = Inquiry { visible: Vec::new(), ..self.inquire(claim, host).await? };
        let Inquiry { evidence, volume, stamp, .. } = &inquiry;
        let copies = Vec::from_iter(
            evidence
                .copies()
                .filter(|it| it.0 == host && it.1.claim.as_ref() == Some(&inquiry.claim)),
        );
        let id = copies.iter().cycle().nth(pick).context("the host has no copy")?.1.id(host);
        let chosen = plan::find_copy(evidence, volume.as_ref(), &id)?;
        let Some(volume) = volume else {
            return self.create_from("use", &inquiry, &chosen, claim).await;
        };
        let planned = plan::replace(evidence, volume, chosen, host, *stamp)?;
        self.store_plan("use", &inquiry, volume, planned).await
    }

    /// It looks for the data only on another host, so the volume's own also gets orders for data that is gone.
    pub(crate) async fn undo(&self, claim: &str) -> anyhow::Result<()> {
        let (before, source) =
            self.user.borrow().replaced.get(claim).cloned().context("it was not restored")?;
        let (volume, Stamp { now, generation }) =
            (self.volume(claim)?, Stamp::new(&self.model.env));
        ensure!(
            is_idle(&volume) && meta::uid(&volume) == meta::uid(&before),
            "the volume is busy or new"
        );
        let order = RestoreOrder::back_to(&before, &volume, generation, now)
            .context("there is nothing to undo")?;
        if order.host != host_of(&volume) {
            let store_id = self.model.control().store_id.clone();
            let summary = self.ask_hosts().await.report(&order.host).and_then(|it| it.summary());
            let summary = HostSummary::parse(summary.as_deref()).unwrap_or_default();
            let wanted = order.local.as_ref().and_then(|it| it.identity.as_ref());
            ensure!(wanted.is_some_and(|it| summary.has_replaced(it)), "the data is out of reach");
            ensure!(self.model.is_current(&store_id), "the connection was lost");
        }
        self.annotate(&volume, &json!({ RESTORE_ANNOTATION: order.to_annotation() })).await?;
        let (name, own) = (meta::name(&volume).to_owned(), self.directory_of(&volume));
        self.model.truth().choose(UserChoice {
            command: "undo",
            claim: claim_of(&volume).name,
            volume: name,
            source,
        });
        if own.inode > 0 {
            self.user.borrow_mut().replaced.insert(claim.to_owned(), (volume, own));
        }
        Ok(())
    }
}
