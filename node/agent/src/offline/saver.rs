//! Keeps the saved state up to date while the node is connected.
//!
//! It reads what each pod needs by itself instead of recording the pod's requests, because a pod that was already
//! running when kactor started does not read its environment variables again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_model::{csi_names, json, meta};
use kactor_mounts::iscsi;
use kactor_pod::references::{self, RequiredObjects};
use kactor_protocol::node::{ApiTarget, NodeWatchChange, NodeWatchKind};
use kactor_protocol::{ErrorChain, fnv};
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};

use super::rules::{self, OFFLINE_START_ANNOTATION};
use super::saved_state::{BYTES_MAX, SavedState, WatchedObject, object_key, token_key};
use super::{OfflineScope, OfflineStart};
use crate::api::{core_target, get_object};
use crate::reference_fetcher::{ReferenceFetchError, ReferenceFetcher};

const TASK: TaskSpec = TaskSpec::new(
    "offline-state",
    Executor::Blocking,
    "saves what pods need to start without a control plane",
)
.with_start_delay(URGENT_INTERVAL)
.with_backoff(URGENT_INTERVAL, URGENT_INTERVAL);
/// How soon a change of a pod or a NetworkPolicy is saved.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
/// How soon any other watched change is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// How often a pod's objects are read again. Its volumes are refreshed at the same interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

struct Saver {
    offline: Arc<OfflineStart>,
    fetcher: ReferenceFetcher,
    state: SavedState,
    /// When to read each pod's objects again, by UID and whether the pod has opted in.
    refresh_at: BTreeMap<(String, bool), Duration>,
    /// The keys of the objects that were read in this round.
    fresh: BTreeSet<String>,
    written_hash: Option<u64>,
    save_at: Duration,
    /// The outcome of the last save.
    last_result: TaskResult,
}

pub(crate) fn start(offline: Arc<OfflineStart>, fetcher: ReferenceFetcher, node: String) {
    fetcher.env.clone().start_task(TASK, move || {
        // The earlier state remains valid for pods whose objects cannot be read now.
        let state = offline.host.read().and_then(|it| SavedState::decode(&it, &node));
        let state =
            SavedState { node: node.clone(), is_in_use: false, ..state.unwrap_or_default() };
        Saver::new(offline.clone(), fetcher.clone(), state)
    });
}

impl Task for Saver {
    async fn activate(&mut self) -> TaskResult {
        let now = self.fetcher.env.monotonic();
        if let Some(watched) = self.offline.objects_to_save(now >= self.save_at) {
            self.save_at = now + SAVE_INTERVAL;
            self.update_pods(&watched).await;
            self.last_result = self.save(&watched);
        }
        self.last_result.clone()
    }

    fn state(&self) -> Value {
        json!({ "pods": self.state.pods.len(), "objects": self.state.objects.len() })
    }
}

fn cluster_target(group: &str, resource: &str, name: &str) -> ApiTarget {
    ApiTarget { group: group.to_owned(), namespace: None, ..core_target(resource, "", name) }
}

impl Saver {
    fn new(offline: Arc<OfflineStart>, fetcher: ReferenceFetcher, state: SavedState) -> Self {
        Self {
            offline,
            fetcher,
            state,
            refresh_at: BTreeMap::new(),
            fresh: BTreeSet::new(),
            written_hash: None,
            save_at: Duration::ZERO,
            last_result: Ok(Next::After(URGENT_INTERVAL)),
        }
    }

