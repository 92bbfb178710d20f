//! The kubelet's Pods API (`v1alpha1.Pods`), which lists and watches this node's pods on a local socket.
//!
//! A watch has no queue of events. It compares the agent's pods with those that it sent last, so a slow client gets
//! merged updates and cannot make memory grow.

pub(super) mod messages;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use bytes::Bytes;
use kactor_devices::messages::Empty;
use kactor_plugins::{
    GrpcCode, GrpcResponse, GrpcStreamSender, clear_sockets_and_bind, serve_async,
};
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use tokio::sync::oneshot;

use self::messages::{
    ADDED, DELETED, GetPodRequest, GetPodResponse, INITIAL_SYNC_COMPLETE, ListPodsResponse,
    MODIFIED, WatchPodsEvent,
};
use super::AgentActor;
use super::pod_object::PodObject;

const PUMP: TaskSpec = TaskSpec::new("pods-api", Executor::Node, "serves the Pods API");
const DIRECTORY: &str = "pods-api";
const SOCKET: &str = "pods-api.sock";
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(60);

type PodsByUid = BTreeMap<String, PodObject>;
type GrpcStatus = (GrpcCode, String);

/// The watches that wait for the pods to change. Dropping a sender wakes its watch, so an agent restart does too.
#[derive(Default)]
pub(super) struct PodWatchers(Vec<oneshot::Sender<()>>);

impl PodWatchers {
    pub(super) fn wake(&mut self) {
        self.0.clear();
    }
}

/// Requests all pods. The reply is `None` until the pod watch has synced, because a partial list would look complete.
struct SnapshotPods {
    /// Dropped when the pods may have changed.
    on_change: Option<oneshot::Sender<()>>,
}

impl ActorMessage for SnapshotPods {
    type Reply = Option<PodSnapshot>;
    const NAME: &'static str = "SnapshotPods";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Shed;
}

struct PodSnapshot(PodsByUid);

impl Handler<Ask<SnapshotPods>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<SnapshotPods>, _: &mut Context<Self>) {
        self.pod_watchers.0.retain(|it| !it.is_closed());
        self.pod_watchers.0.extend(ask.body.on_change);
        let is_synced = self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete());
        ask.reply.reply(is_synced.then(|| PodSnapshot(self.pod_objects.clone())));
    }
}

/// Starts the Pods API. It looks the agent up by name, so it survives agent restarts.
pub(crate) fn serve_pods_api(system: &ActorSystem, agent: &str, kubelet_dir: &Path) {
    let server = PodsServer { system: system.clone(), agent: agent.to_owned() };
    let dir = kubelet_dir.join(DIRECTORY);
    system.env().start_pump(PUMP, async move || server.run(&dir).await);
}

#[derive(Clone)]
struct PodsServer {
    system: ActorSystem,
    agent: String,
}

impl PodsServer {
    /// If a kubelet already serves the socket, waits until it is free.
    async fn run(&self, dir: &Path) {
        report::waits_for("its socket");
        let mut last_error = String::new();
        loop {
            if let Err(error) = self.listen(dir).await {
                let cause = error.to_string();
                if last_error != cause {
                    tracing::warn!(dir = %dir.display(), cause, "failed to serve the Pods API; will retry");
                }
                report::error("failed to listen", &cause);
                last_error = cause;
            }
            self.system.env().sleep(LISTEN_RETRY_INTERVAL).await;
        }
    }

