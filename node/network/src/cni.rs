//! Runs the plugins that a user put on the host (CNI 0.3.1 to 1.1.0), where they connect pods instead of kactor.
//!
//! `configuration`, `wishes` and `answer` decide and do no IO; `records` keeps what was made. A record is on disk before the first
//! plugin runs, so whatever a crash leaves half made is taken back. One pod has one thing done at a time, and no pod waits for another.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::{Either, select};
use kactor_agent::pod_link::PodLink;
use kactor_runtime::env::{Command, Env};
use serde_json::{Map, Value};

use self::answer::{OUTPUT_BYTES_MAX, PluginError, Verb, judge};
use self::configuration::{Configuration, first, kind};
use self::records::{Record, Records};
use crate::netns;
use crate::network::mapped;
use crate::whole_file;

pub mod answer;
pub mod configuration;
pub mod records;
pub mod wishes;

/// What the pod's end of its link is called.
const POD_LINK: &str = "eth0";
const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;
/// Nobody waits a minute for each pod of a cluster that is to go.
const PURGE_PATIENCE: Duration = Duration::from_secs(5);
/// As the kubelet says it of containerd.
const NOT_READY: &str = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not initialized";

/// Where plugins and what belongs to them are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Places {
    pub configurations: PathBuf,
    /// The first that has a plugin's program counts.
    pub programs: Vec<PathBuf>,
    pub records: PathBuf,
    /// How long one plugin may take.
    pub patience: Duration,
}

impl Places {
    /// Those that every runtime and every manifest of a network knows. `records` is this instance's own.
    pub fn standard(records: PathBuf) -> Self {
        Self {
            configurations: "/etc/cni/net.d".into(),
            programs: vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
            records,
            patience: Duration::from_secs(60),
        }
    }
}

/// Why a pod was not connected, or not let go.
#[derive(Debug, thiserror::Error)]
pub enum CniError {
    #[error("{why}")]
    NotReady { why: String },
    #[error("{why}")]
    Wishes { why: String },
    #[error("{uid:?} is no name that plugins take for a pod")]
    Uid { uid: String },
    #[error("the record of what plugins made for pod {uid}")]
    Record { uid: String, source: io::Error },
    #[error(transparent)]
    Plugin(#[from] PluginError),
    #[error("the plugins of network {network} gave the pod no address")]
    NoAddress { network: String },
}

/// The plugins of one node.
pub struct Plugins {
    env: Env,
    places: Places,
    records: Records,
    /// By uid. Whoever gave up waiting may have left a plugin at work.
    turns: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl Plugins {
    pub fn new(env: Env, places: Places) -> Self {
        let records = Records::new(env.disk.clone(), places.records.clone());
        Self { env, places, records, turns: Mutex::default() }
    }

    /// The network that pods join now, or why there is none, in the kubelet's words.
    pub fn network(&self) -> Result<Configuration, String> {
        let folder = &self.places.configurations;
        let names = self.env.disk.list(folder).unwrap_or_default(); // Nobody made it yet.
        let file = folder.join(first(&names).ok_or(NOT_READY)?);
        let broken = |why: String| format!("{NOT_READY}: {}: {why}", file.display());
        let text = whole_file::read(&*self.env.disk, &file, CONFIGURATION_BYTES_MAX);
        let text = text.map_err(|it| broken(it.to_string()))?;
        Configuration::parse(&text).map_err(|it| broken(it.to_string()))
    }

    /// Whether NetworkPolicies are the plugins' matter. While no configuration can be read, those say it that connected the pods
    /// which are here: an edit must not open them.
    pub fn have_policies(&self) -> bool {
        match self.network() {
            Ok(network) => network.has_policies(),
            Err(_) => self.connected().values().all(|it| it.network.has_policies()),
        }
    }

    /// The uids of pods that plugins have something of.
    pub fn uids(&self) -> Vec<String> {
        self.records.uids()
    }

    /// The pods that plugins connected, by uid; what cannot be read is left out.
    pub fn connected(&self) -> BTreeMap<String, Record> {
        let all = self.records.uids().into_iter();
        all.filter_map(|uid| self.records.read(&uid).ok()?.map(|it| (uid, it))).collect()
    }

    /// Connects a pod, or finds its connection again. Runs where it may block.
    pub async fn add(&self, uid: &str, netns: &Path, link: &PodLink) -> Result<Record, CniError> {
        if !is_name(uid) {
            return Err(CniError::Uid { uid: uid.to_owned() });
        }
        let turn = self.turn(uid);
        let _turn = turn.lock().await;
        if let Some(record) = self.record(uid)? {
            if record.result.is_some() && record.netns == netns {
                self.check(uid, &record).await;
                return Ok(record);
            }
            self.take_back(uid, &record).await?; // Half made, or of a namespace that is gone.
        }
        let network = self.network().map_err(|why| CniError::NotReady { why })?;
        let ports: Result<Vec<_>, _> = match network.takes(wishes::PORT_MAPPINGS) {
            true => Ok(Vec::new()),
            false => link.ports.iter().map(mapped).collect(),
        };
        let mut record = Record {
            namespace: link.namespace.clone(),
            name: link.name.clone(),
            netns: netns.to_owned(),
            network,
            wishes: wishes::of(link).map_err(|why| CniError::Wishes { why })?,
            ports: ports.map_err(|why| CniError::Wishes { why })?,
            result: None,
        };
        self.write(uid, &record).await?;
        match self.add_all(uid, &record).await {
            Ok(result) => {
                record.result = Some(result);
                self.write(uid, &record).await?;
                Ok(record)
            }
            Err(error) => {
                if let Err(left) = self.take_back(uid, &record).await {
                    tracing::warn!(uid, %left, "plugins left something of a pod; tried again with it");
                }
                Err(error)
            }
        }
    }

    /// Takes everything back that `add` made; a pod that has nothing is fine. Runs where it may block.
    pub async fn del(&self, uid: &str) -> Result<(), CniError> {
        if !is_name(uid) {
            return Ok(()); // It never got anything.
        }
        let turn = self.turn(uid);
        let _turn = turn.lock().await;
        match self.record(uid)? {
            Some(record) => self.take_back(uid, &record).await,
            None => Ok(()),
        }
    }

    fn turn(&self, uid: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, it| Arc::strong_count(it) > 1);
        turns.entry(uid.to_owned()).or_default().clone()
    }

