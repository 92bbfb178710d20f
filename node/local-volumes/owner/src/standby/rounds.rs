//! A round brings the standby copies of a pod's volumes to one new instant.
//!
//! ```text
//! pass --> pass --> ... --> a pass without changes ---------> commit
//!            `------------> freeze, pass, compare, thaw ----> commit
//! ```

use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::future::join;
use kactor_json::json;
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::standby::{
    CommitMirror, MirrorCall, MirrorGoal, MirrorMember, MirrorStep, StandbyClock, StandbyError,
    StandbyOutcome,
};
use kactor_runtime::ActorMessage;
use kactor_runtime::retry::RetryPolicy;
use kactor_text::format::error_chain;
use kactor_volume_model::backup::CaptureFailure;
use kactor_volume_model::mount::MountRefusal;
use kactor_volume_model::standby::{LEASE, record_number};

use super::leases::SourceView;
use super::protection::RENEW_INTERVAL;
use super::state::{Link, MoveRequest, Session};
use crate::gate::hold_of;
use crate::owner::{Owner, Permit};
use crate::ports::{MirrorPart, MirrorSource};
use crate::states::Activity;
use crate::store::Volume;
use crate::store::labels::writable_identity;
use crate::work_schedule::{Work, WorkResult};

/// For the writes of a pod that is being removed. A drain waits for them.
const LAST_ROUND_ATTEMPTS_MAX: u32 = 4;
const LAST_ROUND_RETRY_DELAY: Duration = Duration::from_secs(2);
const PASSES_MAX: u32 = 4;
/// After a pass that is shorter, another one is cheap, and may find that no freeze is needed.
const QUICK_PASS: Duration = Duration::from_millis(200);
/// After a longer one, too much has changed for a freeze.
const LONG_PASS: Duration = Duration::from_secs(15);
/// The standby may first have to apply the last round, on a slow disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
const UNREACHABLE_MAX: Duration = Duration::from_secs(15);
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
/// A new session reads all data on both hosts.
const SESSION_RETRY: RetryPolicy = RetryPolicy::from_secs(2, 600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 40;

pub(super) struct Member {
    pub volume: Volume,
    pub session: Session,
}

/// When the copies equaled the volumes.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    at: Timestamp,
    seen: Option<StandbyClock>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RoundError {
    #[error("cannot reach host {host}: {cause}")]
    Unreachable { host: String, cause: String },
    #[error("host {host}: {error}")]
    Refused { host: String, error: StandbyError },
    #[error(transparent)]
    Inconsistent(#[from] CaptureFailure),
    #[error("{}", error_chain(.0))]
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for RoundError {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

/// Two rounds fit into what the lease leaves of the maximum loss, so that each may take as long as the pause.
fn round_interval(max_loss: Duration) -> Duration {
    max_loss.saturating_sub(LEASE + 2 * RENEW_INTERVAL) / 2
}

impl Owner {
    /// Returns `Pending` if the round takes longer than a moment.
    pub(super) async fn mirror_for_move(
        &self,
        name: &str,
        id: u64,
        goal: MirrorGoal,
    ) -> anyhow::Result<StandbyOutcome> {
        let live = self.source(name).context("the host does not know where the volume goes")?.live;
        if live.request.borrow().as_ref().is_none_or(|it| it.id != id) {
            live.request.replace(Some(MoveRequest { id, goal, outcome: None }));
            self.host.wake(Work::Mirror(name.to_owned()));
        }
        for _ in 0..POLLS_MAX {
            self.host.env.sleep(POLL_INTERVAL).await;
            if let Some(outcome) = live
                .request
                .borrow()
                .as_ref()
                .filter(|it| it.id == id)
                .and_then(|it| it.outcome.clone())
            {
                return outcome.map_err(anyhow::Error::msg);
            }
        }
        Ok(StandbyOutcome::Pending)
    }

    async fn serve_move(&self, source: &SourceView, id: u64, goal: MirrorGoal) {
        let outcome = match self.round(std::slice::from_ref(source), Some(goal)).await {
            Ok(Some(instant)) => Ok(StandbyOutcome::Committed { instant }),
            Ok(None) => Ok(StandbyOutcome::Done),
            Err(error) => {
                let is_too_large = matches!(&error, RoundError::Failed(it)
                    if it.downcast_ref::<std::io::Error>().is_some_and(|it| it.kind() == std::io::ErrorKind::FileTooLarge));
                match is_too_large || matches!(error, RoundError::Unreachable { .. }) {
                    true => Ok(StandbyOutcome::Unsuitable { cause: error.to_string() }),
                    false => Err(error.to_string()),
                }
            }
        };
        if let Some(request) = source.live.request.borrow_mut().as_mut().filter(|it| it.id == id) {
            request.outcome = Some(outcome);
        }
    }

    /// The volume and those of its pods that have the same standby and are not held, by name.
    fn group_of(&self, name: &str) -> Vec<SourceView> {
        let Some(SourceView { record, .. }) = self.source(name) else { return Vec::new() };
        let mut names = record.companions.clone();
        names.push(name.to_owned());
        names.sort();
        names.dedup();
        names.retain(|it| self.observed_pv(it).is_some_and(|it| hold_of(&it).is_none()));
        let members = names.iter().filter_map(|it| self.source(it));
        members
            .filter(|it| {
                !it.saved.is_gone
                    && it.record.host == record.host
                    && it.record.max_loss_ms.is_some()
            })
            .collect()
    }

    /// An unprotected volume does not fail over by itself, so its writes are safe without this.
    pub async fn mirror_last_writes(&self, pod: &str) -> anyhow::Result<()> {
        self.load_leases().await?;
        let (volumes, mut done) = (self.with_leases(|it| it.volumes.clone()), Vec::new());
        for (name, volume) in volumes.iter().filter(|(_, it)| it.is_leased && !it.is_gone) {
            if done.contains(name)
                || !self.users(&self.volume_in(&volume.assignment)?).await?.contains(pod)
            {
                continue;
            }
            let group = self.group_of(name);
            done.extend(group.iter().map(|it| it.saved.assignment.volume.clone()));
            if done.contains(name) {
                self.last_round(name, &volume.assignment.claim).await?;
            }
        }
        Ok(())
    }

    /// The pod is removed whatever happens, so the user must learn if its last writes are on this host only.
    async fn last_round(&self, name: &str, claim: &ClaimName) -> anyhow::Result<()> {
        let mut n_attempts = 0;
        let error = loop {
            let group = self.group_of(name);
            if group.is_empty() {
                return Ok(());
            }
            n_attempts += 1;
            match self.round(&group, None).await {
                Ok(_) => return Ok(()),
                Err(error) if n_attempts == LAST_ROUND_ATTEMPTS_MAX => {
                    break anyhow::Error::from(error);
                }
                Err(_) => self.host.env.sleep(LAST_ROUND_RETRY_DELAY).await,
            }
        };
        let message = format!(
            "the standby lacks the last writes of the pod; keep {} running until `kactor volume list` shows a newer \
             copy: {}",
            self.host.setup.host,
            error_chain(&error)
        );
        let object = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace, "name": claim.name,
        });
        let host = self.host.clone();
        self.on_disk(move |_| {
            host.warn(Some(object), "StandbyBehind", &message);
            Ok(())
        })
        .await
    }

    pub async fn keep_mirroring(&self, name: &str) -> WorkResult {
        let Some(source) =
            self.source(name).filter(|it| !it.saved.is_gone && it.record.host.is_some())
        else {
            return Ok(None);
        };
        let request = source
            .live
            .request
            .borrow()
            .as_ref()
            .filter(|it| it.outcome.is_none())
            .map(|it| (it.id, it.goal));
        if let Some((id, goal)) = request {
            self.serve_move(&source, id, goal).await;
            return Ok(source.record.max_loss().map(round_interval));
        }
        let Some(own_loss) = source.record.max_loss() else { return Ok(None) };
        let group = self.group_of(name);
        let has_member =
            |group: &[SourceView]| group.iter().any(|it| it.saved.assignment.volume == name);
        let first = group.first().map_or(name, |it| &it.saved.assignment.volume);
        let has_grant = |it: &SourceView| {
            it.live
                .protection
                .borrow()
                .fresh_grant(&it.record, self.host.setup.fence.now())
                .is_some()
        };
        if !has_member(&group)
            || (first != name && has_member(&self.group_of(first)))
            || !group.iter().all(has_grant)
        {
            return Ok(Some(RENEW_INTERVAL));
        }
        let began = self.host.env.monotonic();
        let result = self.round(&group, None).await;
        let (mut n_failures, max_loss) =
            (0, group.iter().filter_map(|it| it.record.max_loss()).fold(own_loss, Duration::min));
        for member in &group {
            let mut protection = member.live.protection.borrow_mut();
            protection.copy_error =
                result.as_ref().err().map(|it| format!("failed to copy it: {it}"));
            if let Err(RoundError::Refused { error: StandbyError::NoSpace { .. }, .. }) = result {
                protection.refused_in = Some(member.record.term);
            }
            n_failures = match result {
                Err(RoundError::Refused { .. } | RoundError::Failed(_)) => {
                    member.live.n_failures.get().saturating_add(1)
                }
                _ => 0,
            };
            member.live.n_failures.set(n_failures);
        }
        if let Err(RoundError::Failed(_)) = result {
            for member in &group {
                self.check_damage(member).await?;
                self.host.wake(Work::Protection(member.saved.assignment.volume.clone()));
            }
        }
        let left = round_interval(max_loss).saturating_sub(self.host.env.monotonic() - began);
        Ok(Some(match result {
            _ if n_failures > 0 => SESSION_RETRY.delay(n_failures, None),
            Ok(_) => left,
            Err(_) => left / 2,
        }))
    }

    /// Returns the instant that it has committed. Without a goal, it is a standby's own round.
    async fn round(
        &self,
        group: &[SourceView],
        goal: Option<MirrorGoal>,
    ) -> Result<Option<u64>, RoundError> {
        let mut slots = Vec::new();
        for source in group {
            slots.push(source.live.session.lock().await);
        }
        let names = Vec::from_iter(group.iter().map(|it| it.saved.assignment.volume.as_str()));
        let permit = self.begin(&names, Activity::Mirroring).await;
        let (mut volumes, mut identities) = (Vec::new(), Vec::new());
        for source in group {
            let (volume, identity) = self.writable_volume(source, goal).await?;
            volumes.push(volume);
            identities.push(identity);
        }
        // A session goes back into its slot only between two passes, so no failure leaves an index that is wrong.
        let mut members = Vec::new();
        for ((source, slot), volume) in group.iter().zip(&mut slots).zip(volumes) {
            let standby = source.record.host.clone().context("the volume has no standby")?;
            let session = match slot
                .take()
                .filter(|it| it.link.standby == standby && goal != Some(MirrorGoal::Compare))
            {
                Some(session) => session,
                None => self.open_session(&volume, standby, &permit).await?,
            };
            members.push(Member { volume, session });
        }
        let result = match self.converge(group, &mut members, goal, &permit).await {
            Ok(Some(moment)) => self.commit(&members, identities, moment).await.map(Some),
            Ok(None) => Ok(None),
            Err(error @ RoundError::Inconsistent(_)) => Err(error),
            Err(error) => return Err(error),
        };
        if !matches!(result, Err(RoundError::Refused { error: StandbyError::OutOfSequence, .. })) {
            slots.iter_mut().zip(members).for_each(|(slot, member)| **slot = Some(member.session));
        }
        result
    }

    /// Fails unless the directory is the one that pods may write to. Returns its identity too.
    async fn writable_volume(
        &self,
        source: &SourceView,
        goal: Option<MirrorGoal>,
    ) -> anyhow::Result<(Volume, String)> {
        self.host.setup.fence.hold_reason().map_or(Ok(()), |it| Err(anyhow::Error::msg(it)))?;
        let name = &source.saved.assignment.volume;
        let pv =
            if goal.is_some() { self.read_own_pv(name).await? } else { self.observed_pv(name) };
        let volume = self.volume_of(&pv.context("the volume is not on this host")?)?;
        if goal == Some(MirrorGoal::Finish) {
            self.ensure_unused(&volume).await?;
        }
        let identity = self.on_volume(&volume, |store, volume| {
            let dir = || volume.dir.display().to_string();
            anyhow::ensure!(
                store.has_dir(&volume.dir)?,
                MountRefusal::DirectoryMissing { dir: dir() }
            );
            let identity = writable_identity(store.identity(&volume.dir)?.as_ref(), volume);
            Ok(identity.ok_or_else(|| MountRefusal::WrongCopy { dir: dir() })?)
        });
        let identity = identity.await?.to_annotation();
        Ok((volume, identity))
    }

    async fn open_session(
        &self,
        volume: &Volume,
        standby: String,
        permit: &Permit,
    ) -> Result<Session, RoundError> {
        let (env, mirror) = (&self.host.env, self.host.setup.mirror.clone());
        let key = (u128::from(env.random_u64()) << 64 | u128::from(env.random_u64())).to_le_bytes();
        let open = self.on_volume(volume, move |store, volume| {
            let dir = store.disk.resolve(&volume.dir)?;
            Ok((mirror.open_source(&volume.dir, key)?, store.disk.used_bytes(&dir)?))
        });
        let (source, needed_bytes) = open.await?;
        let link = Link {
            volume: volume.name.clone(),
            standby,
            id: record_number(env.random_u64()),
            sequence: 0,
        };
        let mut session = Session { link, source: Some(source) };
        self.send(&mut session.link, MirrorStep::Open { key, needed_bytes }).await?;
        loop {
            permit.check()?;
            let part = self.send(&mut session.link, MirrorStep::Inventory).await?;
            if part.is_empty() {
                return Ok(session);
            }
            self.read(&mut session, move |it| it.learn(&part)).await?;
        }
    }

    pub(super) fn moment(&self, group: &[SourceView]) -> Moment {
        // The newest grant is from the standby's present run, if any is.
        let grants = group.iter().filter_map(|it| it.live.protection.borrow().grant);
        Moment {
            at: self.host.env.wall(),
            seen: grants.max_by_key(|it| it.asked_at).map(|it| it.reply.clock),
        }
    }

    /// Returns `None` if the goal needs no instant.
    async fn converge(
        &self,
        group: &[SourceView],
        members: &mut [Member],
        goal: Option<MirrorGoal>,
        permit: &Permit,
    ) -> Result<Option<Moment>, RoundError> {
        let is_catching_up = matches!(goal, Some(MirrorGoal::CatchUp | MirrorGoal::Compare));
        for n_passes in 1..=PASSES_MAX {
            let (moment, began, mut has_changed) =
                (self.moment(group), self.host.env.monotonic(), false);
            for Member { session, .. } in members.iter_mut() {
                let now = self.host.env.wall();
                self.read(session, move |it| it.begin_pass(now, false)).await?;
                has_changed |= self.finish_pass(session, false, permit).await?;
            }
            let length = self.host.env.monotonic() - began;
            if !has_changed {
                return Ok((!is_catching_up).then_some(moment));
            }
            let is_close = match goal {
                Some(MirrorGoal::Finish) => false,
                Some(_) => length < 5 * QUICK_PASS,
                None => length < LONG_PASS && (n_passes > 1 || length > QUICK_PASS),
            };
            if is_close {
                break;
            }
        }
        match goal {
            None => self.frozen_pass(group, members, permit).await.map(Some),
            Some(MirrorGoal::Finish) => Err(anyhow::anyhow!(
                "the source changed while it was copied; stop the pods and processes that write to it"
            ).into()),
            Some(_) => Ok(None),
        }
    }

    pub(super) async fn read<T: Send + 'static>(
        &self,
        session: &mut Session,
        work: impl FnOnce(&mut dyn MirrorSource) -> std::io::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        self.read_source(&mut session.source, work).await
    }

    async fn read_source<T: Send + 'static>(
        &self,
        slot: &mut Option<Box<dyn MirrorSource>>,
        work: impl FnOnce(&mut dyn MirrorSource) -> std::io::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let mut source = slot.take().expect("a session ends with its first error");
        let (source, result) =
            self.on_disk(move |_| Ok(work(&mut *source).map(|it| (source, it))?)).await?;
        *slot = Some(source);
        Ok(result)
    }

    /// Reads the next part while the last one travels. Returns whether the pass has found a change.
    pub(super) async fn finish_pass(
        &self,
        session: &mut Session,
        mut has_changed: bool,
        permit: &Permit,
    ) -> Result<bool, RoundError> {
        let Session { link, source } = session;
        let mut part = self.read_source(source, |it| it.step()).await?;
        while !part.is_last {
            permit.check()?;
            let (sent, next) = join(
                self.send_part(link, part, has_changed),
                self.read_source(source, |it| it.step()),
            )
            .await;
            (has_changed, part) = (sent?, next?);
        }
        self.send_part(link, part, has_changed).await
    }

    /// Returns whether the pass has found a change so far. One that finds none sends nothing.
    pub(super) async fn send_part(
        &self,
        link: &mut Link,
        part: MirrorPart,
        has_changed: bool,
    ) -> Result<bool, RoundError> {
        let MirrorPart { data, is_last } = part;
        if data.is_empty() && !(is_last && has_changed) {
            return Ok(has_changed);
        }
        let mirror = self.host.setup.mirror.clone();
        let data = self.on_disk(move |_| Ok(mirror.compress(data)?)).await?;
        self.send(link, MirrorStep::Write { part: data.into(), ends_pass: is_last })
            .await
            .map(|_| true)
    }

    async fn send(&self, link: &mut Link, step: MirrorStep) -> Result<Bytes, RoundError> {
        let is_assigned =
            |it: SourceView| !it.saved.is_gone && it.record.host.as_ref() == Some(&link.standby);
        if !self.source(&link.volume).is_some_and(is_assigned) {
            return Err(anyhow::anyhow!("the copy on {} is no longer wanted", link.standby).into());
        }
        let call = MirrorCall {
            volume: link.volume.clone(),
            session: link.id,
            sequence: link.sequence,
            step,
        };
        let reply = self.deliver(&link.standby, call).await?;
        link.sequence += 1;
        Ok(reply)
    }

    async fn commit(
        &self,
        members: &[Member],
        identities: Vec<String>,
        moment: Moment,
    ) -> Result<u64, RoundError> {
        let member = |(it, identity): (&Member, String)| {
            let Link { volume, id, sequence, .. } = &it.session.link;
            MirrorMember { volume: volume.clone(), session: *id, sequence: *sequence, identity }
        };
        let instant = record_number(self.host.env.random_u64());
        let commit = CommitMirror {
            members: members.iter().zip(identities).map(member).collect(),
            instant,
            captured_at: moment.at,
            seen: moment.seen,
        };
        self.deliver(&members[0].session.link.standby, commit).await.map(|()| instant)
    }

    /// Repeats the message through a short outage, which would otherwise cost the session.
    async fn deliver<M, T>(&self, standby: &str, message: M) -> Result<T, RoundError>
    where
        M: ActorMessage<Reply = Result<T, StandbyError>> + Clone,
    {
        let (env, host, mut deadline) = (&self.host.env, standby.to_owned(), None);
        loop {
            match self.standbys.ask(standby, message.clone(), STEP_TIMEOUT).await {
                Ok(reply) => return reply.map_err(|error| RoundError::Refused { host, error }),
                Err(rejection)
                    if env.monotonic()
                        >= *deadline.get_or_insert(env.monotonic() + UNREACHABLE_MAX) =>
                {
                    return Err(RoundError::Unreachable { host, cause: rejection.to_string() });
                }
                Err(_) => env.sleep(RESEND_INTERVAL).await,
            }
        }
    }
}
