//! Writes an imported cluster into a new data directory.
//!
//! The store is built in `import.new`, which is created first and is renamed to `store` last. While it exists, `kactor
//! up` refuses to start, and the keys and settings beside it belong to the unfinished import. So after a crash at any
//! point, the directory has either the whole cluster or none.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};
use kactor_api::{EncryptionKey, ImportEncoder};
use kactor_cluster::host::FIRST_REPLICA;
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::identity::old_identity::OldIdentity;
use kactor_data_dir::network_choice::PodNetwork;
use kactor_data_dir::saved_settings::SavedSettings;
use kactor_data_dir::store_swap::{
    create_private_dir, ensure_stopped, move_durably, sync_dir, sync_staged,
};
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::tls_san::TlsSan;
use kactor_data_dir::{DataDir, IMPORTED_CONFIG_HEADER, network_choice};
use kactor_objects::meta;
use kactor_protocol::ids::{Revision, TraceId, Uid};
use kactor_protocol::store::Propose;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::snapshot_file;
use kactor_replica::state_db::FileStateDb;
use kactor_runtime::env::Env;
use kactor_state::{ClusterState, Command, FEATURE_LEVEL_MAX, MetaRecord};

use crate::inventory::Inventory;
use crate::setting_files::{self, SettingFiles};
use crate::settings::{CLUSTER_DOMAIN, ClusterSettings, NETWORK, POD_CIDR, SERVICE_CIDR, TLS_SAN};
use crate::source::{OnProgress, Progress};

/// A damaged resourceVersion must not use up the new cluster's revisions.
const SOURCE_REVISION_MAX: u64 = 1 << 52;
/// The flags that `kactor up` remembers by itself. The others go into a configuration file.
const SAVED_FLAGS: [&str; 5] = [CLUSTER_DOMAIN, NETWORK, POD_CIDR, SERVICE_CIDR, TLS_SAN];

/// Fails unless a cluster can be imported into the directory.
pub fn check(dir: &DataDir) -> anyhow::Result<()> {
    ensure_stopped(dir)?;
    ensure_no_cluster(dir)
}

fn ensure_no_cluster(dir: &DataDir) -> anyhow::Result<()> {
    let mut entries =
        vec![dir.store(), dir.hosts_file(), dir.host_dir(), dir.restore_staging_dir()];
    if !dir.import_staging_dir().exists() {
        entries.push(dir.pki());
    }
    if let Some(entry) = entries.iter().find(|it| it.symlink_metadata().is_ok()) {
        bail!(
            "{} already belongs to a cluster ({} exists); an import needs a new --data-dir",
            dir.root().display(),
            entry.display()
        );
    }
    Ok(())
}

pub(crate) async fn create(
    env: &Env,
    dir: &DataDir,
    inventory: Inventory,
    (settings, files): (&ClusterSettings, &SettingFiles),
    identity: Option<&OldIdentity>,
    on_progress: &mut OnProgress<'_>,
) -> anyhow::Result<()> {
    let secrets_key = EncryptionKey::generate(env, 1);
    let encoder = ImportEncoder::new(env, secrets_key.clone())?;
    let state = build_state(env, &encoder, inventory, on_progress)?;
    let _lock = dir.lock_for_command("import")?;
    ensure_no_cluster(dir)?;
    let staging_dir = dir.import_staging_dir();
    if staging_dir.exists() {
        discard(dir).context("failed to remove what an interrupted import has left")?;
    }
    on_progress(Progress { step: "writing the data directory", done: 1, total: 1 });
    let staged = async {
        create_private_dir(&staging_dir)?;
        write_keys(env, dir, identity, &secrets_key).await?;
        write_settings(dir, settings)?;
        files.write()?;
        write_store(env, &staging_dir, state).await?;
        sync_staged(&staging_dir)
    };
    if let Err(error) = staged.await {
        // If this fails too, the staging directory stays and keeps `up` from starting.
        let _ = discard(dir);
        return Err(error.context("nothing was imported"));
    }
    move_durably(&staging_dir, &dir.store())
}

