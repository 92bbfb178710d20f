//! Who is measured: kactor's control plane in this process, or Kubernetes' programs over HTTPS.

use std::fmt;
use std::path::Path;
use std::sync::mpsc::SyncSender;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use kactor_api::{Body, Operation, Options, Request, Resource};
use kactor_protocol::Deadline;
use kactor_runtime::env::Env;
use kactor_store::Store;
use kactor_tests::harness::kubernetes::Kubernetes;
use kactor_tests::harness::{Call, Connection};
use serde_json::Value;

use crate::bound::Bound;
use crate::plane::Plane;

const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Before a refusal for now is tried again.
const PAUSE: Duration = Duration::from_millis(20);
const UNTAINTED_MAX: Duration = Duration::from_secs(300);
const NOT_READY: &str = "node.kubernetes.io/not-ready";

#[derive(Clone, Copy)]
pub enum Whose {
    Own,
    Peer,
}

impl fmt::Display for Whose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Own => "kactor",
            Self::Peer => "Kubernetes",
        })
    }
}

pub struct Refusal {
    pub code: u16,
    pub message: String,
}

/// The name of what was created.
pub type Answer = Result<Option<String>, Refusal>;

pub struct Subject {
    pub env: Env,
    server: Server,
}

enum Server {
    Own(Box<Plane>),
    Peer(Box<Peer>),
}

struct Peer {
    kubernetes: Kubernetes,
    /// Connections that no client uses at the moment.
    idle: Mutex<Vec<Connection>>,
}

impl Subject {
    /// kactor's data goes below `within`.
    pub async fn start(env: &Env, whose: Whose, within: &Path) -> anyhow::Result<Self> {
        let server = match whose {
            Whose::Own => Server::Own(Box::new(Plane::start(env, within).await?)),
            Whose::Peer => {
                let mut kubernetes = Kubernetes::start().await?.context("it is not given")?;
                kubernetes.start_scheduler()?;
                Server::Peer(Box::new(Peer { kubernetes, idle: Mutex::default() }))
            }
        };
        Ok(Self { env: env.clone(), server })
    }

    /// Creates or deletes.
    pub async fn ask(&self, at: Resource, operation: Operation, body: Option<Value>) -> Answer {
        loop {
            let answer = match &self.server {
                Server::Own(plane) => self.ask_own(plane, &at, operation, body.clone()).await,
                Server::Peer(peer) => peer.ask(&at, body.as_ref()).await,
            };
            match answer {
                Err(refusal) if matches!(refusal.code, 429 | 503) => self.env.sleep(PAUSE).await,
                answer => return answer,
            }
        }
    }

    async fn ask_own(
        &self,
        plane: &Plane,
        at: &Resource,
        operation: Operation,
        body: Option<Value>,
    ) -> Answer {
        let request = Request {
            caller: plane.caller(),
            resource: at.clone(),
            operation,
            options: Options::default(),
            body: body.map(Body::Tree),
            deadline: Deadline::after(self.env.monotonic(), REQUEST_MAX),
        };
        let answer = plane.api.handle(request).await;
        answer.map(|it| it.name).map_err(|it| Refusal { code: it.code, message: it.message })
    }

    pub fn bound(&self) -> Bound {
        match &self.server {
            Server::Own(plane) => Bound::follow(plane.api.store()),
            Server::Peer(peer) => Bound::watch(&self.env, &peer.kubernetes.access),
        }
    }

    /// Only kactor's can be looked into.
    pub fn store(&self) -> Option<Store> {
        self.own().map(|it| it.api.store().clone())
    }

    /// The peer has no controller that would miss a node.
    pub fn keep_alive(&self, nodes: &[String]) {
        if let Some(plane) = self.own() {
            plane.keep_alive(nodes);
        }
    }

    /// kactor sees nothing of what is stored until the answer is dropped. The peer is not held.
    pub fn hold(&self) -> Option<SyncSender<()>> {
        self.own().map(Plane::hold)
    }

    /// New nodes bear `not-ready` and have no range of addresses until kactor's controllers have seen them; the peer runs neither.
    pub async fn until_settled(&self) -> anyhow::Result<()> {
        let Some(store) = self.store() else { return Ok(()) };
        let end = self.env.monotonic() + UNTAINTED_MAX;
        let is_new = |node: &[u8]| {
            let node = String::from_utf8_lossy(node);
            node.contains(NOT_READY) || !node.contains(r#""podCIDR":"#)
        };
        let nodes = || store.range("//nodes/", None, usize::MAX, None).expect("it is the newest");
        while nodes().items.iter().any(|it| is_new(&it.value.body)) {
            anyhow::ensure!(
                self.env.monotonic() < end,
                "nodes bear {NOT_READY} or have no podCIDR"
            );
            self.env.sleep(10 * PAUSE).await;
        }
        Ok(())
    }

    /// The peer's programs end when it is dropped.
    pub async fn stop(&self) {
        if let Some(plane) = self.own() {
            plane.stop().await;
        }
    }

    fn own(&self) -> Option<&Plane> {
        match &self.server {
            Server::Own(plane) => Some(plane.as_ref()),
            Server::Peer(_) => None,
        }
    }
}

impl Peer {
    async fn ask(&self, at: &Resource, body: Option<&Value>) -> Answer {
        let call = body.map_or_else(|| Call::delete(&path(at)), |it| Call::post(&path(at), it));
        let unanswered = |error: anyhow::Error| Refusal { code: 0, message: format!("{error:#}") };
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let mut connection = match idle {
            Some(it) => it,
            None => Connection::open(&self.kubernetes.access).await.map_err(unanswered)?,
        };
        let reply = connection.send(&call).await.map_err(unanswered)?;
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(connection);
        if !reply.is_ok() {
            return Err(Refusal { code: reply.code, message: reply.text() });
        }
        Ok(reply.json()["metadata"]["name"].as_str().map(str::to_owned))
    }
}

fn path(at: &Resource) -> String {
    let mut path = match at.group.as_str() {
        "" => format!("/api/{}", at.version),
        group => format!("/apis/{group}/{}", at.version),
    };
    let namespace = at.namespace.iter().flat_map(|it| ["namespaces", it.as_str()]);
    for part in namespace.chain([at.resource.as_str()]).chain(at.name.as_deref()) {
        path.push('/');
        path.push_str(part);
    }
    path
}
