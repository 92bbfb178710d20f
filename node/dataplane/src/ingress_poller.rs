//! Serves Ingresses on a worker: polls its control host for the configuration, and passes it to the proxy.
//!
//! The control host decides whether this worker may serve. While no control host responds, the proxy keeps its current
//! configuration.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_agent::session_client::{RemoteSessionClient, SessionHandle};
use kactor_ingress::{
    IngressListen, IngressProblems, IngressSpec, ListenerStatus, ProxyHandle, TransferError,
    UpdateReceiver, WORKER_CONFIG_ERROR, WORKER_LAG_MAX, WORKER_POLL_TIMEOUT, WorkerPoll,
    WorkerReply, WorkerReport,
};
use kactor_json::{Value, json};
use kactor_protocol::node_calls::{NodeCallError, PollIngress};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;
use serde_json::value::RawValue;

pub const TASK: TaskSpec =
    TaskSpec::new("ingress-poller", Executor::Node, "fetches this worker's ingress configuration")
        .with_backoff(Duration::ZERO, RETRY_DELAY)
        .quiet();
/// Detects a control host that has stopped. It must exceed the time for which a control host holds a long poll.
const REPLY_TIMEOUT: Duration = WORKER_POLL_TIMEOUT.saturating_mul(3);
const POLL_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often a worker without the ingress label checks whether the label has been added.
const DENIED_DELAY: Duration = Duration::from_secs(5);
/// The poll delay if the control host is too old to support polls. It is long because such a host records each poll as
/// a rejected API request.
const UNSUPPORTED_DELAY: Duration = Duration::from_secs(30);

/// The worker's current control host.
#[async_trait::async_trait]
pub trait IngressSource: Send + Sync {
    async fn poll(&self, poll: PollIngress) -> Result<Bytes, NodeCallError>;
}

#[async_trait::async_trait]
impl IngressSource for RemoteSessionClient {
    async fn poll(&self, poll: PollIngress) -> Result<Bytes, NodeCallError> {
        self.poll_ingress(poll).await
    }
}

pub struct IngressPoller {
    env: Env,
    session: Arc<dyn IngressSource>,
    /// A change ends every wait. If the control host has lost power, the session moves seconds before the poll fails,
    /// and the proxy would send to that host's pods meanwhile.
    current_session: watch::Receiver<Option<SessionHandle>>,
    proxy: Arc<dyn ProxyHandle>,
    /// `None` if the ingress is disabled on this worker.
    listen: Option<IngressListen>,
    /// `None` until a control host has replied.
    applied: Option<AppliedConfig>,
    /// Why the latest configuration was not applied.
    config_error: Option<String>,
    updates: UpdateReceiver,
    /// When a control host last answered a poll.
    answered_at: Duration,
    problems: IngressProblems,
}

struct AppliedConfig {
    version: u64,
    spec: Option<Arc<IngressSpec>>,
}

impl IngressPoller {
    pub fn new(
        env: &Env,
        session: Arc<dyn IngressSource>,
        current_session: watch::Receiver<Option<SessionHandle>>,
        proxy: Arc<dyn ProxyHandle>,
        listen: Option<IngressListen>,
        problems: IngressProblems,
    ) -> Self {
        Self {
            env: env.clone(),
            session,
            current_session,
            proxy,
            listen,
            applied: None,
            config_error: None,
            updates: UpdateReceiver::default(),
            answered_at: env.monotonic(),
            problems,
        }
    }

    fn problem(&self) -> Option<String> {
        let is_cut_off = self.env.monotonic() >= self.answered_at + WORKER_LAG_MAX
            && !self.proxy.last_status().open.is_empty();
        let silence = is_cut_off.then_some("gets no ingress configuration from a control host");
        let cause = self.config_error.as_deref().or(silence)?;
        Some(format!(
            "this worker may serve outdated ingress rules, access rules included: it {cause}"
        ))
    }

    async fn sync_proxy(&self) -> Option<ListenerStatus> {
        Some(self.proxy.sync(self.applied.as_ref()?.spec.clone()).await)
    }

    async fn sync_proxy_and_build_poll(&self) -> PollIngress {
        // After a restart, the proxy is still serving. Reporting otherwise would remove this worker from the Ingresses'
        // status.
        let mut listeners = match self.sync_proxy().await {
            Some(status) => status,
            None => self.proxy.last_status(),
        };
        listeners.errors.extend(self.config_error.clone());
        // Every pod adds a link-local address, which is never a backend.
        let is_relevant = |it: &IpAddr| !matches!(it, IpAddr::V6(it) if it.is_unicast_link_local());
        let report = WorkerReport {
            ports: self.listen.as_ref().map(|it| it.ports),
            local_addresses: kactor_ingress::local_addresses()
                .into_iter()
                .filter(is_relevant)
                .collect(),
            listeners,
        };
        let poll = WorkerPoll {
            version: self.applied.as_ref().map_or(0, |it| it.version),
            report,
            transfer: Some(self.updates.progress()),
        };
        let body = serde_json::to_vec(&poll).expect("a poll request serializes to JSON").into();
        PollIngress { poll: body }
    }

