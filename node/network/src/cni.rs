//! Runs the CNI plugins installed on the host (CNI 0.1.0 to 1.1.0) when they connect pods instead of kactor's built-in
//! network.
//!
//! `config`, `capability_args` and `plugin_result` do no IO; `records` persists each attachment. The record is written
//! before the first plugin runs, so an attachment interrupted by a crash can be torn down. Operations are serialized
//! per pod, and pods do not block each other.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_interfaces::{NetworkAnnotationError, PodNetworkRequest, PortMapping};
use kactor_json::{Map, Value};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, ProcessSpec};
use parking_lot::Mutex;

use self::config::{
    CniConfig, CniConfigError, CniLoadError, PolicyLimitation, plugin_type, select_file,
};
use self::plugin_result::{CniOperation, CniPluginError, OUTPUT_BYTES_MAX, parse_output};
use self::records::{AttachmentStore, CniAttachment};
use crate::atomic_file;
use crate::ipam::{HostPortMapping, Protocol};
use crate::netns;

pub mod capability_args;
pub mod config;
pub mod plugin_result;
pub mod records;

/// Interface name inside the pod (`CNI_IFNAME`).
const POD_INTERFACE: &str = "eth0";
const CONFIG_BYTES_MAX: u64 = 1 << 20;
/// Plugin timeout during a purge (removal of the node's network state). The default of one minute per pod would be too
/// slow.
const PURGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The message that the kubelet reports with containerd.
const NOT_READY: &str = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not initialized";

/// Locations of the CNI configuration, plugin binaries and attachment records, and the plugin timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniSettings {
    pub config_dir: PathBuf,
    /// Searched in order for plugin binaries.
    pub bin_dirs: Vec<PathBuf>,
    pub records_dir: PathBuf,
    /// Timeout for one plugin invocation.
    pub timeout: Duration,
}

impl CniSettings {
    /// Uses the standard CNI directories. `records_dir` is specific to this node.
    pub fn standard(records_dir: PathBuf) -> Self {
        Self {
            config_dir: "/etc/cni/net.d".into(),
            bin_dirs: vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
            records_dir,
            timeout: Duration::from_secs(60),
        }
    }
}

