//! The user's commands, except for restores. Each returns once the cluster has accepted it.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use bytes::Bytes;
use kactor_interfaces::VolumeRequest;
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::volume_transfer::{
    HOLD_FOR_CLONE, TRANSFER_FINALIZER, VolumeTransfer, volume_path,
};
use kactor_model::well_known::MAX_LOSS_ANNOTATION;
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING, HOLD_ANNOTATION,
    TRANSFER_ANNOTATION,
};
use kactor_store::{Command, LEVEL_0_4};
use kactor_volume_model::commands::{HostCommand, OPERATION};
use kactor_volume_model::records::{RestoreOrder, host_of};
use kactor_volume_model::report::{COPIES_OPERATION, CopyState, REMOVE_OPERATION};
use kactor_volume_model::trash::{DeletedVolume, TRASH_ANNOTATION};
use kactor_volume_ops::evidence::{Evidence, HostAnswer};
use kactor_volume_ops::plan::{self, Stamp};

use crate::cluster::Cluster;
use crate::control::{CLAIMS, NAMESPACE, VOLUMES, resource};
use crate::file_tree::Directory;
use crate::truth::HOSTS;

impl Cluster {
    pub fn volume(&self, claim: &str) -> anyhow::Result<Value> {
        self.objects().volume_of(claim).cloned().context("there is no such claim")
    }

    /// Empty if there is none.
    pub(crate) fn directory_of(&self, volume: &Value) -> Directory {
        self.model.truth().directory(host_of(volume), volume_path(volume)).unwrap_or_default()
    }

    async fn request(&self, host: &str, operation: &str, body: Value) -> anyhow::Result<Bytes> {
        let request = VolumeRequest { operation: operation.to_owned(), body, data: Bytes::new() };
        let (code, body) = self.connector().send(host, request).await?;
        ensure!(code == 200, "{}", String::from_utf8_lossy(&body));
        Ok(body)
    }

    pub(crate) async fn command(&self, host: &str, command: HostCommand) -> anyhow::Result<Bytes> {
        self.request(host, OPERATION, kactor_json::to_value(&command)?).await
    }

    pub(crate) async fn ask_hosts(&self) -> Evidence {
        let volumes = Vec::from_iter(self.objects().volumes.values().cloned());
        let mut answers = BTreeMap::new();
        for host in HOSTS {
            let answer = match self.request(host, COPIES_OPERATION, Value::Null).await {
                Ok(body) => HostAnswer::of_response(200, &body),
                Err(error) => HostAnswer::Silent(error.to_string()),
            };
            answers.insert(host.to_owned(), answer);
        }
        Evidence::new(answers, &volumes)
    }

    pub(crate) async fn annotate(&self, volume: &Value, annotations: &Value) -> anyhow::Result<()> {
        let (control, patch) = (self.model.control(), plan::annotate(volume, annotations));
        Ok(control.client.merge_patch(resource(VOLUMES).named(meta::name(volume)), patch).await?)
    }

    pub(crate) async fn create(&self, claim: &str, host: &str) -> anyhow::Result<()> {
        let mark =
            |it: &mut Value| meta::set_annotation(it, DIRECTORY_ANNOTATION, DIRECTORY_PENDING);
        self.provision(claim, &self.new_volume_name(), host, mark).await
    }

    pub(crate) async fn protect(&self, claim: &str) -> anyhow::Result<()> {
        let command = Command::SetFeatureLevel { now: self.model.env.wall(), level: LEVEL_0_4 };
        let _ = self.model.control().log.append(command);
        self.annotate(&self.volume(claim)?, &json!({ MAX_LOSS_ANNOTATION: "true" })).await
    }

    pub(crate) async fn drain(&self, host: &str, is_drained: bool) -> anyhow::Result<()> {
        let (client, objects) = (&self.model.control().client, self.objects());
        client
            .merge_patch(
                resource("nodes").named(host),
                json!({ "spec": { "unschedulable": is_drained } }),
            )
            .await?;
        for (name, pod) in
            objects.pods.iter().filter(|(_, it)| is_drained && it["spec"]["nodeName"] == host)
        {
            client.delete(resource("pods").named(name), meta::uid(pod)).await?;
        }
        Ok(())
    }

    pub(crate) async fn clone_claim(
        &self,
        source: &str,
        claim: &str,
        host: &str,
    ) -> anyhow::Result<()> {
        self.volume(source)?;
        let mark = |it: &mut Value| {
            meta::set_annotation(it, DIRECTORY_ANNOTATION, DIRECTORY_CREATED);
            meta::set_annotation(it, HOLD_ANNOTATION, HOLD_FOR_CLONE);
            meta::set_annotation(
                it,
                TRANSFER_ANNOTATION,
                &VolumeTransfer::new_clone(host, source).to_annotation(),
            );
            meta::add_finalizer(it, TRANSFER_FINALIZER);
        };
        self.provision(claim, &self.new_volume_name(), host, mark).await
    }

