//! The privileged side of the ingress proxy: holds its configuration and its listening sockets, and runs it as a child
//! process while there is a configuration.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use kactor_ingress::{IngressSpec, IngressUpdate, ListenerStatus, ListeningSockets, ProxyHandle};
use kactor_runtime::env::{BoxFuture, Env};
use parking_lot::Mutex;

use crate::child::log::LogDestination;
use crate::child::messages::{ChildArgs, ChildRequest, DrainTimes};
use crate::child::supervisor::{ChildSupervisor, ChildUpdate, DesiredState};

#[derive(Clone)]
pub struct ProxyService {
    state: Arc<Mutex<ProxyState>>,
    pub child: Arc<ChildSupervisor>,
}

#[derive(Default)]
struct ProxyState {
    spec: Option<Arc<IngressSpec>>,
    /// What the child has.
    sent_spec: Option<Arc<IngressSpec>>,
    sockets: ListeningSockets,
    /// The sockets came from another process, and stay open until it is known which of them are needed.
    awaits_spec: bool,
    is_shutting_down: bool,
}

impl ProxyService {
    pub fn start(env: &Env, args: ChildArgs, log: LogDestination) -> Self {
        let state = Arc::new(Mutex::new(ProxyState::default()));
        Self { child: ChildSupervisor::start(env, args, log, state.clone()), state }
    }

    pub fn spec(&self) -> Option<Arc<IngressSpec>> {
        self.state.lock().spec.clone()
    }

    /// `None` closes the ports and ends the child.
    pub fn apply(&self, spec: Option<Arc<IngressSpec>>) {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.awaits_spec) || state.spec != spec {
            state.spec = spec;
            drop(state);
            self.child.notify();
        }
    }

    /// Takes the sockets of the dataplane process that this one replaces.
    pub fn adopt_sockets(&self, sockets: Vec<OwnedFd>) {
        let mut state = self.state.lock();
        (state.sockets, state.awaits_spec) = (ListeningSockets::new(sockets, Vec::new()), true);
    }

    pub fn export_sockets(&self) -> io::Result<Vec<OwnedFd>> {
        self.state.lock().sockets.export()
    }

    /// Empty if no proxy responds.
    pub async fn metrics(&self) -> String {
        self.child.query(ChildRequest::Metrics).await.map(|it| it.metrics).unwrap_or_default()
    }

    /// Stops accepting permanently, and waits for the open connections.
    pub async fn shut_down(&self, times: DrainTimes) {
        {
            let mut state = self.state.lock();
            (state.sockets, state.is_shutting_down) = (ListeningSockets::default(), true);
        }
        self.child.shut_down(times).await;
    }
}

impl ProxyHandle for ProxyService {
    fn sync(&self, spec: Option<Arc<IngressSpec>>) -> BoxFuture<ListenerStatus> {
        self.apply(spec);
        let service = self.clone();
        Box::pin(async move {
            service.child.wait_until_applied().await;
            service.last_status()
        })
    }

    fn last_status(&self) -> ListenerStatus {
        self.child.last_reply().map(|it| it.listeners).unwrap_or_else(|failure| {
            let errors = vec![format!("cannot run the proxy: {failure}")];
            ListenerStatus { errors, ..Default::default() }
        })
    }
}

impl DesiredState for Mutex<ProxyState> {
    fn is_needed(&self) -> bool {
        self.lock().spec.is_some()
    }

    /// Sockets are bound and closed only here. Otherwise a port could be closed and needed again while the child still
    /// has it, and binding it would fail.
    fn take_update(&self, is_new_process: bool) -> anyhow::Result<ChildUpdate> {
        let (mut state, mut update) = (self.lock(), ChildUpdate::default());
        let Some(spec) = state.spec.clone().filter(|_| !state.is_shutting_down) else {
            return Ok(update);
        };
        let sent = state.sent_spec.replace(spec.clone()).filter(|_| !is_new_process);
        let is_sent = sent.as_ref().is_some_and(|it| Arc::ptr_eq(it, &spec));
        if is_sent && state.sockets.errors().is_empty() {
            return Ok(update);
        }
        if state.sockets.bind(&spec.sockets(), &spec.listen.addresses) || sent.is_none() {
            update.sockets = state.sockets.export()?;
            update.requests.push(ChildRequest::UseSockets(state.sockets.errors().clone()));
        }
        if !is_sent {
            let changes = IngressUpdate::between(sent.as_deref(), &spec);
            update.requests.push(ChildRequest::Ingress(Box::new(changes)));
        } else if !update.requests.is_empty() {
            update.requests.push(ChildRequest::OpenListeners);
        }
        Ok(update)
    }

    fn close_sockets(&self) {
        let mut state = self.lock();
        if !state.awaits_spec && state.spec.is_none() {
            (state.sockets, state.sent_spec) = (ListeningSockets::default(), None);
        }
    }
}
