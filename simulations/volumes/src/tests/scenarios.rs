//! Directed sequences with their right results. Those that name a bug must also fail when it is put back.

use kactor_volume_model::records::{BackupRecord, RestoreOrder};
use kactor_volume_model::survey::SurveyRecord;

use super::injected_bugs::Bug;
use crate::cluster::Cluster;
use crate::file_tree::Row;
use crate::run::run;
use crate::step::Step::{self, *};
use crate::truth::Fault;

pub(super) const DB: &str = "db";
pub(super) const NEWEST: Option<usize> = None;
/// Longer than an operation without faults, with a pod's next try at the gate.
const STEP_MS: u64 = 15_000;
/// Longer than the usual retries.
const LONG_MS: u64 = 70_000;

/// Begins with a claim on the host `b` that has one backup and newer rows, and a snapshot.
pub(super) fn check(bug: Option<Bug>, scenario: impl AsyncFnOnce(&Cluster) + Copy) {
    let report = run(1, (), async move |it: &Cluster| prepare_and_run(it, scenario).await);
    assert!(report.failure.is_none(), "{}", report.describe());
    if let Some(bug) = bug {
        let report = run(1, bug, async move |it: &Cluster| prepare_and_run(it, scenario).await);
        assert_eq!(report.violated, Some(bug.invariant()), "with {bug:?}:\n{}", report.describe());
    }
}

async fn prepare_and_run(cluster: &Cluster, scenario: impl AsyncFnOnce(&Cluster)) {
    cluster.play(&[Create(DB, "b"), BackUp(DB), Write(DB), SaveSnapshot]).await;
    scenario(cluster).await;
}

impl Cluster {
    pub(super) async fn play(&self, steps: &[Step]) {
        for step in steps {
            self.overlap(&[*step], 0).await;
        }
    }

    async fn overlap(&self, steps: &[Step], gap_ms: u64) {
        for step in steps {
            self.perform(*step).await.unwrap();
            self.model.sleep_ms(gap_ms).await;
        }
        self.model.sleep_ms(STEP_MS).await;
    }

    /// If the step is accepted, the oracles get the time to object first.
    async fn assert_refused(&self, step: Step, text: &str) {
        let result = self.perform(step).await;
        self.model.sleep_ms(STEP_MS).await;
        assert!(result.as_ref().is_err_and(|it| it.to_string().contains(text)), "{result:?}");
    }

    pub(super) fn last_row(&self) -> Row {
        self.model.truth().running(DB).expect("the pod runs").1
    }

    #[track_caller]
    pub(super) fn assert_runs(&self, claim: &str, host: &str, row: Row) {
        let truth = self.model.truth();
        let running = truth.running(claim);
        assert!(running.is_some_and(|it| it.0 == host && truth.has_row(it.1, row)), "{running:?}");
    }

    /// The pod has written one row since it started on `row`.
    #[track_caller]
    pub(super) fn assert_restored(&self, row: Row) {
        let last = self.last_row();
        assert_eq!(self.model.truth().rows[&last].previous, row);
    }

    fn survey(&self) -> Option<SurveyRecord> {
        SurveyRecord::of(&self.volume(DB).unwrap())
    }
}

#[test]
fn snapshot_that_is_older_than_a_move_and_a_claim() {
    check(Some(Bug::OrphansAreIgnored), async |it: &Cluster| {
        it.play(&[Move(DB, "c"), Create("new", "c")]).await;
        let (row, new) = (it.last_row(), it.model.truth().rows.len());
        it.play(&[RestoreSnapshot(None), Use("new", "c", 0)]).await;
        it.assert_runs(DB, "c", row);
        it.assert_runs("new", "c", new);
    });
}

#[test]
fn restored_cluster_waits_for_the_target_of_a_move() {
    check(None, async |it: &Cluster| {
        it.play(&[Move(DB, "c"), Purge(0)]).await;
        let row = it.last_row();
        it.overlap(&[PowerOff("c"), RestoreSnapshot(None)], LONG_MS).await;
        assert!(it.survey().unwrap().waiting.is_some());
        assert_eq!(it.model.truth().running(DB), None);
        it.overlap(&[Repair("c")], LONG_MS).await;
        it.assert_runs(DB, "c", row);
    });
}

#[test]
fn intact_directory_waits_for_the_bucket_or_the_user() {
    for step in [End(Fault::BucketOutage), RestoreLost(DB, "b")] {
        check(None, async move |it: &Cluster| {
            it.play(&[PowerOff("b"), RestoreLost(DB, "c"), Repair("b"), BackUp(DB)]).await;
            it.play(&[Wipe("c"), Repair("c"), Begin(Fault::BucketOutage)]).await;
            it.overlap(&[RestoreSnapshot(None)], 3 * LONG_MS).await;
            assert!(it.survey().unwrap().cause().contains("backups cannot be read"));
            assert_eq!(it.model.truth().running(DB), None);
            it.overlap(&[step], LONG_MS).await;
            match step {
                End(_) => assert!(it.survey().unwrap().is_diverged()),
                _ => it.assert_runs(DB, "b", 1),
            }
        });
    }
}

