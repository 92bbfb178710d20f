//! Dynamic admission: admission webhooks and CEL admission policies.
//!
//! `webhook.rs` parses a webhook and its rules, `review.rs` encodes and decodes AdmissionReviews, `call.rs` calls one
//! webhook, `policies.rs` evaluates policies, and `chain.rs` runs them all in Kubernetes' order. The configurations are
//! cached like CRDs in `kinds.rs`, so a committed change applies to the next request. A write that matches no webhook
//! never waits here.
//!
//! Static webhooks and policies come from files (`static_config.rs`, `static_manifests.rs`). They run before the stored
//! ones of their plugin, and also apply to the objects that configure admission.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_objects::kinds::webhook_configuration::GROUP;
use kactor_protocol::store::Key;
use kactor_store::{MirrorEvent, MirrorWatch};
use parking_lot::Mutex;

use crate::store_reader::StoreReader;

mod call;
mod chain;
pub(crate) mod nulls;
mod policies;
mod reinvocation;
mod retry_state;
mod review;
mod static_config;
mod static_manifests;
mod webhook;

pub(crate) use call::{AdmissionAttributes, AdmissionOperation};
pub(crate) use retry_state::RetryState;
pub use static_config::{AdmissionControlConfig, ManifestPlugin};
pub use static_manifests::{StaticManifests, StaticManifestsBuilder};

use policies::BoundPolicies;
use webhook::{AdmissionPhase, AdmissionWebhook};

/// The two resources that configure webhooks.
const MUTATING_CONFIGURATIONS: &str = "mutatingwebhookconfigurations";
const VALIDATING_CONFIGURATIONS: &str = "validatingwebhookconfigurations";

type ManifestsByPlugin = BTreeMap<ManifestPlugin, Arc<StaticManifests>>;

/// A snapshot of all webhooks and policies: the static ones and then the stored ones, each ordered by name.
#[derive(Default)]
pub(crate) struct AdmissionConfig {
    mutating: Vec<Arc<AdmissionWebhook>>,
    validating: Vec<Arc<AdmissionWebhook>>,
    policies: BoundPolicies,
}

/// A cache of all webhook configurations and policies.
pub(crate) struct AdmissionConfigCache {
    store: StoreReader,
    inner: Mutex<AdmissionCacheState>,
}

struct AdmissionCacheState {
    mirror: MirrorWatch,
    configurations: BTreeMap<Key, Vec<Arc<AdmissionWebhook>>>,
    are_webhooks_frozen: bool,
    policies: policies::AdmissionPolicyCache,
    manifests: ManifestsByPlugin,
    /// `None` after a change, until the snapshot is rebuilt.
    snapshot: Option<Arc<AdmissionConfig>>,
}

impl AdmissionConfigCache {
    pub fn new(store: StoreReader) -> Self {
        let mirror = MirrorWatch::new(&format!("/{GROUP}/"));
        let (configurations, policies) =
            (BTreeMap::new(), policies::AdmissionPolicyCache::default());
        let state = AdmissionCacheState {
            mirror,
            configurations,
            are_webhooks_frozen: false,
            policies,
            manifests: BTreeMap::new(),
            snapshot: None,
        };
        Self { store, inner: Mutex::new(state) }
    }

    /// Replaces the static webhooks or policies of one plugin.
    pub fn set_static_manifests(&self, manifests: StaticManifests) {
        let mut state = self.inner.lock();
        state.manifests.insert(manifests.plugin, Arc::new(manifests));
        state.snapshot = None;
    }

    /// Adopts the current static webhooks and policies of another cache.
    pub fn copy_static_manifests(&self, original: &Self) {
        let manifests = original.inner.lock().manifests.clone();
        let mut state = self.inner.lock();
        state.manifests = manifests;
        state.snapshot = None;
    }

    /// Ignores all later changes to webhook configurations. This is for what-if queries (`Api::sandbox`), which write
    /// to a copy of the store. A webhook that exists only there has no running server, and those writes are not
    /// audited, so they must not be able to send objects to a new URL.
    pub fn freeze_webhooks(&self) {
        self.current();
        self.inner.lock().are_webhooks_frozen = true;
    }

    /// Returns the current webhooks and policies.
    pub fn current(&self) -> Arc<AdmissionConfig> {
        let mut guard = self.inner.lock();
        let AdmissionCacheState {
            mirror,
            configurations,
            are_webhooks_frozen,
            policies,
            manifests,
            snapshot,
        } = &mut *guard;
        let mut ignored = BTreeMap::new();
        let updated = if *are_webhooks_frozen { &mut ignored } else { &mut *configurations };
        self.store.drain(mirror, |event| {
            *snapshot = None;
            match event {
                MirrorEvent::Reset => {
                    updated.clear();
                    *policies = policies::AdmissionPolicyCache::default();
                }
                MirrorEvent::Put(it) => match phase_of(&it.key) {
                    Some(phase) => {
                        let hooks = parse(&it.key, phase, &it.value.body);
                        updated.insert(it.key.clone(), hooks);
                    }
                    None => policies.put(&it.key, &it.value.body),
                },
                MirrorEvent::Delete(key) => {
                    updated.remove(key);
                    policies.remove(key);
                }
            }
        });
        snapshot
            .get_or_insert_with(|| {
                Arc::new(AdmissionConfig::new(configurations, policies, manifests))
            })
            .clone()
    }
}

impl AdmissionConfig {
    pub fn is_empty(&self) -> bool {
        self.mutating.is_empty() && self.validating.is_empty() && self.policies.is_empty()
    }

    fn new(
        configurations: &BTreeMap<Key, Vec<Arc<AdmissionWebhook>>>,
        policies: &policies::AdmissionPolicyCache,
        manifests: &ManifestsByPlugin,
    ) -> Self {
        let static_webhooks = manifests.values().flat_map(|it| &it.webhooks);
        let webhooks = static_webhooks.chain(configurations.values().flatten()).cloned();
        let (mutating, validating) = webhooks.partition(|it| it.phase == AdmissionPhase::Mutating);
        let mut policies = policies.bound();
        for it in manifests.values() {
            policies.prepend_static(&it.policies);
        }
        Self { mutating, validating, policies }
    }
}

fn phase_of(key: &Key) -> Option<AdmissionPhase> {
    match key.resource() {
        MUTATING_CONFIGURATIONS => Some(AdmissionPhase::Mutating),
        VALIDATING_CONFIGURATIONS => Some(AdmissionPhase::Validating),
        _ => None,
    }
}

fn parse(key: &Key, phase: AdmissionPhase, body: &[u8]) -> Vec<Arc<AdmissionWebhook>> {
    let configuration = kactor_json::parse(body).unwrap_or_default();
    let webhooks = kactor_objects::json::list(&configuration, "webhooks").iter();
    webhooks.map(|it| Arc::new(AdmissionWebhook::parse(key.name(), phase, it))).collect()
}
