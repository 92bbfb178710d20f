//! Each file of a data directory outside the store is removed, emptied, or has a bit flipped. kactor repairs it, or
//! names it and a remedy that keeps the volumes. docs/files.md lists the remedies.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Missing,
    Empty,
    FlippedBit,
}

const DAMAGES: [Damage; 3] = [Damage::Missing, Damage::Empty, Damage::FlippedBit];

impl Damage {
    fn apply(self, path: &Path) {
        let mut bytes = fs::read(path).unwrap();
        let middle = bytes.len() / 2;
        match self {
            Self::Missing => return fs::remove_file(path).unwrap(),
            Self::Empty => bytes.clear(),
            Self::FlippedBit => bytes.iter_mut().skip(middle).take(1).for_each(|it| *it ^= 1),
        }
        fs::write(path, bytes).unwrap();
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Repair {
    /// Restored from its copy, and never changed by a start.
    Identical,
    /// Restored from its copy.
    Restored,
    /// Made again, or not needed.
    Disposable,
}

/// Every file and directory, how it is repaired, and what the start says when there is no copy either.
type FileTable = [(&'static str, Repair, Option<&'static str>)];

const FROM_ANOTHER_HOST: Option<&str> = Some("copy the files in `pki` from another control host");
const JOIN_AGAIN: Option<&str> = Some("`kactor recover --join-again`, which keeps the volumes");
const NEW_TOKEN: Option<&str> = Some("the command that `kactor token create --role worker` prints");

const CONTROL_FILES: &FileTable = &[
    ("pki/ca.key", Repair::Identical, FROM_ANOTHER_HOST),
    ("pki/sa.key", Repair::Identical, FROM_ANOTHER_HOST),
    ("pki/secrets.key", Repair::Identical, FROM_ANOTHER_HOST),
    ("pki/ca.crt", Repair::Identical, None),
    ("pki/cluster", Repair::Identical, None),
    ("host/host.key", Repair::Identical, JOIN_AGAIN),
    ("host/host.crt", Repair::Restored, None),
    ("host/token-id", Repair::Disposable, None),
    ("hosts.json", Repair::Restored, Some("with this host's original flags")),
    ("settings.json", Repair::Identical, Some("--cluster-domain and --tls-san")),
    ("admin.kubeconfig", Repair::Disposable, None),
    ("kubeconfigs.json", Repair::Disposable, None),
    ("history", Repair::Disposable, None),
];

const WORKER_FILES: &FileTable = &[
    ("host/host.key", Repair::Identical, JOIN_AGAIN),
    ("host/host.crt", Repair::Identical, NEW_TOKEN),
    ("host/kubelet.crt", Repair::Restored, None),
    ("host/token-id", Repair::Disposable, None),
    ("hosts.json", Repair::Restored, NEW_TOKEN),
    ("settings.json", Repair::Identical, Some("--cluster-domain and --tls-san")),
];

/// Files of both roles that any start makes again. Not every host has them.
const DISPOSABLE_FILES: [&str; 4] = ["kactor.lock", "kubelet.port", "ballast", "crashes"];
/// The store and the node have their own tests, and the copies are damaged separately.
const OTHER_ENTRIES: [&str; 6] = ["store", "pods", "kubelet", "logs", "copies", "kubelet-dir.json"];
/// Stands for the data of a local volume.
const VOLUME: &str = "kubelet/volume-data";

fn files_under(path: &Path) -> Vec<std::path::PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|it| files_under(&it.unwrap().path())).collect(),
        Err(_) => Vec::from_iter(path.exists().then(|| path.to_owned())),
    }
}

fn assert_table_is_complete(host: &TestCluster, table: &FileTable) {
    let known = table.iter().map(|it| it.0).chain(DISPOSABLE_FILES).chain(OTHER_ENTRIES);
    let known: Vec<_> = known.map(|it| host.data_dir().join(it)).collect();
    for file in files_under(&host.data_dir()) {
        let is_temporary = file.extension().is_some_and(|it| it == "new");
        assert!(
            is_temporary || known.iter().any(|it| file.starts_with(it)),
            "{file:?} has no remedy"
        );
    }
}

