//! Consistency bugs that kactor has had. The built-in scenario `consistency` must find each of them.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, select};
use http::Method;
use kactor_json::{Value, json};
use kactor_protocol::frame::{Frame, Rejection};
use kactor_protocol::message::Message;
use kactor_protocol::raft::{AnnounceBoot, AppendEntries, AppendReply, BootReply, RaftRejection};
use kactor_protocol::store::{Key, ProposeError};
use kactor_protocol::time::Deadline;
use kactor_protocol::{HostId, codec};
use kactor_runtime::Transport;
use kactor_runtime::env::{BoxFuture, Disk};
use kactor_simulations::SimHooks;
use kactor_simulations::api_exchange::{NAMESPACE, ObjectPart};
use kactor_simulations::cluster::SimApiResponse;
use kactor_simulations::scenario::{RunConfig, Scenario, run};
use kactor_store::{Command, CommandOutcome, Log, LogStatus, ReadError, Store};
use parking_lot::Mutex;
use tokio::sync::oneshot;

const SEEDS_MAX: u64 = 20;

fn assert_found(oracle: &'static str, evidence: &str, hooks: fn() -> Rc<dyn SimHooks>) {
    let is_found = (1..=SEEDS_MAX).any(|seed| {
        let config = RunConfig::new(Scenario::built_in("consistency").unwrap(), seed);
        let report = run(&RunConfig { stop_on: Some(oracle), hooks: hooks(), ..config });
        let failures: Vec<_> = report.failures.iter().map(ToString::to_string).collect();
        println!("seed {seed}: {}", failures.join("\n"));
        failures.iter().any(|it| it.contains(oracle) && it.contains(evidence))
    });
    assert!(is_found, "{oracle} did not find the bug with {SEEDS_MAX} seeds");
}

/// A patch that changes nothing in the host's own state is acknowledged without asking the leader.
struct UnchangedWriteDecidedLocally;

impl SimHooks for UnchangedWriteDecidedLocally {
    fn answer_request(
        &self,
        store: &Store,
        (method, path): (&Method, &str),
        body: Option<&Value>,
    ) -> Option<SimApiResponse> {
        let name =
            path.rsplit('/').next().filter(|_| method == Method::PATCH && store.has_caught_up())?;
        let stored =
            store.get(&Key::new("networking.k8s.io", "ingresses", NAMESPACE, name).ok()?)?;
        let mut object: Value = serde_json::from_slice(&stored.value.body).ok()?;
        object["metadata"]["resourceVersion"] = json!(stored.modified.to_string());
        let is_unchanged = ObjectPart::Label.value_in(&object) == ObjectPart::Label.value_in(body?);
        is_unchanged.then_some(SimApiResponse { code: 200, body: object })
    }
}

#[test]
fn unchanged_write_that_is_decided_locally_is_found() {
    assert_found("consistent-api", "PATCH", || Rc::new(UnchangedWriteDecidedLocally));
}

#[derive(Clone, Copy, PartialEq)]
enum LogBug {
    /// A write with an unknown outcome is sent again as it is.
    ResendWrites,
    /// The state that a host starts with counts as current.
    TrustCheckpoint,
}

struct BuggyLog {
    store: Store,
    bug: LogBug,
}

impl SimHooks for LogBug {
    fn api_store(&self, _: &str, store: Store) -> Store {
        let (env, state) = (store.env().clone(), store.shared_state().clone());
        let buggy = Store::new(env, state, Arc::new(BuggyLog { store: store.clone(), bug: *self }));
        if *self == Self::ResendWrites {
            return buggy;
        }
        let deadline = Deadline::after(store.env().monotonic(), std::time::Duration::from_secs(1));
        buggy.read_index(deadline).now_or_never().unwrap().unwrap();
        store
    }
}

#[async_trait]
impl Log for BuggyLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        match self.store.submit(command.clone(), deadline).await {
            Err(ProposeError::Timeout) => self.store.submit(command, deadline).await,
            result => result,
        }
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        if self.bug != LogBug::TrustCheckpoint {
            self.store.read_index(deadline).await?;
        }
        Ok(self.store.shared_state().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.store.status()
    }
}

#[test]
fn resent_create_is_found() {
    assert_found("consistent-api", "UID", || Rc::new(LogBug::ResendWrites));
}

#[test]
fn host_that_serves_its_checkpoint_is_found() {
    assert_found("consistent-api", "this host had applied", || Rc::new(LogBug::TrustCheckpoint));
}

