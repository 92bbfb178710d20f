//! A host whose data directory is replaced with an older copy.

use super::local_volume_dir::{CLAIM, append_name, create_appender};
use super::*;

#[test]
fn pods_wait_for_a_person_before_they_use_the_volumes_of_a_copy() {
    let Some(mut hosts) = single_host(&[]) else { return };
    let kubectl = start(&mut hosts);
    kubectl.set_up(CLAIM);
    append_name(&kubectl, "monday");
    let volume = kubectl.field("pvc/data", ".spec.volumeName");
    let file = hosts.all()[0].data_dir().join("kubelet/volumes").join(volume).join("file");
    hosts.host(0).stop();
    let purged = hosts.all()[0].kactor(&["down", "--purge", "--keep-data"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    shell(&hosts, "mv disk/data disk/original; cp -a disk/original disk/data");

    hosts.host(0).start();
    wait_pod_ready(&kubectl, "client");
    create_appender(&kubectl, "tuesday");
    let path = "jsonpath={.status.containerStatuses[0].state.waiting.message}";
    kubectl.wait_for(&["get", "pod", "tuesday", "-o", path], |it| it.contains("--keep-this-copy"));
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "monday\n");
    let refused = hosts.all()[0].kactor(&["volume", "backup", "data"]);
    assert!(refused.combined().contains("--keep-this-copy"), "{}", refused.combined());

    let kept = hosts.all()[0].kactor(&["recover", "--keep-this-copy", "--yes"]);
    assert!(kept.is_ok(), "{}", kept.combined());
    let phase = ["get", "pod", "tuesday", "-o", "jsonpath={.status.phase}"];
    kubectl.wait_for(&phase, |it| it == "Succeeded");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "monday\ntuesday\n");
}