    fn record(&self, uid: &str) -> Result<Option<Record>, CniError> {
        let failed = |source| CniError::Record { uid: uid.to_owned(), source };
        self.records.read(uid).map_err(failed)
    }

    async fn write(&self, uid: &str, record: &Record) -> Result<(), CniError> {
        let failed = |source| CniError::Record { uid: uid.to_owned(), source };
        self.records.write(uid, record).await.map_err(failed)
    }

    async fn add_all(&self, uid: &str, record: &Record) -> Result<Value, CniError> {
        let mut result = None;
        for plugin in &record.network.plugins {
            result = Some(self.run(Verb::Add, (uid, record), plugin, result.as_ref()).await?);
        }
        let result = result.unwrap_or_default();
        if answer::addresses(&result).is_empty() {
            return Err(CniError::NoAddress { network: record.network.name.clone() });
        }
        Ok(result)
    }

    /// A pod that runs keeps its network, whatever its plugins think of it: they are only heard.
    async fn check(&self, uid: &str, record: &Record) {
        if record.network.disable_check || !record.network.is_since("0.4.0") {
            return;
        }
        for plugin in &record.network.plugins {
            let checked = self.run(Verb::Check, (uid, record), plugin, record.result.as_ref());
            if let Err(error) = checked.await {
                tracing::warn!(uid, %error, "a pod's network is not as its plugins made it");
                return;
            }
        }
    }

    async fn take_back(&self, uid: &str, record: &Record) -> Result<(), CniError> {
        let result = record.result.as_ref().filter(|_| record.network.is_since("0.4.0"));
        for plugin in record.network.plugins.iter().rev() {
            self.run(Verb::Del, (uid, record), plugin, result).await?;
        }
        let failed = |source| CniError::Record { uid: uid.to_owned(), source };
        self.records.remove(uid).map_err(failed)
    }

    async fn run(
        &self,
        verb: Verb,
        (uid, record): (&str, &Record),
        plugin: &Map<String, Value>,
        previous: Option<&Value>,
    ) -> Result<Value, PluginError> {
        let name = kind(plugin).to_owned();
        let folders = &self.places.programs;
        let program = folders.iter().map(|it| it.join(&name)).find(|it| self.env.disk.exists(it));
        let program = program.ok_or_else(|| PluginError::Absent {
            plugin: name.clone(),
            folders: folders.clone(),
        })?;
        let command = Command {
            program,
            args: Vec::new(),
            env: self.variables(verb, uid, record),
            dir: None,
        };
        let told = record.network.told(plugin, &record.wishes, previous).to_string();
        let ran = self.env.processes.run(&command, told.into_bytes(), OUTPUT_BYTES_MAX);
        match select(ran, self.env.sleep(self.places.patience)).await {
            Either::Left((Ok(ended), _)) => judge(&name, verb, &ended),
            Either::Left((Err(source), _)) => {
                Err(PluginError::Start { plugin: name, verb, source })
            }
            Either::Right(_) => {
                let seconds = self.places.patience.as_secs();
                Err(PluginError::Late { plugin: name, verb, seconds })
            }
        }
    }

    fn variables(&self, verb: Verb, uid: &str, record: &Record) -> Vec<(String, String)> {
        let is_there = netns::is_there(&record.netns);
        let netns = if is_there { record.netns.display().to_string() } else { String::new() };
        let folders: Vec<String> =
            self.places.programs.iter().map(|it| it.display().to_string()).collect();
        let pod = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={uid};K8S_POD_UID={uid}",
            record.namespace, record.name
        );
        [
            ("CNI_COMMAND", verb.name().to_owned()),
            ("CNI_CONTAINERID", uid.to_owned()),
            ("CNI_NETNS", netns),
            ("CNI_IFNAME", POD_LINK.to_owned()),
            ("CNI_ARGS", pod),
            ("CNI_PATH", folders.join(":")),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }
}

/// What the specification takes for a container's id; it also names a file.
fn is_name(uid: &str) -> bool {
    uid.starts_with(|it: char| it.is_ascii_alphanumeric())
        && uid.bytes().all(|it| it.is_ascii_alphanumeric() || b"_.-".contains(&it))
}

/// Lets the plugins take back what they made, as far as they can: the cluster that some of them ask may be gone.
pub async fn purge(env: &Env, places: Places) {
    let patience = places.patience.min(PURGE_PATIENCE);
    let plugins = Plugins::new(env.clone(), Places { patience, ..places });
    for uid in plugins.records.uids() {
        if let Err(error) = plugins.del(&uid).await {
            tracing::warn!(uid, %error, "plugins left something of a pod");
        }
    }
}

#[cfg(test)]
mod tests;