    pub(crate) async fn back_up(&self, claim: &str) -> anyhow::Result<()> {
        let volume = self.volume(claim)?;
        let command =
            HostCommand::StartBackup { volume: meta::name(&volume).to_owned(), verify_all: false };
        self.command(host_of(&volume), command).await.map(drop)
    }

    pub(crate) async fn move_claim(&self, claim: &str, host: &str) -> anyhow::Result<()> {
        let volume = self.volume(claim)?;
        ensure!(host_of(&volume) != host, "it is there already");
        for key in [HOLD_ANNOTATION, TRANSFER_ANNOTATION] {
            ensure!(meta::annotation(&volume, key).is_none(), "it has {key}");
        }
        let record = VolumeTransfer::new_move(host, false).to_annotation();
        self.annotate(&volume, &json!({ TRANSFER_ANNOTATION: record })).await
    }

    pub(crate) async fn cancel_move(&self, claim: &str) -> anyhow::Result<()> {
        let volume = self.volume(claim)?;
        let record = VolumeTransfer::of(&volume)
            .filter(VolumeTransfer::is_move)
            .context("it is not being moved")?;
        let annotations = plan::cancel_move(&volume, &record)?.context("it is canceled already")?;
        self.annotate(&volume, &annotations).await
    }

    pub(crate) async fn cancel_restore(&self, claim: &str) -> anyhow::Result<()> {
        let volume = self.volume(claim)?;
        let store_id = self.model.control().store_id.clone();
        let evidence = if plan::may_be_outdated(&volume) {
            self.ask_hosts().await
        } else {
            Evidence::default()
        };
        ensure!(self.model.is_current(&store_id), "the connection was lost");
        let annotations = plan::cancel(&evidence, &volume, false, Stamp::new(&self.model.env))?;
        self.annotate(&volume, &annotations).await?;
        let order = RestoreOrder::of(&volume);
        if order.as_ref().is_none_or(|it| it.is_required || it.only_if_missing) {
            // The user has ended the search for the newest copy.
            let kept = self.directory_of(&volume);
            self.model.truth().give_up(claim, kept);
        }
        if let Some(order) = order {
            let _ = self.command(&order.host, HostCommand::StartRestores).await; // The host may be down.
        }
        Ok(())
    }

    pub(crate) async fn delete(&self, claim: &str) -> anyhow::Result<()> {
        let (volume, control, objects) =
            (self.volume(claim)?, self.model.control(), self.objects());
        self.user.borrow_mut().deleted.insert(claim.to_owned(), meta::name(&volume).to_owned());
        Ok(control
            .client
            .delete(resource(CLAIMS).named(claim), meta::uid(&objects.claims[claim]))
            .await?)
    }

    pub(crate) async fn undelete(&self, claim: &str) -> anyhow::Result<()> {
        let name =
            self.user.borrow().deleted.get(claim).cloned().context("it was never deleted")?;
        let (objects, deleted) =
            (self.objects(), DeletedVolume { namespace: NAMESPACE, claim, volume: &name });
        ensure!(!objects.volumes.contains_key(&name), "its PV still exists");
        let node = objects.nodes.values().find(|it| {
            meta::annotation(it, TRASH_ANNOTATION).and_then(|it| deleted.find(it)).is_some()
        });
        let host = meta::name(node.context("it is not in the trash")?);
        let mark =
            |it: &mut Value| meta::set_annotation(it, DIRECTORY_ANNOTATION, DIRECTORY_CREATED);
        self.provision(claim, &name, host, mark).await?;
        let mut truth = self.model.truth();
        if truth.recovery.is_some() {
            // The user asks for what was deleted, and that may have been the outdated directory of a restored PV.
            truth.give_up(claim, Directory::default());
        }
        Ok(())
    }

    pub(crate) async fn purge(&self, pick: usize) -> anyhow::Result<()> {
        let evidence = self.ask_hosts().await;
        let unused =
            Vec::from_iter(evidence.copies().filter(|it| it.1.state != CopyState::Assigned));
        let &(host, copy) = unused.iter().cycle().nth(pick).context("there is nothing to purge")?;
        let inode = self.model.truth().directory(host, &copy.path)?.inode;
        self.model.truth().purged_inodes.insert(inode);
        self.request(host, REMOVE_OPERATION, kactor_json::to_value(copy.to_ref())?).await.map(drop)
    }
}