    /// Returns the delay until the next poll.
    fn handle_reply(&mut self, reply: &Result<Bytes, NodeCallError>) -> Duration {
        let body = match reply {
            Ok(body) => body,
            Err(NodeCallError::NotServed) => return UNSUPPORTED_DELAY,
            Err(NodeCallError::TooLarge(message)) => {
                self.set_config_error(message);
                return DENIED_DELAY;
            }
            Err(NodeCallError::Failed(_)) => return RETRY_DELAY,
        };
        self.answered_at = self.env.monotonic();
        self.apply(body).unwrap_or_else(|error| {
            self.set_config_error(&error.to_string());
            DENIED_DELAY
        })
    }

    fn apply(&mut self, body: &[u8]) -> Result<Duration, TransferError> {
        let (version, proxy, delay) =
            match serde_json::from_slice::<WorkerReply<Box<RawValue>>>(body)? {
                WorkerReply::Unchanged => return Ok(POLL_DELAY),
                WorkerReply::Denied => (0, None, DENIED_DELAY),
                WorkerReply::Config { version, proxy } => {
                    let proxy = proxy.map(|it| serde_json::from_slice(it.get().as_bytes()));
                    (version, proxy.transpose()?, POLL_DELAY)
                }
                WorkerReply::Update(chunk) => {
                    let current = self.applied.as_ref();
                    let current =
                        current.and_then(|it| Some((it.version, &it.spec.as_ref()?.proxy)));
                    match self.updates.receive(&chunk, current)? {
                        Some((version, proxy)) => (version, Some(proxy), POLL_DELAY),
                        None => return Ok(Duration::ZERO),
                    }
                }
            };
        self.updates = UpdateReceiver::default();
        let spec = self.listen.clone().zip(proxy);
        let spec = spec.map(|(listen, proxy)| Arc::new(IngressSpec { listen, proxy }));
        (self.applied, self.config_error) = (Some(AppliedConfig { version, spec }), None);
        Ok(delay)
    }

    fn set_config_error(&mut self, cause: &str) {
        let message = format!("{WORKER_CONFIG_ERROR}: {cause}");
        if self.config_error.as_ref() != Some(&message) {
            tracing::warn!("this worker {message}");
        }
        self.config_error = Some(message);
    }
}

impl Task for IngressPoller {
    async fn activate(&mut self) -> TaskResult {
        let call = self.sync_proxy_and_build_poll().await;
        self.current_session.mark_unchanged();
        // With its own receiver, a change that ends the poll also ends the delay.
        let mut session_for_poll = self.current_session.clone();
        let reply = tokio::select! {
            biased;
            Ok(()) = session_for_poll.changed() => None,
            reply = self.session.poll(call) => Some(reply),
            () = self.env.sleep(REPLY_TIMEOUT) => {
                Some(Err(NodeCallError::Failed("no reply".to_owned())))
            }
        };
        let delay = reply.as_ref().map_or(RETRY_DELAY, |it| self.handle_reply(it));
        self.sync_proxy().await;
        self.problems.set("worker", self.problem());
        let failure = match reply {
            Some(Err(NodeCallError::Failed(cause))) => {
                Some(format!("failed to poll the ingress configuration: {cause}"))
            }
            _ => self.config_error.clone(),
        };
        failure.map_or(Ok(Next::After(delay)), |it| Err(TaskError::new(it).retry_after(delay)))
    }

    async fn changed(&mut self) {
        self.current_session.next_change().await;
    }

    fn state(&self) -> Value {
        json!({ "version": self.applied.as_ref().map(|it| it.version) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::FutureExt;
    use kactor_runtime::env::{BoxFuture, HostRuntime};

    use super::*;

    /// Counts the polls and answers none.
    #[derive(Default)]
    struct DeadHost(AtomicU32);

    #[async_trait::async_trait]
    impl IngressSource for DeadHost {
        async fn poll(&self, _: PollIngress) -> Result<Bytes, NodeCallError> {
            self.0.fetch_add(1, Ordering::Relaxed);
            std::future::pending().await
        }
    }

    struct ClosedProxy;

    impl ProxyHandle for ClosedProxy {
        fn sync(&self, _: Option<Arc<IngressSpec>>) -> BoxFuture<ListenerStatus> {
            Box::pin(std::future::ready(ListenerStatus::default()))
        }

        fn last_status(&self) -> ListenerStatus {
            ListenerStatus::default()
        }
    }

    #[test]
    fn polls_again_as_soon_as_the_session_changes() {
        let (runtime, host) = (HostRuntime::start(), Arc::new(DeadHost::default()));
        let (sessions, current) = watch::channel(None);
        let (proxy, problems) = (Arc::new(ClosedProxy), IngressProblems::default());
        let mut poller =
            IngressPoller::new(runtime.env(), host.clone(), current, proxy, None, problems);
        let check = async {
            let mut run = Box::pin(async {
                while poller.activate().await.is_ok() {
                    poller.changed().await;
                }
            });
            for n_polls in 1..=2 {
                assert!(run.as_mut().now_or_never().is_none());
                assert_eq!(host.0.load(Ordering::Relaxed), n_polls);
                sessions.send_replace(None);
            }
        };
        runtime.block_on(check).unwrap();
    }
}
