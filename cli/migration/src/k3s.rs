//! k3s as a source: a stopped server's files, and the rules that also apply to a running k3s.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_text::config_file::{self, ConfigFile};

use self::server_dir::{ServerDir, StorePath};
use crate::inventory::{Inventory, ObjectId};
use crate::k3s_config::{self, Translation};
use crate::local_path;
use crate::setting_files::FileOrigin;
use crate::settings::{ClusterSettings, NODE_NAME};
use crate::source::{OnProgress, Source, check_version, minor_version};

mod addons;
mod agent_files;
mod anonymous;
mod encryption;
mod etcd;
mod kine;
mod node_address;
mod node_records;
mod server_dir;
mod server_settings;
mod store;
mod stored_object;
mod wal;

const DEFAULT_DATA_DIR: &str = "var/lib/rancher/k3s";
/// k3s uses these without a flag if both exist.
const CREDENTIAL_PROVIDER: [(&str, &str); 2] = [
    ("image-credential-provider-config", "/var/lib/rancher/credentialprovider/config.yaml"),
    ("image-credential-provider-bin-dir", "/var/lib/rancher/credentialprovider/bin"),
];

/// A stopped k3s server, with SQLite or embedded etcd.
pub struct K3sSource {
    dir: ServerDir,
    origin: FileOrigin,
    config_path: PathBuf,
    /// A snapshot of etcd, which is read instead of the server's store.
    pub snapshot: Option<PathBuf>,
}

impl K3sSource {
    /// `dir` is k3s' data directory. Without `config`, the default file is used if it exists; for a copy of a whole
    /// machine, such as `/mnt/var/lib/rancher/k3s`, that is the copy's file.
    pub fn open(dir: &Path, config: Option<&Path>) -> anyhow::Result<Self> {
        let dir = ServerDir::find(dir)?;
        let machine = dir.root.ancestors().nth(4).filter(|_| dir.root.ends_with(DEFAULT_DATA_DIR));
        let machine_root = machine.unwrap_or(Path::new("/")).to_owned();
        let origin = FileOrigin { machine_root, k3s_dir: dir.root.clone() };
        let config_path = match config {
            Some(path) => {
                ensure!(path.exists(), "k3s' configuration file {} does not exist", path.display());
                std::path::absolute(path)?
            }
            None => origin.locate(Path::new(k3s_config::DEFAULT_PATH)),
        };
        Ok(Self { dir, origin, config_path, snapshot: None })
    }

    /// The directory of the server's CAs and token keys.
    pub fn tls_dir(&self) -> PathBuf {
        self.dir.server.join("tls")
    }

    pub fn reads_etcd(&self) -> bool {
        self.snapshot.is_some() || self.dir.has_etcd()
    }

    /// False also if the members cannot be read.
    pub fn is_only_etcd_member(&self) -> bool {
        etcd::count_members(&self.dir.server.join("db/etcd/member")).is_ok_and(|it| it == 1)
    }

    /// Fails while k3s' containers run, which would write to the same volumes as kactor's.
    pub fn ensure_no_containers(&self) -> anyhow::Result<()> {
        self.dir.ensure_no_containers()
    }

    /// Returns the Node of the machine that this directory is from. `given` is the name that the user has passed.
    fn own_node(
        &self,
        inventory: &Inventory,
        given: Option<&str>,
    ) -> anyhow::Result<Option<Value>> {
        if let Some(name) = given {
            return given_server(inventory, name).map(Some);
        }
        let servers = node_records::servers(inventory);
        if !self.reads_etcd() || servers.len() < 2 {
            return Ok(node_records::last_server(inventory));
        }
        let member = self.dir.etcd_name();
        let own = member.and_then(|it| node_records::server_of_etcd_member(inventory, &it));
        own.or_else(|| server_of_this_host(inventory)).map(Some).with_context(|| {
            let names: Vec<&str> = servers.iter().map(meta::name).collect();
            format!(
                "cannot tell which server this is; pass --node-name with one of {}",
                names.join(", ")
            )
        })
    }
}

#[async_trait(?Send)]
impl Source for K3sSource {
    fn description(&self) -> String {
        let server = format!("the k3s server in {}", self.dir.root.display());
        match &self.snapshot {
            Some(path) => format!("the snapshot {} of {server}", path.display()),
            None => server,
        }
    }

    fn file_origin(&self) -> FileOrigin {
        self.origin.clone()
    }

    async fn read(
        &mut self,
        inventory: &mut Inventory,
        settings: &mut ClusterSettings,
        on_progress: &mut OnProgress<'_>,
    ) -> anyhow::Result<()> {
        let mut files = config_file::read_optional(&self.config_path)?;
        let path = match &self.snapshot {
            Some(path) => StorePath::EtcdSnapshot(path.clone()),
            None => self.dir.store(server_settings::names_external_datastore(&files))?,
        };
        store::read(&self.dir, &path, inventory, on_progress)?;
        let node = self.own_node(inventory, settings.get(NODE_NAME))?;
        if node.as_ref().is_some_and(node_records::records_external_datastore) {
            bail!("this k3s server uses an external datastore; {}", self.dir.live_advice());
        }
        // An agent may be older than the store, but the server's kubelet is part of the program that wrote it.
        let version =
            node.as_ref().map_or("", |it| json::text(it, "status.nodeInfo.kubeletVersion"));
        if let Some(minor) = minor_version(version) {
            check_version(version, minor)?;
        }
        files.extend(node.as_ref().map(node_records::recorded_config));
        let server = ImportedServer { node, files, origin: &self.origin, is_same_host: true };
        server.adapt(inventory, settings);
        add_default_files(&self.origin, &self.config_path, settings, inventory);
        Ok(())
    }
}

