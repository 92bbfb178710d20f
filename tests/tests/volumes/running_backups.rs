//! What happens during a backup: the freeze of a real pod, its opt-out, a move, and a bucket that denies deletions.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::site::{SERVER_ADDRESS, Site, words};
use crate::backup::assert_fails;
use crate::backup::s3_faults::start_repository_bucket;

const ENGINE: &str = "kactor-backup";
const GUARD: &str = "freeze-guard";
const DISK_GUARD: &str = "disk-guard";
/// Counts in both claims. The holes make each scan take a while.
const COUNTER: &str =
    "for it in v w; do echo 0 >/$it/count; dd of=/$it/count bs=1M seek=8 count=0; done
    httpd -p 8080 -h /etc
    while sleep 0.01; do i=$((i + 1)); echo $i 1<>/v/count; echo $i 1<>/w/count; done";
const PROBE_TIMEOUT_SECONDS: u64 = 4;

/// Finds a live child of the site's own kactor.
fn find_child(site: &Site, name: &str) -> Option<Pid> {
    let (name, parent) = (format!("({name})"), site.host().pid().to_string());
    fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        let fields = words(&stat);
        (*fields.get(3)? == parent && fields[1] == name && fields[2] != "Z")
            .then(|| Pid::from_raw(pid))
    })
}

/// A `kactor volume backup` whose engine is stopped, as if it were very slow.
struct StalledBackup {
    command: Child,
    engine: Option<Pid>,
}

