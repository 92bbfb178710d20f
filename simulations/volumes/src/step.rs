//! The operations and faults of which all sequences consist.

use anyhow::ensure;
use kactor_interfaces::LocalVolumeOwner;
use kactor_runtime::env::Executor;

use crate::cluster::Cluster;
use crate::file_tree::{MIB, budget_bytes, device_of};
use crate::model::Process;
use crate::truth::{Fault, HostName, volumes_dir};

pub type Claim = &'static str;

/// A `usize` picks from a list, and wraps around.
#[derive(Debug, Clone, Copy)]
pub enum Step {
    Create(Claim, HostName),
    /// Gives the claim a standby with the default maximum loss, in a cluster that supports that from then on.
    Protect(Claim),
    /// Cordons the host, and evicts its pods.
    Drain(HostName),
    Uncordon(HostName),
    /// Writes rows for three seconds. Pods also write one when they start and when they stop.
    Write(Claim),
    ScaleDown(Claim),
    BackUp(Claim),
    /// The newest backup, or a picked one. The host is used if the claim is deleted or its own host is down.
    Restore(Claim, Option<usize>, HostName),
    RestoreTo(Claim, Claim, HostName),
    RestoreLost(Claim, HostName),
    CancelRestore(Claim),
    Undo(Claim),
    /// Picks among the host's copies, of which directories come first.
    Use(Claim, HostName, usize),
    Move(Claim, HostName),
    CancelMove(Claim),
    CloneTo(Claim, Claim, HostName),
    Delete(Claim),
    Undelete(Claim),
    Purge(usize),
    SaveSnapshot,
    /// With the host that gets the volumes of those that are unreachable.
    RestoreSnapshot(Option<HostName>),
    /// Requests of the former leader arrive up to eight seconds late.
    ChangeLeader,
    /// The pods keep running.
    Kill(HostName),
    /// Stops kactor in good order. The pods keep running.
    Stop(HostName),
    /// Kills kactor after this many changes of its disk, and starts it again.
    KillAfter(HostName, u64),
    PowerOff(HostName),
    CutOff(HostName),
    /// It still reaches the other hosts.
    CutFromControl(HostName),
    /// It still reaches the control plane.
    CutFromPeers(HostName),
    /// The host is off, and its disks are blank.
    Wipe(HostName),
    /// Reboots without the disk of the volumes.
    Unmount(HostName),
    /// The disk of the volumes returns I/O errors, and the host stays up.
    FailDisk(HostName),
    /// Another program leaves this many MiB above the budget or, with `None`, no block at all.
    Fill(HostName, Option<u64>),
    /// Ends all faults of the host.
    Repair(HostName),
    Begin(Fault),
    End(Fault),
}

impl Cluster {
    /// An error means that the step was refused or does not apply.
    pub async fn perform(&self, step: Step) -> anyhow::Result<()> {
        let text = format!("{step:?}").replace('"', "");
        self.model.truth().log(format_args!("STEP {text}"));
        let result = Box::pin(self.dispatch(step)).await;
        match &result {
            Ok(()) => self.model.truth().cover(text.split('(').next().unwrap_or_default()),
            Err(error) => self.model.truth().log(format_args!("STEP {text} fails: {error:#}")),
        }
        result
    }

