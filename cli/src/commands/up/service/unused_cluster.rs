//! Proves that the cluster which the package has started was never given anything to keep, and moves it aside.
//!
//! Whatever is not known to be kactor's own counts as the user's. The files are kept anyway, because snapshots and the
//! history may hold objects that were deleted since.

use std::path::PathBuf;

use anyhow::{Context, bail};
use kactor_api::INTERNAL_GROUP;
use kactor_client::ApiClient;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::store_swap::{create_private_dir, move_durably, unused_backup_dir};
use kactor_data_dir::{DataDir, reserved_space};
use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;

use crate::commands::down::{OWNED_FILES, remove_from_host};
use crate::commands::snapshot::source;
use crate::kubeconfig_file;

/// The field managers of the objects that every cluster starts with.
const BOOTSTRAP_MANAGERS: [&str; 7] = [
    "apiserver",
    "cluster-dns-controller",
    "clusterrole-aggregation-controller",
    "flowschema-controller",
    "kactor-api",
    "kube-apiserver-serving-clustertrustbundle-publisher",
    "root-ca-cert-publisher",
];
/// Those of a Node and of the objects that accompany it.
const NODE_MANAGERS: [&str; 3] = ["kactor-up", "kubelet", "node-controller"];
/// What stays in the data directory. Images may have been imported for the cluster that the host joins.
const KEPT_FILES: [&str; 3] = ["images", "kactor.lock", reserved_space::FILE_NAME];

/// Fails unless the cluster is unused. It may be running or stopped.
pub(super) fn check(dir: &DataDir) -> anyhow::Result<()> {
    let reason = match find_use(dir) {
        Ok(None) => return Ok(()),
        Ok(Some(evidence)) => format!("is in use: it has {evidence}"),
        Err(error) => format!("cannot be checked: {error:#}"),
    };
    bail!(
        "this machine has a cluster of its own in {}, which {reason}. Nothing was changed. If you no longer need that \
         cluster and its volumes, delete them with `systemctl stop kactor && kactor down --purge`, and repeat this \
         command",
        dir.root().display()
    )
}

fn find_use(dir: &DataDir) -> anyhow::Result<Option<String>> {
    if HostIdentity::read(dir)?
        .is_some_and(|it| it.has_other_hosts() || it.was_in_multi_host_cluster)
    {
        return Ok(Some("or had other hosts".to_owned()));
    }
    let volumes = kactor_mounts::inventory::list(&dir.kubelet())?;
    if let Some(volume) = volumes.first() {
        return Ok(Some(format!("the volume {}", volume.dir.display())));
    }
    let (_, state) = match dir.lock_holder()? {
        Some(_) => source::download(&ApiClient::for_data_dir(dir)?)?,
        None => source::read_stopped(dir, "up")?,
    };
    let mut objects = state.objects_at("/", None, state.revision());
    let of_user = objects.find(|it| !is_kactors_own(&it.key, &it.value.body));
    Ok(of_user.map(|it| match it.key.namespace() {
        "" => format!("{}/{}", it.key.resource(), it.key.name()),
        namespace => format!("{}/{} in {namespace}", it.key.resource(), it.key.name()),
    }))
}

fn is_kactors_own(key: &Key, body: &[u8]) -> bool {
    // An encrypted body is not JSON.
    let object = serde_json::from_slice::<Value>(body).unwrap_or_default();
    let entries = json::list(&object, "metadata.managedFields");
    let has_only = |managers: &[&str]| {
        !entries.is_empty()
            && entries.iter().all(|it| managers.contains(&json::text(it, "manager")))
    };
    match (key.group(), key.resource(), key.namespace()) {
        (INTERNAL_GROUP, ..) | ("" | "events.k8s.io", "events", _) => true,
        ("networking.k8s.io", "ipaddresses", _) => entries.is_empty(),
        ("", "serviceaccounts", _) => {
            key.name() == "default" && object.is_object() && entries.is_empty()
        }
        ("", "nodes", _)
        | ("storage.k8s.io", "csinodes", _)
        | ("coordination.k8s.io", "leases", "kube-node-lease") => has_only(&NODE_MANAGERS),
        _ => has_only(&BOOTSTRAP_MANAGERS),
    }
}

/// Removes the stopped cluster's network and processes from the machine. Returns the directory that now has its files.
pub(super) fn move_aside(dir: &DataDir) -> anyhow::Result<PathBuf> {
    let _lock = dir.lock_for_command("up")?;
    remove_from_host(dir, false)?;
    kubeconfig_file::remove_contexts(dir, kubeconfig_file::Ownership::ByCa);
    let backup = unused_backup_dir(&Env::host(), dir, "join");
    create_private_dir(&backup)?;
    for name in OWNED_FILES.iter().filter(|it| !KEPT_FILES.contains(it)) {
        let path = dir.root().join(name);
        if path.symlink_metadata().is_ok() {
            move_durably(&path, &backup.join(name)).context(
                "failed to move the unused cluster aside; `kactor down --purge` deletes it",
            )?;
        }
    }
    Ok(backup)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn whatever_a_user_has_written_is_not_kactors_own() {
        for (key, managers, expected) in [
            ("//namespaces//default", &["kactor-api"][..], true),
            ("//namespaces//default", &["kactor-api", "kubectl-label"], false),
            ("//namespaces//shop", &[], false),
            ("//nodes//a", &["kactor-up", "kubelet"], true),
            ("//nodes//a", &["kubelet", "kubectl-taint"], false),
            ("//pods/default/static", &["kubelet"], false),
            ("//serviceaccounts/default/default", &[], true),
            ("//serviceaccounts/default/default", &["kubectl-patch"], false),
            ("//serviceaccounts/default/ci", &[], false),
            ("/apps/deployments/default/hello", &["kactor-up"], false),
        ] {
            let entries: Vec<Value> = managers.iter().map(|it| json!({ "manager": *it })).collect();
            let body = json!({ "metadata": { "managedFields": entries } }).to_string();
            let key = Key::parse(key).unwrap();
            assert_eq!(is_kactors_own(&key, body.as_bytes()), expected, "{key} {managers:?}");
        }
        assert!(!is_kactors_own(&Key::parse("//secrets/default/a").unwrap(), b"\x01ciphertext"));
    }
}
