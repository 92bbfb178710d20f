//! A host returns from an older copy of its disks.

use kactor_json::json;
use kactor_model::meta;
use kactor_model::well_known::COPY_ANNOTATION;
use kactor_volume_model::records::RECORD_ANNOTATION;

use super::scenarios::{DB, NEWEST, check};
use crate::cluster::Cluster;
use crate::file_tree::{FileTree, Row};
use crate::step::Step::{self, *};

impl Cluster {
    /// Leaves `b` off, with the disks that it had before `steps` and a backup. Returns the last row on them.
    async fn roll_back_after(&self, steps: &[Step]) -> Row {
        let image = self.model.truth().machine("b").tree.clone();
        let row = self.last_row();
        self.play(steps).await;
        self.play(&[BackUp(DB), PowerOff("b")]).await;
        self.revert_to(image);
        row
    }

    /// That is the user's choice, so the oracles accept the older data.
    fn revert_to(&self, image: FileTree) {
        self.model.truth().machine("b").tree = image;
        let kept = self.directory_of(&self.volume(DB).unwrap());
        self.model.truth().give_up(DB, kept);
    }

    async fn roll_back_with_the_pv(&self, steps: &[Step]) -> Row {
        let before = self.volume(DB).unwrap()["metadata"]["annotations"][RECORD_ANNOTATION].clone();
        let row = self.roll_back_after(steps).await;
        let annotations = json!({ RECORD_ANNOTATION: before, COPY_ANNOTATION: null });
        self.annotate(&self.volume(DB).unwrap(), &annotations).await.unwrap();
        row
    }

    fn n_backups(&self) -> usize {
        self.model.truth().backups.len()
    }

    /// The pod runs on the data up to `row`, outlasts a reboot, and gets backups. Those spare the last one so far.
    async fn assert_goes_on_as_a_branch(&self, host: &'static str, row: Row) {
        let (n_backups, n_events) = (self.n_backups(), self.count_events("VolumeBranched", DB));
        self.play(&[BackUp(DB), PowerOff(host), Repair(host), BackUp(DB), Write(DB)]).await;
        self.assert_runs(DB, host, row);
        let last = self.last_row();
        self.play(&[BackUp(DB), Restore(DB, NEWEST, host), BackUp(DB)]).await;
        self.assert_runs(DB, host, last);
        assert_eq!(self.n_backups(), n_backups + 4);
        assert_eq!(self.count_events("VolumeBranched", DB), n_events + 1);
        let backups = self.model.truth().backups.clone();
        assert!(!backups[n_backups - 1].is_deleted && backups[n_backups].is_deleted);
    }
}

#[test]
fn reverted_disk_goes_on_as_a_branch_and_the_other_one_can_be_restored() {
    check(None, async |it: &Cluster| {
        let row = it.roll_back_after(&[Write(DB)]).await;
        let left = it.model.truth().backups.last().unwrap().files.head();
        it.play(&[Repair("b")]).await;
        it.assert_goes_on_as_a_branch("b", row).await;
        it.play(&[Restore(DB, Some(0), "b")]).await;
        it.assert_restored(left);
    });
}

#[test]
fn user_can_take_the_newest_backup_instead() {
    check(None, async |it: &Cluster| {
        it.roll_back_after(&[Write(DB)]).await;
        let row = it.model.truth().backups.last().unwrap().files.head();
        it.play(&[Repair("b"), Restore(DB, NEWEST, "b"), BackUp(DB)]).await;
        it.assert_restored(row);
        assert_eq!(it.count_events("VolumeBranched", DB), 0);
    });
}

#[test]
fn repository_shows_what_a_reverted_pv_has_forgotten() {
    for steps in [&[Write(DB)][..], &[Restore(DB, NEWEST, "b"), Write(DB)]] {
        check(None, async move |it: &Cluster| {
            let row = it.roll_back_with_the_pv(steps).await;
            it.play(&[Repair("b")]).await;
            it.assert_goes_on_as_a_branch("b", row).await;
        });
    }
}

#[test]
fn second_revert_to_the_same_image_is_another_branch() {
    check(None, async |it: &Cluster| {
        let image = it.model.truth().machine("b").tree.clone();
        let row = it.roll_back_with_the_pv(&[Write(DB)]).await;
        it.play(&[Repair("b"), BackUp(DB), PowerOff("b")]).await;
        it.revert_to(image);
        it.play(&[Repair("b")]).await;
        it.assert_goes_on_as_a_branch("b", row).await;
    });
}

#[test]
fn move_or_undone_deletion_does_not_hide_a_revert() {
    let moves = [Move(DB, "c"), Move(DB, "a")];
    for (steps, host) in [(moves, "a"), ([Delete(DB), Undelete(DB)], "b")] {
        for has_pv in [false, true] {
            check(None, async move |it: &Cluster| {
                let row = match has_pv {
                    true => it.roll_back_with_the_pv(&[Write(DB)]).await,
                    false => it.roll_back_after(&[Write(DB)]).await,
                };
                it.play(&[Repair("b")]).await;
                it.play(&steps).await;
                it.assert_goes_on_as_a_branch(host, row).await;
            });
        }
    }
}

#[test]
fn branch_can_be_moved() {
    check(None, async |it: &Cluster| {
        it.play(&[Restore(DB, NEWEST, "b"), BackUp(DB)]).await;
        let row = it.roll_back_after(&[Write(DB)]).await;
        let left = it.n_backups() - 1;
        it.play(&[Repair("b"), BackUp(DB), Move(DB, "c"), BackUp(DB), BackUp(DB)]).await;
        it.assert_runs(DB, "c", row);
        assert_eq!(it.count_events("VolumeBranched", DB), 1);
        assert!(!it.model.truth().backups[left].is_deleted);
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