    async fn update_pods(&mut self, watched: &[(NodeWatchKind, NodeWatchChange)]) {
        let saves_all = self.offline.scope == OfflineScope::AllPods;
        let mut pods: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut refresh_at: BTreeMap<(String, bool), Duration> = BTreeMap::new();
        let mut may_read = true;
        for (kind, change) in watched {
            if *kind != NodeWatchKind::Pods {
                continue;
            }
            let text = change.object.as_deref().unwrap_or_default();
            let (pod, uid) = (kactor_json::parse(text).unwrap_or_default(), change.uid.as_str());
            let mut keys = self.state.pods.remove(uid);
            let has_run = keys.is_some() || pod["status"]["phase"] == "Running";
            if !(has_run && rules::can_start(&pod) && (saves_all || rules::is_static(&pod))) {
                continue;
            }
            let (id, now) =
                ((uid.to_owned(), rules::has_opted_in(&pod)), self.fetcher.env.monotonic());
            let mut due_at = self.refresh_at.remove(&id);
            if !saves_all {
                keys = Some(Vec::new());
            } else if may_read && due_at.is_none_or(|it| now >= it) {
                let result = self.read_objects(&pod, text).await;
                let name = meta::full_name(&pod);
                if let Err(error) = &result {
                    report::error("failed to save a pod's objects", ErrorChain(error));
                }
                match &result {
                    Ok(None) if due_at.is_none() => tracing::info!(
                        pod = name,
                        "the pod will not start offline, because it must not run twice; the annotation \
                         {OFFLINE_START_ANNOTATION}=true allows it"
                    ),
                    Err(error) if due_at.is_none() => tracing::warn!(
                        pod = name,
                        error = %ErrorChain(error),
                        "failed to save the pod's objects for an offline start; will retry"
                    ),
                    _ => {}
                }
                // After a slow failure, the other pods wait for the next round instead of running into the same
                // timeout. A quick one may recur forever, as for a deleted ServiceAccount, and must not starve them.
                let is_quick = self.fetcher.env.monotonic() < now + URGENT_INTERVAL;
                let n_bytes: usize = self.state.objects.values().flatten().map(String::len).sum();
                may_read = (result.is_ok() || is_quick) && n_bytes <= BYTES_MAX;
                due_at = Some(now + REFRESH_INTERVAL);
                keys = result.unwrap_or(keys);
            }
            refresh_at.extend(due_at.map(|it| (id, it)));
            pods.extend(keys.map(|it| (uid.to_owned(), it)));
        }
        let needed: BTreeSet<&String> = pods.values().flatten().collect();
        self.state.objects.retain(|key, _| needed.contains(key));
        (self.state.pods, self.refresh_at) = (pods, refresh_at);
        self.fresh.clear();
    }

    /// Reads one object into the state and adds its key to `keys`. Returns null if it does not exist.
    async fn read(
        &mut self,
        target: ApiTarget,
        keys: &mut Vec<String>,
    ) -> Result<Value, ReferenceFetchError> {
        let key = object_key(&target);
        if !self.fresh.contains(&key) {
            let object = get_object(self.fetcher.control_plane.as_ref(), target).await?;
            self.state.objects.insert(key.clone(), object.map(|it| it.to_string()));
            self.fresh.insert(key.clone());
        }
        let text = self.state.objects.get(&key).and_then(Option::as_deref).unwrap_or_default();
        keys.push(key);
        Ok(kactor_json::parse(text.as_bytes()).unwrap_or_default())
    }