#[test]
fn host_that_no_evidence_names_is_waited_for_and_its_copy_is_reported() {
    check(None, async |it: &Cluster| {
        it.play(&[PowerOff("b"), RestoreLost(DB, "c"), Repair("b")]).await;
        let row = it.last_row();
        it.overlap(&[PowerOff("c"), RestoreSnapshot(None)], LONG_MS).await;
        assert!(it.survey().unwrap().cause().contains("c has not said"));
        assert_eq!(it.model.truth().running(DB), None);
        it.overlap(&[RestoreLost(DB, "b")], LONG_MS).await;
        it.assert_runs(DB, "b", 1);
        it.overlap(&[Repair("c")], LONG_MS).await;
        assert_eq!((it.survey(), it.count_events("VolumeCopyFound", DB)), (None, 1));
        it.play(&[ScaleDown(DB)]).await;
        it.settle().await;
        it.assert_runs(DB, "b", 1);
        it.play(&[Use(DB, "c", 0)]).await;
        it.assert_runs(DB, "c", row);
        assert_eq!(it.survey(), None);
    });
}

#[test]
fn copy_on_a_host_that_a_backup_names_holds_the_volume() {
    check(None, async |it: &Cluster| {
        it.play(&[PowerOff("b"), RestoreSnapshot(None), RestoreLost(DB, "c")]).await;
        it.assert_runs(DB, "c", 1);
        it.overlap(&[Repair("b")], LONG_MS).await;
        assert!(it.survey().unwrap().is_diverged());
    });
}

#[test]
fn takeover_that_the_snapshot_lacks_needs_a_choice_even_after_a_deletion() {
    check(None, async |it: &Cluster| {
        it.play(&[PowerOff("b"), RestoreLost(DB, "c"), Repair("b"), BackUp(DB)]).await;
        let row = it.last_row();
        it.play(&[RestoreSnapshot(None)]).await;
        assert!(it.survey().unwrap().is_diverged());
        it.play(&[Delete(DB), Undelete(DB)]).await;
        assert_eq!(it.model.truth().running(DB), None);
        it.overlap(&[Use(DB, "c", 0)], LONG_MS).await;
        it.assert_runs(DB, "c", row);
    });
}

#[test]
fn rows_after_a_canceled_survey_are_not_outdated_by_the_copy_that_it_waited_for() {
    check(None, async |it: &Cluster| {
        let row = it.last_row();
        it.play(&[Delete(DB), Restore(DB, NEWEST, "b"), Move(DB, "c")]).await;
        it.overlap(&[PowerOff("c"), RestoreSnapshot(None)], 0).await;
        it.overlap(&[CancelRestore(DB)], LONG_MS).await;
        it.assert_runs(DB, "b", row);
        it.overlap(&[RestoreSnapshot(None), Repair("c")], LONG_MS).await;
        assert!(it.survey().unwrap().is_diverged());
    });
}

#[test]
fn snapshot_restore_prefers_the_trash_to_a_backup() {
    check(Some(Bug::TrashIsIgnored), async |it: &Cluster| {
        let row = it.last_row();
        it.play(&[ScaleDown(DB), Delete(DB), RestoreSnapshot(None)]).await;
        it.settle().await;
        it.assert_runs(DB, "b", row);
    });
}

#[test]
fn rebuild_takes_the_backup_of_a_claim_that_was_created_again() {
    check(None, async |it: &Cluster| {
        it.play(&[Delete(DB), Restore(DB, NEWEST, "b"), BackUp(DB)]).await;
        let row = it.last_row();
        it.play(&[Wipe("b"), RestoreSnapshot(Some("a"))]).await;
        it.assert_runs(DB, "a", row);
    });
}

#[test]
fn takeover_back_does_not_use_the_old_directory() {
    check(Some(Bug::OldDirectoryIsKept), async |it: &Cluster| {
        it.play(&[PowerOff("b"), Restore(DB, NEWEST, "c"), Repair("b"), BackUp(DB)]).await;
        let row = it.last_row();
        it.play(&[PowerOff("c"), RestoreLost(DB, "b")]).await;
        it.assert_runs(DB, "b", row);
    });
}

