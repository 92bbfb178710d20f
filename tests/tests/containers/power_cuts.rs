//! Power cuts of a single host with real containers: after each boot, every acknowledged write is there and every pod
//! runs.
//!
//! `KACTOR_POWER_CUTS` sets the number of cuts and `KACTOR_POWER_CUT_SEED` the seed. The seed chooses what the host is
//! doing and for how long, so it repeats a cut only approximately.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kactor_tests::harness::process::BackgroundProcess;
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, wait_until};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::disk_host::{DiskHost, NAMESPACE, block_on, is_ready};

/// What the host is doing when the power fails. Clients write to the API during all but a boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    ApiWrites,
    ImageImport,
    FirstUnpack,
    PodChurn,
    Job,
    Volume,
    SnapshotSave,
    Boot,
}

const ACTIVITIES: [Activity; 8] = [
    Activity::FirstUnpack,
    Activity::Job,
    Activity::Volume,
    Activity::Boot,
    Activity::ApiWrites,
    Activity::ImageImport,
    Activity::PodChurn,
    Activity::SnapshotSave,
];

/// Older pods are deleted, so that every cut costs the same.
const PODS_MAX: usize = 4;
const CONFIG_MAPS: u64 = 32;
/// A few hundred writes of this size make the store take a checkpoint.
const CONFIG_MAP_BYTES: usize = 32 << 10;
const BASE_IMAGE: &str = "base:1";

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn flip(&mut self) -> bool {
        self.below(2) == 0
    }

    /// Lets the host work for a random time. This chooses the point of a cut, and waits for nothing.
    fn pause(&mut self, ms_max: u64) {
        std::thread::sleep(Duration::from_millis(self.below(ms_max)));
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PodKind {
    Server,
    /// A server that syncs a random ID to its PVC once, and appends it to `/out/NAME.ids` at every start.
    WithVolume,
    /// Appends a line to `/out/NAME.runs` and exits. Holds the number of lines when it was seen to have succeeded.
    Job(Option<usize>),
}

struct ExpectedPod {
    name: String,
    image: String,
    kind: PodKind,
}

/// A host, and everything that it has acknowledged.
struct CheckedHost {
    host: DiskHost,
    pods: VecDeque<ExpectedPod>,
    n_pods: u64,
    /// The latest acknowledged version of each ConfigMap.
    versions: BTreeMap<u64, u64>,
    images: Vec<String>,
    snapshot: Option<(PathBuf, Vec<u8>)>,
}

impl CheckedHost {
    fn start() -> Option<Self> {
        let (pods, versions, images) = Default::default();
        let host = DiskHost::start()?;
        let mut checked = Self { host, pods, n_pods: 0, versions, images, snapshot: None };
        checked.import(BASE_IMAGE);
        Some(checked)
    }

    fn import(&mut self, image: &str) {
        self.host.run(&["image", "import", self.host.write_image(image).to_str().unwrap()]);
        self.images.push(image.to_owned());
    }

    /// Creates a pod, and deletes the oldest if there are too many.
    fn add_pod(&mut self, kind: PodKind, image: &str) {
        self.n_pods += 1;
        let name = format!("pod-{}", self.n_pods);
        let serve = format!("cat /payload >/out/{name}.started && exec sleep 100000");
        let script = match kind {
            PodKind::Server => serve,
            PodKind::WithVolume => format!(
                "test -s /data/id || cat /proc/sys/kernel/random/uuid >/data/id; \
                 dd if=/dev/null of=/data/id conv=notrunc,fsync && cat /data/id >>/out/{name}.ids && {serve}"
            ),
            PodKind::Job(_) => format!("echo run >>/out/{name}.runs"),
        };
        let claim = (kind == PodKind::WithVolume).then_some(name.as_str());
        let mut pod = self.host.pod(&name, image, &script, claim);
        if let PodKind::Job(_) = kind {
            pod["spec"]["restartPolicy"] = json!("OnFailure");
        }
        if let Some(claim) = claim {
            self.host.create_claim(claim);
        }
        self.host.create("pods", &pod);
        self.pods.push_back(ExpectedPod { name, image: image.to_owned(), kind });
        if self.pods.len() > PODS_MAX {
            let oldest = self.pods.pop_front().unwrap();
            self.host.delete(&format!("pods/{}", oldest.name));
            if oldest.kind == PodKind::WithVolume {
                self.host.delete(&format!("persistentvolumeclaims/{}", oldest.name));
            }
        }
    }

    /// Waits until every server has started since the boot, on an intact image, and every Job has succeeded.
    fn wait_for_pods(&mut self) {
        for ExpectedPod { name, image, kind } in &mut self.pods {
            let out = self.host.out().join(name.as_str());
            let read = |it: &str| fs::read_to_string(out.with_extension(it)).unwrap_or_default();
            if let PodKind::Job(known_runs) = kind {
                self.host.wait_pod(name, "succeeds", |it| it["status"]["phase"] == "Succeeded");
                let runs = read("runs").lines().count();
                assert_eq!(*known_runs.get_or_insert(runs), runs, "the finished {name} ran again");
                assert!(runs > 0, "{name} succeeded without running");
                continue;
            }
            self.host.wait_pod(name, "runs", |it| read("started") == *image && is_ready(it));
            let ids = read("ids");
            assert!(ids.lines().all(|it| ids.starts_with(it)), "{name} lost its volume: {ids}");
        }
    }

    fn spawn(&self, args: &[&str]) -> Child {
        let mut command = self.host.cluster.command(args);
        command.arg("--data-dir").arg(self.host.cluster.data_dir());
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    }

    /// Starts an activity, and returns at the point at which the power should fail.
    fn work(&mut self, activity: Activity, cut: u64, rng: &mut Rng) -> Option<Child> {
        let image = format!("app:{cut}");
        match activity {
            Activity::ApiWrites => rng.pause(2000),
            Activity::ImageImport => {
                let tarball = self.host.write_image(&image);
                let mut import = self.spawn(&["image", "import", tarball.to_str().unwrap()]);
                if has_succeeded(&mut import, rng) {
                    self.images.push(image);
                }
                return Some(import);
            }
            Activity::SnapshotSave => {
                let file = self.host.scratch().join("snapshot");
                self.snapshot = None;
                let mut save = self.spawn(&["snapshot", "save", "--force", file.to_str().unwrap()]);
                if has_succeeded(&mut save, rng) {
                    self.snapshot = Some((file.clone(), fs::read(file).unwrap()));
                }
                return Some(save);
            }
            Activity::FirstUnpack => {
                self.import(&image);
                self.add_pod(PodKind::Server, &image);
            }
            Activity::PodChurn => (0..2).for_each(|_| self.add_pod(PodKind::Server, BASE_IMAGE)),
            Activity::Job => self.add_pod(PodKind::Job(None), BASE_IMAGE),
            Activity::Volume => self.add_pod(PodKind::WithVolume, BASE_IMAGE),
            Activity::Boot => unreachable!("the host is not running yet"),
        }
        if rng.flip() {
            self.wait_for_pods()
        } else {
            rng.pause(600)
        }
        None
    }

    /// Cuts the power of the running host while clients write.
    fn cut_during(&mut self, activity: Activity, cut: u64, rng: &mut Rng) {
        let access = ClientAccess::admin(&self.host.cluster);
        let versions = Mutex::new(Some(self.versions.clone()));
        std::thread::scope(|threads| {
            let _stop = StopWriters(&versions);
            // Only one activity is about writes. The others leave the processor to the node.
            let (n_writers, pause_ms) =
                if activity == Activity::ApiWrites { (4, 0) } else { (1, 20) };
            for writer in 0..n_writers {
                let (access, versions) = (&access, &versions);
                let keys = (writer..CONFIG_MAPS).step_by(n_writers as usize).cycle();
                threads.spawn(move || block_on(write(access, keys, cut, pause_ms, versions)));
            }
            let command = self.work(activity, cut, rng);
            if rng.flip() {
                self.host.disk.commit_journal();
            }
            // A host that loses power sends no more responses, so later ones do not count.
            self.versions = versions.lock().clone().unwrap();
            self.host.disk.cut();
            self.host.cluster.kill();
            if let Some(mut command) = command {
                let _ = command.kill();
                command.wait().unwrap();
            }
        });
    }

    /// Powers the host off after a cut, and starts it again without waiting.
    fn reboot(&mut self, prepare: impl FnOnce(&Path)) {
        self.host.power_off();
        for pod in &self.pods {
            let _ = fs::remove_file(self.host.out().join(&pod.name).with_extension("started"));
        }
        prepare(&self.host.cluster.data_dir());
        self.host.cluster.spawn();
    }

    fn verify(&mut self) {
        self.host.cluster.wait_ready();
        let stored = self.host.get("configmaps").unwrap();
        for (key, version) in &self.versions {
            let items = stored["items"].as_array().unwrap();
            let item = items.iter().find(|it| it["metadata"]["name"] == format!("map-{key}"));
            let data = &item.unwrap_or_else(|| panic!("map-{key} is lost"))["data"];
            let stored: u64 = data["version"].as_str().unwrap().parse().unwrap();
            assert!(stored >= *version, "map-{key} went back from {version} to {stored}");
            assert!(*data == config_map(*key, stored)["data"], "map-{key} is damaged");
        }
        if let Some((file, bytes)) = &self.snapshot {
            assert!(fs::read(file).is_ok_and(|it| it == *bytes), "the saved snapshot is damaged");
        }
        self.wait_for_pods();
        wait_until("deleted pods are gone, with their directories and volumes", || {
            let count = |dir| {
                let entries =
                    fs::read_dir(self.host.cluster.data_dir().join(dir)).into_iter().flatten();
                entries
                    .flatten()
                    .filter(|it| it.file_name() != ".trash" && it.file_name() != ".copies")
                    .count()
            };
            let count_kind = |kind| self.pods.iter().filter(|it| it.kind == kind).count();
            let n_volumes = count_kind(PodKind::WithVolume);
            let n_servers = count_kind(PodKind::Server) + n_volumes;
            let n_pods = self.host.get("pods").unwrap()["items"].as_array().unwrap().len();
            let actual = (n_pods, count("pods/pods"), count("kubelet/volumes"));
            let expected = (self.pods.len(), n_servers, n_volumes);
            if actual == expected { Ok(()) } else { Err(format!("{actual:?}, not {expected:?}")) }
        });
        let listed = self.host.run(&["image", "list"]);
        for image in &self.images {
            let is_listed = listed.split([' ', '/', '\n']).any(|it| it == image);
            assert!(is_listed, "{image} is lost:\n{listed}");
        }
    }
}

/// Waits for a command, or lets it run for a random time. Returns whether it has reported success.
fn has_succeeded(command: &mut Child, rng: &mut Rng) -> bool {
    if rng.flip() {
        assert!(command.wait().unwrap().success());
    } else {
        rng.pause(200);
    }
    command.try_wait().unwrap().is_some_and(|it| it.success())
}

/// The acknowledged version of each ConfigMap. `None` stops the writers.
type AcknowledgedVersions = Mutex<Option<BTreeMap<u64, u64>>>;

/// Stops the writers on drop, even if the test panics.
struct StopWriters<'a>(&'a AcknowledgedVersions);

