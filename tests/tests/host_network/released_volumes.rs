//! The volume, backup and trash of a released version keep their data. `tests/data/released` describes the archive.

use flate2::read::GzDecoder;

use super::*;
use crate::backup::stdout_of;

/// The PVs have absolute paths below this directory.
const ROOT: &str = "/var/lib/kactor-released";

/// Takes the deleted volume out of the trash. `kactor undo` would need history that is less than a day old.
fn claim_for(volume: &str) -> String {
    format!(
        "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{name: deleted}}\n\
        spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}, volumeName: {volume}}}\n"
    )
}

/// Reads the file `row` of a PVC from a pod.
fn read_row(kubectl: &Kubectl, claim: &str) -> String {
    let (name, mount) = (format!("read-{claim}"), "volumeMounts: [{name: data, mountPath: /data}]");
    let spec = format!(
        "restartPolicy: Never, volumes: [{{name: data, persistentVolumeClaim: {{claimName: {claim}}}}}]"
    );
    kubectl.set_up(&pod_manifest(&name, "cat /data/row", mount, &spec));
    kubectl
        .wait_for(&["get", "pod", &name, "-o", "jsonpath={.status.phase}"], |it| it == "Succeeded");
    kubectl.ok(&["logs", &name]).trim().to_owned()
}

/// One test for all releases: a host's cgroups and its directory in `/run` are named after the path of its data
/// directory, so two hosts with the same path cannot run at once.
#[test]
fn volume_backup_and_trash_of_each_release_open() {
    let archive = include_bytes!("../../data/released/5e4f1035/volumes.tar.gz");
    check_archive(archive, "pvc-453017bf-e8f4-4a91-a141-a384ab1943be");
    let archive = include_bytes!("../../data/released/dcec876d/volumes.tar.gz");
    check_archive(archive, "pvc-964fcc82-8790-4693-92ee-59658f939e37");
}

fn check_archive(archive: &[u8], deleted_volume: &str) {
    let Some(mut hosts) = single_host(&[]) else { return };
    shell(&hosts, "mount -t tmpfs released /var/lib");
    tar::Archive::new(GzDecoder::new(archive)).unpack(ROOT).unwrap();
    let host = hosts.host(0);
    host.adopt_data_dir("one", &Path::new(ROOT).join("one"));
    host.spawn_with(&[
        "--volume-trash-retention=87600h",
        &format!("--volume-backup-dir={ROOT}/backups"),
        &format!("--volume-backup-key-file={ROOT}/backup.key"),
    ]);
    host.wait_ready();
    let host = &hosts.all()[0];
    let kubectl = start_client(&hosts, &host.server()).with_namespace("shop");
    assert_eq!(read_row(&kubectl, "kept"), "kept-2");

    stdout_of(host.kactor(&["volume", "restore", "-n", "shop", "kept", "--to", "copy"]));
    assert_eq!(read_row(&kubectl, "copy"), "kept-1");
    // This version can also add to the repository.
    stdout_of(host.kactor(&["volume", "backup", "-n", "shop", "kept"]));

    kubectl.set_up(&claim_for(deleted_volume));
    assert_eq!(read_row(&kubectl, "deleted"), "deleted-1");
    // No copy is left over or in doubt, and the old backup counts as the claim's own.
    wait_for_problem(&hosts, "\"Volume\"", false);
    let backups = stdout_of(host.kactor(&["volume", "backups", "-n", "shop", "kept"]));
    assert_eq!(backups.matches("this PVC").count(), 2, "{backups}");
}
