//! Dynamic admission: admission webhooks and CEL admission policies.
//!
//! `webhook.rs` parses a webhook and its rules, `review.rs` encodes and decodes AdmissionReviews, `call.rs` calls one
//! webhook, `policies.rs` evaluates policies, and `chain.rs` runs them all in Kubernetes' order. The configurations are
//! cached like CRDs in `kinds.rs`, so a committed change applies to the next request. A write that matches no webhook
//! never waits here.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_objects::kinds::webhook_configuration::GROUP;
use kactor_protocol::store::Key;
use kactor_store::{MirrorEvent, MirrorWatch};
use parking_lot::Mutex;

use crate::store_reader::StoreReader;

mod call;
mod chain;
mod policies;
mod reinvocation;
mod retry_state;
mod review;
mod webhook;

pub(crate) use call::{AdmissionAttributes, AdmissionOperation};
pub(crate) use retry_state::RetryState;

use policies::BoundPolicies;
use webhook::{AdmissionPhase, AdmissionWebhook};

/// The two resources that configure webhooks.
const MUTATING_CONFIGURATIONS: &str = "mutatingwebhookconfigurations";
const VALIDATING_CONFIGURATIONS: &str = "validatingwebhookconfigurations";

/// A snapshot of all webhooks and policies, ordered by the names of their configurations.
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
            snapshot: None,
        };
        Self { store, inner: Mutex::new(state) }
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
        let AdmissionCacheState { mirror, configurations, are_webhooks_frozen, policies, snapshot } =
            &mut *guard;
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
            .get_or_insert_with(|| Arc::new(AdmissionConfig::new(configurations, policies)))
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
    ) -> Self {
        let webhooks = configurations.values().flatten().cloned();
        let (mutating, validating) = webhooks.partition(|it| it.phase == AdmissionPhase::Mutating);
        Self { mutating, validating, policies: policies.bound() }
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