    async fn dispatch(&self, step: Step) -> anyhow::Result<()> {
        match step {
            Step::Create(claim, host) => self.create(claim, host).await?,
            Step::Protect(claim) => self.protect(claim).await?,
            Step::Drain(host) => self.drain(host, true).await?,
            Step::Uncordon(host) => self.drain(host, false).await?,
            Step::Stop(host) => self.stop_host(host).await,
            Step::CutFromPeers(host) => {
                let mut truth = self.model.truth();
                truth.machine(host).is_cut_in_part = !truth.machines[host].is_cut_off;
            }
            Step::Write(claim) => self.write_rows(claim).await,
            Step::ScaleDown(claim) => self.user.borrow_mut().scaled_down.extend([claim]),
            Step::BackUp(claim) => self.back_up(claim).await?,
            Step::Restore(claim, pick, host) => self.restore(claim, pick, host).await?,
            Step::RestoreTo(source, claim, host) => self.restore_to(source, claim, host).await?,
            Step::RestoreLost(claim, host) => self.restore_lost(claim, host).await?,
            Step::CancelRestore(claim) => self.cancel_restore(claim).await?,
            Step::Undo(claim) => self.undo(claim).await?,
            Step::Use(claim, host, pick) => self.use_copy(claim, host, pick).await?,
            Step::Move(claim, host) => self.move_claim(claim, host).await?,
            Step::CancelMove(claim) => self.cancel_move(claim).await?,
            Step::CloneTo(source, claim, host) => self.clone_claim(source, claim, host).await?,
            Step::Delete(claim) => self.delete(claim).await?,
            Step::Undelete(claim) => self.undelete(claim).await?,
            Step::Purge(pick) => self.purge(pick).await?,
            Step::SaveSnapshot => self.save_snapshot(),
            Step::RestoreSnapshot(heir) => self.restore_snapshot(heir).await?,
            Step::ChangeLeader => self.change_leader().await,
            Step::Kill(host) => self.kill_host(host).await,
            Step::KillAfter(host, count) => {
                self.model.truth().machine(host).changes_until_kill = Some(count)
            }
            Step::PowerOff(host) => self.power_off(host).await,
            Step::CutOff(host) | Step::CutFromControl(host) => {
                self.model.truth().machine(host).is_cut_in_part =
                    matches!(step, Step::CutFromControl(_));
                self.model.truth().machine(host).is_cut_off = true;
                self.model.truth().machine(host).is_synced = false;
                self.end_watch(host);
            }
            Step::Wipe(host) => {
                self.model.truth().install_blank_machine(host);
                self.power_off(host).await;
            }
            Step::Unmount(host) => self.unmount(host).await?,
            Step::FailDisk(host) => self.model.truth().machine(host).has_failed_disk = true,
            Step::Fill(host, spare_mib) => self.fill(host, spare_mib),
            Step::Repair(host) => self.repair(host),
            Step::Begin(fault) => self.model.truth().faults.extend([fault]),
            Step::End(fault) => self.model.truth().faults.retain(|it| *it != fault),
        }
        Ok(())
    }

    async fn write_rows(&self, claim: &str) {
        for _ in 0..8 {
            let writers = self.model.truth().writers.clone();
            for (uid, writer) in writers {
                if writer.claim == claim {
                    self.model.truth().write_row(&uid);
                }
            }
            self.model.sleep_ms(375).await;
        }
    }

    async fn stop_host(&self, host: HostName) {
        let Some(Process { env, system, .. }) = self.model.process(host) else { return };
        let (sender, stopped) = tokio::sync::oneshot::channel();
        env.spawn(Executor::Node, async move {
            kactor_volume_owner::prepare_stop(&system).await;
            let _ = sender.send(());
        });
        if stopped.await.is_ok() {
            self.kill_host(host).await;
        }
    }

    async fn change_leader(&self) {
        let control = self.model.control();
        control.begin_epoch();
        self.model.truth().faults.insert(Fault::DelayedLeader);
        self.model.sleep_ms(300).await;
        self.model.truth().faults.remove(&Fault::DelayedLeader);
        if self.model.is_current(&control.store_id) {
            control.announce_epoch();
        }
    }

    async fn unmount(&self, host: HostName) -> anyhow::Result<()> {
        // A disk that kactor has never used cannot be told from a new one.
        let has_data = self.model.truth().copies().iter().any(|it| it.place == host);
        ensure!(
            has_data && device_of(volumes_dir(host)) == 1,
            "the host has no separate disk with data"
        );
        self.model.truth().machine(host).tree.is_unmounted = true;
        self.power_off(host).await;
        self.start_host(host);
        Ok(())
    }

    fn fill(&self, host: HostName, spare_mib: Option<u64>) {
        let (mut truth, dir) = (self.model.truth(), volumes_dir(host));
        let machine = truth.machine(host);
        let left = spare_mib.map_or(0, |it| budget_bytes(dir) + it * MIB);
        let taken = machine.tree.free_bytes(dir).saturating_sub(left);
        machine.tree.foreign_bytes[device_of(dir)] += taken;
        machine.last_foreign_write = self.model.env.monotonic();
        // The agent asks for this before it evicts pods.
        if let Some(Process { env, owner, .. }) = self.model.process(host).filter(|_| left == 0) {
            env.spawn(Executor::Node, async move { owner.free_space().await });
        }
    }

    pub(crate) fn repair(&self, host: HostName) {
        self.start_host(host);
        let mut truth = self.model.truth();
        let machine = truth.machine(host);
        (machine.has_failed_disk, machine.is_cut_in_part) = (false, false);
        (machine.is_cut_off, machine.changes_until_kill) = (false, None);
        (machine.tree.is_unmounted, machine.tree.foreign_bytes) = (false, [0; 2]);
    }
}
