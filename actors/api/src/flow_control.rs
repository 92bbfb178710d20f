//! API Priority and Fairness: classifies requests by the current FlowSchemas and PriorityLevelConfigurations.
//!
//! The configuration is cached like the RBAC policy (`authorize.rs`), and a request takes one snapshot. The HTTP layer
//! (kactor-apiserver) assigns the seats (units of concurrency). The mandatory `exempt` and `catch-all` schemas and
//! levels always have their upstream definitions, whatever is stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_json::Value;
use kactor_store::{MirrorEvent, MirrorWatch};
use parking_lot::Mutex;

use crate::store_reader::StoreReader;

pub(crate) mod defaults;
mod level;

mod schema;

pub use level::{LevelLimit, PriorityLevel, QueuingConfig};
pub use schema::{DigestTarget, FlowSchemaMatcher, RequestDigest};

const PREFIX: &str = "/flowcontrol.apiserver.k8s.io/";

/// A FlowSchema with its priority level.
#[derive(Debug, Clone)]
pub struct FlowClassification {
    pub schema: Arc<FlowSchemaMatcher>,
    pub level: Arc<PriorityLevel>,
}

/// A snapshot of all FlowSchemas and priority levels.
#[derive(Debug)]
pub struct FlowControlConfig {
    /// Starts at 1 and increases with each snapshot.
    pub generation: u64,
    pub levels: Vec<Arc<PriorityLevel>>,
    /// In matching order.
    classifications: Vec<FlowClassification>,
}

impl FlowControlConfig {
    /// Returns the first FlowSchema that matches the request.
    pub fn classify(&self, request: &RequestDigest<'_>) -> &FlowClassification {
        let matching = self.classifications.iter().find(|it| it.schema.matches(request));
        matching
            .or(self.classifications.last())
            .expect("the mandatory FlowSchemas are always present")
    }
}

/// The stored FlowSchemas and priority levels.
#[derive(Debug, Clone, Default)]
struct StoredFlowConfig {
    schemas: BTreeMap<String, Arc<FlowSchemaMatcher>>,
    levels: BTreeMap<String, Arc<PriorityLevel>>,
}

impl StoredFlowConfig {
    fn put(&mut self, resource: &str, uid: &str, object: &Value) {
        if resource == defaults::FLOW_SCHEMAS {
            let schema = FlowSchemaMatcher::parse(uid, object);
            self.schemas.insert(schema.name.clone(), Arc::new(schema));
        } else {
            let level = PriorityLevel::from_object(uid, object);
            self.levels.insert(level.name.clone(), Arc::new(level));
        }
    }

    fn remove(&mut self, resource: &str, name: &str) {
        if resource == defaults::FLOW_SCHEMAS {
            self.schemas.remove(name);
        } else {
            self.levels.remove(name);
        }
    }

    /// Builds a snapshot. A FlowSchema whose priority level is missing is skipped.
    fn snapshot(&self, generation: u64) -> FlowControlConfig {
        let mut config = self.clone();
        for (resource, name, object) in defaults::mandatory_objects() {
            let uid = match resource {
                defaults::FLOW_SCHEMAS => self.schemas.get(name).map(|it| it.uid.as_str()),
                _ => self.levels.get(name).map(|it| it.uid.as_str()),
            };
            config.put(resource, uid.unwrap_or_default(), &object);
        }
        let flow = |schema: &Arc<FlowSchemaMatcher>| {
            let level = config.levels.get(&schema.level)?.clone();
            Some(FlowClassification { schema: schema.clone(), level })
        };
        let mut flows: Vec<FlowClassification> = config.schemas.values().filter_map(flow).collect();
        // The sort is stable, so equal precedences stay in name order.
        flows.sort_by_key(|it| it.schema.precedence);
        FlowControlConfig {
            generation,
            levels: config.levels.values().cloned().collect(),
            classifications: flows,
        }
    }
}

/// A cache of all FlowSchemas and priority levels.
pub(crate) struct FlowControlCache {
    store: StoreReader,
    state: Mutex<FlowControlCacheState>,
}

struct FlowControlCacheState {
    mirror: MirrorWatch,
    config: StoredFlowConfig,
    generation: u64,
    /// `None` after a change, until the snapshot is rebuilt.
    snapshot: Option<Arc<FlowControlConfig>>,
}

impl FlowControlCache {
    pub fn new(store: StoreReader) -> Self {
        let mirror = MirrorWatch::new(PREFIX);
        let state = Mutex::new(FlowControlCacheState {
            mirror,
            config: StoredFlowConfig::default(),
            generation: 0,
            snapshot: None,
        });
        Self { store, state }
    }

    pub fn current(&self) -> Arc<FlowControlConfig> {
        let mut guard = self.state.lock();
        let FlowControlCacheState { mirror, config, generation, snapshot } = &mut *guard;
        self.store.drain(mirror, |event| {
            *snapshot = None;
            match event {
                MirrorEvent::Reset => *config = StoredFlowConfig::default(),
                MirrorEvent::Put(it) => {
                    let object = kactor_json::parse(&it.value.body).unwrap_or_default();
                    config.put(it.key.resource(), it.value.uid.as_str(), &object);
                }
                MirrorEvent::Delete(key) => config.remove(key.resource(), key.name()),
            }
        });
        let build = || {
            *generation += 1;
            Arc::new(config.snapshot(*generation))
        };
        snapshot.get_or_insert_with(build).clone()
    }
}

#[cfg(test)]
mod tests;
