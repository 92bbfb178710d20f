//! A move whose target runs out of space after it has accepted the volume.

use std::fs;

use kactor_tests::harness::{process, wait_until};
use serde_json::json;

use super::site::{Site, words};
use crate::backup::assert_fails;

/// Does not stop while the file `busy` exists, and then leaves a large last change.
const SLOW_TO_STOP: &str = "trap 'while [ -e /v/busy ]; do sleep 0.1; done; cp /v/big /v/last; exit' TERM; \
    sleep 100000 & wait";
const MOVE: &str = "volume move db --to host-1 --yes";

#[test]
fn move_gives_up_when_others_fill_the_disk() {
    let Some(site) = Site::start(2) else { return };
    site.create_claim("db", "host-2");
    site.start_app_with("db", |spec| {
        spec["terminationGracePeriodSeconds"] = json!(100);
        spec["containers"][0]["args"][2] = json!(SLOW_TO_STOP);
    });
    site.append("db", "monday");
    let sum = site
        .exec("db", "touch /v/busy; dd if=/dev/urandom of=/v/big bs=1M count=32; md5sum /v/big");
    let (kubectl, source) = (site.kubectl(), site.path_of("db"));

    let mut command = site.host().command(&words(MOVE));
    command.arg("--data-dir").arg(site.host().data_dir());
    let result = std::thread::scope(|scope| {
        let mover = scope.spawn(move || process::run(&mut command, ""));
        let deletion = ["get", "pod/db-0", "-o", "jsonpath={.metadata.deletionTimestamp}"];
        kubectl.wait_for(&deletion, |it| !it.is_empty());
        site.leave_free(30);
        fs::remove_file(source.join("busy")).unwrap();
        mover.join().unwrap()
    });
    assert_fails(&result, "must stay free");
    site.assert_rows("db", "monday");
    assert_eq!(kubectl.field("pod/db-0", ".spec.nodeName"), "host-2");
    wait_until("the partial copy is removed", || {
        let left = site.shell("find disk/volumes -name big -o -name rows 2>&1 || true");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });

    site.shell("rm disk/filler-30; sync -f disk");
    site.ok(MOVE);
    site.assert_rows("db", "monday");
    assert_eq!(kubectl.field("pod/db-0", ".spec.nodeName"), "host-1");
    assert_eq!(site.exec("db", "md5sum /v/big"), sum);
}
