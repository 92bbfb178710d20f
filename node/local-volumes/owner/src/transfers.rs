//! This host's part in moving or cloning a local volume: it performs the steps that the leader requests.
//!
//! Open files and reservations are only in memory. After a restart the next request is out of sequence, which fails
//! the attempt. A target removes a copy that has failed by itself, because the leader may be unable to say so.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use kactor_disk_budget::Space;
use kactor_volume_model::identity::{CopyIdentity, Extent, Point};
use kactor_volume_model::report::{Departure, TrashCause};
use kactor_volume_model::requests::HostReply;
use kactor_volume_model::transfer::{Fence, TransferReply, TransferRequest, TransferStep};

use crate::gate::is_unused;
use crate::owner::{Owner, Permit};
use crate::ports::{PassKind, TransferPass};
use crate::space::BLOCK_BYTES;
use crate::states::Activity;
use crate::store::Volume;
use crate::store::labels::Label;
use crate::store::notes::DepartureNote;
use crate::store::staging::StagingState;
use crate::work_schedule::{Work, WorkResult};

/// Longer than the leader waits for a step of the other host.
const PASS_IDLE_MAX: Duration = Duration::from_secs(600);
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// A target hears nothing while the pods stop, or while a large source is read again.
const TARGET_IDLE_MAX: Duration = Duration::from_secs(86_400);
const LAPSE_INTERVAL: Duration = Duration::from_secs(1);
const TURN_TIMEOUT: Duration = Duration::from_secs(240);
const INTERRUPTED: &str = "the host restarted during the copy";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Source,
    Target,
}

fn role_of(step: &TransferStep) -> Role {
    use TransferStep::{Close, Depart, Digest, Measure, Read, Retire};
    match step {
        Measure | Read | Digest | Depart { .. } | Retire { .. } | Close => Role::Source,
        _ => Role::Target,
    }
}

/// By the name of the PV that receives the data.
#[derive(Default)]
pub(crate) struct Transfers(RefCell<BTreeMap<(String, Role), Rc<Side>>>);

impl Transfers {
    pub fn names(&self) -> BTreeSet<String> {
        self.0.borrow().keys().map(|it| it.0.clone()).collect()
    }

    pub fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    pub fn has(&self, volume: &str) -> bool {
        self.0.borrow().keys().any(|it| it.0 == volume)
    }
}

#[derive(Default)]
struct Side {
    /// Locked for the whole of a step.
    session: tokio::sync::Mutex<Session>,
    last_reply: RefCell<TransferReply>,
}

#[derive(Default)]
struct Session {
    attempt: u64,
    used_at: Duration,
    pass: Option<OpenPass>,
    /// From `Prepare` to `Seal`.
    incoming: Option<IncomingCopy>,
    /// The source's label as of the last `Measure`.
    measured: Option<Label>,
    /// Why this host has ended the attempt between two steps.
    lapse: Option<String>,
}

impl Session {
    fn interruption(&self) -> String {
        self.lapse.as_deref().unwrap_or(INTERRUPTED).to_owned()
    }

    fn check_permits(&self) -> anyhow::Result<()> {
        let reading = self.pass.iter().flat_map(|it| &it.permit);
        reading.chain(self.incoming.iter().map(|it| &it.permit)).try_for_each(Permit::check)
    }
}

struct OpenPass {
    kind: PassKind,
    next_sequence: u64,
    step: TransferPass,
    /// For the volume that it reads.
    permit: Option<Permit>,
}

struct IncomingCopy {
    volume: Volume,
    attempt: u64,
    permit: Permit,
}

/// Each file may leave most of its last block unused.
fn on_disk_size(bytes: u64, inodes: u64) -> Space {
    Space { bytes: bytes.saturating_add(inodes.saturating_mul(BLOCK_BYTES)), inodes }
}

/// A directory of 0.2 may not have got its label on a full disk.
fn is_source(request: &TransferRequest, label: Option<CopyIdentity>) -> bool {
    request.identities.as_ref().zip(label).is_none_or(|(it, label)| it.source.is_same_state(&label))
}

/// A move can still be refused after its estimate, so that must not cancel a backup.
pub(crate) fn source_activity(request: &TransferRequest, volume: &str) -> Activity {
    let is_estimate = request.step == TransferStep::Measure && request.identities.is_none();
    if request.transfer == volume && !is_estimate { Activity::Sending } else { Activity::Cloning }
}

