//! The last known versions of the API objects that a pod needs to restart a container or its sandbox.
//!
//! The kubelet watches these objects. This node asks the API server at each use instead, so a restart sees the latest
//! change, and falls back to the cache if no reply comes promptly. A pod gets only the objects that were read for it
//! before, so a new pod never starts with old values. Nothing is written to disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_images::node_credentials::NodeCredentials;
use kactor_interfaces::{ControlPlaneClient, NoResponseError};
use kactor_pod::references::required_by_env;
use kactor_pod::spec::Pod;
use kactor_protocol::node::{ApiReply, ApiTarget, ApiVerb, CallApi};
use kactor_runtime::env::Env;
use parking_lot::Mutex;

use crate::api::core_target;
use crate::images::service_account::account_for_pulls;
use crate::offline::saved_state::object_key;

/// How long a container's start waits for a reply that it can do without.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// How long no start waits after that timeout, so that the timeouts of a restart's requests do not add up.
const OUTAGE_HOLD: Duration = Duration::from_secs(2);
/// Objects beyond this total are not cached.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// What an entry counts besides its body.
const ENTRY_BYTES: usize = 1024;

/// One node's cache. Pods that reference the same object share its entry.
#[derive(Default)]
pub struct ObjectCache(Mutex<CacheState>);

#[derive(Default)]
struct CacheState {
    objects: BTreeMap<String, CachedObject>,
    total_bytes: usize,
    /// The monotonic time until which the API server is assumed not to respond.
    outage_until: Duration,
}

struct CachedObject {
    /// The object, or that it does not exist.
    reply: ApiReply,
    pod_uids: BTreeSet<String>,
}

fn entry_bytes(reply: &ApiReply) -> usize {
    ENTRY_BYTES + reply.body.len()
}

/// Whether a reply says something about the object, rather than about the API server's health.
fn is_conclusive(reply: &ApiReply) -> bool {
    reply.code < 500 && reply.code != 429
}

impl ObjectCache {
    fn get(&self, uid: &str, key: &str) -> Option<ApiReply> {
        let state = self.0.lock();
        state.objects.get(key).filter(|it| it.pod_uids.contains(uid)).map(|it| it.reply.clone())
    }

    /// Stores a conclusive reply. A refusal drops the object.
    fn put(&self, uid: &str, key: String, reply: &ApiReply) {
        let mut state = self.0.lock();
        state.outage_until = Duration::ZERO;
        let old = state.objects.remove(&key);
        state.total_bytes -= old.as_ref().map_or(0, |it| entry_bytes(&it.reply));
        let total_bytes = state.total_bytes + entry_bytes(reply);
        if matches!(reply.code, 200 | 404) && total_bytes <= CACHE_BYTES_MAX {
            let mut pod_uids = old.map(|it| it.pod_uids).unwrap_or_default();
            pod_uids.insert(uid.to_owned());
            // The body may be a slice of a much larger buffer.
            let reply = ApiReply { code: reply.code, body: Bytes::copy_from_slice(&reply.body) };
            state.objects.insert(key, CachedObject { reply, pod_uids });
            state.total_bytes = total_bytes;
        }
    }

    /// Drops the objects that only this pod uses.
    pub(crate) fn remove_pod(&self, uid: &str) {
        let mut state = self.0.lock();
        state.objects.retain(|_, it| {
            it.pod_uids.remove(uid);
            !it.pod_uids.is_empty()
        });
        state.total_bytes = state.objects.values().map(|it| entry_bytes(&it.reply)).sum();
    }

    /// Runs requests whose result the caller can do without. Returns `None` if they do not finish promptly.
    pub(crate) async fn run_if_responsive<T>(
        &self,
        env: &Env,
        requests: impl Future<Output = T>,
    ) -> Option<T> {
        if env.monotonic() < self.0.lock().outage_until {
            return None;
        }
        tokio::select! {
            biased;
            result = requests => Some(result),
            () = env.sleep(REPLY_TIMEOUT) => {
                self.0.lock().outage_until = env.monotonic() + OUTAGE_HOLD;
                None
            }
        }
    }
}

/// What a read does if the API server does not reply promptly.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlowReadPolicy {
    UseLastKnown,
    /// For updating the cache, which must also work over a slow link.
    Wait,
}