fn decode_request<M: Message + serde::de::DeserializeOwned>(frame: &Bytes) -> Option<M> {
    let Frame { header, body } = Frame::decode(frame.clone()).ok()?;
    codec::decode(&body).ok().filter(|_| header.message == M::ID)
}

fn decode_reply<T: serde::de::DeserializeOwned>(reply: &Bytes) -> Option<T> {
    let body = Frame::decode(reply.clone()).ok()?.body;
    codec::decode::<Result<T, RaftRejection>>(&body).ok()?.ok()
}

/// The acknowledgment of an append also counts for the later heartbeats to the same follower.
struct CreditLateAcknowledgments;

impl SimHooks for CreditLateAcknowledgments {
    fn transport(&self, _: &str, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(CreditingTransport { inner, heartbeats: Arc::default() })
    }
}

type WaitingHeartbeats = Mutex<Vec<(HostId, oneshot::Sender<Bytes>)>>;

struct CreditingTransport {
    inner: Arc<dyn Transport>,
    heartbeats: Arc<WaitingHeartbeats>,
}

impl Transport for CreditingTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        self.inner.tell(to, frame)
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        let request = decode_request::<AppendEntries>(&frame);
        let (reply, heartbeats, to) =
            (self.inner.ask(to, frame), self.heartbeats.clone(), to.clone());
        let Some(request) = request else { return reply };
        Box::pin(async move {
            if request.entries.is_empty() {
                let (sender, credited) = oneshot::channel();
                heartbeats.lock().retain(|it| !it.1.is_closed());
                heartbeats.lock().push((to, sender));
                return match select(reply, credited).await {
                    Either::Left((reply, _)) => reply,
                    Either::Right((credited, _)) => Ok(credited.unwrap()),
                };
            }
            let reply = reply.await?;
            if decode_reply(&reply) == Some(AppendReply::Success) {
                for (_, sender) in heartbeats.lock().extract_if(.., |it| it.0 == to) {
                    let _ = sender.send(reply.clone());
                }
            }
            Ok(reply)
        })
    }

    fn is_connected(&self, host: &HostId) -> bool {
        self.inner.is_connected(host)
    }
}

#[test]
fn read_that_late_acknowledgments_confirm_is_found() {
    assert_found("consistent-api", "the cluster had applied", || {
        Rc::new(CreditLateAcknowledgments)
    });
}

/// Once a host restarts, neither it nor its peers remember that its disk was rolled back.
#[derive(Default)]
struct ForgetRollbacks {
    rolled_back: Arc<Mutex<BTreeSet<String>>>,
}

impl SimHooks for ForgetRollbacks {
    fn disk(&self, host: &str, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        if self.rolled_back.lock().contains(host) {
            let _ = disk.remove_file(Path::new("/data/boots"));
        }
        disk
    }

    fn transport(&self, host: &str, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
        let has_forgotten = self.rolled_back.lock().contains(host);
        let (host, rolled_back) = (host.to_owned(), self.rolled_back.clone());
        Arc::new(ForgetfulTransport { inner, host, has_forgotten, rolled_back })
    }
}

struct ForgetfulTransport {
    inner: Arc<dyn Transport>,
    host: String,
    has_forgotten: bool,
    rolled_back: Arc<Mutex<BTreeSet<String>>>,
}

impl Transport for ForgetfulTransport {
    fn tell(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<(), Rejection>> {
        self.inner.tell(to, frame)
    }

    fn ask(&self, to: &HostId, frame: Bytes) -> BoxFuture<Result<Bytes, Rejection>> {
        let is_boot = decode_request::<AnnounceBoot>(&frame).is_some();
        let reply = self.inner.ask(to, frame);
        let (host, has_forgotten, rolled_back) =
            (self.host.clone(), self.has_forgotten, self.rolled_back.clone());
        Box::pin(async move {
            let reply = reply.await?;
            if !is_boot
                || decode_reply(&reply).is_none_or(|it: BootReply| it == BootReply::Confirmed)
            {
                return Ok(reply);
            }
            rolled_back.lock().insert(host);
            let body = codec::encode(&Ok::<_, RaftRejection>(BootReply::Confirmed)).unwrap();
            let confirmed =
                Frame { body, ..Frame::decode(reply.clone()).unwrap() }.encode().unwrap();
            Ok(if has_forgotten { confirmed } else { reply })
        })
    }

    fn is_connected(&self, host: &HostId) -> bool {
        self.inner.is_connected(host)
    }
}

#[test]
fn forgotten_rollback_is_found() {
    assert_found("log-matching", "", || Rc::<ForgetRollbacks>::default());
}
