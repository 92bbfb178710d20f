//! The system under test: kactor's control plane in this process, or upstream Kubernetes over HTTPS.

use std::fmt;
use std::path::Path;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use anyhow::Context;
use kactor_api::{Body, Operation, Options, Request, Resource};
use kactor_protocol::Deadline;
use kactor_runtime::env::Env;
use kactor_store::Store;
use kactor_tests::harness::kubernetes::Kubernetes;
use kactor_tests::harness::{RestConnection, RestRequest};
use parking_lot::Mutex;
use serde_json::Value;

use crate::bindings::BindTimes;
use crate::control_plane::InProcessControlPlane;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before retrying after a 429 or 503.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const NODES_READY_TIMEOUT: Duration = Duration::from_secs(300);
const NOT_READY: &str = "node.kubernetes.io/not-ready";

#[derive(Clone, Copy)]
pub enum Implementation {
    Kactor,
    Upstream,
}

impl fmt::Display for Implementation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kactor => "kactor",
            Self::Upstream => "Kubernetes",
        })
    }
}

pub struct BenchRequestError {
    pub code: u16,
    pub message: String,
}

/// On success, the name of the created object.
pub type BenchResult = Result<Option<String>, BenchRequestError>;

pub struct BenchTarget {
    pub env: Env,
    server: Server,
}

enum Server {
    Kactor(Box<InProcessControlPlane>),
    Upstream(Box<UpstreamServer>),
}

struct UpstreamServer {
    kubernetes: Kubernetes,
    /// Connections that are not in use.
    idle: Mutex<Vec<RestConnection>>,
}

impl BenchTarget {
    /// kactor's data directory is created under `parent`.
    pub async fn start(
        env: &Env,
        implementation: Implementation,
        parent: &Path,
    ) -> anyhow::Result<Self> {
        let server = match implementation {
            Implementation::Kactor => {
                Server::Kactor(Box::new(InProcessControlPlane::start(env, parent).await?))
            }
            Implementation::Upstream => {
                let mut kubernetes = Kubernetes::start().await?.context("KUBERNETES is not set")?;
                kubernetes.start_scheduler()?;
                Server::Upstream(Box::new(UpstreamServer { kubernetes, idle: Mutex::default() }))
            }
        };
        Ok(Self { env: env.clone(), server })
    }

    /// Sends a create or delete, retrying on 429 and 503.
    pub async fn request(
        &self,
        resource: Resource,
        operation: Operation,
        body: Option<Value>,
    ) -> BenchResult {
        loop {
            let result = match &self.server {
                Server::Kactor(plane) => {
                    self.request_in_process(plane, &resource, operation, body.clone()).await
                }
                Server::Upstream(upstream) => upstream.request(&resource, body.as_ref()).await,
            };
            match result {
                Err(error) if matches!(error.code, 429 | 503) => self.env.sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    async fn request_in_process(
        &self,
        plane: &InProcessControlPlane,
        resource: &Resource,
        operation: Operation,
        body: Option<Value>,
    ) -> BenchResult {
        let request = Request {
            caller: plane.caller(),
            resource: resource.clone(),
            operation,
            options: Options::default(),
            body: body.map(|it| Body::Json(it.into())),
            deadline: Deadline::after(self.env.monotonic(), REQUEST_TIMEOUT),
        };
        let result = plane.api.handle(request).await;
        result
            .map(|it| it.name)
            .map_err(|it| BenchRequestError { code: it.code, message: it.message })
    }

    pub fn bind_times(&self) -> BindTimes {
        match &self.server {
            Server::Kactor(plane) => BindTimes::from_store(plane.api.store()),
            Server::Upstream(upstream) => {
                BindTimes::from_watch(&self.env, &upstream.kubernetes.access)
            }
        }
    }

    /// Returns kactor's store, or `None` for upstream.
    pub fn store(&self) -> Option<Store> {
        self.in_process().map(|it| it.api.store().clone())
    }

    /// Keeps the nodes from being marked unreachable. Not needed for upstream, which runs no node lifecycle controller.
    pub fn keep_alive(&self, nodes: &[String]) {
        if let Some(plane) = self.in_process() {
            plane.keep_alive(nodes);
        }
    }

    /// Pauses kactor's controllers and scheduler until the returned sender is dropped. Upstream is not paused.
    pub fn pause(&self) -> Option<SyncSender<()>> {
        self.in_process().map(InProcessControlPlane::pause)
    }

    /// Waits until kactor's controllers have removed the `not-ready` taint from new nodes and assigned their pod CIDRs.
    /// Upstream does neither here.
    pub async fn wait_nodes_ready(&self) -> anyhow::Result<()> {
        let Some(store) = self.store() else { return Ok(()) };
        let deadline = self.env.monotonic() + NODES_READY_TIMEOUT;
        let is_uninitialized = |node: &[u8]| {
            let node = String::from_utf8_lossy(node);
            node.contains(NOT_READY) || !node.contains(r#""podCIDR":"#)
        };
        let nodes = || {
            store
                .range("//nodes/", None, usize::MAX, None)
                .expect("the latest revision is readable")
        };
        while nodes().items.iter().any(|it| is_uninitialized(&it.value.body)) {
            anyhow::ensure!(
                self.env.monotonic() < deadline,
                "nodes still have the {NOT_READY} taint or no podCIDR"
            );
            self.env.sleep(10 * RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Upstream's processes are killed on drop instead.
    pub async fn stop(&self) {
        if let Some(plane) = self.in_process() {
            plane.stop().await;
        }
    }

    fn in_process(&self) -> Option<&InProcessControlPlane> {
        match &self.server {
            Server::Kactor(plane) => Some(plane.as_ref()),
            Server::Upstream(_) => None,
        }
    }
}

impl UpstreamServer {
    async fn request(&self, resource: &Resource, body: Option<&Value>) -> BenchResult {
        let request = body.map_or_else(
            || RestRequest::delete(&path(resource)),
            |it| RestRequest::post(&path(resource), it),
        );
        let transport_error =
            |error: anyhow::Error| BenchRequestError { code: 0, message: format!("{error:#}") };
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(it) => it,
            None => RestConnection::open(&self.kubernetes.access).await.map_err(transport_error)?,
        };
        let reply = connection.send(&request).await.map_err(transport_error)?;
        self.idle.lock().push(connection);
        if !reply.is_ok() {
            return Err(BenchRequestError { code: reply.code, message: reply.text() });
        }
        Ok(reply.json()["metadata"]["name"].as_str().map(str::to_owned))
    }
}

fn path(resource: &Resource) -> String {
    let mut path = match resource.group.as_str() {
        "" => format!("/api/{}", resource.version),
        group => format!("/apis/{group}/{}", resource.version),
    };
    let namespace = resource.namespace.iter().flat_map(|it| ["namespaces", it.as_str()]);
    for part in namespace.chain([resource.resource.as_str()]).chain(resource.name.as_deref()) {
        path.push('/');
        path.push_str(part);
    }
    path
}