impl Drop for StopWriters<'_> {
    fn drop(&mut self) {
        self.0.lock().take();
    }
}

fn config_map(key: u64, version: u64) -> Value {
    let padding = format!("{version:016x}").repeat(CONFIG_MAP_BYTES / 16);
    json!({
        "metadata": {"name": format!("map-{key}")},
        "data": {"version": version.to_string(), "padding": padding},
    })
}

/// Writes ever higher versions until the host is gone.
async fn write(
    access: &ClientAccess,
    keys: impl Iterator<Item = u64>,
    cut: u64,
    pause_ms: u64,
    versions: &AcknowledgedVersions,
) -> Option<()> {
    let mut connection = RestConnection::open(access).await.ok()?;
    let path = format!("{NAMESPACE}/configmaps");
    for (key, version) in keys.zip(cut << 32..) {
        let object = config_map(key, version);
        let update = RestRequest::put(&format!("{path}/map-{key}"), &object);
        let mut response = connection.send(&update).await.ok()?;
        if response.code == 404 {
            response = connection.send(&RestRequest::post(&path, &object)).await.ok()?;
        }
        let acknowledged = response.is_ok().then_some((key, version));
        versions.lock().as_mut()?.extend(acknowledged);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
    None
}

fn number_from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |it| it.parse().expect("the variable is a number"))
}