impl StalledBackup {
    /// Stops the engine once the host has a child of this name. Fails if the backup was faster.
    fn start(site: &Site, claims: &str, child: &str) -> Result<Self, String> {
        let mut command = site.host().command(&["volume", "backup", "--data-dir"]);
        command.arg(site.host().data_dir()).args(words(claims)).stdout(Stdio::null());
        let mut backup = Self { command: command.spawn().unwrap(), engine: None };
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while backup.command.try_wait().unwrap().is_none() && !timeout.is_expired() {
            backup.engine = find_child(site, child).and_then(|_| find_child(site, ENGINE));
            if backup.engine.is_some_and(|it| kill(it, Signal::SIGSTOP).is_ok()) {
                return Ok(backup);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(format!("no {child} was seen"))
    }

    fn resume(&mut self) {
        if let Some(engine) = self.engine.take() {
            let _ = kill(engine, Signal::SIGCONT); // Its host may have ended it.
        }
    }

    /// Returns whether the command has succeeded.
    fn wait(&mut self) -> bool {
        let exited = || self.command.try_wait().unwrap().ok_or("it runs".to_owned());
        wait_until("the command ends", exited).success()
    }
}

impl Drop for StalledBackup {
    fn drop(&mut self) {
        self.resume();
        let _ = self.command.kill();
        let _ = self.command.wait();
    }
}

/// Starts the application `db`, which also writes to the claim `log`.
fn start_counter() -> Option<Site> {
    let mut site = Site::new(1, &[])?;
    site.flags.push("--volume-backup-retention=1".to_owned());
    site.boot(0);
    site.create_claim("db", "host-1");
    site.create_claim("log", "host-1");
    site.start_app_with("db", |spec| {
        let volume = json!({"name": "w", "persistentVolumeClaim": {"claimName": "log"}});
        spec["volumes"].as_array_mut().unwrap().push(volume);
        let main = &mut spec["containers"][0];
        main["volumeMounts"].as_array_mut().unwrap().push(json!({"name": "w", "mountPath": "/w"}));
        main["args"][2] = json!(COUNTER);
        let page = json!({"port": 8080, "path": "/passwd"});
        for (probe, kind, action, failures) in [
            ("startupProbe", "httpGet", page.clone(), 100),
            ("livenessProbe", "httpGet", page, 1),
            ("readinessProbe", "exec", json!({"command": ["true"]}), 1),
        ] {
            main[probe] = json!({
                kind: action, "periodSeconds": 1, "timeoutSeconds": PROBE_TIMEOUT_SECONDS, "failureThreshold": failures,
            });
        }
    });
    Some(site)
}

fn read_count(volume: &Path) -> u64 {
    let mut lines = BufReader::new(File::open(volume.join("count")).unwrap()).lines();
    lines.next().unwrap().unwrap().parse().unwrap()
}

/// Returns once the pod has been frozen for longer than a probe may take.
fn hold_freeze(site: &Site, volume: &Path) -> StalledBackup {
    wait_until("a backup is caught in its freeze", || {
        let backup = StalledBackup::start(site, "db log", GUARD)?;
        site.hosts.run_for(Duration::from_secs(1));
        let count = read_count(volume);
        site.hosts.run_for(Duration::from_secs(PROBE_TIMEOUT_SECONDS + 1));
        let is_frozen = read_count(volume) == count && find_child(site, GUARD).is_some();
        if is_frozen { Ok(backup) } else { Err("the pod runs".to_owned()) }
    })
}

#[test]
fn freeze_fails_no_probe_covers_both_claims_and_ends_when_kactor_is_killed() {
    let Some(mut site) = start_counter() else { return };
    let (kubectl, volume) = (site.kubectl(), site.path_of("db"));
    // Longer than the test waits, so no thaw comes from the limit.
    kubectl.ok(&["annotate", "pod/db-0", "kactor.dev/backup-freeze=5m"]);
    let mut backup = hold_freeze(&site, &volume);
    let frozen = ["db", "log"].map(|it| read_count(&site.path_of(it)));
    backup.resume();
    assert!(backup.wait());
    let restored = ["db", "log"].map(|it| {
        let backups = site.list(&format!("volume restore {it} --to {it}-copy"), "backups");
        assert_eq!(backups[0]["consistency"], "frozen");
        read_count(&site.path_of(&format!("{it}-copy")))
    });
    assert_eq!(restored, frozen);
    // Without --yes, it only says what it would do.
    assert_fails(&site.kactor("volume restore db"), "together with PVC log");
    assert_eq!(kubectl.field("pod/db-0", ".status.containerStatuses[0].restartCount"), "0");
    let events = kubectl.ok(&["get", "events"]).to_lowercase();
    assert!(!events.contains("liveness") && !events.contains("readiness"), "{events}");

    let _backup = hold_freeze(&site, &volume);
    let count = read_count(&volume);
    site.hosts.host(0).kill();
    wait_until("the pod runs again", || {
        if read_count(&volume) > count { Ok(()) } else { Err("it is frozen".to_owned()) }
    });
}

#[test]
fn pod_that_is_replaced_during_a_backup_is_frozen() {
    let Some(site) = start_counter() else { return };
    let mut backup = wait_until("a backup is caught", || StalledBackup::start(&site, "db", ENGINE));
    site.kubectl().ok(&["delete", "pod/db-0"]);
    site.wait_exec("db", "wget -qO- http://127.0.0.1:8080/passwd", |_| true);
    backup.resume();
    assert!(backup.wait());
    let newest = site.list("volume backups db", "backups").pop().unwrap();
    assert_eq!(newest["hasGuarantee"], true, "{newest}");
}

#[test]
fn backup_without_the_freeze_is_reported_and_displaces_none_with_a_guarantee() {
    let Some(site) = start_counter() else { return };
    let (kubectl, mut sound) = (site.kubectl(), site.back_up("db"));
    assert_eq!(sound["hasGuarantee"], true);
    kubectl.ok(&["annotate", "pod/db-0", "kactor.dev/backup-freeze=false"]);
    let mut live = Value::Null;
    for _ in 0..2 {
        live = wait_until("the pod writes during a backup", || {
            let backup = site.back_up("db");
            assert!(backup["pauseMs"].is_null(), "{backup}");
            if backup["consistency"] == "live" {
                return Ok(backup);
            }
            sound = backup;
            Err(sound.to_string())
        });
    }
    let kept = site.list("volume backups db", "backups");
    assert_eq!(Vec::from_iter(kept.iter().map(|it| &it["id"])), [&sound["id"], &live["id"]]);
    site.wait_output("status", "has no guarantee");
    kubectl.wait_for(&["get", "events"], |it| it.contains("BackupWithoutGuarantee"));
    let metric = "kactor_volume_backups_without_guarantee 1";
    kubectl.wait_for(&["get", "--raw", "/metrics"], |it| it.contains(metric));
    assert_fails(&site.kactor("volume restore db"), "has no guarantee");

    kubectl.ok(&["annotate", "pod/db-0", "kactor.dev/backup-freeze-"]);
    site.back_up("db");
    site.wait_no_volume_problem();
}

#[test]
fn move_cancels_a_backup_and_the_newest_one_is_whole() {
    let Some(site) = Site::start(2) else { return };
    site.create_app("db", "host-1", "monday");
    site.exec("db", "for i in $(seq 199); do head -c 20000 /dev/urandom >/v/photo$i; done");
    site.back_up("db");
    let mut backup = wait_until("a backup is caught", || StalledBackup::start(&site, "db", ENGINE));
    site.ok("volume move db --to host-2 --yes");
    assert!(!backup.wait());
    drop(backup);
    site.wait_no_volume_problem();
    site.ok("volume restore db --yes");
    assert_eq!(site.wait_exec("db", "ls /v", |_| true).lines().count(), 200);
}

#[test]
fn status_names_the_permission_that_locks_need() {
    let Some(mut site) = Site::new(1, &[]) else { return };
    let (address, bucket) = start_repository_bucket(SERVER_ADDRESS);
    site.flags[0] = format!(
        "--s3 --s3-insecure --s3-endpoint={address} --s3-bucket=backups --s3-access-key=k --s3-secret-key=s \
         --volume-backup-retention=1"
    );
    site.boot(0);
    site.create_app("db", "host-1", "monday");
    site.back_up("db");
    site.back_up("db");
    site.wait_output("status", "locks/");
    assert_eq!(bucket.lock().objects.keys().find(|it| it.contains("/locks/")), None);
}

#[test]
fn pre_hook_is_no_guarantee_for_a_pod_that_is_replaced() {
    let Some(site) = start_counter() else { return };
    let hook = "pre.hook.backup.velero.io/command=true";
    for is_replaced in [false, true] {
        let newest = wait_until("the pod writes during a backup", || {
            let opt_out = "kactor.dev/backup-freeze=false";
            site.kubectl().ok(&["annotate", "--overwrite", "pod/db-0", opt_out, hook]);
            // An earlier engine only lists the backups, before the pre hook.
            let mut backup = StalledBackup::start(&site, "db", DISK_GUARD)?;
            if is_replaced {
                site.kubectl().ok(&["delete", "pod/db-0"]);
                site.wait_exec("db", "wget -qO- http://127.0.0.1:8080/passwd", |_| true);
            }
            backup.resume();
            assert!(backup.wait());
            let newest = site.list("volume backups db", "backups").pop().unwrap();
            if newest["consistency"] == "live" { Ok(newest) } else { Err(newest.to_string()) }
        });
        assert_eq!(newest["hasGuarantee"], !is_replaced, "{newest}");
    }
}
