//! Where something may stand between the production code and its world: sabotages, which oracles must catch.
//!
//! The code under test knows of none of it: each seam is a trait that production implements, too.

use std::sync::Arc;

use kactor_controllers::start::BeforePass;
use kactor_replica::applied::AppliedStore;
use kactor_runtime::Transport;
use kactor_runtime::env::Disk;
use kactor_store::{Store, WatchItem};

/// Given what a host would use, gives back what it uses. Asked at each start of the host.
pub trait Seams {
    fn disk(&self, _host: &str, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        disk
    }

    fn transport(&self, _host: &str, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        transport
    }

    /// The applied state below a control host's replica.
    fn applied(&self, _host: &str, applied: Box<dyn AppliedStore>) -> Box<dyn AppliedStore> {
        applied
    }

    /// Between a control host's log and all that use it; the witness sees what they ask, and what they are told by this.
    fn store(&self, _host: &str, store: Store) -> Store {
        store
    }

    /// Between a control host's API and the store: the witness sees what this asks.
    fn decisions(&self, _host: &str, store: Store) -> Store {
        store
    }

    /// What a control host's controllers do before each pass: one that panics here has done nothing.
    fn before_pass(&self, _host: &str) -> Option<BeforePass> {
        None
    }

    /// What a watcher hears of an item.
    fn watched(&self, item: WatchItem) -> Vec<WatchItem> {
        vec![item]
    }
}

/// Nothing stands between.
pub struct Untouched;

impl Seams for Untouched {}
