//! Encodes a snapshot file: the state of the store, and the keys that are needed to use it.

use std::path::Path;

use anyhow::{Context, bail};
use bytes::Bytes;
use kactor_client::admin_api::settings::SettingSource;
use kactor_client::admin_api::status::HostSummary;
use kactor_data_dir::ca_file::CA_FILE;
use kactor_data_dir::saved_settings::SavedSettings;
use kactor_data_dir::{DataDir, HOST_KEY};
use kactor_protocol::ids::Revision;
use kactor_replica::snapshot_file::{self, KeyFile, SnapshotFileHeader};
use kactor_store::Store;

/// The files in `DATA/pki` that are required to use the state.
const KEY_FILES: [&str; 4] = ["ca.crt", "ca.key", "sa.key", "secrets.key"];
/// The names under which a snapshot records the cluster domain and the TLS SANs. Older snapshots lack them.
pub const CLUSTER_DOMAIN_SETTING: &str = "cluster_domain";
pub const TLS_SAN_SETTING: &str = "tls_san";
/// A snapshot also records the explicitly set flags that must be equal on all control hosts. Their names have this
/// prefix.
pub const SHARED_FLAG_PREFIX: &str = "--";

/// Streams a snapshot of the store's current state. `settings` holds the flags that the host was started with.
/// Nothing is read from the store's directory, because the state in memory may be the only copy that is left.
pub fn encode_snapshot(
    store: &Store,
    cluster: &str,
    dir: &DataDir,
    mut settings: Vec<(String, String)>,
    is_current: bool,
) -> anyhow::Result<snapshot_file::SnapshotFileEncoder> {
    let env = store.env();
    let saved = SavedSettings::read(dir)?;
    let tls_sans: Vec<String> = saved.tls_sans.iter().map(ToString::to_string).collect();
    settings.push((CLUSTER_DOMAIN_SETTING.to_owned(), saved.cluster_domain));
    settings.push((TLS_SAN_SETTING.to_owned(), tls_sans.join(",")));
    let header = SnapshotFileHeader {
        kactor_version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: cluster.to_owned(),
        saved_at: env.wall(),
        is_current,
        revision: Revision(0),
        n_objects: 0,
        host_flags: settings,
        keys: read_keys(&dir.pki())?.into_iter().chain(read_host_key(dir)).collect(),
    };
    let encoder = snapshot_file::encode(header, &store.shared_state().read());
    encoder.verify_bodies().context("cannot save the snapshot")?;
    Ok(encoder)
}

/// Returns the host's settings in the form in which a snapshot records them.
pub fn host_flags(host: &HostSummary) -> Vec<(String, String)> {
    let settings = kactor_json::json!(host);
    let settings = settings.as_object().into_iter().flatten();
    let settings =
        settings.filter_map(|(name, it)| Some((name.to_string(), it.as_str()?.to_owned())));
    let is_restored =
        |name: &str| ["cluster-domain", "tls-san", "pod-cidr", "service-cidr"].contains(&name);
    let shared = host.settings.iter().filter(|it| {
        it.shared_value.is_some() && it.source != SettingSource::Default && !is_restored(&it.name)
    });
    let shared = shared
        .filter_map(|it| Some((format!("{SHARED_FLAG_PREFIX}{}", it.name), it.value.clone()?)));
    settings.chain(shared).collect()
}

fn read_keys(dir: &Path) -> anyhow::Result<Vec<KeyFile>> {
    let read = |name: &&str| {
        let path = dir.join(name);
        let content = std::fs::read(&path).with_context(|| {
            format!(
                "cannot save the snapshot: failed to read {}, which a restore needs",
                path.display()
            )
        })?;
        anyhow::Ok(KeyFile { name: (*name).to_owned(), content: Bytes::from(content) })
    };
    let rotated = Some(&CA_FILE).filter(|it| dir.join(it).exists());
    KEY_FILES.iter().chain(rotated).map(read).collect()
}

/// The other hosts identify this host by its key, so a replacement host needs that key.
fn read_host_key(dir: &DataDir) -> Option<KeyFile> {
    let content = std::fs::read(dir.host_dir().join(HOST_KEY)).ok()?;
    Some(KeyFile { name: HOST_KEY.to_owned(), content: Bytes::from(content) })
}

/// Rejects a snapshot that lacks a required key or contains an unknown one.
pub fn check_keys(keys: &[KeyFile]) -> anyhow::Result<()> {
    let has = |name: &str| keys.iter().any(|it| it.name == name && !it.content.is_empty());
    if let Some(missing) = KEY_FILES.into_iter().find(|it| !has(it)) {
        bail!("the snapshot is missing {missing}; its Secrets and credentials would be unusable");
    }
    // The names are used as paths, so accept only known ones.
    let is_known = |it: &KeyFile| {
        [HOST_KEY, CA_FILE].contains(&it.name.as_str()) || KEY_FILES.contains(&it.name.as_str())
    };
    if let Some(unknown) = keys.iter().find(|it| !is_known(it)) {
        bail!("the snapshot contains an unknown key file {:?}", unknown.name);
    }
    Ok(())
}
