//! Hooks between the production code and its environment, used to inject the deliberate bugs that oracles (invariant
//! checkers) must catch.
//!
//! The code under test is unaware of the hooks, because each one wraps a trait that production implements too.

use std::sync::Arc;

use http::Method;
use kactor_controllers::start::ReconcileHook;
use kactor_json::Value;
use kactor_replica::state_db::StateDb;
use kactor_runtime::Transport;
use kactor_runtime::env::Disk;
use kactor_store::{Store, WatchItem};

use super::SimApiResponse;

/// Each method receives a component that a host would use and returns the one to use instead. Called at every host
/// start.
pub trait SimHooks {
    fn disk(&self, _host: &str, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        disk
    }

    fn transport(&self, _host: &str, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        transport
    }

    /// Wraps the state machine database of a control host's replica.
    fn state_db(&self, _host: &str, state_db: Box<dyn StateDb>) -> Box<dyn StateDb> {
        state_db
    }

    /// Wraps a control host's store for all its clients. The oracles see the clients' requests and this wrapper's
    /// responses.
    fn store(&self, _host: &str, store: Store) -> Store {
        store
    }

    /// Wraps the store for the API server only. The oracles see this wrapper's requests.
    fn api_store(&self, _host: &str, store: Store) -> Store {
        store
    }

    /// May answer a request of the API clients in place of the host that has this store.
    fn answer_request(
        &self,
        _: &Store,
        _line: (&Method, &str),
        _body: Option<&Value>,
    ) -> Option<SimApiResponse> {
        None
    }

    /// Returns a callback that runs before each reconcile. A panic in it happens before the reconcile has any effect.
    fn before_reconcile(&self, _host: &str) -> Option<ReconcileHook> {
        None
    }

    /// Maps a watch item to the items that the watcher receives.
    fn map_watch_item(&self, item: WatchItem) -> Vec<WatchItem> {
        vec![item]
    }
}

/// Hooks that change nothing.
pub struct NoHooks;

impl SimHooks for NoHooks {}