/// Leaves a takeover by `c` that waits for the bucket.
async fn begin_slow_takeover(it: &Cluster, fault: Step, restore: Step) {
    it.play(&[fault]).await;
    it.overlap(&[restore, Begin(Fault::BucketOutage)], 900).await;
    assert!(RestoreOrder::of(&it.volume(DB).unwrap()).is_some_and(|it| it.host == "c"));
}

#[test]
fn old_host_that_returns_during_a_takeover_keeps_the_volume() {
    for (fault, restore) in [
        (PowerOff("b"), Restore(DB, NEWEST, "c")),
        (CutOff("b"), RestoreLost(DB, "c")),
        (Kill("b"), Restore(DB, Some(0), "c")),
    ] {
        check(None, async move |it: &Cluster| {
            begin_slow_takeover(it, fault, restore).await;
            it.play(&[Repair("b"), Write(DB)]).await;
            let row = it.last_row();
            // Its return counts even if it is down again when the download could end.
            it.play(&[PowerOff("b")]).await;
            it.overlap(&[End(Fault::BucketOutage)], LONG_MS).await;
            it.play(&[Repair("b")]).await;
            it.assert_runs(DB, "b", row);
            assert_eq!(it.count_events("VolumeRestoreCanceled", DB), 1);
        });
    }
}

#[test]
fn takeover_does_not_switch_once_the_old_host_is_back() {
    for gap_ms in [300, 600, 900] {
        check(None, async move |it: &Cluster| {
            let row = it.last_row();
            it.play(&[CutOff("b")]).await;
            it.perform(Restore(DB, NEWEST, "c")).await.unwrap();
            it.model.sleep_ms(gap_ms).await;
            let volume = it.volume(DB).unwrap();
            assert!(RestoreOrder::of(&volume).is_some_and(|it| !it.is_swapping), "{gap_ms}");
            // The download ends before the leader has heard from the old host.
            it.overlap(&[Begin(Fault::DelayedLeader), Repair("b")], 0).await;
            it.assert_runs(DB, "b", row);
        });
    }
}

#[test]
fn takeover_goes_on_if_the_old_host_returns_without_the_data() {
    check(None, async |it: &Cluster| {
        begin_slow_takeover(it, Wipe("b"), Restore(DB, NEWEST, "c")).await;
        it.play(&[Repair("b")]).await;
        it.overlap(&[End(Fault::BucketOutage)], LONG_MS).await;
        it.assert_runs(DB, "c", 1);
    });
}

#[test]
fn undo_reverses_a_takeover_and_then_itself() {
    check(None, async |it: &Cluster| {
        let original = it.last_row();
        it.play(&[PowerOff("b"), Restore(DB, NEWEST, "c"), Repair("b")]).await;
        let between = it.last_row();
        it.play(&[Undo(DB)]).await;
        it.assert_runs(DB, "b", original);
        it.play(&[Undo(DB)]).await;
        it.assert_runs(DB, "c", between);
    });
}

#[test]
fn second_restore_keeps_what_the_first_has_replaced() {
    check(Some(Bug::OneTrashEntryPerVolume), async |it: &Cluster| {
        let original = it.last_row();
        it.play(&[Restore(DB, NEWEST, "b")]).await;
        it.assert_restored(1);
        let between = it.last_row();
        it.play(&[Restore(DB, NEWEST, "b"), Undo(DB)]).await;
        it.assert_runs(DB, "b", between);
        it.play(&[Use(DB, "b", 1)]).await;
        it.assert_runs(DB, "b", original);
    });
}

#[test]
fn replaced_data_gives_way_only_to_others_and_with_an_event() {
    check(Some(Bug::RemovalsHaveNoEvent), async |it: &Cluster| {
        it.play(&[Fill("b", Some(25)), Restore(DB, NEWEST, "b")]).await;
        it.assert_restored(1);
        assert_eq!(it.model.truth().machines["b"].n_removals, 0);
        it.play(&[Fill("b", None)]).await;
        assert!(it.model.truth().machines["b"].removed_only_copy.is_some());
    });
}

#[test]
fn restore_that_does_not_fit_is_refused() {
    check(Some(Bug::SpaceIsNotChecked), async |it: &Cluster| {
        it.play(&[Fill("b", Some(12))]).await;
        it.assert_refused(RestoreTo(DB, "copy", "b"), "must stay free").await;
    });
}

#[test]
fn move_into_the_reserve_of_the_store_stops_no_pod() {
    check(Some(Bug::StoreHasNoReserve), async |it: &Cluster| {
        let row = it.last_row();
        it.play(&[Fill("a", Some(12)), Move(DB, "a")]).await;
        assert_eq!((it.last_row(), it.count_events("VolumeMoveFailed", DB)), (row, 1));
    });
}