/// One pod's API client, whose reads of single objects go through the cache.
pub(crate) struct CachingClient {
    pub env: Env,
    pub live: Arc<dyn ControlPlaneClient>,
    pub cache: Arc<ObjectCache>,
    pub pod_uid: String,
    pub policy: SlowReadPolicy,
}

#[async_trait]
impl ControlPlaneClient for CachingClient {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        if call.verb != ApiVerb::Get {
            return self.live.call(call).await;
        }
        let key = object_key(&call.target);
        let request = self.live.call(call);
        let reply = match (self.cache.get(&self.pod_uid, &key), self.policy) {
            (Some(last_known), SlowReadPolicy::UseLastKnown) => {
                match self.cache.run_if_responsive(&self.env, request).await {
                    Some(Ok(reply)) if is_conclusive(&reply) => reply,
                    _ => return Ok(last_known),
                }
            }
            _ => request.await?,
        };
        if is_conclusive(&reply) {
            self.cache.put(&self.pod_uid, key, &reply);
        }
        Ok(reply)
    }
}

/// The objects that a restart in the pod reads. Those of volumes are left out, because their files remain.
pub(crate) fn restart_targets(
    pod: &Pod,
    credentials: Option<&dyn NodeCredentials>,
) -> Vec<ApiTarget> {
    let mut names = BTreeSet::new();
    for required in pod.spec.all_containers().map(required_by_env) {
        names.extend(required.config_maps.into_iter().map(|it| ("configmaps", it)));
        names.extend(required.secrets.into_iter().map(|it| ("secrets", it)));
    }
    names.extend(pod.spec.image_pull_secrets.iter().map(|it| ("secrets", it.name.clone())));
    let account = credentials.and_then(|it| account_for_pulls(it, pod));
    names.extend(account.map(|it| ("serviceaccounts", it.to_owned())));
    let class = pod.spec.runtime_class_name.as_deref().map(|name| ApiTarget {
        group: "node.k8s.io".to_owned(),
        namespace: None,
        ..core_target("runtimeclasses", "", name)
    });
    let namespace = &pod.metadata.namespace;
    let targets = names.iter().map(|(resource, name)| core_target(resource, namespace, name));
    targets.chain(class).filter(|it| it.name.as_deref() != Some("")).collect()
}

#[cfg(test)]
mod tests {
    use kactor_sim_world::SimWorld;

    use super::*;
    use crate::api::get_object;

    /// Replies with this status code.
    struct FixedApi(u16);

    #[async_trait]
    impl ControlPlaneClient for FixedApi {
        async fn call(&self, _: CallApi) -> Result<ApiReply, NoResponseError> {
            Ok(ApiReply { code: self.0, body: "{}".into() })
        }
    }

    #[test]
    fn replaces_only_server_errors_and_only_for_pods_that_read_the_object() {
        SimWorld::run(1, async |world| {
            let (env, cache) = (world.host("n").env().clone(), Arc::<ObjectCache>::default());
            for (case, uid, code, exists) in [
                ("first read", "a", 200, Some(true)),
                ("no quorum", "a", 503, Some(true)),
                ("overloaded", "a", 429, Some(true)),
                ("another pod", "b", 503, None),
                ("deleted", "a", 404, Some(false)),
                ("still deleted", "a", 503, Some(false)),
                ("forbidden", "a", 403, None),
                ("still forbidden", "a", 503, None),
            ] {
                let client = CachingClient {
                    env: env.clone(),
                    live: Arc::new(FixedApi(code)),
                    cache: cache.clone(),
                    pod_uid: uid.to_owned(),
                    policy: SlowReadPolicy::UseLastKnown,
                };
                let object = get_object(&client, core_target("secrets", "d", "s")).await;
                assert_eq!(object.ok().map(|it| it.is_some()), exists, "{case}");
            }
        });
    }

    #[test]
    fn size_is_limited_and_an_object_goes_with_its_last_pod() {
        let cache = ObjectCache::default();
        let reply = ApiReply { code: 200, body: vec![0; CACHE_BYTES_MAX / 2].into() };
        let is_stored = |uid, key: &str| {
            cache.put(uid, key.to_owned(), &reply);
            cache.get(uid, key).is_some()
        };
        assert!(is_stored("a", "shared") && is_stored("b", "shared"));
        cache.remove_pod("a");
        assert!(!is_stored("c", "other"));
        cache.remove_pod("b");
        assert!(is_stored("c", "other"));
    }
}
