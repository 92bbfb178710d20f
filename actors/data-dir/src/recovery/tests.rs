//! Tests that a recovery that is interrupted at any step can be finished by running it again, and that nothing changes
//! before its plan is written.

use std::path::Path;

use super::*;
use crate::host_identity::HostIdentity;

fn plan() -> RecoveryPlan {
    let backup_dir = "before-recover-now".to_owned();
    RecoveryPlan { cluster: "new-cluster".to_owned(), backup_dir, revision: 7, restore_epoch: 1 }
}

/// A control host's directory with a complete new store that is not in place yet.
fn interrupted_recovery(root: &Path) -> DataDir {
    let dir = DataDir::find(Some(root)).unwrap();
    drop(dir.lock_for_command("test").unwrap());
    let staging_dir = dir.recovery_staging_dir();
    for (path, file) in [(dir.store(), "old"), (staging_dir.join("store"), "new")] {
        std::fs::create_dir_all(&path).unwrap();
        std::fs::write(path.join(file), "").unwrap();
    }
    std::fs::create_dir_all(dir.pki()).unwrap();
    std::fs::write(dir.cluster_name_file(), "old-cluster\n").unwrap();
    let identity = HostIdentity::for_member("c");
    identity.write(&dir).unwrap();
    write_private(&dir.recovery_plan(), &serde_json::to_vec(&plan()).unwrap()).unwrap();
    dir
}

#[test]
fn interrupted_recovery_blocks_up_and_can_be_finished() {
    for steps_done in 0..5 {
        let temp = tempfile::tempdir().unwrap();
        let dir = interrupted_recovery(temp.path());
        let error = dir.check_not_interrupted().unwrap_err().to_string();
        assert!(error.contains("kactor recover --force-new-cluster"), "{error}");
        let backup_dir = dir.root().join(plan().backup_dir);
        if steps_done >= 1 {
            store_swap::move_store_aside(&dir, &backup_dir).unwrap();
        }
        if steps_done >= 2 {
            store_swap::move_durably(&dir.recovery_staging_dir().join("store"), &dir.store())
                .unwrap();
        }
        if steps_done >= 3 {
            write_private(&dir.cluster_name_file(), b"new-cluster\n").unwrap();
        }
        if steps_done >= 4 {
            store_swap::reset_to_single_host(&dir).unwrap();
        }
        let stored_plan = RecoveryPlan::read(&dir).unwrap().unwrap();
        assert_eq!(stored_plan, plan());
        finish(&dir, &stored_plan).unwrap();
        assert!(dir.store().join("new").exists() && backup_dir.join("store/old").exists());
        assert_eq!(std::fs::read_to_string(dir.cluster_name_file()).unwrap(), "new-cluster\n");
        assert_eq!(std::fs::read_to_string(backup_dir.join("cluster")).unwrap(), "old-cluster\n");
        assert!(
            !HostIdentity::read(&dir).unwrap().unwrap().joined,
            "it starts as a single-host cluster"
        );
        assert!(backup_dir.join("hosts.json").exists(), "the old identity is backed up");
        assert!(!dir.recovery_staging_dir().exists());
        dir.check_not_interrupted().unwrap();
    }
}

#[test]
fn new_store_without_plan_is_ignored() {
    let temp = tempfile::tempdir().unwrap();
    let dir = interrupted_recovery(temp.path());
    std::fs::remove_file(dir.recovery_plan()).unwrap();
    assert_eq!(RecoveryPlan::read(&dir).unwrap(), None);
    dir.check_not_interrupted().unwrap(); // `up` can start as before, because nothing was changed.
    assert!(dir.store().join("old").exists());
}

#[test]
fn reads_first_released_plan_format() {
    let plan = RecoveryPlan {
        cluster: "db4e36ca-255b-40da-8566-b0c9d24230c2".to_owned(),
        backup_dir: "before-recover-20261218T231759Z".to_owned(),
        revision: 167,
        restore_epoch: 1,
    };
    kactor_test_support::stored_file::check_first_format(
        include_str!("../formats/plan.1.json"),
        &plan,
    );
}