#[test]
fn claim_on_a_full_disk_is_moved_and_deleted() {
    check(None, async |it: &Cluster| {
        let row = it.last_row();
        it.play(&[Fill("b", None), Move(DB, "a")]).await;
        it.assert_runs(DB, "a", row);
        it.play(&[Fill("a", None), Delete(DB)]).await;
        assert!(it.objects().volumes.is_empty());
        assert_eq!(it.model.truth().copies().len(), 1, "only the backup is left");
    });
}

#[test]
fn move_during_a_backup_leaves_no_partial_backup() {
    for gap_ms in [300, 900, 1500] {
        check(None, async move |it: &Cluster| {
            let row = it.last_row();
            it.overlap(&[BackUp(DB), Move(DB, "c")], gap_ms).await;
            it.assert_runs(DB, "c", row);
            assert!(it.model.truth().backups.iter().all(|it| it.files.is_whole()));
        });
    }
}

#[test]
fn live_backups_are_reported_and_spare_the_last_good_one() {
    check(Some(Bug::LiveBackupCounts), async |it: &Cluster| {
        for _ in 0..3 {
            it.overlap(&[Begin(Fault::FailingFreezes), BackUp(DB), Write(DB)], 0).await;
        }
        assert!(BackupRecord::of(&it.volume(DB).unwrap()).unwrap().flaw().is_some());
        let deleted: Vec<bool> = it.model.truth().backups.iter().map(|it| it.is_deleted).collect();
        assert_eq!(deleted, [false, true, false, false]);
    });
}

#[test]
fn backups_of_a_restored_live_backup_spare_the_last_good_one() {
    check(None, async |it: &Cluster| {
        it.overlap(&[Begin(Fault::FailingFreezes), BackUp(DB), Write(DB)], 0).await;
        assert!(!it.model.truth().backups[1].is_from_one_instant);
        it.play(&[End(Fault::FailingFreezes), Restore(DB, Some(1), "b")]).await;
        it.play(&[BackUp(DB); 3]).await;
        let deleted: Vec<bool> = it.model.truth().backups.iter().map(|it| it.is_deleted).collect();
        assert_eq!(deleted, [false, false, true, false, false]);
    });
}

#[test]
fn nothing_is_restored_below_the_mount_point_of_a_missing_disk() {
    check(Some(Bug::MissingDiskLooksEmpty), async |it: &Cluster| {
        let row = it.last_row();
        it.play(&[Unmount("b")]).await;
        it.assert_refused(Restore(DB, NEWEST, "b"), "mount").await;
        it.assert_refused(RestoreLost(DB, "b"), "mount").await;
        it.play(&[Delete(DB)]).await;
        it.overlap(&[Repair("b"), Undelete(DB)], LONG_MS).await;
        it.assert_runs(DB, "b", row);
    });
}

#[test]
fn restore_outlasts_an_outage_of_fifteen_minutes() {
    check(None, async |it: &Cluster| {
        let row = it.last_row();
        it.overlap(&[Restore(DB, NEWEST, "b"), Begin(Fault::BucketOutage)], 900).await;
        it.model.sleep_ms(15 * 60_000).await;
        assert_eq!(it.last_row(), row);
        it.overlap(&[End(Fault::BucketOutage)], LONG_MS).await;
        it.assert_restored(1);
    });
}

#[test]
fn new_claims_get_the_rows_of_their_source() {
    check(None, async |it: &Cluster| {
        it.play(&[CloneTo(DB, "near", "b"), CloneTo(DB, "far", "a"), RestoreTo(DB, "old", "c")])
            .await;
        it.assert_runs("near", "b", it.last_row());
        it.assert_runs("far", "a", it.last_row());
        it.assert_runs("old", "c", 1);
    });
}

#[test]
fn restore_survives_a_kill_before_each_change_of_the_disk() {
    for n_changes in 0..30 {
        check(None, async move |it: &Cluster| {
            let row = it.last_row();
            it.play(&[KillAfter("b", n_changes), Restore(DB, NEWEST, "b")]).await;
            it.assert_restored(1);
            it.play(&[Undo(DB)]).await;
            it.assert_runs(DB, "b", row);
        });
    }
}

#[test]
fn move_survives_a_panic_of_the_leader() {
    check(None, async |it: &Cluster| {
        let row = it.last_row();
        it.overlap(&[Move(DB, "c"), Begin(Fault::LeaderPanic)], 500).await;
        assert_eq!(it.model.truth().n_injected_panics, 1);
        it.assert_runs(DB, "c", row);
    });
}

#[test]
fn restore_survives_a_panic_of_the_owner() {
    check(None, async |it: &Cluster| {
        it.play(&[Begin(Fault::OwnerPanic), Restore(DB, NEWEST, "b")]).await;
        assert_eq!(it.model.truth().n_injected_panics, 1);
        it.assert_restored(1);
    });
}