impl Owner {
    pub async fn serve_transfer(
        &self,
        request: TransferRequest,
        data: Bytes,
    ) -> anyhow::Result<HostReply> {
        let volume = self.volume_of(&request.volume)?;
        let key = (request.transfer.clone(), role_of(&request.step));
        self.check_fence(request.fence.clone()).await?;
        if request.step == TransferStep::Status {
            let pod_uids = Vec::from_iter(self.users(&volume).await?);
            let last = self.transfers.0.borrow().get(&key).map(|it| it.last_reply.borrow().clone());
            let mut reply = TransferReply { pod_uids, ..last.unwrap_or_default() };
            reply.bytes = reply.bytes.max(self.received_bytes(&volume.name));
            return Ok(HostReply::Step(Box::new(reply)));
        }
        let side = self.transfers.0.borrow_mut().entry(key.clone()).or_default().clone();
        self.host.wake_after(Work::LapsedTransfers, LAPSE_INTERVAL);
        let mut session = side.session.lock().await;
        ensure!(request.attempt >= session.attempt, "a later attempt has replaced this one");
        if request.attempt > session.attempt {
            self.abandon(&mut session).await;
            *session = Session { attempt: request.attempt, ..Session::default() };
        }
        let result = self.perform_step(&request, &volume, data, &mut session).await;
        session.used_at = self.host.env.monotonic();
        if result.is_err() {
            self.abandon(&mut session).await;
        }
        let (mut reply, output) = result?;
        reply.inode =
            self.on_disk(move |store| Ok(store.disk.inode(&volume.dir)?)).await?.unwrap_or(0);
        side.last_reply.replace(reply.clone());
        match request.step {
            TransferStep::Read => return Ok(HostReply::Data(output.into())),
            TransferStep::Discard | TransferStep::Close | TransferStep::Retire { .. } => {
                self.forget_side(&key, &side);
            }
            _ => {}
        }
        Ok(HostReply::Step(Box::new(reply)))
    }

    fn forget_side(&self, key: &(String, Role), side: &Rc<Side>) {
        // With more than the map and the caller, a request waits for it.
        if Rc::strong_count(side) == 2 {
            self.transfers.0.borrow_mut().remove(key);
            self.copies_changed();
        }
    }

    async fn check_fence(&self, fence: Option<Fence>) -> anyhow::Result<()> {
        let Some(fence) = fence else { return Ok(()) };
        let check = self.on_disk(move |store| {
            let mut is_current = false;
            store.change_notes(|notes| {
                is_current = notes.fence.as_ref().is_none_or(|it| !fence.is_older_than(it));
                if is_current {
                    notes.fence = Some(fence);
                }
            })?;
            ensure!(is_current, "the request is from a former leader");
            Ok(())
        });
        check.await
    }

    async fn take_turn(&self, volume: &Volume, activity: Activity) -> anyhow::Result<Permit> {
        let names = [volume.name.as_str()];
        self.within(TURN_TIMEOUT, "another operation on the volume", self.begin(&names, activity))
            .await
    }

    /// Also returns the output of `Read`.
    async fn perform_step(
        &self,
        request: &TransferRequest,
        volume: &Volume,
        data: Bytes,
        session: &mut Session,
    ) -> anyhow::Result<(TransferReply, Vec<u8>)> {
        let kind = match &request.step {
            TransferStep::Measure => PassKind::Measure,
            TransferStep::Read => PassKind::Read,
            TransferStep::Digest => PassKind::Digest,
            TransferStep::Write => PassKind::Write,
            TransferStep::Verify => PassKind::Verify,
            TransferStep::CopyFrom(source) => PassKind::CopyFrom(self.volume_of(source)?.dir),
            _ => {
                session.pass = None;
                self.perform_single_step(request, volume, session).await?;
                return Ok((
                    TransferReply { is_done: true, ..TransferReply::default() },
                    Vec::new(),
                ));
            }
        };
        if request.sequence == 0 {
            session.pass = None;
            session.pass = Some(self.open_pass(request, volume, kind.clone(), session).await?);
        }
        session.check_permits()?;
        let pass = session
            .pass
            .take()
            .filter(|it| it.kind == kind && it.next_sequence == request.sequence);
        let mut pass = pass.with_context(|| session.interruption())?;
        let step = self.on_disk(move |_| {
            let progress = (pass.step)(&data[..])?;
            pass.next_sequence += 1;
            Ok((pass, progress))
        });
        let (pass, progress) = step.await?;
        // A finished `Read` is asked once more, and its empty output marks the end.
        session.pass = (!progress.is_done || !progress.output.is_empty()).then_some(pass);
        if let Some(copy) = session.incoming.as_ref().filter(|_| kind != PassKind::Verify) {
            let ladder = self.ladder(volume.parent()).await?;
            let written = on_disk_size(progress.bytes, progress.files);
            self.host
                .change_states(|it| it.check_progress(copy.permit.ticket, &ladder, written))?;
        }
        let reply = TransferReply {
            is_done: progress.is_done,
            bytes: progress.bytes,
            inodes: progress.files,
            digest: progress.digest,
            is_verifying: kind == PassKind::Verify,
            identity: session.measured.as_ref().map(|it| it.identity.clone()),
            point: session.measured.as_ref().map(|it| it.last_point).unwrap_or_default(),
            last_backup: session.measured.as_ref().and_then(|it| it.last_backup),
            ..TransferReply::default()
        };
        Ok((reply, progress.output))
    }

