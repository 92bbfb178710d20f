//! This host's ingress listeners. They are only open while at least one Ingress or Gateway exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;

use crate::listener::Listener;
use crate::route_table::Entrypoint;

/// A shared handle to the open listeners.
#[derive(Clone, Default)]
pub struct IngressListeners(Arc<Mutex<ListenersState>>);

#[derive(Default)]
struct ListenersState {
    open: BTreeMap<Entrypoint, Arc<Listener>>,
    /// The host is shutting down, so no listener may be opened.
    is_shutting_down: bool,
}

impl IngressListeners {
    fn state(&self) -> MutexGuard<'_, ListenersState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn open_entrypoints(&self) -> BTreeSet<Entrypoint> {
        self.state().open.keys().copied().collect()
    }

    /// Opens the listener for `entrypoint` unless it is already open.
    pub(crate) fn ensure_open(
        &self,
        entrypoint: Entrypoint,
        start: impl FnOnce() -> std::io::Result<Listener>,
    ) -> std::io::Result<()> {
        let mut state = self.state();
        if !state.is_shutting_down && !state.open.contains_key(&entrypoint) {
            state.open.insert(entrypoint, Arc::new(start()?));
        }
        Ok(())
    }

    /// Closes all listeners, giving in-flight requests `grace` to finish.
    pub(crate) async fn close(&self, grace: Duration) {
        let open = std::mem::take(&mut self.state().open);
        join_all(open.values().map(|it| it.drain(grace))).await;
    }

    /// Closes all listeners permanently.
    pub async fn drain(&self, grace: Duration) {
        self.state().is_shutting_down = true;
        self.close(grace).await;
    }
}