/// Removes what an unfinished import has written. The staging directory goes last, because it marks the rest.
fn discard(dir: &DataDir) -> anyhow::Result<()> {
    let removed = |path: &Path, result: std::io::Result<()>| match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| format!("failed to remove {}", path.display())),
    };
    let (pki, config, staging_dir) = (dir.pki(), dir.imported_config(), dir.import_staging_dir());
    removed(&pki, std::fs::remove_dir_all(&pki))?;
    removed(&config, std::fs::remove_file(&config))?;
    let files = dir.root().join(setting_files::DIR_NAME);
    removed(&files, std::fs::remove_dir_all(&files))?;
    ProtectedFile::Settings.remove(dir)?;
    ProtectedFile::PodNetwork.remove(dir)?;
    sync_dir(dir.root())?;
    removed(&staging_dir, std::fs::remove_dir_all(&staging_dir))
}

/// Moves the objects into a state one at a time, so that they are in memory only once.
fn build_state(
    env: &Env,
    encoder: &ImportEncoder,
    mut inventory: Inventory,
    on_progress: &mut OnProgress<'_>,
) -> anyhow::Result<ClusterState> {
    // A client that still holds one of the source's resourceVersions must not find it on another version of an object.
    let revision = Revision(inventory.revision_max().min(SOURCE_REVISION_MAX));
    let empty = MetaRecord {
        revision,
        compacted: revision,
        feature_level: FEATURE_LEVEL_MAX,
        ..ClusterState::new().meta_record()
    };
    let mut state = ClusterState::from_records(empty, Vec::new())?;
    let (ids, now) = (inventory.all_ids(), env.wall());
    for (index, id) in ids.iter().enumerate() {
        on_progress(Progress { step: "encoding", done: index as u64, total: ids.len() as u64 });
        let mut object = inventory.take(id).with_context(|| format!("failed to parse {id}"))?;
        if meta::uid(&object).is_empty() {
            meta::set_uid(&mut object, &Uid::from(env.random_uuid()));
        }
        let writes = encoder.encode(&id.group, &id.resource, object);
        // One per transaction, because a Service can have more ports than a transaction has writes.
        for write in writes.with_context(|| format!("cannot import {id}"))? {
            let proposal = Propose {
                leader_epoch: None,
                guards: Vec::new(),
                writes: vec![write],
                trace: TraceId::NONE,
            };
            let applied =
                state.apply(state.applied_index() + 1, Command::Transact { now, proposal });
            applied.outcome.into_commit_result().with_context(|| {
                format!("cannot import {id}; if it shares an address or a port with another Service, delete one")
            })?;
        }
    }
    Ok(state)
}

async fn write_keys(
    env: &Env,
    dir: &DataDir,
    identity: Option<&OldIdentity>,
    secrets_key: &EncryptionKey,
) -> anyhow::Result<()> {
    create_private_dir(&dir.pki())?;
    match identity {
        Some(identity) => identity.install(&dir.pki())?,
        None => drop(kactor_apiserver::open_pki(env, &dir.pki()).await?),
    }
    write_private(&ProtectedFile::SecretsKey.path(dir), &secrets_key.secret)
}

fn write_settings(dir: &DataDir, settings: &ClusterSettings) -> anyhow::Result<()> {
    let names = settings.values(TLS_SAN).iter().flat_map(|it| it.split(','));
    let mut saved = SavedSettings {
        tls_sans: names.map(str::parse::<TlsSan>).collect::<anyhow::Result<_>>()?,
        restored_pod_cidr: settings.get(POD_CIDR).map(str::to_owned),
        restored_service_cidr: settings.get(SERVICE_CIDR).map(str::to_owned),
        ..SavedSettings::default()
    };
    if let Some(domain) = settings.get(CLUSTER_DOMAIN) {
        saved.cluster_domain = domain.trim_end_matches('.').to_ascii_lowercase();
    }
    saved.save(dir)?;
    if settings.get(NETWORK) == Some("cni") {
        network_choice::save_choice(dir, PodNetwork::Cni)?;
    }
    let mut others = settings.clone();
    SAVED_FLAGS.iter().for_each(|it| others.remove(it));
    let lines = others.to_yaml();
    // The file also makes the hosts that join use the same network.
    if lines.is_empty() && settings.get(NETWORK) != Some("cni") {
        return Ok(());
    }
    write_private(&dir.imported_config(), format!("{IMPORTED_CONFIG_HEADER}{lines}").as_bytes())
}