#[test]
fn seeded_cuts_lose_nothing_and_leave_every_pod_running() {
    let Some(mut checked) = CheckedHost::start() else { return };
    let seed = number_from_env("KACTOR_POWER_CUT_SEED", 1);
    let n_cuts = number_from_env("KACTOR_POWER_CUTS", ACTIVITIES.len() as u64);
    let mut rng = Rng(seed);
    for (cut, activity) in (1..=n_cuts).zip(ACTIVITIES.into_iter().cycle()) {
        if activity == Activity::Boot {
            rng.pause(1500);
            if rng.flip() {
                checked.host.disk.commit_journal();
            }
            checked.host.disk.cut();
        } else {
            checked.verify();
            checked.cut_during(activity, cut, &mut rng);
        }
        println!("cut {cut} of {n_cuts} with seed {seed}: {activity:?}");
        checked.reboot(|_| ());
    }
    checked.verify();
}

#[test]
fn new_pods_and_images_survive_two_cuts_in_a_row() {
    let Some(mut checked) = CheckedHost::start() else { return };
    for kind in [PodKind::Server, PodKind::WithVolume, PodKind::Job(None)] {
        checked.add_pod(kind, BASE_IMAGE);
    }
    checked.wait_for_pods();
    // The mount namespace of any other program has a copy of the volume's mount, which must not keep the disk in use.
    let mut bystander = BackgroundProcess::start(Command::new("unshare").args([
        "--mount",
        "sh",
        "-c",
        "echo copied; exec sleep infinity",
    ]));
    bystander.wait_for("copied");
    for _ in 0..2 {
        checked.host.disk.commit_journal();
        checked.host.disk.cut();
        checked.reboot(|_| ());
        checked.verify();
    }
}

