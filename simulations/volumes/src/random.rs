//! Random sequences. Independent steps would mostly be refused, so a run overlays a few short threads of related steps.

use futures::future::join_all;
use kactor_sim_world::SimRng;
use kactor_volume_model::records::host_of;

use crate::cluster::Cluster;
use crate::step::Step::{self, *};
use crate::truth::Fault::{BucketOutage, FailingFreezes, LostMessages};
use crate::truth::{HOSTS, HostName};

const N_THREADS: usize = 5;
const START_MS_MAX: u64 = 20_000;

pub(crate) fn pick<T: Copy>(rng: &SimRng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

fn host_fault(rng: &SimRng, host: HostName) -> Step {
    let tight = Fill(host, Some(pick(rng, &[4, 12, 28])));
    pick(
        rng,
        &[
            Kill(host),
            PowerOff(host),
            CutOff(host),
            Wipe(host),
            Unmount(host),
            Fill(host, None),
            tight,
        ],
    )
}

fn draw_thread(cluster: &Cluster) -> Vec<Step> {
    let rng = &cluster.model.rng;
    let is_second = cluster.volume("copy").is_ok() && rng.percent_chance(30);
    let (claim, sibling) = if is_second { ("copy", "db") } else { ("db", "copy") };
    let volume = cluster.volume(claim).unwrap_or_default();
    let at = HOSTS.iter().position(|it| *it == host_of(&volume)).unwrap_or(0);
    let (home, away) = (HOSTS[at], HOSTS[(at + pick::<usize>(rng, &[1, 2])) % HOSTS.len()]);
    let (either, index) = (pick(rng, &[home, away]), rng.below(4) as usize);
    let restore = Restore(claim, pick(rng, &[None, Some(index)]), away);
    let (lost, take, relocate) =
        (RestoreLost(claim, away), Use(claim, home, index), Move(claim, away));
    let recover = RestoreSnapshot(pick(rng, &[None, None, Some(away)]));
    let copy = pick(rng, &[CloneTo(claim, sibling, either), RestoreTo(claim, sibling, either)]);
    let any = pick(
        rng,
        &[relocate, relocate, restore, restore, copy, take, BackUp(claim), Delete(claim)],
    );
    let fault = pick(rng, &[BucketOutage, LostMessages]);
    match rng.below(18) {
        0 => vec![Write(claim), BackUp(claim), any],
        1 => vec![Begin(FailingFreezes), Write(claim), BackUp(claim), Write(claim), BackUp(claim)],
        2 | 3 => vec![restore, Write(claim), pick(rng, &[Undo(claim), Undo(claim), restore, take])],
        4 => vec![restore, CancelRestore(claim)],
        5 => vec![relocate, pick(rng, &[CancelMove(claim), ChangeLeader]), Move(claim, home)],
        6 => vec![pick(rng, &[copy, copy, Create(sibling, either), ScaleDown(claim)])],
        7 | 8 => vec![
            Delete(claim),
            pick(rng, &[Undelete(claim), Undelete(claim), restore, take, Create(claim, either)]),
            BackUp(claim),
        ],
        9 => vec![any, pick(rng, &[SaveSnapshot, BackUp(claim), Write(claim)]), recover],
        10 => vec![
            any,
            host_fault(rng, either),
            recover,
            pick(rng, &[lost, take, CancelRestore(claim), Write(claim)]),
        ],
        11 | 12 => {
            vec![host_fault(rng, home), pick(rng, &[lost, restore]), BackUp(claim), Repair(home)]
        }
        13 => vec![KillAfter(either, rng.below(24)), any],
        14 => vec![Begin(fault), any, End(fault)],
        15 => vec![any, pick(rng, &[Purge(index), Fill(home, None), ChangeLeader]), Repair(home)],
        16 => vec![Fill(either, Some(pick(rng, &[4, 12, 28]))), any, copy, Repair(either)],
        _ => vec![any, host_fault(rng, either), Repair(either)],
    }
}

/// No step waits for another.
async fn run_thread(cluster: &Cluster) {
    let (model, mut next_ms) = (&cluster.model, 0);
    model.sleep_ms(model.rng.below(START_MS_MAX)).await;
    let steps = draw_thread(cluster).into_iter().map(|step| {
        let at_ms = next_ms;
        // Some faults last long, so that a restored cluster which stops waiting is caught.
        let long_ms = if matches!(step, RestoreSnapshot(_)) { 60_000 } else { 8000 };
        next_ms += 1 + model.rng.below(pick(&model.rng, &[1500, 5000, long_ms]));
        async move {
            model.sleep_ms(at_ms).await;
            let _ = cluster.perform(step).await; // The trace has the refusal.
        }
    });
    join_all(steps).await;
}

pub async fn random_sequence(cluster: &Cluster) {
    let model = &cluster.model;
    cluster.perform(Create("db", pick(&model.rng, &HOSTS))).await.expect("there is no fault yet");
    for step in [BackUp("db"), SaveSnapshot] {
        if model.rng.percent_chance(90) {
            model.sleep_ms(1500).await;
        }
        cluster.perform(step).await.expect("there is no fault yet");
    }
    join_all((0..N_THREADS).map(|_| run_thread(cluster))).await;
}
