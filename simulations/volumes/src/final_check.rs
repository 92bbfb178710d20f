//! Ends all faults, and checks what holds only some time after that.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::meta;
use kactor_model::volume_transfer::VolumeTransfer;
use kactor_volume_model::mount::WRONG_COPY_TEXT;
use kactor_volume_model::records::RestoreOrder;
use kactor_volume_model::survey::{SurveyRecord, UNCONFIRMED_ANNOTATION};

use crate::cluster::Cluster;
use crate::control::Objects;
use crate::truth::{HOSTS, Invariant};

const CHECK_INTERVAL_MS: u64 = 10_000;
/// Together longer than the longest backoff, which is five minutes.
const CHECKS_MAX: u32 = 40;
/// A report counts only once it has outlasted the usual retries.
const CHECKS_BEFORE_REPORTS: u32 = 4;
const RECENT: Duration = Duration::from_secs(15);

impl Cluster {
    pub async fn settle(&self) {
        self.model.truth().log("STEP all faults end");
        self.model.truth().faults.clear();
        self.user.borrow_mut().scaled_down.clear();
        HOSTS.into_iter().for_each(|it| self.repair(it));
        for host in HOSTS
            .into_iter()
            .filter(|it| self.objects().nodes[*it]["spec"]["unschedulable"] == true)
        {
            self.drain(host, false).await.expect("the Node exists");
        }
        for n_checks in 1..=CHECKS_MAX {
            self.model.sleep_ms(CHECK_INTERVAL_MS).await;
            let objects = self.objects();
            let mut unreported = objects
                .volumes
                .values()
                .filter(|it| n_checks < CHECKS_BEFORE_REPORTS || !self.is_reported(&objects, it));
            let problem = unreported.find_map(|it| self.problem_of(&objects, it));
            let Some((invariant, message)) = problem.or_else(|| self.silent_removal()) else {
                return;
            };
            if n_checks == CHECKS_MAX {
                self.model.truth().violate(invariant, message);
            }
        }
    }

    /// One choice must end the hold of a volume that has a copy.
    pub async fn choose_for_held_volumes(&self) {
        let is_held = |it: &Value| SurveyRecord::of(it).is_some() && RestoreOrder::of(it).is_none();
        let objects = self.objects();
        for volume in objects.volumes.values().filter(|it| is_held(it)) {
            let claim = objects.claim_of(volume).filter(|it| !meta::is_terminating(it));
            let Some(claim) = claim.map(meta::name) else { continue };
            self.model.truth().log(format_args!("STEP the user chooses a copy for {claim}"));
            let mut has_chosen = self.restore_lost(claim, HOSTS[0]).await.is_ok();
            for host in HOSTS {
                has_chosen = has_chosen || self.use_copy(claim, host, 0).await.is_ok();
            }
            if has_chosen || self.restore(claim, Some(0), HOSTS[0]).await.is_ok() {
                self.settle().await;
                if self.volume(claim).is_ok_and(|it| is_held(&it)) {
                    let message = format!("{claim} is still held after a choice");
                    self.model.truth().violate(Invariant::RunsOrIsReported, message);
                }
            }
        }
    }

    /// Whether there is an error that `kactor status` or `kactor why` would show.
    fn is_reported(&self, objects: &Objects, volume: &Value) -> bool {
        let (truth, claim) = (self.model.truth(), objects.claim_of(volume).map_or("", meta::name));
        if let Some(transfer) = VolumeTransfer::of(volume) {
            let is_failing = truth
                .transfer_errors
                .get(meta::name(volume))
                .is_some_and(|it| truth.now < *it + RECENT);
            if is_failing
                || (!transfer.is_move() && self.count_events("ProvisioningFailed", claim) > 0)
            {
                return true;
            }
        }
        if let Some(order) = RestoreOrder::of(volume) {
            return order.error.is_some();
        }
        let refusal = objects.pods.get(claim).and_then(|it| truth.refusals.get(meta::uid(it)));
        // All hosts and the bucket respond by now.
        let is_final =
            |cause: &str| !cause.contains("has not said") && !cause.contains("cannot be read");
        SurveyRecord::of(volume)
            .is_some_and(|it| it.is_diverged() || it.waiting.as_deref().is_some_and(is_final))
            || refusal.is_some_and(|it| {
                it.contains("does not exist on this node") || it.contains(WRONG_COPY_TEXT)
            })
    }

    fn problem_of(&self, objects: &Objects, volume: &Value) -> Option<(Invariant, String)> {
        let (name, dir) = (meta::name(volume), self.directory_of(volume));
        let stuck =
            |what: &str| Some((Invariant::RunsOrIsReported, format!("{name} {what}: {volume}")));
        let Some(claim) = objects.claim_of(volume) else { return stuck("is not reclaimed") };
        if meta::is_terminating(claim) {
            let mut transfers = objects.volumes.values().filter_map(VolumeTransfer::of);
            let is_source =
                transfers.any(|it| it.source_claim.as_deref() == Some(meta::name(claim)));
            return if is_source { None } else { stuck("has a claim whose deletion does not end") };
        }
        if VolumeTransfer::of(volume).is_some()
            || RestoreOrder::of(volume).is_some()
            || SurveyRecord::of(volume).is_some()
        {
            return stuck("has an operation that does not end");
        }
        let truth = self.model.truth();
        if !truth.writers.values().any(|it| it.inode == dir.inode) {
            return stuck("has no running pod");
        }
        // This excuses only the copies of the hosts that it names, and never a pod that does not run.
        let unconfirmed = meta::annotation(volume, UNCONFIRMED_ANNOTATION).unwrap_or_default();
        let copy = truth
            .newer_copies(name, dir.files.head())
            .into_iter()
            .find(|it| unconfirmed.split(',').all(|host| host != it.place))?;
        Some((Invariant::NewestData, format!("{name} runs without {copy:?}, and nothing says so")))
    }

    fn silent_removal(&self) -> Option<(Invariant, String)> {
        self.model.truth().machines.iter().find_map(|(host, machine)| {
            let removal = machine.removed_only_copy.as_ref()?;
            let (n_removals, n_events) =
                (machine.n_removals, self.count_events("VolumeTrash", host));
            let message = format!(
                "{removal}, an only copy; its {n_removals} removals have {n_events} Events"
            );
            (n_events < n_removals).then_some((Invariant::NoSilentRemoval, message))
        })
    }
}
