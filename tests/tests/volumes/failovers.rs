//! A pod with two claims goes to another host.

use std::collections::BTreeSet;
use std::fs;

use serde_json::json;

use super::site::{Site, words};

#[test]
fn claims_of_a_pod_fail_over_together_from_their_last_common_instant() {
    let Some(mut site) = Site::start(2) else { return };
    site.create_claim("db", "host-2");
    site.create_claim("wal", "host-2");
    site.start_app_with("db", |spec| {
        let volume = json!({"name": "w", "persistentVolumeClaim": {"claimName": "wal"}});
        spec["volumes"].as_array_mut().unwrap().push(volume);
        let mounts = spec["containers"][0]["volumeMounts"].as_array_mut().unwrap();
        mounts.push(json!({"name": "w", "mountPath": "/w"}));
    });
    let snapshots = site.dir().join("backups/volumes/default/wal/snapshots");
    let [first, both] = ["first", "second"].map(|row| {
        site.exec("db", &format!("echo {row} | tee /v/rows >/w/rows"));
        site.ok("volume backup db wal");
        BTreeSet::from_iter(fs::read_dir(&snapshots).unwrap().map(|it| it.unwrap().path()))
    });
    // As if the host had died between the two uploads.
    fs::remove_file(both.difference(&first).next().unwrap()).unwrap();
    site.power_off(1);
    site.wait_node("host-2", |it| it != "True");
    for command in ["status", "why pod/db-0"] {
        site.wait_output(command, "kactor volume restore -n default db --host NAME");
    }

    site.ok("volume restore db --host host-1 --yes");
    let rows = site.wait_exec("db", "cat /v/rows /w/rows", |_| true);
    assert_eq!(words(&rows), ["first", "first"]);
}