    async fn open_pass(
        &self,
        request: &TransferRequest,
        volume: &Volume,
        kind: PassKind,
        session: &mut Session,
    ) -> anyhow::Result<OpenPass> {
        let (mut dir, mut permit) = (volume.dir.clone(), None);
        if role_of(&request.step) == Role::Source {
            permit = Some(self.take_turn(volume, source_activity(request, &volume.name)).await?);
        } else {
            ensure!(session.incoming.is_some(), session.interruption());
            dir = self.host.store.staging(volume, request.attempt).partial_dir();
        }
        if let TransferStep::CopyFrom(source) = &request.step {
            permit = Some(self.take_turn(&self.volume_of(source)?, Activity::Cloning).await?);
        }
        if kind == PassKind::Measure {
            let pv =
                self.read_own_pv(&volume.name).await?.context("the volume is not on this host")?;
            let (current, is_new, now) =
                (self.volume_of(&pv)?, is_unused(&pv), self.host.env.wall());
            let settle = self.on_volume(&current, move |store, volume| {
                if is_new {
                    store.create(volume)?; // No pod has used it, so it is empty rather than lost.
                }
                store.settle(volume, |it| it.last_point = it.last_point.next(now.0))
            });
            session.measured = Some(settle.await?);
        }
        let wanted = kind.clone();
        let step = self
            .on_volume(volume, move |store, _| Ok(store.disk.open_pass(&wanted, &dir)?))
            .await?;
        Ok(OpenPass { kind, next_sequence: 0, step, permit })
    }

    async fn perform_single_step(
        &self,
        request: &TransferRequest,
        volume: &Volume,
        session: &mut Session,
    ) -> anyhow::Result<()> {
        let attempt = request.attempt;
        match &request.step {
            TransferStep::Prepare { quota_bytes, needed_bytes, needed_inodes } => {
                self.abandon(session).await;
                let size = on_disk_size(*needed_bytes, *needed_inodes);
                self.clear_place(request, volume, size).await?;
                let volume = Volume { capacity_bytes: Some(*quota_bytes), ..volume.clone() };
                let permit = self.take_turn(&volume, Activity::Receiving).await?;
                self.discard_attempts(&volume, attempt).await?;
                self.reserve(&permit, &volume, size, Space::ZERO).await?;
                let copy = session.incoming.insert(IncomingCopy { volume, attempt, permit });
                self.stage(&copy.volume, attempt, *needed_bytes).await.map(drop)
            }
            TransferStep::Seal => {
                self.enforce_budget(volume.parent()).await?;
                session.check_permits()?;
                let (is_open, interruption) = (session.incoming.is_some(), session.interruption());
                let seal = self.on_volume(volume, move |store, volume| {
                    let staging = store.staging(volume, attempt);
                    ensure!(is_open || staging.state()? == StagingState::Sealed, interruption);
                    staging.seal()
                });
                seal.await?;
                session.incoming = None;
                Ok(())
            }
            TransferStep::SealStandby { instant } => {
                self.clear_place(request, volume, Space::ZERO).await?;
                self.seal_copy(volume, *instant, attempt).await
            }
            TransferStep::Publish => {
                ensure!(session.incoming.is_none(), "the copy is not complete");
                let _permit = self.take_turn(volume, Activity::Publishing).await?;
                self.stage_sealed_copy(volume, attempt).await?;
                let label =
                    request.identities.as_ref().map(|it| Label::new(volume, it.copy.clone()));
                self.on_volume(volume, move |store, it| {
                    store.staging(it, attempt).publish(label.as_ref())
                })
                .await
            }
            TransferStep::Discard => {
                self.abandon(session).await;
                self.unseal_copy(&volume.name, attempt).await?;
                self.discard_attempts(volume, attempt).await
            }
            TransferStep::Depart { target } => {
                // After a restart, a pod may have passed the gate since the copy was compared.
                ensure!(session.measured.is_some(), session.interruption());
                self.depart(request, volume, target).await
            }
            TransferStep::Retire { inode } => self.retire(request, volume, *inode).await,
            TransferStep::Close => {
                let name = request.transfer.clone();
                let stays =
                    move |it: &DepartureNote| !it.is_open_for(&name) || it.attempt > attempt;
                self.on_disk(move |store| store.change_notes(|it| it.departures.retain(stays)))
                    .await
            }
            _ => bail!("the step is a repeated one"),
        }
    }

