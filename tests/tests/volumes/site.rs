//! The fixture: hosts that share a directory for backups. host-1 keeps its volumes on an ext4 disk of its own.
//!
//! An application is a StatefulSet whose pod has the claim of the same name at `/v`, with lines in the file `rows`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::hosts::LoopDisk;
use kactor_tests::harness::kubectl::kubectl_binaries;
use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{Kubectl, TestHost, TestHosts, busybox, skip, wait_until};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::backup::stdout_of;

const PASSWORD: &str = "0123456789abcdef0123456789abcdef";
/// A restic key for that password with a cheap scrypt. A new repository adopts it.
const CHEAP_KEY: &str = include_str!("cheap-key.json");
/// The address of the test's own network namespace, as the hosts see it.
pub const SERVER_ADDRESS: &str = "10.203.0.254";

/// The fields are in the order in which they must be dropped.
pub struct Site {
    pub hosts: TestHosts,
    /// The host on which commands run.
    pub control: usize,
    /// Of every host. The first is the place for backups.
    pub flags: Vec<String>,
    _disk: LoopDisk,
    files: TempDir,
}

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

impl Site {
    /// Starts no host. Reports a skip if one of `programs` is missing.
    pub fn new(n_hosts: u8, programs: &[&str]) -> Option<Self> {
        Self::with_disk(n_hosts, programs, 1024)
    }

    pub fn with_disk(n_hosts: u8, programs: &[&str], mib: u64) -> Option<Self> {
        let has_programs =
            programs.iter().all(|it| Command::new(it).arg("--help").output().is_ok());
        if !has_programs || !busybox::is_available() || kubectl_binaries().is_empty() {
            skip(&format!("needs kubectl, busybox-static and {programs:?}"));
            return None;
        }
        let mut hosts = TestHosts::new(n_hosts)?;
        for index in 0..hosts.len() {
            hosts.host(index).set_runtime("embedded");
            hosts.host(index).set_env("NO_PROXY", SERVER_ADDRESS);
            for name in ["AWS_ACCESS_KEY_ID", "AWS_SHARED_CREDENTIALS_FILE", "AWS_PROFILE"] {
                hosts.host(index).set_env(name, "");
            }
        }
        let files = tempfile::tempdir().unwrap();
        let dir = files.path();
        fs::write(dir.join("key"), PASSWORD).unwrap();
        fs::create_dir(dir.join("disk")).unwrap();
        let disk = LoopDisk::mount(&dir.join("disk.img"), &dir.join("disk"), mib);
        let flags = vec![
            format!("--volume-backup-dir={}/backups", dir.display()),
            format!("--volume-backup-key-file={}/key", dir.display()),
        ];
        Some(Self { hosts, control: 0, flags, _disk: disk, files })
    }

    /// Starts a control host and workers.
    pub fn start(n_hosts: u8) -> Option<Self> {
        let mut site = Self::new(n_hosts, &[])?;
        site.boot(0);
        for index in 1..site.hosts.len() {
            let args = [site.hosts.join_args("worker"), site.flags.clone()].concat();
            site.up(index, &args.join(" "));
        }
        Some(site)
    }

    pub fn dir(&self) -> &Path {
        self.files.path()
    }

    pub fn host(&self) -> &TestHost {
        &self.hosts.all()[self.control]
    }

    pub fn kubectl(&self) -> Kubectl {
        Kubectl::for_host(kubectl_binaries().pop().unwrap(), self.host(), "default")
    }

    pub fn boot(&mut self, index: usize) {
        let mut flags = self.flags.clone();
        if index == 0 {
            flags.push(format!("--local-volume-dir={}/disk/volumes", self.dir().display()));
        }
        self.up(index, &flags.join(" "));
    }

    /// Starts a host of any version with only these flags, and waits until it can run pods.
    pub fn launch(&mut self, index: usize, flags: &str) {
        self.hosts.host(index).spawn_with(&words(flags));
        self.hosts.host(index).wait_ready();
        let host = &self.hosts.all()[index];
        let image = busybox::tarball(self.dir());
        stdout_of(host.kactor(&["image", "import", image.to_str().unwrap()]));
        self.wait_node(host.name(), |it| it == "True");
    }

