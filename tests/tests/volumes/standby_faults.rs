//! PostgreSQL and SQLite go through power cuts, partitions and drains of their host.

use std::collections::BTreeSet;

use kactor_tests::harness::wait_until;

use super::ledger::{Databases, Engine, Load, Run, uptime};

const LOAD: Load = Load {
    engines: &[Engine::Postgresql, Engine::Sqlite],
    n_rows: 3000,
    pause: "sleep 0.05",
    disk_mib: 4096,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Drain,
    PowerCut,
    Partition,
}

/// What an Event says about a failover. The times are in seconds.
#[derive(Debug)]
struct StatedLoss {
    copy_uptime: f64,
    length: f64,
}

impl StatedLoss {
    fn parse(databases: &Databases, message: &str) -> Self {
        let word_after = |text: &str| {
            let rest = message.split_once(text).unwrap_or_else(|| panic!("{message}")).1;
            rest.split([' ', ';']).next().unwrap()
        };
        let script =
            format!("echo $(($(date +%s) + 1 - $(date -d {} +%s)))", word_after("copy of "));
        let now = uptime();
        let age: f64 = databases.site.shell(&script).trim().parse().unwrap();
        Self { copy_uptime: now - age, length: word_after("at most ").parse().unwrap() }
    }
}

/// Returns the number of lost transactions.
fn check_loss(runs: &[Run], stated: &[StatedLoss]) -> usize {
    let [.., old, new] = runs else { panic!("the database has not started again") };
    assert_ne!(old.start.host, new.start.host);
    assert!(new.start.total >= old.start.total || !stated.is_empty());
    let lost = Vec::from_iter(old.acks.iter().filter(|it| it.total > new.start.total));
    let (Some(first), Some(last)) = (lost.first(), lost.last()) else { return 0 };
    assert!(!stated.is_empty(), "lost {first:?} to {last:?}");
    for loss in stated {
        assert!(loss.length <= 60.0, "{loss:?} is beyond the class's bound");
        assert!(first.uptime >= loss.copy_uptime, "lost {first:?}, despite {loss:?}");
        assert!(
            last.uptime - first.uptime <= loss.length,
            "lost {first:?} to {last:?}, despite {loss:?}"
        );
    }
    lost.len()
}

fn go_through(n_faults: usize) {
    let Some(mut databases) = Databases::start(LOAD) else { return };
    let faults = [Fault::Drain, Fault::PowerCut, Fault::Partition].into_iter().cycle();
    for (n_before, fault) in faults.take(n_faults).enumerate() {
        let index = databases.find_pod();
        let name = databases.site.hosts.all()[index].name().to_owned();
        databases.wait_protected();
        let known = BTreeSet::from_iter(databases.site.events("VolumeFailedOver"));
        let began = uptime();
        match fault {
            Fault::Drain => databases.site.drain(&name),
            Fault::PowerCut => databases.cut_power(index),
            Fault::Partition => databases.site.hosts.isolate(index),
        }
        databases.wait_runs(n_before + 2);
        let stated = wait_until("an Event states the loss", || {
            let events = databases.site.events("VolumeFailedOver");
            let new = events.iter().filter(|it| !known.contains(*it));
            let stated = Vec::from_iter(new.map(|it| StatedLoss::parse(&databases, it)));
            if stated.is_empty() == (fault == Fault::Drain) {
                Ok(stated)
            } else {
                Err(format!("{events:?}"))
            }
        });
        for engine in LOAD.engines {
            let runs = databases.runs(*engine);
            let (n_lost, back) =
                (check_loss(&runs, &stated), runs[n_before + 1].acks[0].uptime - began);
            println!(
                "{n_before}: {fault:?} of {name}: {engine:?} lost {n_lost} and was back after {back:.1} s"
            );
        }
        databases.check();
        match fault {
            Fault::Drain => drop(databases.site.kubectl().ok(&["uncordon", &name])),
            Fault::PowerCut => databases.restore_power(index),
            Fault::Partition => databases.site.hosts.heal(),
        }
        databases.site.wait_node(&name, |it| it == "True");
    }
}

#[test]
fn databases_survive_a_drain_a_power_cut_and_a_partition() {
    go_through(3);
}

#[test]
#[ignore = "takes over an hour"]
fn databases_survive_100_faults() {
    go_through(100);
}