    async fn discard_attempts(&self, volume: &Volume, attempt: u64) -> anyhow::Result<()> {
        self.on_volume(volume, move |store, it| store.staging(it, attempt).discard_with_earlier())
            .await
    }

    /// Moves a directory that is in the way into the trash, if the source outdates it.
    async fn clear_place(
        &self,
        request: &TransferRequest,
        volume: &Volume,
        size: Space,
    ) -> anyhow::Result<()> {
        if !self.on_volume(volume, |store, it| Ok(store.disk.exists(&it.dir)?)).await? {
            return Ok(());
        }
        let permit = self.take_turn(volume, Activity::Trashing).await?;
        let label = self.on_volume(volume, |store, it| store.identity(&it.dir)).await?;
        ensure!(
            request
                .identities
                .as_ref()
                .zip(label)
                .is_some_and(|(it, label)| it.source.outdates(&label)),
            "{} exists already, and may have data that the volume lacks; see `kactor volume list`",
            volume.dir.display()
        );
        self.ensure_orphaned(volume).await?;
        self.reserve(&permit, volume, size, Space::ZERO).await?; // A move that is refused displaces nothing.
        let now = self.host.env.wall();
        let put = self.on_volume(volume, move |store, it| {
            store.put_in_trash(it, TrashCause::Replaced, Extent::All, now)
        });
        put.await.inspect(|()| self.copies_changed())
    }

    async fn depart(
        &self,
        request: &TransferRequest,
        volume: &Volume,
        target: &str,
    ) -> anyhow::Result<()> {
        let _permit = self.take_turn(volume, Activity::Checking).await?;
        self.ensure_unused(volume).await?;
        let label = self.on_volume(volume, |store, it| store.identity(&it.dir)).await?;
        ensure!(is_source(request, label), "the volume's directory was replaced during the move");
        let identity = request.identities.clone().context("the request has no identities")?.next;
        let note = DepartureNote {
            volume: volume.name.clone(),
            attempt: request.attempt,
            is_final: false,
            departure: Departure { identity, target: target.to_owned() },
        };
        let save = self.on_disk(move |store| {
            store.change_notes(|notes| {
                notes.departures.retain(|it| !it.is_open_for(&note.volume));
                notes.departures.push(note);
            })
        });
        save.await
    }

    async fn retire(
        &self,
        request: &TransferRequest,
        volume: &Volume,
        inode: u64,
    ) -> anyhow::Result<()> {
        let _permit = self.take_turn(volume, Activity::Trashing).await?;
        self.ensure_orphaned(volume).await?;
        let look = self.on_volume(volume, |store, volume| {
            store.change_notes(|notes| {
                notes.departures.iter_mut().for_each(|it| it.is_final |= it.volume == volume.name);
            })?;
            Ok((store.disk.inode(&volume.dir)?, store.identity(&volume.dir)?))
        });
        let (found, label) = look.await?;
        if found.is_some_and(|it| it != inode) || !is_source(request, label) {
            return Ok(());
        }
        // A leader of 0.2 lets the target continue the generation.
        let (identity, extent) = match &request.identities {
            Some(it) => (Some(it.source.clone()), Extent::All),
            None => (volume.identity.clone(), Extent::UpTo(Point(self.host.env.wall().0))),
        };
        self.discard(&Volume { identity, ..volume.clone() }, TrashCause::Moved, extent).await
    }

    /// Closes the open pass, and removes a copy that is not sealed.
    async fn abandon(&self, session: &mut Session) {
        session.pass = None;
        if let Some(copy) = session.incoming.take()
            && self.discard_attempts(&copy.volume, copy.attempt).await.is_err()
        {
            self.host.wake_after(Work::Sweep, LAPSE_INTERVAL); // That retries and reports it.
        }
    }

    /// Ends the attempts that were canceled between two steps, or that the leader has forgotten.
    pub async fn end_lapsed_transfers(&self) -> WorkResult {
        let keys = Vec::from_iter(self.transfers.0.borrow().keys().cloned());
        for key in &keys {
            let Some(side) = self.transfers.0.borrow().get(key).cloned() else { continue };
            let Ok(mut session) = side.session.try_lock() else { continue };
            let idle = self.host.env.monotonic().saturating_sub(session.used_at);
            let idle_max = match (&session.pass, &session.incoming) {
                (Some(_), _) => PASS_IDLE_MAX,
                (None, Some(_)) => TARGET_IDLE_MAX,
                (None, None) => IDLE_MAX,
            };
            if idle >= idle_max {
                self.abandon(&mut session).await;
                self.forget_side(key, &side);
            } else if let Err(error) = session.check_permits() {
                session.lapse = Some(error.to_string());
                self.abandon(&mut session).await;
            }
        }
        Ok((!keys.is_empty()).then_some(LAPSE_INTERVAL))
    }
}
