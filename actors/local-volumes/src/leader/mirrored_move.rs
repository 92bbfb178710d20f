//! Copies a volume for a move as a standby copy is kept: from host to host, and mostly while its pods run.

use anyhow::{Context, bail, ensure};
use kactor_json::{Value, json};
use kactor_model::well_known::STANDBY_ANNOTATION;
use kactor_protocol::standby::{MirrorGoal, StandbyOperation, StandbyOutcome};
use kactor_store::LEVEL_0_4;
use kactor_volume_model::standby::StandbyRecord;
use kactor_volume_model::transfer::{TransferReply, TransferStep};

use super::host_client::HostClient;
use super::state::Transfer;
use crate::standby::{self, can_keep_copies};

impl Transfer<'_> {
    pub fn may_mirror(&self, target: &Value, estimate: &TransferReply) -> bool {
        self.record.is_move()
            && self.coordinator.client.api.store().feature_level() >= LEVEL_0_4
            && can_keep_copies(target)
            && estimate.identity.is_some()
    }

    pub fn is_move_to_standby(&self) -> bool {
        StandbyRecord::of(&self.volume)
            .is_some_and(|it| it.host.as_ref() == Some(&self.record.target))
    }

    /// Leaves only the last changes to copy. Returns why the leader must relay the data instead.
    pub async fn catch_up(&mut self, source: &str) -> anyhow::Result<Option<String>> {
        let (target, is_new) = (self.record.target.clone(), !self.is_move_to_standby());
        if is_new {
            let env = self.coordinator.client.api.env();
            let record = StandbyRecord {
                host: Some(target.clone()),
                ..StandbyRecord::of(&self.volume).unwrap_or_default()
            };
            let verdict =
                standby::write(&record.in_new_term(env.random_u64(), env.wall()), env.random_u64());
            self.commit(
                Some(self.record.clone()),
                json!({ "metadata": { "annotations": verdict.annotations } }),
            )
            .await?;
        }
        self.coordinator.ask_about_standby(&target, StandbyOperation::Refresh).await?;
        // A source whose disk is full cannot save what it has heard, and need not. Any other failure shows below.
        let _ = self.coordinator.ask_about_standby(source, StandbyOperation::Refresh).await;
        // A new copy is read back from its disk, so that the source can send again what differs.
        for goal in
            [MirrorGoal::CatchUp, MirrorGoal::Compare].into_iter().take(1 + usize::from(is_new))
        {
            if let StandbyOutcome::Unsuitable { cause } = self.mirror(source, goal).await? {
                let removal =
                    json!({ "metadata": { "annotations": { STANDBY_ANNOTATION: null } } });
                self.commit(Some(self.record.clone()), removal).await?;
                self.coordinator.ask_about_standby(&target, StandbyOperation::Refresh).await?;
                return Ok(Some(cause));
            }
        }
        Ok(None)
    }

    /// Leaves a sealed copy on the target, which equals the stopped source. Returns its last measurement.
    pub async fn finish_mirror(
        &self,
        source: &HostClient<'_>,
        target: &HostClient<'_>,
    ) -> anyhow::Result<TransferReply> {
        let before = self.repeat(source, TransferStep::Measure).await?;
        let instant = match self.mirror(&source.host, MirrorGoal::Finish).await? {
            StandbyOutcome::Committed { instant } => instant,
            StandbyOutcome::Unsuitable { cause } => bail!(cause),
            other => bail!("unexpected reply of {}: {other:?}", source.host),
        };
        let after = self.repeat(source, TransferStep::Measure).await?;
        ensure!(
            before.digest == after.digest,
            "the source changed while it was copied; stop the pods and processes that write to it"
        );
        target
            .call(&TransferStep::SealStandby { instant }, 0)
            .await
            .context("failed to complete the copy")?;
        Ok(after)
    }

    async fn mirror(&self, source: &str, goal: MirrorGoal) -> anyhow::Result<StandbyOutcome> {
        let (volume, request) =
            (self.name().to_owned(), self.coordinator.client.api.env().random_u64());
        let operation = StandbyOperation::Mirror { volume, request, goal };
        loop {
            self.ensure_current()?;
            match self.coordinator.ask_about_standby(source, operation.clone()).await? {
                StandbyOutcome::Pending => {}
                outcome => return Ok(outcome),
            }
        }
    }
}
