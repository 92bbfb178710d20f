//! The scenarios that come with kactor pass, whatever the seed.

#![allow(clippy::unwrap_used, reason = "a test's failure is a panic")]

use std::path::Path;
use std::process::Command;

use kactor_simulations::scenario::{READY, Scenario, Setup, run};

/// Few here; `kactor sim run --scenario all --seeds 1..1000` runs more.
const SEEDS: std::ops::RangeInclusive<u64> = 1..=4;

fn passes(name: &str) {
    let scenario = Scenario::ready(name).unwrap();
    let mut failed = Vec::new();
    for seed in SEEDS {
        let report = run(&Setup::new(scenario.clone(), seed));
        assert!(report.n_events > 100, "{name}: a run in which little happens shows little");
        let failures = report.failures.iter();
        failed.extend(failures.map(|it| format!("{name} --seed {seed}: {it}")));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

macro_rules! scenarios {
    ($($test:ident = $name:literal,)*) => {
        $(#[test]
        fn $test() {
            passes($name);
        })*

        #[test]
        fn every_scenario_is_tested() {
            let tested = [$($name),*];
            assert_eq!(READY.iter().map(|it| it.0).collect::<Vec<_>>(), tested);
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
    behind = "behind",
    ends = "ends",
    chaos = "chaos",
    etcd_13766 = "etcd-13766",
    etcd_14370 = "etcd-14370",
    etcd_14685 = "etcd-14685",
    etcd_15220 = "etcd-15220",
}

/// A host was away until only the whole state helps, and ends as it takes that. Then it starts again from its own disk, twice.
fn ended_at(nth: u64, by: &str) -> String {
    format!(
        "
name: ended-at-{nth}
hosts: 3+0
faults:
  - at 1s kill c3 for 20s
  - at 2s write 50 objects of 120kB
  - at 20s {by} c3 at write {nth} for 20s
  - at 35s write 3 objects of 1kB
  - at 45s kill c3 for 2s
lasts: 50s
"
    )
}

/// So many changes a host makes to its disk until it caught up.
const WRITES: u64 = 48;

/// A few here, another few for each seed; all with `KACTOR_SWEEP=full`.
#[test]
fn a_host_that_ends_at_any_write_as_it_catches_up_comes_back() {
    let is_full = std::env::var("KACTOR_SWEEP").is_ok_and(|it| it == "full");
    let step = if is_full { 1 } else { 12 };
    let mut failed = Vec::new();
    for by in ["kill", "crash"] {
        for nth in (1..=WRITES).step_by(step) {
            let text = ended_at(nth, by);
            let scenario =
                Scenario::parse("ended.yaml", &text, &|_| Err("no file".into())).unwrap();
            let report = run(&Setup::new(scenario, nth));
            failed.extend(report.failures.iter().map(|it| format!("{by} at write {nth}: {it}")));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn a_volume_for_one_node_that_two_need_at_once_is_attached_to_one() {
    let on = |node: &str| {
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
        on("a"),
        on("b")
    );
    let scenario = Scenario::parse("twice.yaml", &text, &|_| Err("no file".into())).unwrap();
    let failures = run(&Setup::new(scenario, 1)).failures;
    assert_eq!(failures.iter().map(ToString::to_string).collect::<Vec<_>>(), [""; 0]);
}

fn print(folder: &Path, env: &[(&str, &str)]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_scenario"));
    command.args(["leader-lost", "7"]).current_dir(folder).env_clear().envs(env.iter().copied());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_whole_clusters_trace_is_the_same_in_another_process_folder_and_environment() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let first = print(here.path(), &[]);
    let env = [("TZ", "Asia/Tokyo"), ("LANG", "de_DE.UTF-8"), ("TOKIO_WORKER_THREADS", "7")];
    let second = print(there.path(), &env);
    let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
    assert_eq!(differs, None);
    assert_eq!(first.len(), second.len());
    assert!(first.lines().count() > 2000, "a run in which little happens shows little");
}

/// What seed 1 led to when this was written down. A change of behaviour changes it: then look why, and write down the new one.
const TRACES: [(&str, u64); 3] = [
    ("rolling-update", 0x6db3_8090_b9e2_0d42),
    ("lost-node", 0xf174_f5ad_204c_22b7),
    ("leader-lost", 0x490c_4c1d_0f99_ba41),
];

#[test]
fn a_seed_leads_to_what_it_led_to_when_its_trace_was_written_down() {
    let run = |name| run(&Setup::new(Scenario::ready(name).unwrap(), 1)).trace.hash();
    let now = TRACES.map(|(name, _)| (name, run(name)));
    assert_eq!(now, TRACES, "{now:#x?}");
}