    /// Reads all that the pod needs to start and returns the keys, or `None` if the pod is left out.
    async fn read_objects(
        &mut self,
        object: &Value,
        text: &[u8],
    ) -> Result<Option<Vec<String>>, ReferenceFetchError> {
        let Ok(pod) = kactor_pod::spec::parse(text) else { return Ok(None) };
        let (namespace, mut keys, mut volumes) = (meta::namespace(object), Vec::new(), Vec::new());
        let pod_volumes = json::list(object, "spec.volumes");
        for volume in pod_volumes {
            let claim = match json::opt_text(volume, "persistentVolumeClaim.claimName") {
                Some(name) => name.to_owned(),
                None if volume["ephemeral"].is_null() => continue,
                None => format!("{}-{}", pod.metadata.name, json::text(volume, "name")),
            };
            let target = core_target("persistentvolumeclaims", namespace, &claim);
            let claim = self.read(target, &mut keys).await?;
            let target =
                cluster_target("", "persistentvolumes", json::text(&claim, "spec.volumeName"));
            volumes.push(self.read(target, &mut keys).await?);
        }
        let is_allowed = rules::has_opted_in(object) || rules::is_static(object);
        if !is_allowed && rules::needs_opt_in(object, &volumes) {
            return Ok(None);
        }

        let mut required = references::required_by_volumes(&pod.spec.used_volumes());
        for it in pod.spec.all_containers().map(references::required_by_env) {
            required.config_maps.extend(it.config_maps);
            required.secrets.extend(it.secrets);
        }
        required.secrets.extend(pod.spec.image_pull_secrets.iter().map(|it| it.name.clone()));
        let mut targets = Vec::new();
        targets
            .extend(required.config_maps.iter().map(|it| core_target("configmaps", namespace, it)));
        targets.extend(required.secrets.iter().map(|it| core_target("secrets", namespace, it)));
        let class = json::text(object, "spec.runtimeClassName");
        targets.push(cluster_target("node.k8s.io", "runtimeclasses", class));
        let sources = pod_volumes.iter().map(|it| (it, ""));
        for (source, pv) in sources.chain(volumes.iter().map(|it| (&it["spec"], meta::name(it)))) {
            self.add_storage_targets(source, pv, namespace, &mut targets);
        }
        for target in targets {
            if target.name.as_deref() != Some("") {
                self.read(target, &mut keys).await?;
            }
        }

        let tokens = RequiredObjects { tokens: required.tokens, ..RequiredObjects::default() };
        for (spec, token) in self.fetcher.fetch(&pod, &tokens).await?.tokens {
            let key =
                token_key(&pod.metadata.uid, spec.audience.as_deref(), spec.expiration_seconds);
            let reply = json!({ "status": { "token": token } });
            self.state.objects.insert(key.clone(), Some(reply.to_string()));
            keys.push(key);
        }
        Ok(Some(keys))
    }

    /// Adds what the node reads to mount a CSI or iSCSI volume. `pv` is empty for an inline volume.
    fn add_storage_targets(
        &self,
        source: &Value,
        pv: &str,
        namespace: &str,
        targets: &mut Vec<ApiTarget>,
    ) {
        let (node, csi) = (&self.state.node, &source["csi"]);
        let driver = json::text(csi, "driver");
        targets.push(cluster_target("storage.k8s.io", "csidrivers", driver));
        let secrets = [
            &csi["nodePublishSecretRef"],
            &csi["nodeStageSecretRef"],
            &source["iscsi"]["secretRef"],
        ];
        for secret in secrets {
            let namespace = json::opt_text(secret, "namespace").unwrap_or(namespace);
            targets.push(core_target("secrets", namespace, json::text(secret, "name")));
        }
        let attachment = match json::opt_text(csi, "volumeHandle") {
            Some(handle) => csi_names::attachment_name(driver, handle, node),
            None if pv.is_empty() || source["iscsi"].is_null() => return,
            None => csi_names::attachment_name(iscsi::ATTACHER, pv, node),
        };
        targets.push(cluster_target("storage.k8s.io", "volumeattachments", &attachment));
        targets.push(cluster_target("", "nodes", node));
    }

    fn save(&mut self, watched: &[(NodeWatchKind, NodeWatchChange)]) -> TaskResult {
        let Err(error) = self.write(watched) else { return Ok(Next::After(URGENT_INTERVAL)) };
        self.written_hash = None;
        // An outdated state could lift a newer NetworkPolicy.
        let effect = match self.offline.host.remove() {
            Ok(()) => "so pods will wait for the API after a reboot",
            Err(_) => "and failed to remove the outdated one",
        };
        Err(TaskError::new(format!(
            "failed to save the state for an offline start, {effect}: {error}"
        )))
    }

