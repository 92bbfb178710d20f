//! Runs the built-in scenarios.
//!
//! In scenario YAML, `hosts: 3+2` means three control hosts (c1, c2, c3) and two workers (w1, w2).
//! `lasts` is the minimum duration of the run, `kill` sends SIGKILL to kactor, and `crash` is a power loss.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::path::Path;
use std::process::Command;

use kactor_simulations::Consensus;
use kactor_simulations::scenario::{BUILT_IN, RunConfig, RunReport, Scenario, run};

/// One seed per scenario; `tests/seeds` runs more.
const SEED: u64 = 1;

fn report_of(name: &str) -> RunReport {
    run(&RunConfig::new(Scenario::built_in(name).unwrap(), SEED))
}

fn assert_passes(name: &str) {
    let report = report_of(name);
    assert!(report.n_events > 100, "{name}: too few events for a meaningful test");
    let failed: Vec<_> = report.failures.iter().map(ToString::to_string).collect();
    assert!(failed.is_empty(), "{name} --seed {SEED}:\n{}", failed.join("\n\n"));
    if let Some((_, recorded)) = TRACE_HASHES.iter().find(|it| it.0 == name) {
        let actual = report.trace.hash();
        assert_eq!(actual, *recorded, "the trace hash of {name} is now {actual:#x}");
    }
}

macro_rules! scenarios {
    ($($test:ident = $name:literal,)*) => {
        $(#[test]
        fn $test() {
            assert_passes($name);
        })*

        #[test]
        fn every_scenario_is_tested() {
            let tested = [$($name),*];
            assert_eq!(BUILT_IN.iter().map(|it| it.0).collect::<Vec<_>>(), tested);
            assert!(TRACE_HASHES.iter().all(|it| tested.contains(&it.0)));
        }
    };
}

scenarios! {
    rolling_update = "rolling-update",
    lost_node = "lost-node",
    drained = "drained",
    stateful = "stateful",
    jobs = "jobs",
    services = "services",
    owners = "owners",
    volumes = "volumes",
    tolerations = "tolerations",
    controllers = "controllers",
    leader_lost = "leader-lost",
    partition = "partition",
    slow_and_full_disks = "slow-and-full-disks",
    failed_syncs = "failed-syncs",
    restored = "restored",
    clocks = "clocks",
    lagging_replica = "behind", crash_points = "ends",
    chaos = "chaos",
    consistency = "consistency",
    one_host = "one-host",
    two_hosts = "two-hosts",
    three_hosts = "three-hosts",
    one_host_and_workers = "one-host-and-workers",
    two_hosts_and_workers = "two-hosts-and-workers",
    three_hosts_and_workers = "three-hosts-and-workers",
    maintenance = "maintenance",
    roles = "roles",
    etcd_13766 = "etcd-13766",
    etcd_14370 = "etcd-14370",
    etcd_14685 = "etcd-14685",
    etcd_15220 = "etcd-15220",
}

/// A scenario in which a host falls far enough behind to need a snapshot, and is killed or crashes at the `nth` disk
/// write while it catches up. It then restarts twice from its own disk.
fn crash_point_scenario(nth: u64, fault: &str) -> String {
    format!(
        "
name: crash-at-{nth}
hosts: 3+0
faults:
  - at 1s kill c3 for 20s
  - at 2s write 50 objects of 120kB
  - at 20s {fault} c3 at write {nth} for 20s
  - at 35s write 3 objects of 1kB
  - at 45s kill c3 for 2s
lasts: 50s
"
    )
}

/// The number of disk writes that a host makes while catching up.
const N_CATCH_UP_WRITES: u64 = 48;

