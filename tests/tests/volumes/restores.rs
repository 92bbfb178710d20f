//! A restore takes the right backup, keeps what it replaces, and fills no disk.

use super::site::Site;
use crate::backup::assert_fails;

const WRITE_16_MIB: &str = "dd if=/dev/urandom of=/v/large bs=1M count=16";

#[test]
fn replaced_data_comes_back_by_undo_and_outlasts_a_second_restore() {
    let Some(site) = Site::start(1) else { return };
    site.create_app("db", "host-1", "monday");
    let first = site.back_up("db");
    site.append("db", "tuesday");
    let second = site.back_up("db");
    site.append("db", "wednesday");
    site.restore(&first);
    site.assert_rows("db", "monday");
    // Each undo reverses the one before, and would be refused if that had not ended.
    for command in ["undo --yes", "undo pvc/db --yes", "undo --yes"] {
        assert!(site.ok(command).contains("default/db: its data is back on host-1"));
    }
    site.assert_rows("db", "monday tuesday wednesday");

    site.restore(&first);
    site.restore(&second);
    site.assert_rows("db", "monday tuesday");
    let id = site.wait_copy("Trash", "monday tuesday wednesday");
    site.ok(&format!("volume use db {id} --yes"));
    site.assert_rows("db", "monday tuesday wednesday");
    site.wait_no_volume_problem();
}

#[test]
fn trash_gives_way_only_to_other_writers_and_with_an_event() {
    let Some(site) = Site::start(1) else { return };
    site.create_app("other", "host-1", "precious");
    site.stop_app("other");
    site.delete_claim("other");
    site.create_app("db", "host-1", "monday");
    site.exec("db", WRITE_16_MIB);
    site.back_up("db");
    site.append("db", "tuesday");

    // About 20 MiB must stay free, so there is room for one more copy.
    site.leave_free(44);
    assert_fails(&site.kactor("volume restore db"), "goes to the trash");
    site.ok("volume restore db --yes");
    site.assert_rows("db", "monday");
    assert_fails(&site.kactor("volume restore db --yes"), "must stay free");
    site.wait_copy("Trash", "monday tuesday");
    site.wait_copy("Trash", "precious");

    site.leave_free(1);
    let events = ["get", "events", "-A", "--field-selector=reason=VolumeTrashRemoved"];
    site.kubectl()
        .wait_for(&events, |it| it.contains("default/db") && it.contains("default/other"));
}

#[test]
fn restore_into_the_reserve_of_the_data_disk_is_refused_at_once() {
    let Some(mut site) = Site::new(1, &[]) else { return };
    let data_dir = site.dir().join("disk/data");
    site.hosts.host(0).adopt_data_dir("host-1", &data_dir);
    site.boot(0);
    site.create_app("db", "host-1", "monday");
    site.exec("db", WRITE_16_MIB);
    site.back_up("db");
    site.leave_free(284);
    assert_fails(&site.kactor("volume restore db --to copy --yes"), "must stay free");
    assert!(site.kubectl().fails(&["get", "pvc/copy"]).contains("NotFound"));
    site.append("db", "tuesday");
    site.wait_no_volume_problem();
}

#[test]
fn claim_returns_from_a_copy_by_restic_and_a_rebuild_takes_its_later_backup() {
    let Some(mut site) = Site::new(1, &["restic"]) else { return };
    site.boot(0);
    site.create_app("db", "host-1", "monday");
    site.back_up("db");
    site.save_snapshot();
    site.stop_app("db");
    site.delete_claim("db");
    // With the same key and configuration, the empty repository is as cheap to open.
    site.shell(
        "new=backups/volumes/default/db; mv $new old; mkdir $new $new/data $new/index $new/locks $new/snapshots
        cp -r old/keys old/config $new
        restic --no-cache -p key -r $new copy --from-repo old --from-password-file key",
    );
    site.ok("volume restore db");
    assert_eq!(site.kubectl().field("pvc/db", ".spec.resources.requests.storage"), "2Gi");
    site.start_app("db");
    // The new claim counts the backup that it came from as its own.
    site.ok("volume restore db --yes");
    site.assert_rows("db", "monday");
    site.append("db", "tuesday");
    site.back_up("db");

    site.wipe(0);
    site.boot_from_snapshot();
    site.assert_rows("db", "monday tuesday");
    site.wait_no_volume_problem();
}

