//! k3s as a source: a stopped server's files, and the rules that also apply to a running k3s.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use kactor_model::{json, meta};
use kactor_text::config_file::{self, ConfigFile};

use self::encryption::Decryptor;
use self::kine::KineStore;
use self::server_dir::ServerDir;
use self::stored_object::{ObjectKey, StoredValue};
use crate::inventory::{Inventory, ObjectId};
use crate::plan::Outcome;
use crate::settings::ClusterSettings;
use crate::source::{OnProgress, Progress, Source, check_version, minor_version};
use crate::{k3s_config, local_path};

mod addons;
mod encryption;
mod kine;
mod server_dir;
mod server_settings;
mod stored_object;
mod wal;

const DEFAULT_DATA_DIR: &str = "var/lib/rancher/k3s";

/// A stopped k3s server with a SQLite store.
pub struct K3sSource {
    dir: ServerDir,
    config_path: PathBuf,
}

impl K3sSource {
    /// `dir` is k3s' data directory. Without `config`, the default file is used if it exists; for a copy of a whole
    /// machine, such as `/mnt/var/lib/rancher/k3s`, that is the copy's file.
    pub fn open(dir: &Path, config: Option<&Path>) -> anyhow::Result<Self> {
        let dir = ServerDir::find(dir)?;
        let config_path = match config {
            Some(path) => {
                ensure!(path.exists(), "k3s' configuration file {} does not exist", path.display());
                path.to_owned()
            }
            None => {
                let machine =
                    dir.root.ancestors().nth(4).filter(|_| dir.root.ends_with(DEFAULT_DATA_DIR));
                machine
                    .unwrap_or(Path::new("/"))
                    .join(k3s_config::DEFAULT_PATH.trim_start_matches('/'))
            }
        };
        Ok(Self { dir, config_path })
    }

    /// The directory of the server's CAs and token keys.
    pub fn tls_dir(&self) -> PathBuf {
        self.dir.server.join("tls")
    }

    fn read_store(
        &self,
        database: &Path,
        inventory: &mut Inventory,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let damaged = || {
            format!(
                "k3s' store {} is damaged or unreadable; restore server/db from a backup",
                database.display()
            )
        };
        on_progress(Progress { step: "checking k3s' store", done: 0, total: 1 });
        let store = KineStore::open(database).with_context(damaged)?;
        let keys = store.current_keys().with_context(damaged)?;
        inventory.observe_revision(u64::try_from(keys.revision_max).unwrap_or(0));
        let mut decryptor = Decryptor::new(self.dir.server.join("cred/encryption-config.json"));
        let (mut done, total) = (0, keys.revisions.len() as u64);
        store.read_values(&keys, |name, revision, value| {
            done += 1;
            on_progress(Progress { step: "reading k3s' store", done, total });
            let Some(key) = ObjectKey::parse(name) else { return Ok(()) };
            let value = decryptor
                .decrypt(name, value)
                .with_context(|| format!("failed to read {name:?}"))?;
            match key
                .decode(&value)
                .with_context(|| format!("the value of {name:?} is damaged in k3s' store"))?
            {
                StoredValue::Object { group, mut object } => {
                    json::set(&mut object, "metadata.resourceVersion", revision.to_string());
                    inventory.insert(&group, key.resource, &object)?;
                }
                StoredValue::UnknownVersion(version) => {
                    let advice = self.dir.live_advice();
                    let reason = format!(
                        "not copied: kactor cannot decode {version}; if you need it, {advice}"
                    );
                    inventory.report(Outcome::WillNotWork, name, &reason);
                }
            }
            Ok(())
        })?;
        ensure!(
            !inventory.ids("", "namespaces").is_empty(),
            "k3s' store {} holds no cluster; if this is a copy, copy the file state.db-wal with it",
            database.display()
        );
        Ok(())
    }
}

#[async_trait(?Send)]
impl Source for K3sSource {
    fn description(&self) -> String {
        format!("the k3s server in {}", self.dir.root.display())
    }

    async fn read(
        &mut self,
        inventory: &mut Inventory,
        settings: &mut ClusterSettings,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let mut files = config_file::read_optional(&self.config_path)?;
        let database = self.dir.database(server_settings::names_external_datastore(&files))?;
        self.read_store(&database, inventory, on_progress)?;
        let node = server_settings::server_node(inventory);
        if node.as_ref().is_some_and(server_settings::records_external_datastore) {
            bail!("this k3s server uses an external datastore; {}", self.dir.live_advice());
        }
        // An agent may be older than the store, but the server's kubelet is part of the program that wrote it.
        let version =
            node.as_ref().map_or("", |it| json::text(it, "status.nodeInfo.kubeletVersion"));
        if let Some(minor) = minor_version(version) {
            check_version(version, minor)?;
        }
        files.extend(node.as_ref().map(server_settings::recorded_config));
        adapt(&files, true, inventory, settings);
        // Volumes and pods are tied to this name, which need not be the hostname or, with `with-node-id`, the setting.
        if let Some(node) = &node {
            settings.set("node-name", meta::name(node));
        }
        let registries = self.config_path.with_file_name("registries.yaml");
        if registries.exists() && settings.get("registries").is_none() {
            let reason = "kactor reads this format, but only if you pass the file to `kactor up --registries`";
            inventory.report(Outcome::WillNotWork, &registries.display().to_string(), reason);
        }
        Ok(())
    }
}

/// Applies k3s' rules to a cluster that was read through its API, if it is k3s, and adopts local-path volumes.
pub fn adapt_live_cluster(inventory: &mut Inventory, settings: &mut ClusterSettings) {
    if is_k3s(inventory) {
        let node = server_settings::server_node(inventory);
        let files = Vec::from_iter(node.as_ref().map(server_settings::recorded_config));
        adapt(&files, false, inventory, settings);
    } else {
        local_path::adopt(inventory, settings);
    }
}

pub(crate) fn is_k3s(inventory: &Inventory) -> bool {
    let definition = ObjectId::new(
        "apiextensions.k8s.io",
        "customresourcedefinitions",
        "",
        "addons.k3s.cattle.io",
    );
    let mut nodes = inventory.ids("", "nodes").into_iter().filter_map(|it| inventory.get(&it));
    inventory.contains(&definition)
        || nodes.any(|node| {
            json::text(&node, "status.nodeInfo.kubeletVersion").contains("+k3s")
                || meta::annotation(&node, server_settings::ARGS_ANNOTATION).is_some()
        })
}

fn adapt(
    files: &[ConfigFile],
    is_same_host: bool,
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
) {
    server_settings::apply(files, is_same_host, inventory, settings);
    addons::apply(inventory, settings);
    local_path::adopt(inventory, settings);
    let reason =
        "kactor pulls images again; import those that no registry has with `kactor image import`";
    inventory.report(Outcome::Note, "the images in k3s' containerd", reason);
}

#[cfg(test)]
mod tests;