#[test]
fn exit_that_was_not_reported_before_a_cut_is_final() {
    let Some(mut checked) = CheckedHost::start() else { return };
    let host = &mut checked.host;
    let script = "echo run >>/out/runs; until test -e /out/finish; do sleep 0.05; done";
    let mut pod = host.pod("job", BASE_IMAGE, script, None);
    pod["spec"]["restartPolicy"] = json!("OnFailure");
    host.create("pods", &pod);
    let uid = host.wait_pod("job", "runs", is_ready)["metadata"]["uid"].clone();
    host.cluster.kill();
    fs::write(host.out().join("finish"), "").unwrap();
    let state = format!("pods/pods/{}/containers/main.0/state.json", uid.as_str().unwrap());
    wait_until("the shim records the exit", || {
        let text = fs::read_to_string(host.cluster.data_dir().join(&state)).unwrap_or_default();
        if text.contains("finished_ms") { Ok(()) } else { Err(text) }
    });
    host.disk.commit_journal();
    host.disk.cut();
    host.power_off();
    host.cluster.restart();
    host.wait_pod("job", "succeeds", |it| it["status"]["phase"] == "Succeeded");
    assert_eq!(fs::read_to_string(host.out().join("runs")).unwrap(), "run\n");
}

/// Unpacking an image syncs the whole file system, including the record of the pod that is being handled. If every boot
/// found that record, a few power cuts would count as a crash loop and quarantine the pod.
#[test]
fn record_of_work_in_progress_counts_for_only_one_cut() {
    let Some(mut host) = DiskHost::start() else { return };
    let file = host.cluster.data_dir().join("crashes/in-progress");
    host.cluster.kill();
    fs::write(&file, "1\nuid\n//pods/default/innocent\0").unwrap();
    fs::File::open(&file).unwrap().sync_all().unwrap();
    host.cluster.restart();
    host.disk.cut();
    host.power_off();
    assert!(!String::from_utf8_lossy(&fs::read(&file).unwrap()).contains("innocent"));
    host.cluster.restart();
}

/// Empties every file below `dir`, as a power cut did when earlier versions had just written them.
fn empty_files(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let file_type = entry.file_type().unwrap();
        if file_type.is_dir() {
            empty_files(&entry.path());
        } else if entry.path().extension().is_some_and(|it| it == "synced") {
            fs::remove_file(entry.path()).unwrap(); // Earlier versions wrote no such marker.
        } else if file_type.is_file() {
            fs::write(entry.path(), "").unwrap();
        }
    }
}

#[test]
fn repairs_pods_and_layers_that_an_earlier_version_left_empty() {
    let Some(mut checked) = CheckedHost::start() else { return };
    checked.add_pod(PodKind::Server, BASE_IMAGE);
    checked.wait_for_pods();
    checked.host.disk.commit_journal();
    checked.host.disk.cut();
    checked.reboot(|data_dir| {
        let deleted_pod = data_dir.join("pods/pods/00000000-0000-0000-0000-000000000000");
        fs::create_dir(&deleted_pod).unwrap();
        fs::write(deleted_pod.join("sandbox.json"), "").unwrap();
        ["pods", "images/layers", "kubelet/pods"]
            .iter()
            .for_each(|it| empty_files(&data_dir.join(it)));
    });
    checked.verify();
}