#[test]
fn deleted_claim_does_not_get_the_newer_backup_of_another_cluster() {
    let Some(mut site) = Site::new(2, &[]) else { return };
    for (index, host) in ["host-1", "host-2"].into_iter().enumerate() {
        site.control = index;
        site.boot(index);
        site.create_app("db", host, host);
        site.back_up("db");
    }
    site.control = 0;
    let backups = site.list("volume backups db", "backups");
    assert_eq!(backups[0]["origin"], "this PVC");
    assert!(backups[1]["origin"].to_string().contains("other cluster"), "{backups:?}");
    site.stop_app("db");
    site.delete_claim("db");
    site.ok("volume restore db");
    site.start_app("db");
    site.assert_rows("db", "host-1");
}

#[test]
fn undo_reverses_a_takeover_once_the_old_host_is_back() {
    let Some(mut site) = Site::start(2) else { return };
    site.create_app("db", "host-2", "monday");
    site.back_up("db");
    site.append("db", "unsaved");
    site.power_off(1);
    site.wait_node("host-2", |it| it != "True");
    site.ok("volume restore db --host host-1 --yes");
    site.assert_rows("db", "monday");
    site.append("db", "later");
    assert_fails(&site.kactor("undo pvc/db --yes"), "host-2, which is down");

    site.boot(1);
    site.wait_output("status", "no PV refers to");
    assert!(site.ok("undo pvc/db --yes").contains("its data is back on host-2"));
    site.assert_rows("db", "monday unsaved");
    site.wait_copy("Orphan", "monday later");
}

#[test]
fn backup_to_a_nearly_full_disk_is_refused_only_for_what_it_writes() {
    let Some(mut site) = Site::new(1, &[]) else { return };
    site.shell("mkdir disk/backups; ln -s disk/backups backups");
    site.flags[0] = format!("--volume-backup-dir={}/disk/backups", site.dir().display());
    site.boot(0);
    site.create_app("db", "host-1", "monday");
    site.exec("db", WRITE_16_MIB);
    site.exec("db", "dd if=/dev/zero of=/v/zeros bs=1M count=48");
    // About 20 MiB must stay free, so the random data fits once.
    site.leave_free(44);
    site.back_up("db");
    site.exec("db", "echo more >>/v/large");
    site.back_up("db");
    site.exec("db", WRITE_16_MIB);
    assert_fails(&site.kactor("volume backup db"), "must stay free");
}

#[test]
fn reinstalled_claim_keeps_its_owner_and_its_backups() {
    let Some(site) = Site::start(1) else { return };
    let kubectl = site.kubectl();
    let selected = r"jsonpath={.metadata.labels.kactor\.dev/backup}";
    site.create_app("db", "host-1", "monday");
    kubectl.ok(&["annotate", "pvc/db", "meta.helm.sh/release-name=notes"]);
    kubectl.ok(&["label", "pvc/db", "kactor.dev/backup=true"]);
    site.back_up("db");
    site.append("db", "unsaved");
    site.stop_app("db");
    site.delete_claim("db");

    site.ok("volume restore db --yes");
    let owner = r".metadata.annotations.meta\.helm\.sh/release-name";
    assert_eq!(kubectl.field("persistentvolumeclaim/db", owner), "notes");
    site.delete_claim("db");

    site.create_claim("db", "host-1");
    kubectl.wait_for(&["get", "pvc/db", "-o", selected], |it| it == "true");

    site.create_app("other", "host-1", "empty");
    site.ok(&format!("volume use other {} --yes", site.wait_copy("Trash", "monday unsaved")));
    assert_eq!(kubectl.ok(&["get", "pvc/other", "-o", selected]), "true");

    kubectl.ok(&["label", "pvc/db", "kactor.dev/backup-"]);
    site.wait_output("status", "PVC default/db has lost its label kactor.dev/backup=true");
    kubectl.ok(&["label", "pvc/db", "kactor.dev/backup=false"]);
    site.wait_no_volume_problem();
}