/// Damages all files at once, in each way, and then all copies.
fn assert_repairs_itself(host: &mut TestCluster, table: &FileTable) {
    let dir = host.data_dir();
    let identical = || -> BTreeMap<&str, Vec<u8>> {
        let names = table.iter().filter(|it| it.1 == Repair::Identical).map(|it| it.0);
        names.map(|it| (it, fs::read(dir.join(it)).unwrap())).collect()
    };
    let original = identical();
    host.kill();
    files_under(&dir.join("copies")).iter().for_each(|it| Damage::FlippedBit.apply(it));
    host.restart();
    for damage in DAMAGES {
        host.kill();
        assert_table_is_complete(host, table);
        let names = table.iter().map(|it| it.0).chain(DISPOSABLE_FILES);
        names.flat_map(|it| files_under(&dir.join(it))).for_each(|it| damage.apply(&it));
        let log_start = host.stderr().len();
        host.restart();
        let log = host.stderr().split_off(log_start);
        for (name, ..) in table.iter().filter(|it| it.1 != Repair::Disposable) {
            let is_logged = log
                .lines()
                .any(|it| it.contains(&format!("{name} is ")) && it.contains("restored"));
            assert!(is_logged, "{name} {damage:?}: {log}");
        }
        assert!(identical() == original, "{damage:?}");
    }
}

/// Damages one file at a time on a stopped host that has no copies.
fn assert_names_file_and_remedy(host: &TestCluster, table: &FileTable) {
    remove_copies(host);
    let is_control = host.data_dir().join("store").exists();
    for (name, remedy) in table.iter().filter_map(|it| Some((it.0, it.2?))) {
        for damage in DAMAGES {
            // A host can start without these files. `keys.rs` covers a key that is well-formed but wrong.
            let can_start = match (name, damage) {
                ("settings.json", Damage::Missing) | ("pki/secrets.key", Damage::FlippedBit) => {
                    true
                }
                ("hosts.json", Damage::Missing) => is_control,
                _ => false,
            };
            if can_start {
                continue;
            }
            let path = host.data_dir().join(name);
            let original = fs::read(&path).unwrap();
            damage.apply(&path);
            let error = failed_up(host, &[]);
            let is_named = error.contains(&format!("{} is ", path.display()));
            assert!(is_named && error.contains(remedy), "{name} {damage:?}: {error}");
            assert!(!error.contains("--purge"), "{error}");
            fs::write(&path, original).unwrap();
        }
    }
}

/// Starts a control host with saved settings, and joins a host that has a volume.
fn start_with(role: &str, runtime: NodeRuntime) -> (TestCluster, TestCluster) {
    let mut a = TestCluster::new_stopped(NodeRuntime::None);
    a.spawn_with(&["--cluster-domain", "edge.example"]);
    a.wait_ready();
    let b = join(&a, "host-b", role, runtime);
    wait_healthy([&a, &b], 1);
    fs::create_dir_all(b.data_dir().join("kubelet")).unwrap();
    fs::write(b.data_dir().join(VOLUME), "kept").unwrap();
    (a, b)
}

/// Loses the key of a stopped host that has no copies, and follows the advice.
fn assert_joins_again(control: &mut TestCluster, host: &mut TestCluster, role: &str) {
    Damage::Missing.apply(&host.data_dir().join("host/host.key"));
    let error = failed_up(host, &[]);
    let advice =
        follow_advice(host, suggested_command(&error, "kactor recover --join-again")).stdout;
    assert!(failed_up(host, &[]).contains("--join"), "the host must not create a cluster");
    let left = follow_advice(control, suggested_command(&advice, "kactor leave")).stdout;
    assert!(left.contains("unless it will join again"), "a purge deletes the volumes: {left}");
    join_with(host, &create_token(control, role));
    wait_healthy([&*control, &*host], 1);
    assert!(host.data_dir().join(VOLUME).exists());
}

#[test]
fn each_file_of_a_control_host_is_repaired_or_has_a_remedy() {
    let (mut a, mut b) = start_with("control", NodeRuntime::None);
    crate::backup::create_secret(&a, "kept");
    assert_repairs_itself(&mut b, CONTROL_FILES);
    wait_healthy([&a, &b], 1);
    crate::backup::assert_secret(&b, "kept");

    b.kill();
    assert_names_file_and_remedy(&b, CONTROL_FILES);
    for (name, ..) in CONTROL_FILES.iter().filter(|it| it.2.is_none() && it.1 != Repair::Disposable)
    {
        Damage::FlippedBit.apply(&b.data_dir().join(name));
    }
    b.restart();
    b.kill();
    remove_copies(&b);
    Damage::Empty.apply(&b.data_dir().join("hosts.json"));
    let error = failed_up(&b, &[]);
    follow_advice(&mut b, suggested_command(&error, "kactor down"));
    join_with(&mut b, &create_token(&a, "control"));
    wait_healthy([&a, &b], 1);

    b.kill();
    remove_copies(&b);
    assert_joins_again(&mut a, &mut b, "control");
    crate::backup::assert_secret(&b, "kept");
}

