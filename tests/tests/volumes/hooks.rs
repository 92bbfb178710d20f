//! Hooks that freeze the file system of their volume, which is a loop device of the test.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

use kactor_tests::harness::wait_until;
use serde_json::json;

use super::site::Site;

/// Thaws the site's disk after a failure, so that it can be removed.
struct ThawOnDrop(std::path::PathBuf);

impl Drop for ThawOnDrop {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("-u").arg(&self.0).stderr(Stdio::null()).status();
    }
}

fn set_hook(site: &Site, phase: &str, script: &str) {
    let hook = format!("{phase}.hook.backup.velero.io/command={}", json!(["sh", "-ec", script]));
    site.kubectl().ok(&["annotate", "--overwrite", "pod/db-0", &hook]);
}

#[test]
fn file_system_that_a_hook_freezes_is_thawed_even_if_kactor_is_killed() {
    let Some(mut site) = Site::start(1) else { return };
    site.create_claim("db", "host-1");
    site.start_app_with("db", |it| {
        it["containers"][0]["securityContext"] = json!({"privileged": true});
    });
    site.shell("findmnt -no SOURCE disk | grep ^/dev/loop");
    let disk = site.dir().join("disk");
    let device = fs::metadata(&disk).unwrap().dev().to_string();
    assert_eq!(site.exec("db", "stat -c %d /v").trim(), device);
    let _thaw = ThawOnDrop(disk);

    // The write blocks until the thaw, as the backup's own writes do.
    set_hook(&site, "pre", "fsfreeze --freeze /v; echo monday >/v/rows");
    set_hook(&site, "post", "fsfreeze --unfreeze /v");
    let output = site.kactor("volume backup db");
    assert!(output.is_ok() && output.stderr.contains("kactor thawed it"), "{}", output.combined());
    site.kubectl().wait_for(&["get", "events"], |it| it.contains("BackupHooksLapsed"));

    set_hook(&site, "pre", "fsfreeze --freeze /v; touch /dev/shm/frozen; sleep 1000");
    let mut backup = site.host().command(&["volume", "backup", "db", "--data-dir"]);
    let mut backup = backup.arg(site.host().data_dir()).stderr(Stdio::null()).spawn().unwrap();
    site.wait_exec("db", "ls /dev/shm/frozen", |_| true);
    site.hosts.host(0).kill();
    let mut write = Command::new("touch").arg(site.dir().join("disk/probe")).spawn().unwrap();
    wait_until("the disk takes a write", || write.try_wait().unwrap().ok_or("frozen".to_owned()));
    let _ = backup.kill(); // It may have ended with its host.
    backup.wait().unwrap();
}