    /// Like `launch`, and waits until the host can say what it holds.
    pub fn up(&mut self, index: usize, flags: &str) {
        self.launch(index, flags);
        let host = &self.hosts.all()[index];
        let path = format!("/api/v1/nodes/{}/proxy/volumes/copies", host.name());
        let kubectl = self.kubectl();
        let request = kubectl.write_file("request.json", r#"{"withSizes": false}"#);
        kubectl.wait_for(&["create", "--raw", &path, "-f", &request], |_| true);
    }

    pub fn wait_node(&self, name: &str, is_expected: fn(&str) -> bool) {
        let ready = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
        self.kubectl().wait_for(&["get", "node", name, "-o", ready], is_expected);
    }

    /// Ends kactor and its pods.
    pub fn power_off(&mut self, index: usize) {
        self.hosts.host(index).kill();
        stdout_of(self.hosts.host(index).kactor(&["down", "--purge", "--keep-data"]));
    }

    /// Leaves a blank machine.
    pub fn wipe(&mut self, index: usize) {
        self.hosts.host(index).kill();
        stdout_of(self.hosts.host(index).kactor(&["down", "--purge"]));
        if index == 0 {
            self.shell("rm -rf disk/volumes");
        }
    }

    /// Runs a script in the site's directory.
    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        stdout_of(process::run(
            Command::new("sh").args(["-ec", script]).current_dir(self.dir()),
            "",
        ))
    }

    /// Fills the disk of host-1's volumes.
    pub fn leave_free(&self, mib: u64) {
        self.shell("mountpoint disk; sync -f disk");
        let disk = nix::sys::statvfs::statvfs(&self.dir().join("disk")).unwrap();
        let len = disk.blocks_available() * disk.fragment_size() - (mib << 20);
        self.shell(&format!("fallocate -l {len} disk/filler-{mib}"));
    }

    pub fn kactor(&self, line: &str) -> ProcessOutput {
        self.host().kactor(&words(line))
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        stdout_of(self.kactor(line))
    }

    /// Returns an array of the command's JSON output.
    #[track_caller]
    pub fn list(&self, line: &str, field: &str) -> Vec<Value> {
        let output: Value = serde_json::from_str(&self.ok(&format!("{line} -o json"))).unwrap();
        output[field].as_array().unwrap().clone()
    }

    #[track_caller]
    pub fn wait_output(&self, line: &str, text: &str) {
        wait_until(&format!("kactor {line} prints {text:?}"), || {
            let output = words(&self.kactor(line).combined()).join(" ");
            if output.contains(text) { Ok(()) } else { Err(output) }
        });
    }

    #[track_caller]
    pub fn wait_no_volume_problem(&self) {
        wait_until("no volume has a problem", || {
            let problems = self.hosts.problems(self.control)?;
            if problems.contains("\"Volume") { Err(problems) } else { Ok(()) }
        });
    }

    /// Waits until `kactor volume list` has a copy with this state and these rows, and returns its ID.
    #[track_caller]
    pub fn wait_copy(&self, state: &str, rows: &str) -> String {
        wait_until(&format!("a copy with {rows:?} is listed as {state}"), || {
            let copies = self.list("volume list", "volumes");
            let copy = copies.iter().find(|it| {
                let file = Path::new(it["path"].as_str().unwrap()).join("rows");
                it["state"] == state
                    && fs::read_to_string(file).is_ok_and(|it| words(&it) == words(rows))
            });
            copy.and_then(|it| it["id"].as_str()).map(str::to_owned).ok_or(format!("{copies:#?}"))
        })
    }

    #[track_caller]
    pub fn back_up(&self, claim: &str) -> Value {
        self.list(&format!("volume backup {claim}"), "backups").remove(0)
    }

    #[track_caller]
    pub fn restore(&self, backup: &Value) {
        let [claim, id] = ["claim", "id"].map(|it| backup[it].as_str().unwrap());
        self.ok(&format!("volume restore {claim} --backup {id} --yes"));
    }

