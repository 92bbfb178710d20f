//! Random faults that last, around a volume that has a standby and a pod that never stops writing.

use std::time::Duration;

use futures::future::join_all;
use kactor_volume_model::records::host_of;
use kactor_volume_model::standby::{StandbyPhase, StandbyRecord};

use crate::cluster::Cluster;
use crate::random::pick;
use crate::step::Step::{self, *};
use crate::truth::Fault::{BusyPods, DelayedPeers, FailingFreezes, LostMessages, NoQuorum};
use crate::truth::{HOSTS, HostName, Invariant};

pub const CLAIM: &str = "db";
const N_THREADS: usize = 3;
/// From a power cut until the pod runs again.
const FAILOVER_DEADLINE: Duration = Duration::from_secs(40);
const DRAIN_DEADLINE: Duration = Duration::from_secs(15);
/// Longer than the longest backoff of a copy.
const PROTECTION_DEADLINE: Duration = Duration::from_secs(700);

impl Cluster {
    /// The volume's host, and its standby or else another host.
    pub fn pair(&self) -> (HostName, HostName) {
        let volume = self.volume(CLAIM).expect("nothing deletes the claim");
        let named = |name: &str| HOSTS.into_iter().find(|it| *it == name);
        let home = named(host_of(&volume)).expect("the volume is on a host");
        let standby = StandbyRecord::of(&volume).and_then(|it| named(&it.host?));
        (
            home,
            standby.or(HOSTS.into_iter().find(|it| *it != home)).expect("there are several hosts"),
        )
    }

    pub fn is_protected(&self) -> bool {
        let record = self.volume(CLAIM).ok().and_then(|it| StandbyRecord::of(&it));
        record.is_some_and(|it| it.phase == StandbyPhase::Protected) && self.runs_on(self.pair().0)
    }

    pub fn runs_on(&self, host: &str) -> bool {
        self.model.truth().writers.values().any(|it| it.claim == CLAIM && it.host == host)
    }

    pub async fn expect_within(&self, limit: Duration, what: &str, condition: impl Fn() -> bool) {
        let deadline = self.model.env.monotonic() + limit;
        while !condition() {
            if self.model.env.monotonic() > deadline {
                return self
                    .model
                    .truth()
                    .violate(Invariant::BackInTime, format!("{what} takes over {limit:?}"));
            }
            self.model.sleep_ms(500).await;
        }
    }

    /// Runs `steps` on a protected volume whose pod writes all the time.
    pub async fn with_standby(&self, home: HostName, steps: impl Future<Output = ()>) {
        self.perform(Create(CLAIM, home)).await.expect("there is no fault yet");
        self.model.sleep_ms(1500).await;
        self.perform(Protect(CLAIM)).await.expect("there is no fault yet");
        let write = async {
            loop {
                let writers = Vec::from_iter(self.model.truth().writers.keys().cloned());
                for uid in writers {
                    self.model.truth().write_row(&uid);
                }
                self.model.sleep_ms(1500).await;
            }
        };
        let protect = async {
            self.expect_within(Duration::from_secs(15), "the first copy", || self.is_protected())
                .await;
            steps.await;
        };
        tokio::select! {
            biased;
            () = Box::pin(protect) => {}
            () = write => {}
        }
    }
}

/// Steps, and the one that ends their fault.
fn draw_faults(cluster: &Cluster) -> (Vec<Step>, Step) {
    let (rng, (home, standby)) = (&cluster.model.rng, cluster.pair());
    let host = pick(rng, &[home, home, standby]);
    let fault = pick(rng, &[NoQuorum, DelayedPeers, LostMessages, FailingFreezes]);
    let cut = pick(rng, &[CutOff(host), CutOff(host), CutFromControl(host), CutFromPeers(host)]);
    let stop = pick(rng, &[Kill(host), Stop(host), PowerOff(host)]);
    match rng.below(12) {
        0..=2 => (vec![cut], Repair(host)),
        3 | 4 => (vec![stop], Repair(host)),
        5 => {
            (vec![CutFromControl(home), Kill(standby), Repair(standby), ChangeLeader], Repair(home))
        }
        6 => (vec![cut, stop, Repair(host), cut], Repair(host)),
        7 => (vec![Begin(fault), pick(rng, &[cut, stop, ChangeLeader])], End(fault)),
        8 => (
            vec![KillAfter(standby, rng.below(12)), pick(rng, &[PowerOff(home), Drain(home)])],
            Repair(home),
        ),
        9 => (
            vec![Drain(home), pick(rng, &[ChangeLeader, stop, cut, BackUp(CLAIM)])],
            Uncordon(home),
        ),
        10 => (
            vec![
                Move(CLAIM, pick(rng, &HOSTS)),
                pick(rng, &[ChangeLeader, stop, CancelMove(CLAIM)]),
            ],
            Repair(host),
        ),
        _ => (vec![pick(rng, &[FailDisk(host), Fill(standby, None), Wipe(standby)])], Repair(host)),
    }
}

async fn run_thread(cluster: &Cluster) {
    let model = &cluster.model;
    model.sleep_ms(model.rng.below(60_000)).await;
    let (steps, end) = draw_faults(cluster);
    for step in steps {
        // A host that was the standby may have become the only one with the data.
        if !matches!(step, Wipe(host) if host != cluster.pair().1 || !cluster.runs_on(cluster.pair().0))
        {
            let _ = cluster.perform(step).await; // The trace has the refusal.
        }
        model.sleep_ms(model.rng.below(pick(&model.rng, &[1500, 12_000, 40_000]))).await;
    }
    model.sleep_ms(model.rng.below(pick(&model.rng, &[2000, 30_000, 90_000]))).await;
    let _ = cluster.perform(end).await;
}

pub async fn standby_sequence(cluster: &Cluster) {
    let rng = &cluster.model.rng;
    let steps = async {
        if rng.percent_chance(60) {
            let _ = cluster.perform(Begin(BusyPods)).await;
        }
        join_all((0..N_THREADS).map(|_| run_thread(cluster))).await;
        cluster.settle().await;
        cluster
            .expect_within(PROTECTION_DEADLINE, "a new standby", || cluster.is_protected())
            .await;
        cluster.model.sleep_ms(rng.below(20_000)).await;
        cluster
            .expect_within(PROTECTION_DEADLINE, "a new standby", || cluster.is_protected())
            .await;
        let (home, standby) = cluster.pair();
        let (step, limit) = pick(
            rng,
            &[
                (PowerOff(home), FAILOVER_DEADLINE),
                (CutOff(home), FAILOVER_DEADLINE),
                (Drain(home), DRAIN_DEADLINE),
            ],
        );
        cluster.perform(step).await.expect("there is no fault");
        cluster.expect_within(limit, "the way to the standby", || cluster.runs_on(standby)).await;
    };
    cluster.with_standby(pick(rng, &HOSTS), steps).await;
}