    fn write(&mut self, watched: &[(NodeWatchKind, NodeWatchChange)]) -> io::Result<()> {
        let state = &mut self.state;
        if !watched.iter().any(|(kind, it)| *kind == NodeWatchKind::Nodes && it.name == state.node)
        {
            return Err(io::Error::other("the Node does not exist"));
        }
        let saved = watched.iter().filter(|(kind, it)| {
            *kind != NodeWatchKind::Pods || state.pods.contains_key(it.uid.as_str())
        });
        let saved = saved.map(|(watch, it)| WatchedObject {
            watch: *watch,
            namespace: it.namespace.clone(),
            name: it.name.clone(),
            uid: it.uid.as_str().to_owned(),
            json: String::from_utf8_lossy(it.object.as_deref().unwrap_or_default()).into_owned(),
        });
        state.watched = saved.collect();
        let file = state.encode();
        state.watched = Vec::new();
        let file = file?;
        let hash = Some(fnv::hash_64(&file));
        if self.written_hash != hash {
            self.offline.host.write(&file)?;
            self.written_hash = hash;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use kactor_interfaces::{ControlPlaneClient, NoResponseError};
    use kactor_protocol::Revision;
    use kactor_protocol::node::{ApiReply, CallApi};
    use kactor_runtime::env::Env;
    use kactor_sim_world::SimWorld;

    use super::*;
    use crate::offline::OfflineHost;

    struct NoDisk;

    impl OfflineHost for NoDisk {
        fn read(&self) -> io::Result<Vec<u8>> {
            Err(io::ErrorKind::NotFound.into())
        }

        fn write(&self, _: &[u8]) -> io::Result<()> {
            Ok(())
        }

        fn remove(&self) -> io::Result<()> {
            Ok(())
        }

        fn default_and_validate(&self, _: &mut Value) -> Result<(), String> {
            Ok(())
        }
    }

    /// Refuses to return the object `bad`, after `delay`.
    struct FailingApi {
        env: Env,
        delay: Duration,
    }

    #[async_trait]
    impl ControlPlaneClient for FailingApi {
        async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
            let is_bad = call.target.name.as_deref() == Some("bad");
            if is_bad {
                self.env.sleep(self.delay).await;
            }
            Ok(ApiReply { code: if is_bad { 403 } else { 200 }, body: "{}".into() })
        }
    }

    /// A running pod that needs the Secret with its own name.
    fn pod(name: &str) -> (NodeWatchKind, NodeWatchChange) {
        let pod = json!({
            "metadata": { "namespace": "d", "name": name, "uid": name },
            "spec": { "containers": [], "imagePullSecrets": [{ "name": name }] },
            "status": { "phase": "Running" },
        });
        let change = NodeWatchChange {
            namespace: "d".to_owned(),
            name: name.to_owned(),
            uid: name.into(),
            revision: Revision::default(),
            object: Some(pod.to_vec().into()),
        };
        (NodeWatchKind::Pods, change)
    }

    #[test]
    fn only_a_slow_failure_postpones_the_other_pods() {
        SimWorld::run(1, async |world| {
            let env = world.host("n").env().clone();
            for (delay, n_rounds) in [(Duration::ZERO, 1), (SAVE_INTERVAL, 2)] {
                let offline = Arc::new(OfflineStart::new(Box::new(NoDisk), OfflineScope::AllPods));
                let fetcher = ReferenceFetcher {
                    env: env.clone(),
                    control_plane: Arc::new(FailingApi { env: env.clone(), delay }),
                    tokens: Arc::default(),
                };
                let mut saver = Saver::new(offline, fetcher, SavedState::default());
                for _ in 0..n_rounds {
                    assert!(saver.state.pods.is_empty(), "{delay:?}");
                    saver.update_pods(&[pod("bad"), pod("good")]).await;
                }
                assert_eq!(Vec::from_iter(saver.state.pods.keys()), ["good"], "{delay:?}");
                assert_eq!(Vec::from_iter(saver.state.objects.keys()), ["secrets/d/good"]);
            }
        });
    }
}