fn given_server(inventory: &Inventory, name: &str) -> anyhow::Result<Value> {
    let node = node_records::server_named(inventory, name);
    node.with_context(|| format!("--node-name {name}: k3s has no server with this name"))
}

fn server_of_this_host(inventory: &Inventory) -> Option<Value> {
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    node_records::server_named(inventory, &hostname.trim().to_lowercase())
}

/// Returns the name of a server's or agent's Node, from its kubelet's certificate.
pub fn kubelet_node_name(k3s_dir: &Path) -> Option<String> {
    const PREFIX: &[u8] = b"system:node:";
    let text = std::fs::read_to_string(k3s_dir.join("agent/client-kubelet.crt")).ok()?;
    let der = BASE64_STANDARD.decode(text.split("-----").nth(2)?.replace(['\r', '\n'], "")).ok()?;
    // In DER, the length of a short string is the byte before it.
    let start = der.windows(PREFIX.len()).position(|it| it == PREFIX)?;
    let name =
        der.get(start..)?.get(PREFIX.len()..usize::from(*der.get(start.checked_sub(1)?)?))?;
    String::from_utf8(name.to_vec()).ok()
}

/// Adds the files that k3s reads without a flag. `config_path` is its configuration file.
pub fn add_default_files(
    origin: &FileOrigin,
    config_path: &Path,
    settings: &mut ClusterSettings,
    inventory: &mut Inventory,
) {
    agent_files::apply(&origin.k3s_dir, settings, inventory);
    let registries = config_path.with_file_name("registries.yaml");
    // Another runtime has its own configuration, and k3s does not apply the file to it.
    if registries.is_file() && settings.get("runtime").is_none() {
        settings.set_default("registries", &registries.to_string_lossy());
    }
    let static_pods = origin.k3s_dir.join("agent/pod-manifests");
    if std::fs::read_dir(&static_pods).is_ok_and(|mut it| it.next().is_some()) {
        settings.set_default("pod-manifest-path", &static_pods.to_string_lossy());
    }
    if CREDENTIAL_PROVIDER.iter().all(|it| origin.locate(Path::new(it.1)).exists()) {
        CREDENTIAL_PROVIDER.iter().for_each(|(flag, path)| settings.set_default(flag, path));
    }
}

/// Applies k3s' rules to a cluster that was read through its API, if it is k3s, and adopts local-path volumes.
pub fn adapt_live_cluster(
    inventory: &mut Inventory,
    settings: &mut ClusterSettings,
) -> anyhow::Result<()> {
    if !is_k3s(inventory) {
        local_path::adopt(inventory, settings);
        return Ok(());
    }
    let own = match settings.get(NODE_NAME) {
        Some(name) => Some(given_server(inventory, name)?),
        None => server_of_this_host(inventory),
    };
    let (is_same_host, origin) = (own.is_some(), FileOrigin::default());
    let node = own.or_else(|| node_records::last_server(inventory));
    let files = Vec::from_iter(node.as_ref().map(node_records::recorded_config));
    ImportedServer { node, files, origin: &origin, is_same_host }.adapt(inventory, settings);
    if is_same_host {
        add_default_files(&origin, Path::new(k3s_config::DEFAULT_PATH), settings, inventory);
    }
    Ok(())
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
                || meta::annotation(&node, node_records::ARGS_ANNOTATION).is_some()
        })
}

/// The server whose settings the cluster gets.
struct ImportedServer<'a> {
    node: Option<Value>,
    files: Vec<ConfigFile>,
    origin: &'a FileOrigin,
    /// Whether kactor will run on that server's machine.
    is_same_host: bool,
}

impl ImportedServer<'_> {
    fn adapt(self, inventory: &mut Inventory, settings: &mut ClusterSettings) {
        let translation = match &self.node {
            Some(node) if self.is_same_host => {
                node_address::translate(self.files, node, node_address::is_local, inventory)
            }
            Some(node) => node_address::translate(self.files, node, |_| true, inventory),
            None => Translation::of_k3s_files(&self.files),
        };
        server_settings::apply(&translation, self.is_same_host, inventory, settings);
        // Volumes and pods are tied to this name, which need not be the hostname or, with `with-node-id`, the setting.
        if let Some(node) = self.node.as_ref().filter(|_| self.is_same_host) {
            settings.set(NODE_NAME, meta::name(node));
        }
        server_settings::add_other_machines(self.node.as_ref(), inventory, settings);
        let config = settings.get("authentication-config");
        let config = config.map(|it| self.origin.locate(Path::new(it)));
        if !anonymous::was_enabled(&translation, config.as_deref()) {
            anonymous::remove_from_bindings(inventory);
        }
        addons::apply(inventory, settings);
        local_path::adopt(inventory, settings);
    }
}

#[cfg(test)]
mod tests;