    async fn listen(&self, dir: &Path) -> io::Result<()> {
        // Pod specs can contain credentials, and file permissions are the only access control.
        fs::create_dir_all(dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o750))?;
        let listener = clear_sockets_and_bind(dir, SOCKET).await?;
        let server = self.clone();
        let handler = move |method: String, request| server.clone().respond(method, request);
        serve_async(self.system.env().clone(), listener, handler).await;
        Ok(())
    }

    async fn respond(self, method: String, request: Bytes) -> GrpcResponse {
        match method.as_str() {
            "/v1alpha1.Pods/ListPods" => {
                let pods = self.pods().await;
                GrpcResponse::unary(request, |_: Empty| {
                    let pods = pods?.values().map(encode_pod).collect::<Result<_, _>>()?;
                    Ok(ListPodsResponse { pods })
                })
            }
            "/v1alpha1.Pods/GetPod" => {
                let pods = self.pods().await;
                GrpcResponse::unary(request, |get: GetPodRequest| {
                    let uid = get.pod_uid;
                    let pod = pods?.remove(&uid).ok_or_else(|| {
                        (GrpcCode::NOT_FOUND, format!("pod with UID {uid} not found"))
                    })?;
                    Ok(GetPodResponse { pod: encode_pod(&pod)? })
                })
            }
            "/v1alpha1.Pods/WatchPods" => {
                let (sender, response) = GrpcResponse::streaming();
                if let Err(status) = self.pods().await {
                    return response.with_status(status);
                }
                let env = self.system.env().clone();
                env.spawn(Executor::Node, async move {
                    if let Err((_, cause)) = self.watch(&sender).await {
                        tracing::debug!(cause, "a watch of the Pods API ended");
                    }
                });
                let message = "the watch was interrupted; start a new one".to_owned();
                response.with_status((GrpcCode::UNAVAILABLE, message))
            }
            other => GrpcResponse::unimplemented(other),
        }
    }

    async fn snapshot(
        &self,
        on_change: Option<oneshot::Sender<()>>,
    ) -> Result<Option<PodSnapshot>, GrpcStatus> {
        let agent = self.system.find::<AgentActor>(&self.agent).ok_or_else(not_synced)?;
        let deadline = self.system.deadline(REPLY_TIMEOUT);
        let reply = agent.ask(SnapshotPods { on_change }, deadline).await;
        reply.map_err(|it| {
            (GrpcCode::UNAVAILABLE, format!("the node agent is not responding: {it}"))
        })
    }

    async fn pods(&self) -> Result<PodsByUid, GrpcStatus> {
        self.snapshot(None).await?.map(|it| it.0).ok_or_else(not_synced)
    }

    /// Sends events until the client is gone.
    async fn watch(&self, client: &GrpcStreamSender) -> Result<(), GrpcStatus> {
        let (mut sent, mut is_initial) = (PodsByUid::new(), true);
        loop {
            let (on_change, changed) = oneshot::channel();
            // There is no snapshot while the agent relists its pods.
            if let Some(PodSnapshot(current)) = self.snapshot(Some(on_change)).await? {
                for (event_type, pod) in differences(&sent, &current) {
                    let event = WatchPodsEvent { event_type, pod: encode_pod(pod)? };
                    if !client.send_when_ready(&event).await {
                        return Ok(());
                    }
                }
                if std::mem::take(&mut is_initial) {
                    let event =
                        WatchPodsEvent { event_type: INITIAL_SYNC_COMPLETE, pod: Vec::new() };
                    client.send_when_ready(&event).await;
                }
                sent = current;
            }
            tokio::select! {
                biased;
                () = client.closed() => return Ok(()),
                _ = changed => {}
            }
        }
    }
}

fn not_synced() -> GrpcStatus {
    let message = "the node has not synced its pods from the API server yet; try again";
    (GrpcCode::FAILED_PRECONDITION, message.to_owned())
}

/// Deletions come first, because a new pod can have the name of a deleted one.
fn differences<'a>(sent: &'a PodsByUid, current: &'a PodsByUid) -> Vec<(i32, &'a PodObject)> {
    let deleted = sent.iter().filter(|it| !current.contains_key(it.0)).map(|it| (DELETED, it.1));
    let changed = current.iter().filter_map(|(uid, pod)| match sent.get(uid) {
        None => Some((ADDED, pod)),
        Some(old) => (old.json != pod.json).then_some((MODIFIED, pod)),
    });
    deleted.chain(changed).collect()
}

fn encode_pod(pod: &PodObject) -> Result<Vec<u8>, GrpcStatus> {
    let mut pod = kactor_json::parse(&pod.to_listed_json()).unwrap_or_default();
    pod["apiVersion"] = "v1".into();
    pod["kind"] = "Pod".into();
    let encoded = kactor_protobuf::encode_message(&pod);
    encoded.map(Vec::from).map_err(|it| (GrpcCode::INTERNAL, format!("failed to encode pod: {it}")))
}