/// Tests a sample of the crash points, or all of them with `KACTOR_SWEEP=full`.
#[test]
fn host_recovers_from_crash_at_any_write_during_catch_up() {
    let is_full = std::env::var("KACTOR_SWEEP").is_ok_and(|it| it == "full");
    let mut failed = Vec::new();
    // The sample covers every twelfth write, alternating between a kill and a crash.
    for (fault, first_sampled) in [("kill", 1), ("crash", 13)] {
        for nth in (1..=N_CATCH_UP_WRITES).filter(|it| is_full || it % 24 == first_sampled) {
            let text = crash_point_scenario(nth, fault);
            let scenario =
                Scenario::parse("crash-point.yaml", &text, &|_| Err("no file".into())).unwrap();
            let report = run(&RunConfig::new(scenario, nth));
            failed.extend(report.failures.iter().map(|it| format!("{fault} at write {nth}: {it}")));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn read_write_once_volume_is_attached_to_only_one_node() {
    let node_with_pod = |node: &str| {
        format!(
            "
  - {{apiVersion: v1, kind: Node, metadata: {{name: {node}}}}}
  - apiVersion: v1
    kind: Pod
    metadata: {{name: {node}}}
    spec:
      nodeName: {node}
      containers: [{{name: c, image: c}}]
      volumes: [{{name: v, persistentVolumeClaim: {{claimName: files}}}}]"
        )
    };
    let text = format!(
        "
hosts: 1+1
objects:{}{}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {{name: disk}}
    spec: {{capacity: {{storage: 2Gi}}, accessModes: [ReadWriteOnce], csi: {{driver: disks.example.com, volumeHandle: disk}}}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {{name: files}}
    spec: {{storageClassName: '', accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 2Gi}}}}}}
lasts: 3s
",
        node_with_pod("a"),
        node_with_pod("b")
    );
    let scenario = Scenario::parse("twice.yaml", &text, &|_| Err("no file".into())).unwrap();
    let failures = run(&RunConfig::new(scenario, 1)).failures;
    assert_eq!(failures.iter().map(ToString::to_string).collect::<Vec<_>>(), [""; 0]);
}

fn run_in_subprocess(dir: &Path, env: &[(&str, &str)]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_scenario"));
    command
        .args(["leader-lost", &SEED.to_string()])
        .current_dir(dir)
        .env_clear()
        .envs(env.iter().copied());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn trace_is_independent_of_process_directory_and_environment() {
    let RunReport { trace, simulated_time, n_messages, n_events, .. } = report_of("leader-lost");
    let first = format!("{trace}{simulated_time:?} {n_messages} messages {n_events} events\n");
    let dir = tempfile::tempdir().unwrap();
    let env = [("TZ", "Asia/Tokyo"), ("LANG", "de_DE.UTF-8"), ("TOKIO_WORKER_THREADS", "7")];
    let second = run_in_subprocess(dir.path(), &env);
    let first_difference = first.lines().zip(second.lines()).find(|(a, b)| a != b);
    assert_eq!(first_difference, None);
    assert_eq!(first.len(), second.len());
    assert!(first.lines().count() > 2000, "too few events for a meaningful test");
}

/// The recorded trace hashes for seed 1. Any change in behavior changes them: find out why, then update them.
const TRACE_HASHES: [(&str, u64); 3] = [
    ("rolling-update", 0xd685_8402_7294_bd31),
    ("lost-node", 0xe002_831b_41af_5e48),
    ("leader-lost", 0x5b17_80e1_6667_50f8),
];

#[test]
fn pod_whose_volume_is_on_a_drained_node_is_not_blamed_on_the_scheduler() {
    let text = r#"
hosts: 1+2
objects:
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          containers: [{name: db, image: "db:1", volumeMounts: [{name: data, mountPath: /data}]}]
      volumeClaimTemplates:
        - metadata: {name: data}
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
faults:
  - at 30s drain w2
"#;
    // The volume is on one of the nodes, and only the drain of that node leaves the pod Pending.
    let run_with_drain = |node: &str| {
        let text = text.replace("drain w2", &format!("drain {node}"));
        let scenario = Scenario::parse("drain.yaml", &text, &|_| Err("no file".into())).unwrap();
        let mut config = RunConfig::new(scenario, SEED);
        config.consensus = Consensus::Model;
        run(&config).failures.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let failures =
        ["w2", "w1", "c1"].into_iter().map(run_with_drain).find(|it| !it.is_empty()).unwrap();
    assert!(failures.len() == 1 && failures[0].contains("db-0 stayed Pending"), "{failures:?}");
}