/// Failure to set up or tear down a pod's network.
#[derive(Debug, thiserror::Error)]
pub enum CniError {
    #[error(transparent)]
    NotReady(#[from] CniNotReadyError),
    #[error(transparent)]
    InvalidAnnotation(#[from] NetworkAnnotationError),
    #[error(transparent)]
    InvalidHostPort(#[from] HostPortError),
    #[error("pod UID {uid:?} is not a valid CNI container ID")]
    InvalidUid { uid: String },
    #[error("failed to access the CNI attachment record of pod {uid}")]
    Record { uid: String, source: io::Error },
    #[error(transparent)]
    Plugin(#[from] CniPluginError),
    #[error("CNI network {network} assigned no IP address to the pod")]
    NoAddress { network: String },
}

/// There is no usable network configuration. The message is the kubelet's "network not ready".
#[derive(Debug, thiserror::Error)]
pub enum CniNotReadyError {
    #[error("{NOT_READY}")]
    NoFile,
    #[error("{NOT_READY}: {}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{NOT_READY}: {}", file.display())]
    Invalid { file: PathBuf, source: CniConfigError },
}

/// A `hostPort` that cannot be mapped.
#[derive(Debug, thiserror::Error)]
#[error("hostPort has unknown protocol {protocol}")]
pub struct HostPortError {
    protocol: String,
}

/// Runs the CNI plugins of one node.
pub struct CniRunner {
    env: Env,
    settings: CniSettings,
    records: AttachmentStore,
    /// One lock per pod UID. It is needed because a plugin may still be running after its caller timed out.
    pod_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl CniRunner {
    pub fn new(env: Env, settings: CniSettings) -> Self {
        let records = AttachmentStore::new(env.disk.clone(), settings.records_dir.clone());
        Self { env, settings, records, pod_locks: Mutex::default() }
    }

    /// Loads the current network configuration.
    pub fn load_config(&self) -> Result<CniConfig, CniNotReadyError> {
        let dir = &self.settings.config_dir;
        let names = self.env.disk.list(dir).unwrap_or_default(); // The directory may not exist yet.
        let file = dir.join(select_file(&names).ok_or(CniNotReadyError::NoFile)?);
        let text = atomic_file::read(&*self.env.disk, &file, CONFIG_BYTES_MAX)
            .map_err(|source| CniNotReadyError::Unreadable { file: file.clone(), source })?;
        let parsed = CniConfig::parse_with(&text, |name| self.read_plugin_dir(name));
        parsed.map_err(|source| CniNotReadyError::Invalid { file, source })
    }

    /// Reads the plugin configuration files `NETWORK/*.conf` in the configuration directory, sorted by name.
    fn read_plugin_dir(&self, network: &str) -> Result<Vec<Vec<u8>>, CniLoadError> {
        if !is_valid_id(network) {
            return Ok(Vec::new());
        }
        let dir = self.settings.config_dir.join(network);
        let mut names = self.env.disk.list(&dir).unwrap_or_default();
        names.sort();
        let files = names.iter().filter(|it| it.ends_with(".conf")).map(|it| dir.join(it));
        let read = |file: PathBuf| {
            atomic_file::read(&*self.env.disk, &file, CONFIG_BYTES_MAX)
                .map_err(|source| CniLoadError::ReadPluginFile { file, source })
        };
        files.map(read).collect()
    }

    /// Returns why kactor's rules do not enforce NetworkPolicies. A pod keeps the network that it was attached to, so
    /// policies are left to a plugin only if that plugin has attached every pod. Editing the configuration therefore
    /// lifts no pod's isolation.
    pub fn policy_limitation(&self, filters_bridges: bool) -> Option<PolicyLimitation> {
        let is_delegated = |it: &Option<_>| matches!(it, Some(PolicyLimitation::Delegated(_)));
        let configured = self.load_config().ok().map(|it| it.policy_limitation(filters_bridges));
        if configured.as_ref().is_some_and(|it| !is_delegated(it)) {
            return configured.flatten();
        }
        let attached = self.attachments().into_values();
        let attached = attached.map(|it| it.network.policy_limitation(filters_bridges));
        configured.into_iter().chain(attached).min_by_key(is_delegated).flatten()
    }

    /// Returns the UIDs of all pods that have an attachment record.
    pub fn uids(&self) -> Vec<String> {
        self.records.uids()
    }

    /// Returns the attachment records by pod UID, skipping unreadable ones.
    pub fn attachments(&self) -> BTreeMap<String, CniAttachment> {
        let uids = self.records.uids().into_iter();
        uids.filter_map(|uid| self.records.read(&uid).ok()?.map(|it| (uid, it))).collect()
    }

    /// Runs ADD for a pod, or returns its existing attachment. May block.
    pub async fn add(
        &self,
        uid: &str,
        netns: &Path,
        request: &PodNetworkRequest,
    ) -> Result<CniAttachment, CniError> {
        if !is_valid_id(uid) {
            return Err(CniError::InvalidUid { uid: uid.to_owned() });
        }
        let lock = self.pod_lock(uid);
        let _guard = lock.lock().await;
        let previous = match self.read_record(uid) {
            // The pod's address is unknown, so no policy can isolate it until it is attached again.
            Err(CniError::Record { source, .. }) if records::is_damage(&source) => {
                tracing::warn!(uid, error = %source, "a CNI record is damaged; attaching the pod again");
                Some(self.new_record(netns, request)?)
            }
            other => other?,
        };
        if let Some(record) = previous {
            if record.result.is_some() && record.netns == netns {
                self.check(uid, &record).await;
                return Ok(record);
            }
            self.tear_down(uid, &record).await?; // The attachment is incomplete, or belongs to a previous network namespace.
        }
        let mut record = self.new_record(netns, request)?;
        self.write_record(uid, &record).await?;
        match self.run_add_plugins(uid, &record).await {
            Ok(result) => {
                record.result = Some(result);
                self.write_record(uid, &record).await?;
                Ok(record)
            }
            Err(error) => {
                if let Err(cleanup_error) = self.tear_down(uid, &record).await {
                    tracing::warn!(uid, error = %ErrorChain(&cleanup_error), "CNI DEL failed after a failed ADD; will retry on the next pod sync");
                }
                Err(error)
            }
        }
    }

    /// Runs DEL to undo `add`. Succeeds if the pod has no attachment. May block.
    pub async fn del(&self, uid: &str) -> Result<(), CniError> {
        if !is_valid_id(uid) {
            return Ok(()); // `add` rejects such a UID, so there is nothing to delete.
        }
        let lock = self.pod_lock(uid);
        let _guard = lock.lock().await;
        match self.read_record(uid) {
            Ok(Some(record)) => self.tear_down(uid, &record).await,
            Ok(None) => Ok(()),
            Err(CniError::Record { source, .. }) if records::is_damage(&source) => {
                tracing::warn!(uid, error = %source, "a CNI record is damaged; detaching the pod without it");
                self.tear_down_without_record(uid).await
            }
            Err(error) => Err(error),
        }
    }

    /// Runs DEL with the current configuration. A plugin may need what the record held, so a failure is not retried.
    async fn tear_down_without_record(&self, uid: &str) -> Result<(), CniError> {
        let guessed = self.new_record(Path::new(""), &PodNetworkRequest::default());
        let result = match guessed {
            Ok(record) => self.tear_down(uid, &record).await,
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!(uid, error = %ErrorChain(&error), "CNI DEL failed; the pod's network resources may remain");
        }
        self.records.remove(uid).map_err(|source| CniError::Record { uid: uid.to_owned(), source })
    }

    /// Returns the record of an attachment with the current configuration, before ADD.
    fn new_record(
        &self,
        netns: &Path,
        request: &PodNetworkRequest,
    ) -> Result<CniAttachment, CniError> {
        let network = self.load_config()?;
        let ports: Result<Vec<_>, _> = match network.has_capability(capability_args::PORT_MAPPINGS)
        {
            true => Ok(Vec::new()),
            false => request.ports.iter().map(port_mapping).collect(),
        };
        Ok(CniAttachment {
            namespace: request.namespace.clone(),
            name: request.name.clone(),
            netns: netns.to_owned(),
            network,
            capability_args: capability_args::build(request)?,
            ports: ports?,
            result: None,
        })
    }

    fn pod_lock(&self, uid: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.pod_locks.lock();
        locks.retain(|_, it| Arc::strong_count(it) > 1);
        locks.entry(uid.to_owned()).or_default().clone()
    }

    fn read_record(&self, uid: &str) -> Result<Option<CniAttachment>, CniError> {
        let record_error = |source| CniError::Record { uid: uid.to_owned(), source };
        self.records.read(uid).map_err(record_error)
    }

    async fn write_record(&self, uid: &str, record: &CniAttachment) -> Result<(), CniError> {
        let record_error = |source| CniError::Record { uid: uid.to_owned(), source };
        self.records.write(uid, record).await.map_err(record_error)
    }

    async fn run_add_plugins(&self, uid: &str, record: &CniAttachment) -> Result<Value, CniError> {
        let mut result = None;
        for plugin in &record.network.plugins {
            result =
                Some(self.run(CniOperation::Add, (uid, record), plugin, result.as_ref()).await?);
        }
        let result = result.unwrap_or_default();
        if plugin_result::pod_addresses(&result).is_empty() {
            return Err(CniError::NoAddress { network: record.network.name.clone() });
        }
        Ok(result)
    }

    /// Runs CHECK and only logs failures: a running pod keeps its network regardless of the result.
    async fn check(&self, uid: &str, record: &CniAttachment) {
        if record.network.disable_check || !record.network.is_at_least("0.4.0") {
            return;
        }
        for plugin in &record.network.plugins {
            let check =
                self.run(CniOperation::Check, (uid, record), plugin, record.result.as_ref());
            if let Err(error) = check.await {
                tracing::warn!(uid, error = %ErrorChain(&error), "CNI CHECK failed; keeping the pod's network");
                return;
            }
        }
    }

    /// Runs DEL for the recorded plugins, and also for the current ones if the configuration has changed. Uninstallers
    /// rely on that, because containerd uses only the current ones.
    async fn tear_down(&self, uid: &str, record: &CniAttachment) -> Result<(), CniError> {
        let config = self.load_config().ok();
        let has_config = config.is_some();
        let changed = config.filter(|it| *it != record.network);
        let current = changed.map(|network| CniAttachment { network, ..record.clone() });
        let uses = |it: &CniAttachment, name: &str| {
            it.network.plugins.iter().any(|it| plugin_type(it) == name)
        };
        let attachments: Vec<&CniAttachment> = std::iter::once(record).chain(&current).collect();
        for attachment in attachments {
            let network = &attachment.network;
            let has_format =
                network.is_at_least("0.4.0") && network.version == record.network.version;
            let result = record.result.as_ref().filter(|_| has_format);
            for plugin in network.plugins.iter().rev() {
                let Err(error) =
                    self.run(CniOperation::Del, (uid, attachment), plugin, result).await
                else {
                    continue;
                };
                // A plugin that was uninstalled, or that never saw this pod, may fail forever.
                let name = plugin_type(plugin);
                let is_installed = match &current {
                    Some(current) => uses(current, name),
                    None => has_config || !matches!(error, CniPluginError::NotFound { .. }),
                };
                if is_installed && uses(record, name) {
                    return Err(error.into());
                }
                tracing::warn!(
                    uid,
                    error = %ErrorChain(&error),
                    "ignoring a failed CNI DEL, because the plugin was added or removed after the pod started"
                );
            }
        }
        let record_error = |source| CniError::Record { uid: uid.to_owned(), source };
        self.records.remove(uid).map_err(record_error)
    }

    async fn run(
        &self,
        operation: CniOperation,
        (uid, record): (&str, &CniAttachment),
        plugin: &Map,
        prev_result: Option<&Value>,
    ) -> Result<Value, CniPluginError> {
        let name = plugin_type(plugin).to_owned();
        let dirs = &self.settings.bin_dirs;
        let program = dirs.iter().map(|it| it.join(&name)).find(|it| self.env.disk.exists(it));
        let program = program
            .ok_or_else(|| CniPluginError::NotFound { plugin: name.clone(), dirs: dirs.clone() })?;
        let command = ProcessSpec {
            program,
            args: Vec::new(),
            env: self.env_vars(operation, uid, record),
            dir: None,
        };
        let stdin =
            record.network.plugin_input(plugin, &record.capability_args, prev_result).to_string();
        let running = self.env.processes.run(&command, stdin.into_bytes(), OUTPUT_BYTES_MAX);
        match select(running, self.env.sleep(self.settings.timeout)).await {
            Either::Left((Ok(output), _)) => parse_output(&name, operation, &output),
            Either::Left((Err(source), _)) => {
                Err(CniPluginError::Spawn { plugin: name, operation, source })
            }
            Either::Right(_) => {
                let seconds = self.settings.timeout.as_secs();
                Err(CniPluginError::Timeout { plugin: name, operation, seconds })
            }
        }
    }

    fn env_vars(
        &self,
        operation: CniOperation,
        uid: &str,
        record: &CniAttachment,
    ) -> Vec<(String, String)> {
        let netns_exists = netns::exists(&record.netns);
        let netns = if netns_exists { record.netns.display().to_string() } else { String::new() };
        let dirs: Vec<String> =
            self.settings.bin_dirs.iter().map(|it| it.display().to_string()).collect();
        let cni_args = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={uid};K8S_POD_UID={uid}",
            record.namespace, record.name
        );
        [
            ("CNI_COMMAND", operation.name().to_owned()),
            ("CNI_CONTAINERID", uid.to_owned()),
            ("CNI_NETNS", netns),
            ("CNI_IFNAME", POD_INTERFACE.to_owned()),
            ("CNI_ARGS", cni_args),
            ("CNI_PATH", dirs.join(":")),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }
}

/// Converts a `hostPort` from the node agent's type to the type stored in IP address leases and attachment records.
pub(crate) fn port_mapping(port: &PortMapping) -> Result<HostPortMapping, HostPortError> {
    let protocol = Protocol::parse(&port.protocol)
        .ok_or_else(|| HostPortError { protocol: port.protocol.clone() })?;
    let (host_port, pod_port) = (port.host_port, port.container_port);
    Ok(HostPortMapping { host_address: port.host_address, host_port, pod_port, protocol })
}

/// Returns whether the text is a valid CNI container ID, which also makes it a safe file name.
fn is_valid_id(uid: &str) -> bool {
    uid.starts_with(|it: char| it.is_ascii_alphanumeric())
        && uid.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it))
}

/// Runs DEL for all attachments, best effort: some plugins need the cluster, which may be gone.
pub async fn purge(env: &Env, settings: CniSettings) {
    let timeout = settings.timeout.min(PURGE_TIMEOUT);
    let runner = CniRunner::new(env.clone(), CniSettings { timeout, ..settings });
    for uid in runner.records.uids() {
        if let Err(error) = runner.del(&uid).await {
            tracing::warn!(uid, error = %ErrorChain(&error), "CNI DEL failed during purge; the pod's network resources may remain");
        }
    }
}

#[cfg(test)]
mod tests;
