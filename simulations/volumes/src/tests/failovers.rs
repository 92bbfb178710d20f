//! Failovers of several claims and from a failed disk, and the leader's requests on a bad network.

use kactor_json::json;
use kactor_model::meta;
use kactor_model::well_known::RESTORE_ANNOTATION;
use kactor_volume_model::failover::FailoverPhase;
use kactor_volume_model::records::{RestoreOrder, host_of};
use kactor_volume_model::report::{HostSummary, SUMMARY_ANNOTATION};

use super::scenarios::{DB, NEWEST, check};
use crate::cluster::Cluster;
use crate::step::Step::*;
use crate::truth::Fault;

const WAL: &str = "wal";

impl Cluster {
    fn order(&self, claim: &str) -> Option<RestoreOrder> {
        RestoreOrder::of(&self.volume(claim).unwrap())
    }

    fn host(&self, claim: &str) -> String {
        host_of(&self.volume(claim).unwrap()).to_owned()
    }

    /// A pod of the model has one claim, so this names the companion as the command would.
    async fn fail_over_with(&self, claim: &'static str, companion: &str) {
        self.perform(Restore(claim, NEWEST, "c")).await.unwrap();
        let mut order = self.order(claim).unwrap();
        let name = meta::name(&self.volume(companion).unwrap()).to_owned();
        order.failover.as_mut().unwrap().companions = vec![name];
        let annotations = json!({ RESTORE_ANNOTATION: order.to_annotation() });
        self.annotate(&self.volume(claim).unwrap(), &annotations).await.unwrap();
    }

    fn has_failed_disk(&self, host: &str) -> bool {
        let objects = self.objects();
        let summary =
            HostSummary::parse(meta::annotation(&objects.nodes[host], SUMMARY_ANNOTATION));
        summary.is_some_and(|it| it.missing_disks.iter().any(|it| it.has_failed))
    }
}

#[test]
fn no_claim_switches_before_its_companion_is_prepared() {
    for returns in [false, true] {
        check(None, async move |it: &Cluster| {
            let row = it.last_row();
            it.play(&[Create(WAL, "b"), BackUp(WAL), PowerOff("b")]).await;
            it.fail_over_with(DB, WAL).await;
            it.model.sleep_ms(20 * 60_000).await;
            let order = it.order(DB).unwrap();
            assert_eq!(
                (order.failover.unwrap().phase, order.error),
                (FailoverPhase::Prepared, None)
            );
            if returns {
                it.play(&[Repair("b")]).await;
                return it.assert_runs(DB, "b", row);
            }
            it.fail_over_with(WAL, DB).await;
            it.model.sleep_ms(15_000).await;
            it.assert_runs(DB, "c", 1);
            assert_eq!(it.host(WAL), "c");
        });
    }
}

#[test]
fn failed_disk_is_reported_and_its_volume_fails_over_while_the_host_is_up() {
    for restore in [Restore(DB, NEWEST, "c"), RestoreLost(DB, "c")] {
        check(None, async move |it: &Cluster| {
            it.play(&[FailDisk("b")]).await;
            it.model.sleep_ms(30_000).await;
            assert!(it.has_failed_disk("b"));
            it.play(&[restore]).await;
            it.assert_runs(DB, "c", 1);
            it.play(&[Repair("b")]).await;
            assert!(!it.has_failed_disk("b"));
        });
    }
}

#[test]
fn disk_that_works_again_before_the_switch_keeps_the_volume() {
    check(None, async |it: &Cluster| {
        let row = it.last_row();
        it.play(&[FailDisk("b")]).await;
        it.perform(Restore(DB, NEWEST, "c")).await.unwrap();
        it.play(&[Begin(Fault::BucketOutage)]).await;
        assert!(it.order(DB).is_some());
        it.play(&[Repair("b"), End(Fault::BucketOutage)]).await;
        it.assert_runs(DB, "b", row);
        assert_eq!(it.count_events("VolumeRestoreCanceled", DB), 1);
    });
}

#[test]
fn move_outlasts_swallowed_replies_and_slow_steps() {
    for fault in [Fault::SwallowedReplies, Fault::SlowHosts] {
        check(None, async move |it: &Cluster| {
            let row = it.last_row();
            it.play(&[Begin(fault), Move(DB, "c")]).await;
            it.model.sleep_ms(10 * 60_000).await;
            it.assert_runs(DB, "c", row);
            assert_eq!(it.count_events("VolumeMoveFailed", DB), 0);
            assert_eq!(it.model.truth().coverage.contains("poll"), fault == Fault::SlowHosts);
            it.play(&[End(fault)]).await;
        });
    }
}
