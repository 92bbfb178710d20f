//! A host returns from an older copy of its disks.

use kactor_json::json;
use kactor_model::meta;
use kactor_model::well_known::COPY_ANNOTATION;
use kactor_volume_model::records::{BackupRecord, RECORD_ANNOTATION};

use super::scenarios::{DB, NEWEST, check};
use crate::cluster::Cluster;
use crate::file_tree::Row;
use crate::step::Step::{self, *};

impl Cluster {
    /// Leaves `b` off, with the disks that it had before `steps` and a backup. Returns the last row on them.
    async fn roll_back_after(&self, steps: &[Step]) -> Row {
        let image = self.model.truth().machine("b").tree.clone();
        let row = self.last_row();
        self.play(steps).await;
        self.play(&[BackUp(DB), PowerOff("b")]).await;
        self.model.truth().machine("b").tree = image;
        row
    }

    /// The pod is scaled down, because nothing could keep it from the older data.
    async fn roll_back_with_the_pv(&self, steps: &[Step]) {
        let before = self.volume(DB).unwrap()["metadata"]["annotations"][RECORD_ANNOTATION].clone();
        self.roll_back_after(&[steps, &[ScaleDown(DB)]].concat()).await;
        let annotations = json!({ RECORD_ANNOTATION: before, COPY_ANNOTATION: null });
        self.annotate(&self.volume(DB).unwrap(), &annotations).await.unwrap();
    }

    fn n_backups(&self) -> usize {
        self.model.truth().backups.len()
    }
}

#[test]
fn pods_and_backups_wait_until_the_backup_is_restored() {
    check(None, async |it: &Cluster| {
        it.roll_back_after(&[Write(DB)]).await;
        let row = it.model.truth().rows.len();
        let n_backups = it.n_backups();
        it.play(&[Repair("b"), BackUp(DB), Move(DB, "c")]).await;
        assert_eq!(it.model.truth().running(DB), None);
        assert_eq!(it.n_backups(), n_backups);
        it.play(&[Restore(DB, NEWEST, "b"), BackUp(DB)]).await;
        it.assert_runs(DB, "b", row);
        assert_eq!(it.n_backups(), n_backups + 1);
    });
}

#[test]
fn user_can_keep_the_older_data() {
    check(None, async |it: &Cluster| {
        let row = it.roll_back_after(&[Write(DB)]).await;
        let n_backups = it.n_backups();
        it.play(&[Repair("b"), Use(DB, "b", 0), BackUp(DB)]).await;
        it.assert_restored(row);
        assert_eq!(it.n_backups(), n_backups + 1);
    });
}

#[test]
fn repository_shows_the_rollback_if_the_pv_was_rolled_back_too() {
    check(None, async |it: &Cluster| {
        it.roll_back_with_the_pv(&[Write(DB)]).await;
        let n_backups = it.n_backups();
        it.play(&[Repair("b"), BackUp(DB), BackUp(DB)]).await;
        assert_eq!(it.n_backups(), n_backups);
        let error = BackupRecord::of(&it.volume(DB).unwrap()).unwrap().error.unwrap();
        assert!(error.contains("rolled back"), "{error}");
        // The oracles object if the pod, which is scaled up at the end, starts on the older data.
        it.play(&[Restore(DB, NEWEST, "b")]).await;
    });
}

#[test]
fn move_or_undone_deletion_does_not_hide_an_unnoticed_rollback() {
    for steps in [&[Move(DB, "c"), Move(DB, "a")][..], &[Delete(DB), Undelete(DB)]] {
        check(None, async move |it: &Cluster| {
            it.roll_back_with_the_pv(&[Write(DB)]).await;
            let n_backups = it.n_backups();
            it.play(&[Repair("b")]).await;
            it.play(steps).await;
            it.play(&[BackUp(DB), BackUp(DB), Restore(DB, NEWEST, "b")]).await;
            assert_eq!(it.n_backups(), n_backups);
        });
    }
}

#[test]
fn repository_shows_a_restore_that_the_pv_has_forgotten() {
    check(None, async |it: &Cluster| {
        it.roll_back_with_the_pv(&[Restore(DB, NEWEST, "b"), Write(DB)]).await;
        let n_backups = it.n_backups();
        it.play(&[Repair("b"), BackUp(DB), Restore(DB, NEWEST, "b")]).await;
        assert_eq!(it.n_backups(), n_backups);
    });
}

#[test]
fn undoing_a_deletion_does_not_end_the_hold() {
    check(None, async |it: &Cluster| {
        it.roll_back_after(&[Write(DB)]).await;
        let row = it.model.truth().rows.len();
        let n_backups = it.n_backups();
        it.play(&[Repair("b"), Delete(DB), Undelete(DB), BackUp(DB)]).await;
        assert_eq!(it.model.truth().running(DB), None);
        assert_eq!(it.n_backups(), n_backups);
        it.play(&[Restore(DB, NEWEST, "b")]).await;
        it.assert_runs(DB, "b", row);
    });
}

#[test]
fn directory_without_label_and_record_is_accepted_as_it_is() {
    check(None, async |it: &Cluster| {
        let (volume, n_backups) = (it.volume(DB).unwrap(), it.n_backups());
        it.play(&[PowerOff("b")]).await;
        let label = format!("/disk/volumes/.copies/{}.json", meta::name(&volume));
        assert!(it.model.truth().machine("b").tree.get(&label).is_some());
        it.model.truth().machine("b").tree.remove(&label);
        it.annotate(&volume, &json!({ RECORD_ANNOTATION: null })).await.unwrap();
        it.play(&[Repair("b"), BackUp(DB)]).await;
        assert_eq!(it.n_backups(), n_backups + 1);
    });
}

#[test]
fn backup_of_a_full_disk_is_not_taken_for_a_rollback() {
    check(None, async |it: &Cluster| {
        let n_backups = it.n_backups();
        it.play(&[Fill("b", None), BackUp(DB), PowerOff("b"), Repair("b"), BackUp(DB)]).await;
        assert!(it.model.truth().running(DB).is_some());
        assert_eq!(it.n_backups(), n_backups + 2);
    });
}