    pub fn save_snapshot(&self) {
        self.ok(&format!("snapshot save {}/snapshot", self.dir().display()));
    }

    pub fn boot_from_snapshot(&mut self) {
        self.ok(&format!("snapshot restore {}/snapshot --force --yes", self.dir().display()));
        self.boot(self.control);
    }

    pub fn create_claim(&self, name: &str, host: &str) {
        let keys = self.dir().join(format!("backups/volumes/default/{name}/keys"));
        let id: String = Sha256::digest(CHEAP_KEY).iter().map(|it| format!("{it:02x}")).collect();
        fs::create_dir_all(&keys).unwrap();
        fs::write(keys.join(id), CHEAP_KEY).unwrap();
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name, "annotations": {"volume.kubernetes.io/selected-node": host}},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}},
        });
        self.kubectl().set_up(&claim.to_string());
    }

    pub fn path_of(&self, claim: &str) -> PathBuf {
        let kubectl = self.kubectl();
        let volume = kubectl.field(&format!("persistentvolumeclaim/{claim}"), ".spec.volumeName");
        kubectl.field(&format!("persistentvolume/{volume}"), ".spec.local.path").into()
    }

    /// Creates the claim and the application, which writes one row.
    pub fn create_app(&self, name: &str, host: &str, row: &str) {
        self.create_claim(name, host);
        self.start_app(name);
        self.append(name, row);
    }

    pub fn start_app(&self, name: &str) {
        self.start_app_with(name, |_| ());
    }

    /// `edit` changes the pod's spec.
    pub fn start_app_with(&self, name: &str, edit: impl FnOnce(&mut Value)) {
        let mut spec = json!({
            "terminationGracePeriodSeconds": 1,
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}],
            "containers": [{
                "name": "main", "image": busybox::IMAGE, "imagePullPolicy": "Never",
                "args": ["sh", "-c", "trap exit TERM; sleep 100000 & wait"],
                "volumeMounts": [{"name": "v", "mountPath": "/v"}],
            }],
        });
        edit(&mut spec);
        let template = json!({"metadata": {"labels": {"app": name}}, "spec": spec});
        let set = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": {"app": name}}, "template": template},
        });
        let (kubectl, pod) = (self.kubectl(), format!("pod/{name}-0"));
        kubectl.set_up(&set.to_string());
        let ready = "jsonpath={.status.containerStatuses[0].ready}";
        kubectl.wait_for(&["get", &pod, "-o", ready], |it| it == "true");
    }

    pub fn stop_app(&self, name: &str) {
        self.kubectl().ok(&["delete", "statefulset", name, "--cascade=foreground"]);
    }

    /// Waits until the PV is gone too.
    pub fn delete_claim(&self, name: &str) {
        let kubectl = self.kubectl();
        kubectl.ok(&["delete", "pvc", name, "--ignore-not-found"]);
        let claims = ["get", "persistentvolumes", "-o", "jsonpath={.items[*].spec.claimRef.name}"];
        kubectl.wait_for(&claims, |it| !words(it).contains(&name));
    }

    #[track_caller]
    pub fn exec(&self, app: &str, script: &str) -> String {
        self.kubectl().ok(&["exec", &format!("{app}-0"), "--", "sh", "-ec", script])
    }

    #[track_caller]
    pub fn wait_exec(&self, app: &str, script: &str, is_done: impl Fn(&str) -> bool) -> String {
        self.kubectl().wait_for(&["exec", &format!("{app}-0"), "--", "sh", "-ec", script], is_done)
    }

    #[track_caller]
    pub fn append(&self, app: &str, row: &str) {
        self.exec(app, &format!("echo {row} >>/v/rows"));
    }

    /// Takes the first answer, so that a pod which starts on other data fails the test.
    #[track_caller]
    pub fn assert_rows(&self, app: &str, rows: &str) {
        assert_eq!(
            words(&self.wait_exec(app, "cat /v/rows || true", |_| true)),
            words(rows),
            "{app}"
        );
    }
}