#[test]
fn each_file_of_a_worker_is_repaired_or_has_a_remedy() {
    let (mut a, mut b) = start_with("worker", NodeRuntime::Hollow);
    assert_repairs_itself(&mut b, WORKER_FILES);
    wait_healthy([&a, &b], 1);

    b.kill();
    assert_names_file_and_remedy(&b, WORKER_FILES);
    Damage::FlippedBit.apply(&b.data_dir().join("host/kubelet.crt"));
    b.restart();
    for name in ["hosts.json", "host/host.crt"] {
        b.kill();
        remove_copies(&b);
        Damage::FlippedBit.apply(&b.data_dir().join(name));
        join_with(&mut b, &create_token(&a, "worker"));
    }
    wait_healthy([&a, &b], 1);

    b.kill();
    remove_copies(&b);
    assert_joins_again(&mut a, &mut b, "worker");
}

#[test]
fn single_host_needs_neither_its_host_key_nor_its_hosts_file() {
    let mut host = TestCluster::start(NodeRuntime::None);
    write(&host, "kept");
    for name in ["hosts.json", "host/host.key"] {
        wait_until("the host has saved its identity", || {
            fs::metadata(host.data_dir().join("hosts.json")).map_err(|it| it.to_string())
        });
        host.kill();
        remove_copies(&host);
        Damage::Missing.apply(&host.data_dir().join(name));
        host.restart();
        assert!(is_stored(&host, "kept"));
    }
    assert!(host.stderr().contains("making a new host key"));
    assert!(!host.stderr().contains("host.key is damaged"), "{}", host.stderr());
    wait_healthy([&host], 1);
}

#[test]
fn damage_while_running_is_repaired_and_reported() {
    let host = TestCluster::start(NodeRuntime::None);
    let key = host.data_dir().join("pki/secrets.key");
    let original = fs::read(&key).unwrap();
    Damage::FlippedBit.apply(&key);
    Damage::Empty.apply(&host.data_dir().join("admin.kubeconfig"));
    wait_problem(&host, "pki/secrets.key was damaged or removed");
    assert!(problems(&status(&host).unwrap()).any(|it| it["kind"] == "DamagedFile"));
    assert!(fs::read(&key).unwrap() == original);
}

#[test]
fn well_formed_files_of_another_cluster_do_not_replace_the_copies() {
    let start = || {
        let (mut control, mut worker) = start_with("worker", NodeRuntime::Hollow);
        run_cluster_command(&control, &["rotate", "ca"]);
        worker.kill();
        control.kill();
        (control, worker)
    };
    let ((mut control, mut worker), (other_control, other_worker)) = (start(), start());
    for (host, other, names) in [
        (&mut control, &other_control, &["hosts.json", "pki/ca-rotation.json"][..]),
        (
            &mut worker,
            &other_worker,
            &["hosts.json", "host/ca-rotation.json", "host/kubelet.crt"][..],
        ),
    ] {
        for name in names {
            fs::copy(other.data_dir().join(name), host.data_dir().join(name)).unwrap();
        }
        host.restart();
        let log = host.stderr();
        for name in names {
            assert!(log.contains(&format!("{name} is damaged or was replaced; restored")), "{log}");
        }
    }
}

#[test]
fn new_control_host_without_its_hosts_file_reports_the_remedy() {
    let a = TestCluster::start(NodeRuntime::None);
    let mut b = join(&a, "host-b", "control", NodeRuntime::None);
    // Before its first checkpoint, the store names no hosts until a leader confirms its log.
    b.kill();
    remove_copies(&b);
    Damage::Missing.apply(&b.data_dir().join("hosts.json"));
    b.spawn();
    let problem = wait_problem(&b, "hosts.json is missing");
    follow_advice(&mut b, suggested_command(&problem, "kactor down"));
    join_with(&mut b, &create_token(&a, "control"));
    wait_healthy([&a, &b], 1);
}