async fn write_store(env: &Env, store: &Path, state: ClusterState) -> anyhow::Result<()> {
    let identity = ReplicaIdentity { cluster: env.random_uuid(), replica: FIRST_REPLICA.0 };
    let mut database = FileStateDb::open(&store.join("applied"))
        .context("failed to create the state machine database")?;
    snapshot_file::restore(env, state, store, &identity, &mut database).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_protocol::store::Key;
    use kactor_runtime::env::HostRuntime;

    use super::*;
    use crate::settings::DISABLE;

    fn inventory(n_services: usize) -> Inventory {
        let mut inventory = Inventory::default();
        let metadata = |name: String| json!({"name": name.as_str(), "namespace": "a", "uid": name.as_str(), "resourceVersion": "900"});
        let secret = json!({"metadata": metadata("s".to_owned()), "data": {"word": "dHVsaXA="}});
        inventory.insert("", "secrets", &secret).unwrap();
        for index in 0..n_services {
            let spec = json!({"clusterIP": "10.96.0.7", "ports": [{"nodePort": 30007}]});
            let service = json!({"metadata": metadata(format!("web-{index}")), "spec": spec});
            inventory.insert("", "services", &service).unwrap();
        }
        inventory
    }

    fn import(dir: &DataDir, settings: &ClusterSettings) -> anyhow::Result<()> {
        let runtime = HostRuntime::start();
        let mut on_progress = |_: Progress<'_>| {};
        let files = SettingFiles::new(dir);
        let created =
            create(runtime.env(), dir, inventory(1), (settings, &files), None, &mut on_progress);
        runtime.block_on(created).unwrap()
    }

    #[test]
    fn encrypts_secrets_and_reserves_addresses_above_the_source_revision() {
        let env = Env::host();
        let encoder = ImportEncoder::new(&env, EncryptionKey::generate(&env, 1)).unwrap();
        let state = build_state(&env, &encoder, inventory(1), &mut |_| {}).unwrap();
        let stored = |key: &str| state.get(&Key::parse(key).unwrap()).unwrap();
        let secret = stored("//secrets/a/s");
        assert!(!String::from_utf8_lossy(&secret.value.body).contains("dHVsaXA="));
        assert_eq!((secret.value.flags, secret.modified), (1, Revision(901)));
        for key in ["/kactor.internal/clusterips//10.96.0.7", "/kactor.internal/nodeports//30007"] {
            assert_eq!(stored(key).value.uid.as_str(), "web-0");
        }
        let error = build_state(&env, &encoder, inventory(2), &mut |_| {}).unwrap_err();
        assert!(error.to_string().contains("services a/web-1"), "{error}");
    }

    #[test]
    fn failed_or_interrupted_import_leaves_no_cluster() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let mut settings = ClusterSettings::default();
        settings.set(TLS_SAN, "not a name"); // This fails after the keys were written.
        import(&dir, &settings).unwrap_err();
        assert!(!dir.pki().exists() && !dir.store().exists());
        dir.check_not_interrupted().unwrap();

        settings.set(TLS_SAN, "api.example.com");
        settings.set(NETWORK, "cni");
        settings.set(DISABLE, "dns");
        import(&dir, &settings).unwrap();
        assert_eq!(network_choice::saved_choice(&dir), PodNetwork::Cni);
        assert!(
            std::fs::read_to_string(dir.imported_config()).unwrap().ends_with("disable: \"dns\"\n")
        );
        assert!(import(&dir, &settings).unwrap_err().to_string().contains("already belongs"));

        // A crash before the last step.
        std::fs::rename(dir.store(), dir.import_staging_dir()).unwrap();
        assert!(dir.check_not_interrupted().unwrap_err().to_string().contains("kactor import"));
        import(&dir, &ClusterSettings::default()).unwrap();
        dir.check_not_interrupted().unwrap();
        assert_eq!(SavedSettings::read(&dir).unwrap(), SavedSettings::default());
        assert_eq!(network_choice::saved_choice(&dir), PodNetwork::BuiltIn);
        assert!(dir.store().exists() && !dir.imported_config().exists());
    }
}
